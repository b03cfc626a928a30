"""The pauses before restarts, and how children are spawned."""

from __future__ import annotations

import os
import subprocess

import pytest

from cluster.runtime.spawning import spawn
from cluster.supervisor.process_manager import RESTART, Backoff, ProcessManager


def test_the_pause_doubles_from_50_ms_to_5_s_while_runs_are_short() -> None:
    backoff = Backoff()
    assert [backoff.pause(0.1) for _ in range(9)] == [0.05, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 5.0, 5.0]


def test_after_a_run_of_10_s_the_pause_is_the_shortest_again() -> None:
    backoff = Backoff()
    for _ in range(5):
        backoff.pause(9.9)
    assert backoff.pause(10.0) == 0.05
    assert backoff.pause(0.0) == 0.1


def test_a_child_imports_our_packages_and_the_standard_librarys() -> None:
    """cluster/gateway/http must not hide the standard library's http."""
    code = "import cluster.gateway.http, http.server; http.server.BaseHTTPRequestHandler"
    child = spawn(["timeit", "-n1", "-r1", code], environment=dict(os.environ))
    assert child.wait() == 0


class FakeChild:
    pid = 1
    returncode: int | None = None

    def poll(self) -> int | None:
        return self.returncode

    def terminate(self) -> None: ...

    def kill(self) -> None: ...

    def wait(self, timeout: float) -> int:
        return 0


def test_an_end_that_becomes_known_during_another_start_is_handled_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """As with the fork server, whose answers to a start come after the news of what has ended."""
    children = {"apply": FakeChild(), "watch": FakeChild()}

    def start(name: str) -> FakeChild:
        if name == "watch":
            children["apply"].returncode = -9
        return children[name]

    manager = ProcessManager(children, start, lambda name, code: code, lambda: None)
    monkeypatch.setattr(manager, "_handle_signals", lambda: None)
    monkeypatch.setattr(manager, "_sleep", lambda seconds: pytest.fail("nothing would wake it"))
    assert manager.run() == -9


class Unkillable:
    """A process whose write the kernel can't finish: no signal ends it."""

    returncode = None

    def poll(self) -> None:
        return None

    def terminate(self) -> None: ...

    def kill(self) -> None: ...

    def wait(self, timeout: float | None = None) -> int:
        assert timeout is not None, "for ever"
        raise subprocess.TimeoutExpired("raft", timeout)


def test_a_process_that_hangs_in_its_disk_does_not_keep_the_others_from_stopping(
    capfd: pytest.CaptureFixture[str],
) -> None:
    manager = ProcessManager(["raft"], lambda name: None, lambda name, code: RESTART, lambda: None)  # type: ignore[arg-type,return-value]
    manager.processes["raft"].process = Unkillable()  # type: ignore[assignment]
    manager.stop(["raft"], grace_seconds=0.0)
    assert manager.processes["raft"].process is None
    assert "raft has not exited after SIGKILL" in capfd.readouterr().err
