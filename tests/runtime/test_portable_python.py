"""Portable builds of Python (conda, uv) lack what an old C library lacks, and a sandbox may refuse system calls."""

from __future__ import annotations

import errno
import os
import re
import resource
import signal
import time
from pathlib import Path

import pytest

from cluster.runtime.usage import usage_of
from cluster.supervisor.forks import Forks
from tests.system.harness.cluster import alive, eventually
from tests.timing import HANG_SECONDS

ROOT = Path(__file__).parents[2]
OPTIONAL = re.compile(
    r"\b(os\.(pidfd_open|P_PIDFD|memfd_create|MFD_\w+|eventfd\w*|timerfd\w*|copy_file_range|splice|getrandom|setns"
    r"|unshare|preadv|pwritev|O_TMPFILE|O_PATH)|signal\.pidfd_send_signal|resource\.prlimit|time\.CLOCK_(BOOTTIME|TAI)"
    r"|fcntl\.F_([GS]ETPIPE_SZ|OFD_\w+|\w*SEAL\w*)|select\.EPOLLEXCLUSIVE|socket\.TCP_(USER_TIMEOUT|NOTSENT_LOWAT))\b"
)

CHILD = """
import os, signal, time
{prelude}

def main(arguments):
    if arguments == ["signals"]:
        return 7 if (signal.getsignal(signal.SIGCHLD), signal.set_wakeup_fd(-1)) == (signal.SIG_DFL, -1) else 1
    time.sleep(600)
"""
PRELUDES = {
    "no pidfd_open": "vars(os).pop('pidfd_open', None)",
    "ENOSYS": f"def refuse(*_): raise OSError({errno.ENOSYS}, 'refused')\nos.pidfd_open = refuse",
    "SIGCHLD ignored and blocked": (
        "signal.signal(signal.SIGCHLD, signal.SIG_IGN)\nsignal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])"
    ),
}


def test_the_source_uses_no_optional_name_without_a_fallback() -> None:
    used = {
        (str(path.relative_to(ROOT)), found[0])
        for package in ("kvorum", "cluster", "storage", "native")
        for path in (ROOT / package).rglob("*.py")
        for found in OPTIONAL.finditer(re.sub(r"#.*|`.*?`", "", path.read_text()))
    }
    assert used == set()


@pytest.mark.parametrize("case", PRELUDES)
def test_the_fork_server_reports_every_fork_that_ends(tmp_path: Path, case: str) -> None:
    (tmp_path / "child.py").write_text(CHILD.format(prelude=PRELUDES[case]))
    forks = Forks(["child"], {**os.environ, "PYTHONPATH": str(tmp_path)})
    try:
        with open(tmp_path / "lock", "w") as lock:
            assert forks.start("child", "child", ["signals"], lock.fileno()).wait(HANG_SECONDS) == 7
            survivor, *killed = (forks.start("child", "child", [], lock.fileno()) for _ in range(4))
        os.kill(forks.pid, signal.SIGSTOP)  # the server gets one SIGCHLD for three forks
        for fork in killed:
            fork.kill()
        eventually(lambda: not any(alive(fork.pid) for fork in killed))
        os.kill(forks.pid, signal.SIGCONT)
        assert [fork.wait(HANG_SECONDS) for fork in killed] == [-signal.SIGKILL] * 3
        assert survivor.poll() is None
    finally:
        forks.close()


def test_usage_is_read_without_prlimit_and_clock_boottime(monkeypatch: pytest.MonkeyPatch) -> None:
    start = usage_of(os.getpid())["start"]
    monkeypatch.delattr(resource, "prlimit", raising=False)
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
    usage = usage_of(os.getpid())
    assert usage["fds_max"] == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    assert usage["start"] == pytest.approx(start, abs=10)
    assert 0 < usage["start"] < time.time()
