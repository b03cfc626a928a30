"""The supervisor with fake child processes (tests/fakes): restarting, giving up, stopping, and its own death.

The processes are real, but the children only do what the test wants, so each test is short.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.runtime.exits import Exit
from tests.conftest import PortBlock
from tests.conftest import environment as clean_environment
from tests.support.memory_folder import in_memory
from tests.system.harness.cluster import alive, eventually
from tests.timing import slowness

ROOT = Path(__file__).parents[3]
CHILDREN = ("raft", "apply", "watch", "gateway")


class Node:
    """A supervisor with fake children."""

    def __init__(self, directory: Path, port: int) -> None:
        self.directory, self.port = directory, port
        self.data = directory / "data"
        self.runtime = tempfile.mkdtemp(prefix="run-")  # pytest's own directories are too deep for local sockets
        self.process: subprocess.Popen[str] | None = None

    def start(self, *flags: str, wait: bool = True, **environment: str) -> None:
        urls = {
            "peer-urls": 1,
            "native-url": 2,
            "watch-url": 3,
            "broadcast-url": 4,
            "metrics-urls": 5,
            "client-urls": 0,
        }
        arguments = [f"--listen-{name}=http://127.0.0.1:{self.port + step}" for name, step in urls.items()]
        self.process = subprocess.Popen(
            [sys.executable, "-m", "tests.fakes.node", f"--data-dir={self.data}", *arguments, *flags],
            env=clean_environment(XDG_RUNTIME_DIR=self.runtime, **environment),
            cwd=ROOT,
            stderr=subprocess.PIPE,
            text=True,
        )
        if wait:
            eventually(self._up)

    def _up(self) -> bool:
        assert self.process
        pids = self.pids()
        last = [self.lives(name)[-1][1] if self.lives(name) else 0 for name in CHILDREN]
        return all(last) and pids["supervisor"] == self.process.pid and last == [pids[name] for name in CHILDREN]

    def pids(self) -> dict[str, int]:
        try:
            found = json.loads((self.data / "pids.json").read_text())
        except FileNotFoundError:
            return {"supervisor": 0}
        return {name: found[name] for name in ("supervisor", *CHILDREN)}

    def lives(self, name: str) -> list[tuple[str, int]]:
        """(epoch, pid) for each start of the child, and ("stopped", pid) for each regular end."""
        with contextlib.suppress(FileNotFoundError):
            rows = [line.split() for line in (self.directory / "lives").read_text().splitlines()]
            return [(epoch, int(pid)) for child, epoch, pid in rows if child == name]
        return []

    def epochs(self) -> list[int]:
        rows = (self.directory / "lives").read_text().split("\n")[:-1]
        return [int(row.split()[1]) for row in rows if row.split()[1] != "stopped"]

    def tell(self, name: str, *lines: str) -> None:
        (self.directory / f"behave.{name}").write_text("\n".join(lines))

    def wait(self, seconds: float = 60.0) -> tuple[int, str]:
        """The exit code and the log."""
        assert self.process
        _, result = self.process.communicate(timeout=seconds)
        return self.process.returncode, result


@pytest.fixture
def tmp_path(tmp_path: Path) -> Iterator[Path]:
    """As ever, but in memory if possible: a write that waits for a busy disk outlasts the time a child has to end."""
    with in_memory(tmp_path) as path:
        yield path


@pytest.fixture
def node(tmp_path: Path, ports: PortBlock) -> Iterator[Node]:
    node = Node(tmp_path, ports.base)
    yield node
    if node.process and node.process.poll() is None:
        node.process.kill()
        node.process.communicate()
        eventually(lambda: not any(alive(pid) for pid in node.pids().values()))
    shutil.rmtree(node.runtime)


def test_each_child_is_a_process_with_a_group_and_an_epoch_of_its_own(node: Node) -> None:
    """Ctrl-C in a terminal must reach only the supervisor's group, so that it can stop the children in order."""
    node.start()
    pids = node.pids()
    assert len({os.getpgid(pid) for pid in pids.values()}) == 5
    assert all(alive(pid) for pid in pids.values())
    assert [(name, node.lives(name)[0][1]) for name in CHILDREN] == [(name, pids[name]) for name in CHILDREN]
    assert sorted(node.epochs()) == [1, 2, 3, 4]


def test_a_child_that_is_killed_comes_back_alone_with_a_higher_epoch(node: Node) -> None:
    """docs/internals/architecture.md. The other processes continue."""
    node.start()
    for epoch, name in enumerate(CHILDREN, 5):
        before = node.pids()
        os.kill(before[name], signal.SIGKILL)
        eventually(lambda name=name: len(node.lives(name)) == 2 and node.pids()[name] == node.lives(name)[1][1])
        after = node.pids()
        assert [child for child in after if after[child] != before[child]] == [name]
        assert int(node.lives(name)[1][0]) == epoch


def test_a_child_is_restarted_after_an_error_that_may_pass(node: Node) -> None:
    """exits.py. A full disk may have space again. An unexpected end with code 0 also counts as an error."""
    ends = {"apply": f"exit {int(Exit.NO_SPACE)}", "raft": "exit 1", "watch": "exit 0"}
    for name, end in ends.items():
        node.tell(name, end, end)
    node.start(wait=False)
    eventually(lambda: all(len(node.lives(name)) == 3 for name in ends))


@pytest.mark.parametrize("code", [Exit.USAGE, Exit.DAMAGED, Exit.DISK_FAILED])
def test_a_final_error_of_a_child_stops_the_node_with_its_exit_code(node: Node, code: Exit) -> None:
    """After a failed fsync the state of the page cache is unknown, so no process may write to this disk again."""
    node.tell("raft", f"exit {int(code)}")
    node.start(wait=False)
    found, result = node.wait()
    assert found == code
    assert f"raft: exiting with {int(code)}, as the test wants" in result
    assert "raft ended with code" in result
    assert "this node stops" in result
    assert len(node.lives("raft")) == 1
    assert not any(node.pids()[name] for name in CHILDREN)


def test_sigterm_stops_gateway_watch_apply_raft_in_this_order_and_the_node_ends_well(node: Node) -> None:
    """Each process ends before the one that it depends on."""
    node.start()
    pids = node.pids()
    assert len(os.listdir(node.runtime)) == 1
    os.kill(pids["supervisor"], signal.SIGTERM)
    code, _ = node.wait()
    assert code == 0
    ends = [line.split() for line in (node.directory / "lives").read_text().splitlines() if " stopped " in line]
    assert ends == [[name, "stopped", str(pids[name])] for name in ("gateway", "watch", "apply", "raft")]
    assert os.listdir(node.runtime) == [], "the run directory is removed"
    assert not any(node.pids()[name] for name in CHILDREN)


def test_a_second_interrupt_ends_a_child_that_does_not_end_by_itself(node: Node) -> None:
    node.tell("apply", "stubborn")
    node.start()
    supervisor = node.pids()["supervisor"]
    os.kill(supervisor, signal.SIGINT)
    eventually(lambda: len(node.lives("watch")) == 2)
    time.sleep(0.1)
    assert alive(supervisor), "it gives apply its time"
    os.kill(supervisor, signal.SIGINT)
    code, result = node.wait(60)
    assert (code, "apply has not ended after SIGTERM; killing it" in result) == (0, True)


def test_when_the_supervisor_is_killed_its_children_die_with_it(node: Node) -> None:
    """T9: an orphan would keep ports, log and store. This also holds for a stopped one."""
    node.start()
    pids = node.pids()
    os.kill(pids["raft"], signal.SIGSTOP)
    os.kill(pids["supervisor"], signal.SIGKILL)
    eventually(lambda: not any(alive(pid) for pid in pids.values()), timeout=12)
    node.wait()
    node.start()
    assert len(os.listdir(node.runtime)) == 1, "the run directory of the dead is cleaned up"
    assert min(node.epochs()[4:]) > max(node.epochs()[:4]), "and no epoch is used twice"


def test_a_child_whose_parent_is_gone_before_it_could_ask_ends_itself(tmp_path: Path) -> None:
    """child.py: the parent may die before the child has requested its death signal."""
    script = "from cluster.runtime.child import die_with_parent; die_with_parent(); print('still here')"
    environment = clean_environment(KVORUM_PARENT=str(os.getpid() + 1))
    done = subprocess.run(
        [sys.executable, "-c", script], env=environment, cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (1, "")
    assert "has ended already" in done.stderr


def test_a_child_is_not_started_beside_a_predecessor_that_still_holds_its_lock(node: Node) -> None:
    """cluster/datadir/data_dir.py: a process in an uninterruptible fsync could still write."""
    node.start()
    os.kill(node.pids()["supervisor"], signal.SIGTERM)
    node.wait()
    holder = subprocess.Popen(["flock", str(node.data / "LOCK.raft"), "-c", "echo held; read x"],
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # fmt: skip
    assert holder.stdout
    holder.stdout.readline()
    node.start(wait=False)
    eventually(lambda: len(node.lives("apply")) == 3)
    time.sleep(0.2)
    assert len(node.lives("raft")) == 2, "started and stopped before; not yet again"
    holder.communicate(b"\n")
    eventually(lambda: len(node.lives("raft")) == 3)


def test_a_directory_in_use_is_refused(node: Node) -> None:
    node.start()
    second = subprocess.run(
        [sys.executable, "-m", "cluster.cli.main", "node", f"--data-dir={node.data}"],
        env=clean_environment(), cwd=ROOT, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert second.returncode == Exit.UNAVAILABLE
    assert f"{node.data} is in use by another process" in second.stderr


def test_a_port_in_use_is_refused_by_name(node: Node) -> None:
    with socket.create_server(("127.0.0.1", node.port + 2)):
        node.start(wait=False)
        code, result = node.wait()
    assert code == Exit.UNAVAILABLE
    assert f"cannot listen on tcp://127.0.0.1:{node.port + 2} (--listen-native-url): Address already in use" in result
    assert node.lives("raft") == []


def test_plain_native_port_is_refused_only_next_to_client_certificates(node: Node) -> None:
    open_port = f"--listen-native-url=http://0.0.0.0:{node.port + 2}", "--advertise-native-url=http://127.0.0.1:1"
    mutual_tls = f"--listen-client-urls=https://127.0.0.1:{node.port}", "--auto-tls", "--trusted-ca-file=ca.pem"
    node.start(*open_port, *mutual_tls, wait=False)
    code, result = node.wait()
    assert code == Exit.USAGE
    assert "--listen-native-url: other machines could connect here without the client certificate" in result
    node.start(*open_port)
    assert node.process is not None
    node.process.terminate()
    code, result = node.wait()
    assert code == 0
    assert result.count("WITHOUT ENCRYPTION: other machines can connect to --listen-native-url") == 1


def test_etcds_settings_work_and_the_node_warns_once(node: Node) -> None:
    node.start(f"--listen-client-urls=http://0.0.0.0:{node.port}", "--advertise-client-urls=http://127.0.0.1:1")
    assert node.process is not None
    node.process.terminate()
    code, result = node.wait()
    assert code == 0
    assert result.count("WITHOUT ENCRYPTION: other machines can connect") == 1
    assert "the http:// addresses in --listen-client-urls, " in result


def test_a_node_waits_for_what_its_killed_predecessor_still_holds(node: Node) -> None:
    """A killed process ends only with its last thread, which may take a while in an fsync."""
    node.start()
    node.process.kill()  # type: ignore[union-attr]
    node.wait()
    eventually(lambda: not any(alive(pid) for pid in node.pids().values()))
    with open(node.data / "LOCK.apply", "rb+") as lock, socket.create_server(("127.0.0.1", node.port + 2)):
        fcntl.flock(lock, fcntl.LOCK_EX)
        node.start(wait=False)
        time.sleep(1.0)
        assert node.process is not None
        assert node.process.poll() is None
    eventually(node._up)


@pytest.fixture
def systemd() -> Iterator[socket.socket]:
    """What the supervisor tells systemd (sd_notify(3)) arrives here."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as found:
        found.bind(f"\0kvorum-test-{os.getpid()}")
        found.settimeout(10 * slowness())
        yield found


def listens(port: int) -> bool:
    with contextlib.suppress(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port), 1).close()
        return True
    return False


def test_systemd_is_told_when_the_node_serves_and_when_it_stops(node: Node, systemd: socket.socket) -> None:
    """Type=notify. A node serves when clients can connect and the member is ready."""
    node.tell("apply", "behind")
    node.start(NOTIFY_SOCKET=f"@kvorum-test-{os.getpid()}")
    for step in (0, 2, 3):
        eventually(lambda step=step: listens(node.port + step))
    systemd.settimeout(0)
    with pytest.raises(BlockingIOError):
        systemd.recv(100)
    systemd.settimeout(10 * slowness())
    os.kill(node.pids()["apply"], signal.SIGKILL)  # the next one catches up
    assert systemd.recv(100) == b"READY=1"
    os.kill(node.pids()["supervisor"], signal.SIGTERM)
    assert systemd.recv(100) == b"STOPPING=1"
    node.wait()


def test_the_watchdog_notices_a_process_that_hangs(node: Node, systemd: socket.socket) -> None:
    """WatchdogSec: systemd restarts a node that says nothing for so long."""
    node.start(wait=False, NOTIFY_SOCKET=f"@kvorum-test-{os.getpid()}", WATCHDOG_USEC="1500000")
    assert [systemd.recv(100), systemd.recv(100)] == [b"READY=1", b"WATCHDOG=1"]
    hanging = node.pids()["apply"]
    os.kill(hanging, signal.SIGSTOP)
    systemd.settimeout(1.5)
    with contextlib.suppress(TimeoutError):
        while True:
            assert systemd.recv(100) == b"WATCHDOG=1"
    os.kill(hanging, signal.SIGCONT)
    assert systemd.recv(100) == b"WATCHDOG=1"
    os.kill(node.pids()["supervisor"], signal.SIGTERM)
    assert "apply made no progress for 0.5 s" in node.wait()[1]


def test_a_failpoint_in_the_supervisor_is_only_another_way_to_die(node: Node) -> None:
    """It dies after it has taken an epoch and before it starts the child. Only the epoch is lost."""
    node.start(wait=False, KVORUM_FAILPOINT="supervisor.before_spawn:2*panic")
    code, _ = node.wait()
    assert code == -signal.SIGKILL
    node.start()
    assert sorted(node.epochs())[-4:] == [3, 4, 5, 6]


@pytest.fixture
def careless_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Processes start with SIGCHLD ignored and all signals blocked. Both survive exec."""

    def prepare() -> None:
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())

    monkeypatch.setattr(subprocess, "Popen", functools.partial(subprocess.Popen, preexec_fn=prepare))


@pytest.mark.usefixtures("careless_parent")
def test_a_failed_step_before_the_start_is_seen_although_sigchld_was_ignored(node: Node) -> None:
    """The check of the certificates stands for the migration and --force-new-cluster, which are awaited alike."""
    missing = node.directory / "missing.pem"
    urls = f"--listen-client-urls=https://127.0.0.1:{node.port}"
    node.start(urls, f"--cert-file={missing}", f"--key-file={missing}", wait=False)
    assert node.wait(20 * slowness())[0] == Exit.UNAVAILABLE
    assert not node.lives("raft")


@pytest.mark.usefixtures("careless_parent")
def test_a_node_restarts_and_stops_although_signals_were_blocked(node: Node) -> None:
    node.start()
    assert node.process
    os.kill(json.loads((node.data / "pids.json").read_text())["forkserver"], signal.SIGKILL)
    eventually(lambda: all(len(node.lives(name)) == 2 for name in CHILDREN), timeout=80)
    node.process.terminate()
    assert node.wait(20 * slowness())[0] == 0
    assert [node.lives(name)[-1][0] for name in CHILDREN] == ["stopped"] * len(CHILDREN)


@pytest.mark.parametrize(
    ("source", "code", "reason"),
    [
        ("import not_installed", Exit.USAGE, "ModuleNotFoundError: No module named 'not_installed'"),
        ("import os; os.kill(os.getpid(), 9)", 1, "5 times in a row before it was ready; the last one was killed by"),
    ],
    ids=["import error", "crash"],
)
def test_a_fork_server_that_cannot_start_stops_the_node(node: Node, source: str, code: int, reason: str) -> None:
    (node.directory / "setproctitle.py").write_text(source)
    node.start(wait=False, PYTHONPATH=str(node.directory))
    ended, log = node.wait(20 * slowness())
    assert ended == code
    assert reason in log.splitlines()[-1]
    assert not os.listdir(node.runtime)
