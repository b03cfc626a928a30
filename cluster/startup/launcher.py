"""Runs the processes that prepare a node's start, each to its end and without a timeout.

They are separate processes because they load RocksDB or OpenSSL, which the supervisor must not keep. Each begins with
`enter` (cluster/ipc/job_entry.py). A signal that stops the node is passed on, and all of them may end at any moment.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from cluster.config.node import NodeConfig
from cluster.datadir.data_dir import UnusableDataDir, lock_process
from cluster.runtime import log, systemd
from cluster.runtime.exits import Exit, describe, lacks_space
from cluster.runtime.run_dir import RunDir
from cluster.runtime.spawning import spawn

NOTIFY_SECONDS = 1.0
EXTENSION_SECONDS = 60
"""How far each notification moves systemd's start timeout, if the unit has one."""


class Job(NamedTuple):
    """A task before the node's start, which runs `module` in a process of its own. `what` names the task in errors.

    If `lock` is set, the process holds the file LOCK.<lock> in the data directory, so that a later start waits until
    the process has completely ended. An import and a restore need none: they lock the whole directory themselves.
    """

    module: str
    what: str
    lock: str = ""


IMPORT = Job("cluster.datadir.restore.from_etcd", "the import of etcd's data")
RESTORE = Job("cluster.datadir.restore.first_start", "the restore of --initial-backup")
CERTIFICATES = Job("cluster.startup.certificates", "the check of the certificates")
MIGRATION = Job("cluster.startup.migration_main", "the migration of the data directory", lock="migration")
FORCE_NEW_CLUSTER = Job("cluster.datadir.force_new_cluster", "--force-new-cluster", lock="recovery")


class NodeEnds(Exception):
    """Raised when the node must exit with `code`: 0 if it was asked to stop. A failure's reason has been logged."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


def run(job: Job, config: NodeConfig, environment: Mapping[str, str]) -> None:
    """Run `job`, and wait for it to end. Raises NodeEnds unless it has succeeded and the start can continue, or
    UnusableDataDir if there is no space to start it."""
    logging = log.settings(config.log_level, config.log_format, config.log_outputs)
    try:
        with _node_json(config, environment) as node_json:
            process = _spawn(job, config, node_json, {**environment, **logging})
            is_stopped = _wait(process)
    except OSError as error:
        problem = f"cannot start {job.what}: {error}"
        if lacks_space(error):
            raise UnusableDataDir(Exit.NO_SPACE, problem) from error
        log.error(problem)
        raise NodeEnds(1) from error  # retryable: the lock or the resource may become free
    if is_stopped:
        raise NodeEnds(0)
    if process.returncode in list(Exit):
        raise NodeEnds(process.returncode)
    if process.returncode:
        log.error(f"{job.what} {describe(process.returncode)}. The next start tries again")
        raise NodeEnds(1)


@contextlib.contextmanager
def _node_json(config: NodeConfig, environment: Mapping[str, str]) -> Iterator[str]:
    """Provide the path of node.json, the file from which a job reads the node's settings. It is in the node's run
    directory or, before the node has one, in a temporary directory."""
    if config.run_dir:
        yield config.ipc("node.json")
        return
    run_dir = RunDir.create(environment, config.data_dir if os.path.isdir(config.data_dir) else "")
    try:
        path = os.path.join(run_dir.path, "node.json")
        own = os.path.basename(run_dir.location)  # it can be in the data directory, which still counts as empty
        config._replace(named_entries=(*config.named_entries, own)).save(path)
        yield path
    finally:
        run_dir.remove()


def _spawn(job: Job, config: NodeConfig, node_json: str, environment: dict[str, str]) -> subprocess.Popen[bytes]:
    lock = lock_process(config.data_dir, job.lock) if job.lock else None
    try:
        return spawn([job.module, node_json], inherit=lock, environment=environment)
    finally:
        if lock is not None:
            os.close(lock)


def _wait(process: subprocess.Popen[bytes]) -> bool:
    """Wait for the process to exit, forwarding any stop signal. Returns whether a stop signal arrived."""
    stopped = False

    def stop(number: int, frame: object) -> None:
        nonlocal stopped
        stopped = True
        process.terminate()

    handlers = {number: signal.signal(number, stop) for number in (signal.SIGTERM, signal.SIGINT)}
    while process.returncode is None:
        try:
            process.wait(NOTIFY_SECONDS)
        except subprocess.TimeoutExpired:
            systemd.notify(f"EXTEND_TIMEOUT_USEC={EXTENSION_SECONDS * 1_000_000}")
    for number, handler in handlers.items():
        signal.signal(number, handler)
    return stopped
