"""The supervisor: it starts and watches the processes of a node (`kvorum node`).

    open the data directory (cluster/startup/opening.py) ─▶ claim the ports ─▶ run directory
      ─▶ migrate data of an older release
      ─▶ start the processes ─▶ ready
             ▲ with a new epoch    │
             └─────── restart ─────┘ ended

It starts raft, apply, watch and the gateways, each as a process with an epoch that was never used before
(cluster/datadir/data_dir.py), and restarts those that end. If an exit code indicates that a restart cannot help
(cluster/runtime/exits.py), it stops the whole node: after a failed fsync, for example, the same disk must not be used
again. It also serves /metrics and /health, in threads (cluster/supervisor/monitoring/server.py). Clients' requests
don't pass through it. If one of its own steps lacks disk space, it waits (cluster/startup/space_wait.py).

It reports a process that keeps crashing (cluster/runtime/crash_loops.py). If the run directory or a file in it is
removed, it stops all processes and starts them in a new one. If another node on the machine needs one of this node's
default ports, the supervisor chooses another port and restarts the affected processes (cluster/startup/ports.py).
With --auto-join, it restarts an empty member under the ID that the cluster has given it
(cluster/replica/identity/auto_join/).

To stop the node, it stops all gateways, then watch, apply and raft, and gives each time to finish its work.
Safety doesn't depend on that: if the supervisor is killed, its processes are killed too, and no acknowledged write is
lost.
"""

from __future__ import annotations

import contextlib
import errno
import os
import resource
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from cluster.config import exposure
from cluster.config.node import NodeConfig
from cluster.datadir import provisional
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.runtime import crash_loops, log, memory_limit, systemd
from cluster.runtime.exits import FINAL, Exit, describe, exit_for_setting, lacks_space
from cluster.runtime.health_checks import HealthChecks
from cluster.runtime.metrics import LAST_TURN, metric_sets, metrics_directory
from cluster.runtime.run_dir import RunDir
from cluster.runtime.stop_times import GRACE_SECONDS, gateways_grace_seconds
from cluster.startup import (
    force_request,
    launcher,
    lost_member,
    node_key,
    node_log,
    opening,
    setting_warnings,
    space_wait,
)
from cluster.startup.ports import Ports
from cluster.startup.renewal import Renewal
from cluster.supervisor.forks import Fork, Forks, NoForkServer
from cluster.supervisor.monitoring.server import MonitoringServer
from cluster.supervisor.process_manager import CRASH_LOOP_FAILURES, RESTART, STEADY_SECONDS, CannotStart, ProcessManager
from kvorum._shared.filesystem import exists
from storage.failpoint import hit
from storage.migrations import detection
from storage.sizes.measuring import disk_sizes
from storage.snapshot import store_dir

CHILDREN = {
    "raft": "cluster.replica.main",
    "apply": "cluster.apply.main",
    "watch": "cluster.watch.main",
    "gateway": "cluster.gateway.gatewayd",
}
"""The processes of a node and the modules they run, in the order in which they start. There may be several gateways."""

WATCH_SECONDS = 1.0
"""How often the run directory, the crash loops and other nodes' requests for ports are checked."""
_PORT_USERS = {
    "listen-native-url": ("apply",),
    "listen-watch-url": ("watch", "apply"),
    "listen-broadcast-url": ("watch",),
    "listen-metrics-urls": (),
}
"""For each port that the node can give up for another node, the processes to restart when the port changes.

They listen on that port or advertise it.
"""


class CannotMove(Exception):
    """Raised when the node needs a new run directory or new ports, and cannot get them.

    It needs a run directory after the old one was removed, or after --auto-join has changed the member's identity. It
    needs ports after another node has asked for its own.
    """


def run(config: NodeConfig, environment: Mapping[str, str], notes: Sequence[str] = ()) -> int:
    """Run the node until SIGTERM, SIGINT or a final exit code. Returns the process's exit code.

    `notes` are warnings about settings that have no effect, to be logged.
    """
    config = exposure.restrict(config)
    warnings = [*notes, *setting_warnings.find(config)]
    try:
        config = space_wait.retry(partial(node_log.start, config, warnings))
    except OSError as error:
        log.error(f"cannot write the log to {error.filename} (--log-outputs): {error.strerror}")
        return exit_for_setting(error)
    _log_sizes(config)
    if refusal := exposure.refusal(config):
        log.error(refusal)
        return Exit.USAGE
    try:
        config = force_request.apply(config, environment)
        data = space_wait.retry(partial(opening.open_directory, config, environment))
    except launcher.NodeEnds as ended:
        return ended.code
    except UnusableDataDir as unusable:
        log.error(str(unusable))
        return unusable.code
    data.await_predecessors()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # for all processes, as etcd does
    with contextlib.closing(data), contextlib.closing(Ports()) as ports:
        try:
            _check_audit_log(config)
            supervisor = Supervisor(data, ports, environment)
        except OSError as error:
            log.error(str(error))
            return exit_for_setting(error)
        try:
            return supervisor.run()
        finally:
            supervisor.run_dir.remove()


class Supervisor:
    """Runs a node whose data directory is locked.

    The constructor creates the run directory, which the caller removes. It waits for space, and raises OSError.
    """

    def __init__(self, data: DataDir, ports: Ports, environment: Mapping[str, str]) -> None:
        self.config = config = ports.claim_all(data.config)._replace(node_token=secrets.token_hex(16))
        self.data = data
        self._ports = ports
        logging = log.settings(config.log_level, config.log_format, config.log_outputs)
        self._environment = {**environment, "KVORUM_NAME": config.name, **logging}
        self._metric_sets = metric_sets(config.gateways)
        self._names = [name for name in CHILDREN if name != "gateway"] + list(config.gateways)
        self._manager = ProcessManager(self._names, self._start, self._on_exit, self._write_pids)
        self._forks = Forks(list(CHILDREN.values()), self._environment)
        self._manager.add_reader(self._forks.fileno(), self._forks.collect)
        self._monitoring: MonitoringServer | None = None
        self._awaited: list[int] = []  # the listeners of the monitoring server, until it is started
        self.run_dir = self._with_space(self._create_run_dir)

    def _with_space[Result](self, step: Callable[[], Result]) -> Result:
        """Call `step`, and repeat it while it lacks disk space, unless the node must stop."""
        return space_wait.retry(step, lambda: self._manager.stopping)

    def _create_run_dir(self) -> RunDir:
        """Create a run directory for the processes that start from now on. Raises OSError, and then leaves none."""
        run_dir = RunDir.create(self._environment, self.config.data_dir)
        try:
            self._enter(run_dir)
        except BaseException as error:
            run_dir.remove()
            if isinstance(error, OSError) and lacks_space(error):
                raise OSError(f"cannot write to the run directory {run_dir.location}: {error.strerror}") from error
            raise
        return run_dir

    def _enter(self, run_dir: RunDir) -> None:
        """Write the node's files into a new run directory."""
        self.config = node_key.prepare(self.config._replace(run_dir=run_dir.path))
        os.mkdir(metrics_directory(run_dir.path), 0o700)
        self._node_json = os.path.join(run_dir.path, "node.json")
        self.config.save(self._node_json)
        self._checks = HealthChecks(run_dir.path, self.config.gateways, self.config.heartbeat_ms / 1000)
        self._crash_loops: list[str] = []
        run_dir.missing()  # records the present files, so that their removal is noticed

    def run(self) -> int:
        """Run the one-off jobs, and then the node's processes until the node must stop. Returns the exit code."""
        self._manager.repeat(Renewal(self.config, self._environment, lambda: self._node_json).poll)
        try:
            self._prepare()
        except launcher.NodeEnds as ended:
            return ended.code
        except UnusableDataDir as unusable:
            log.error(str(unusable))
            return unusable.code
        # Ask the peers whether a survivor has continued without this member, by --force-new-cluster.
        if not self.config.force_new_cluster and not lost_member.may_start(self.config):
            return Exit.REMOVED
        self._open_monitoring()
        self._manager.repeat(self._watch)
        report = self._report()
        # The generator yields the pause before its next step. None, at its end, stops the timer.
        self._manager.repeat(lambda: next(report, None))
        try:
            code = self._manager.run()
            if code == 0:
                log.info("stopping")
        except (UnusableDataDir, NoForkServer) as unusable:
            log.error(str(unusable))
            code = unusable.code
        except CannotMove as failure:
            log.error(str(failure))
            code = 1  # retryable: a service manager recreates the base directory
        systemd.notify("STOPPING=1")
        self._stop_processes()
        self._forks.close()
        self._close_monitoring()
        return code

    def _stop_processes(self) -> None:
        """Stop all processes in order. `node_stop_seconds` in cluster/runtime/stop_times.py counts these stages."""
        gateways = self.config.gateways
        self._manager.stop(gateways, grace_seconds=gateways_grace_seconds(len(gateways)))
        self._manager.stop(["watch"], ["apply"], ["raft"], grace_seconds=GRACE_SECONDS)

    def _watch(self) -> float:
        """Do the periodic checks, and return the seconds until the next ones.

        It restarts processes if the run directory was removed, if --auto-join has obtained a member ID, or if another
        node needs one of the ports. It also reports the processes that keep crashing.
        """
        now = time.monotonic()
        lost = self.run_dir.lost(now)
        if lost:
            self._replace_run_dir(lost)
        if self.config.auto_join and provisional.has_successor(self.config.data_dir):
            self._change_identity()
        if wanted := self._ports.requested():
            self._move_ports(wanted)
        self._report_crash_loops(now)
        return WATCH_SECONDS

    def _replace_run_dir(self, lost: Sequence[str]) -> None:
        """Restart the processes in a new run directory, because the entries `lost` are gone. Raises CannotMove."""
        path = self.run_dir.location
        what = f"{', '.join(lost)} in the run directory {path}" if os.path.isdir(path) else f"the run directory {path}"
        log.error(f"{what} was removed: restarting the processes of this node in a new run directory")
        self._stop_processes()
        self._renew_run_dir()

    def _change_identity(self) -> None:
        """Restart the processes as the member that the cluster has added (--auto-join).

        Raises CannotMove or UnusableDataDir.
        """
        self._stop_processes()
        self._with_space(self.data.discard_provisional)
        self.config = self.data.with_identity(self.config)
        log.info(f"cluster {self.config.cluster_id:x} has added this node as the learner {self.config.member_id:x}")
        self._renew_run_dir()

    def _renew_run_dir(self) -> None:
        """Replace the run directory by a new one. No process may be running. Raises CannotMove."""
        self._close_monitoring()
        try:
            new = self._with_space(self._create_run_dir)
            self.run_dir.remove()
            self.run_dir = new
            self._open_monitoring()
        except OSError as error:
            raise CannotMove(f"cannot move to a new run directory: {error}") from error

    def _move_ports(self, settings: Sequence[str]) -> None:
        """Give up the ports of `settings` for another node, and restart the processes that use them.

        Raises CannotMove.
        """
        users = {name for setting in settings for name in _PORT_USERS[setting]}
        try:
            for setting in settings:
                self.config = self._ports.move(self.config, setting, "is needed by another node")
            self._with_space(partial(self.config.save, f"{self._node_json}.new"))
            os.rename(f"{self._node_json}.new", self._node_json)  # a process that has just started may be reading it
            self._manager.stop(users & {"watch"}, users & {"apply"}, grace_seconds=GRACE_SECONDS)
            self._close_monitoring()
            self._open_monitoring()
        except OSError as error:
            raise CannotMove(f"cannot move to other ports: {error}") from error
        self._ports.release()

    def _report_crash_loops(self, now: float) -> None:
        """If the set of processes that keep crashing has changed, log it, and write it to a file for /livez."""
        looping = [name for name, process in self._manager.processes.items() if process.in_crash_loop(now)]
        if looping == self._crash_loops:
            return
        try:
            crash_loops.write(self.config.run_dir, looping)
        except OSError as error:
            log.error(f"cannot record the crash loops ({', '.join(looping) or 'none'}) for /livez: {error}")
            return
        for name in self._names:
            if name in looping and name not in self._crash_loops:
                log.error(
                    f"{name} keeps crashing: it has failed {CRASH_LOOP_FAILURES} times in a row, and /livez fails "
                    f"until it runs for {STEADY_SECONDS:g} s"
                )
            elif name in self._crash_loops and name not in looping:
                log.info(f"{name} has stopped crashing")
        self._crash_loops = looping

    def _prepare(self) -> None:
        """Run the one-off jobs, and record the answer to the Helm chart's request to continue alone.

        Raises NodeEnds or UnusableDataDir.
        """
        for job in self._preparations():
            try:
                self._with_space(partial(launcher.run, job, self.config, self._environment))
            except launcher.NodeEnds as ended:
                if job is launcher.FORCE_NEW_CLUSTER and ended.code == Exit.USAGE:  # it has refused
                    force_request.record(self.config, self._environment)
                raise
        self._with_space(partial(force_request.record, self.config, self._environment))

    def _preparations(self) -> Iterator[launcher.Job]:
        """Yield the one-off jobs that must succeed before the node's processes start.

        They check the certificates, migrate older data, and carry out --force-new-cluster. Whether a job is needed is
        decided only after the previous one has run.
        """
        config = self.config
        store = Path(config.store_dir)
        if config.tls is not None or config.peer_tls.certificate:
            yield launcher.CERTIFICATES
        if config.compatible_with or not detection.is_current(Path(config.data_dir), store, Path(config.wal_dir)):
            yield launcher.MIGRATION  # this job first verifies the formats
        if config.force_new_cluster or exists(store_dir.forced(store)):
            yield launcher.FORCE_NEW_CLUSTER

    def _open_monitoring(self) -> None:
        """Listen on the metrics port now, and start its server when the first client connects."""
        self._monitoring = MonitoringServer(self.config, self.pids, self.restarts)
        self._awaited = [listener.fileno() for listener in self._monitoring.listeners]
        for fd in self._awaited:
            self._manager.add_reader(fd, self._start_monitoring)

    def _start_monitoring(self) -> None:
        if self._monitoring is not None and self._awaited:  # two listeners can be readable at once
            self._ignore_listeners()
            self._monitoring.start()

    def _ignore_listeners(self) -> None:
        while self._awaited:
            self._manager.remove_reader(self._awaited.pop())

    def _close_monitoring(self) -> None:
        self._ignore_listeners()
        if self._monitoring is not None:
            self._monitoring.close()
            self._monitoring = None

    def pids(self) -> dict[str, int]:
        """The pid of each process of the node, by name; 0 for one that isn't running."""
        managed = self._manager.processes
        own = {"supervisor": os.getpid(), "forkserver": self._forks.pid}
        return own | {name: process.pid for name, process in managed.items()}

    def restarts(self) -> dict[str, int]:
        """How often each process was restarted."""
        return {name: process.restarts for name, process in self._manager.processes.items()}

    def _start(self, name: str) -> Fork:
        """Start the process `name` with its lock and a new epoch.

        Raises CannotStart if a later attempt may succeed, and UnusableDataDir or NoForkServer if the node must stop.
        """
        try:
            lock = self.data.lock_for(name)
        except BlockingIOError:
            raise CannotStart("its predecessor has not completely ended") from None
        except OSError as error:
            raise CannotStart(str(error)) from error
        try:
            epoch = self.data.next_epoch()
            hit("supervisor.before_spawn")
            module = CHILDREN["gateway" if name in self.config.gateways else name]
            title = f"kvorum: {self.config.name}/{name}"
            return self._forks.start(title, module, [self._node_json, str(epoch), name], lock)
        except OSError as error:
            if error.errno == errno.EIO:
                raise UnusableDataDir(Exit.DISK_FAILED, f"writing to {self.config.data_dir} failed: {error}") from error
            if not lacks_space(error):
                raise CannotStart(str(error)) from error
            self._release_reserve()
            raise CannotStart(f"{self.config.data_dir}: {error.strerror}") from error
        finally:
            os.close(lock)

    def _release_reserve(self) -> None:
        """Give the reserve file's space to the next start of a process."""
        try:
            self.data.release_reserve()
        except OSError as error:  # on a copy-on-write file system, even a deletion needs space
            log.warn(f"cannot delete {error.filename}: {error.strerror}")

    def _on_exit(self, name: str, code: int) -> int:
        try:
            self._metric_sets[name].reset_gauges(os.path.join(metrics_directory(self.config.run_dir), name))
        except OSError as error:
            log.warn(f"cannot reset the metrics of {name} in {self.run_dir.location}: {error.strerror}")
        if name == "raft" and code == Exit.NO_SPACE and self._wal_shares_disk():
            self._release_reserve()
        if code in FINAL:
            log.error(f"{name} {describe(code)}: this node stops")
            return code
        return RESTART

    def _wal_shares_disk(self) -> bool:
        """Whether the WAL is on the file system of the reserve file."""
        wal_dir = self.config.wal_dir
        return os.path.isdir(wal_dir) and os.stat(wal_dir).st_dev == os.stat(self.config.data_dir).st_dev

    def _write_pids(self) -> None:
        self.data.write_pids({**self.pids(), "run_dir": self.config.run_dir})

    def _report(self) -> Iterator[float]:
        """Report readiness to the log and to systemd. Then notify systemd's watchdog periodically, as long as no
        process hangs. Yields the seconds until the next check."""
        while self._checks.is_unready():
            yield 0.05
            self.run_dir.missing()  # records new files sooner than `_watch`
        log.info(f"member {self.config.member_id:x} serves on {self.config.listen_native}")
        log.info("ready to serve client requests")  # etcd's message, which scripts wait for
        systemd.notify("READY=1")
        pause = systemd.watchdog_seconds() / 3
        before: dict[str, float] = {}
        while pause:
            yield pause
            turns = {name: self._metric(name, LAST_TURN) for name in self._names}
            # A process hangs if the time of its last turn is unchanged. Its age is not used: the clock may step.
            hanging = [name for name, turn in turns.items() if 0 < turn == before.get(name)]
            before = turns
            if hanging:
                log.error(f"{' and '.join(hanging)} made no progress for {pause:g} s")
            else:
                systemd.notify("WATCHDOG=1")

    def _metric(self, process: str, name: str) -> float:
        return self._metric_sets[process].value(os.path.join(metrics_directory(self.config.run_dir), process), name)


def _log_sizes(config: NodeConfig) -> None:
    """Log the memory and disk sizes of this node. Each process derives the same sizes for itself."""
    limit = memory_limit.fit(config)
    disk = disk_sizes(config.data_dir)
    log.info(f"sized for {memory_limit.describe(limit)}; {disk.describe()}")


def _check_audit_log(config: NodeConfig) -> None:
    """Check that the audit log can be written, or raise OSError. A full disk is no error: space may become free."""
    try:
        if config.audit_log:
            os.close(os.open(config.audit_log, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600))
    except OSError as error:
        if not lacks_space(error):
            raise OSError(f"cannot write {config.audit_log} (--audit-log): {error.strerror}") from error
