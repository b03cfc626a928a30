"""The fork server and its processes, without a node."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.supervisor.forks import Fork, Forks, NoForkServer
from tests.system.harness.cluster import alive, eventually
from tests.timing import HANG_SECONDS, upper_bound

SLEEPER = """
import os, signal, sys, time

def main(arguments):
    if arguments[0] == "files":
        open(arguments[1], "w").write(" ".join(sorted(os.listdir("/proc/self/fd"), key=int)))
        return 7
    if arguments[0] == "announce":
        open(arguments[1], "w").close()
    time.sleep(600)
"""


@pytest.fixture
def forks(tmp_path: Path) -> Iterator[Forks]:
    (tmp_path / "sleeper.py").write_text(SLEEPER)
    made = Forks(["sleeper"], {**os.environ, "PYTHONPATH": str(tmp_path)})
    yield made
    made.close()


@pytest.fixture
def lock(tmp_path: Path) -> Iterator[int]:
    file = os.open(tmp_path / "lock", os.O_CREAT | os.O_RDWR)
    yield file
    os.close(file)


def start(forks: Forks, lock: int, *arguments: str) -> Fork:
    return forks.start("a sleeper", "sleeper", arguments, lock)


def test_a_fork_has_its_title_and_runs_until_it_is_told_to_end(forks: Forks, lock: int) -> None:
    fork = start(forks, lock, "sleep")
    assert fork.poll() is None
    eventually(lambda: Path(f"/proc/{fork.pid}/cmdline").read_bytes().startswith(b"a sleeper"))
    with pytest.raises(subprocess.TimeoutExpired):
        fork.wait(0.05)
    fork.terminate()
    assert fork.wait(HANG_SECONDS) == -signal.SIGTERM
    fork.kill()  # harmless now


def test_the_server_ends_without_a_word_when_its_supervisor_has_ended(
    forks: Forks, lock: int, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """It may notice before the kernel's signal arrives."""
    fork, server = start(forks, lock, "announce", str(tmp_path / "running")), forks._server
    eventually((tmp_path / "running").exists)  # a fork that is still starting would report the end of its parent
    capfd.readouterr()  # the supervisor's line about the mode
    assert server is not None
    forks._control.close()
    forks._theirs.close()
    assert server.wait(HANG_SECONDS) == 0
    eventually(lambda: not alive(fork.pid))
    assert capfd.readouterr().err == ""


def test_a_fork_inherits_the_lock_and_no_other_file(forks: Forks, lock: int, tmp_path: Path) -> None:
    others = [start(forks, lock, "sleep") for _ in range(3)]
    fork = start(forks, lock, "files", str(tmp_path / "found"))
    assert fork.wait(HANG_SECONDS) == 7
    standard, rest = (tmp_path / "found").read_text().split()[:3], (tmp_path / "found").read_text().split()[3:]
    assert standard == ["0", "1", "2"]
    assert len(rest) == 3  # the lock, the file `found`, and the directory that is listed
    assert all(other.poll() is None for other in others)


def test_all_forks_end_with_the_fork_server_and_the_next_start_begins_another(
    forks: Forks, lock: int, capfd: pytest.CaptureFixture[str]
) -> None:
    fork, server = start(forks, lock, "sleep"), forks.pid
    os.kill(server, signal.SIGKILL)
    eventually(lambda: not alive(fork.pid))
    assert eventually(fork.poll) == -signal.SIGKILL
    assert "the fork server was killed by SIGKILL" in capfd.readouterr().err
    assert start(forks, lock, "sleep").poll() is None
    assert forks.pid not in (0, server)


def test_a_request_that_the_fork_server_has_not_read_dies_with_it(forks: Forks, lock: int, tmp_path: Path) -> None:
    """Its successor would start the process, and the supervisor would take that for the next one that it wants."""
    module = tmp_path / "sleeper.py"
    text = module.read_text()
    module.write_text(f"import os, signal\nos.kill(os.getpid(), signal.SIGKILL)\n{text}")
    with pytest.raises(OSError, match="the fork server has ended"):
        forks.start("the first", "sleeper", ["sleep"], lock)
    module.write_text(text)
    fork = forks.start("the second", "sleeper", ["sleep"], lock)
    eventually(lambda: Path(f"/proc/{fork.pid}/cmdline").read_bytes().startswith(b"the second"))


def test_the_forks_end_with_the_supervisor(tmp_path: Path, lock: int) -> None:
    (tmp_path / "sleeper.py").write_text(SLEEPER)
    program = """
import os
from cluster.supervisor.forks import Forks
forks = Forks(["sleeper"], dict(os.environ))
print(forks.start("a sleeper", "sleeper", ["sleep"], 0).pid, flush=True)
input()
"""
    path = f"{tmp_path}{os.pathsep}{Path(__file__).parents[2]}"
    environment = {**os.environ, "PYTHONPATH": path}
    supervisor = subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
    )
    assert supervisor.stdout is not None
    pid = int(supervisor.stdout.readline())
    assert alive(pid)
    supervisor.kill()
    supervisor.communicate()
    eventually(lambda: not alive(pid))


@pytest.mark.alone
def test_a_module_that_cannot_be_imported_fails_the_start(lock: int) -> None:
    forks = Forks(["not_a_module"], dict(os.environ))
    began = time.monotonic()
    with pytest.raises(NoForkServer, match=r"is broken.*No module named 'not_a_module'"):
        start(forks, lock)
    assert time.monotonic() - began < upper_bound(30)
    forks.close()


def test_only_failed_starts_in_a_row_end_the_attempts(forks: Forks, lock: int, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("cluster.supervisor.forks.CRASH_LOOP_FAILURES", 2)
    module = tmp_path / "sleeper.py"
    module.write_text("raise MemoryError")
    with pytest.raises(OSError, match="the fork server has ended"):
        start(forks, lock, "sleep")
    module.write_text(SLEEPER)
    fork = start(forks, lock, "sleep")
    module.write_text("raise MemoryError")
    os.kill(forks.pid, signal.SIGKILL)
    eventually(fork.poll)
    with pytest.raises(OSError, match="the fork server has ended"):
        start(forks, lock, "sleep")
    with pytest.raises(NoForkServer, match="2 times in a row") as raised:
        start(forks, lock, "sleep")
    assert raised.value.code == 1


def test_a_start_that_takes_too_long_is_not_reported_as_a_kill(
    forks: Forks, lock: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """SIGKILL would suggest that the kernel has run out of memory."""
    monkeypatch.setattr("cluster.supervisor.forks.START_SECONDS_MAX", 0.1)
    monkeypatch.setattr("cluster.supervisor.forks.CRASH_LOOP_FAILURES", 1)
    (tmp_path / "sleeper.py").write_text("import time\ntime.sleep(600)")
    cause = "was stopped because it took over 0.1 s to start a process"
    with pytest.raises(NoForkServer, match=cause):
        start(forks, lock, "sleep")
    assert f"the fork server {cause}" in capfd.readouterr().err
