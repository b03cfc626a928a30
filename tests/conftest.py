"""Fixtures for every test: free ports, and a check that the test leaves no process running."""

from __future__ import annotations

import gc
import os
import random
import resource
import signal
import socket
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import hypothesis
import pytest
import zmq

pytest_plugins = ["tests.skips", "tests.tiers", "tests.timing"]

pytest.register_assert_rewrite("tests.support")  # so that a failed check there shows its values

hypothesis.settings.register_profile("any machine", deadline=None, derandomize=True)
hypothesis.settings.load_profile("any machine")  # the same examples in every run, and no failure for slowness

# Without cached bytecode each process of a node compiles its modules at its start: 0.5 s of CPU time.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

os.environ["TEST_KVORUM_QUICK_BUILD"] = "1"  # see native/compile.py
# With the real size, each new node writes 128 MiB of WAL files. `make soak` sets the variable to "".
os.environ.setdefault("TEST_KVORUM_SEGMENT_BYTES", str(4 << 20))

# The usual soft limit of 1024 descriptors is too low for the floods of connections.
_soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (max(_soft, min(_hard, 16_384)), _hard))

# An HTTP proxy cannot reach the tests' servers, but pip, npm and Go need it.
urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))
_DIRECT = filter(None, (os.environ.get("no_proxy"), os.environ.get("NO_PROXY")))
os.environ.update(
    dict.fromkeys(("no_proxy", "NO_PROXY"), ",".join([*_DIRECT, "localhost,127.0.0.1,::1,198.18.0.0/16"]))
)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell starts background commands (&) with SIGINT ignored. The tests' processes would inherit this.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """For `-n auto`: more than cores, because tests also wait, most of all those of real processes. At most 18, so that
    the port blocks suffice."""
    cores = len(os.sched_getaffinity(0))
    return min(2 * cores if config.getoption("tier") == "test" else 3 * cores, 18)


@pytest.hookimpl(tryfirst=True)  # before xdist reads the groups
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run tests that share a fixture of their module in one process, one after the other (`--dist loadgroup`). The
    system tests come last, so that the run does not end with a build or a simulation on a single core."""
    for item in items:
        fixtures = item._fixtureinfo.name2fixturedefs if isinstance(item, pytest.Function) else {}
        if any(found[-1].scope == "module" for found in fixtures.values()):
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))
    items.sort(key=lambda item: item.nodeid.startswith("tests/system/"))


def pytest_sessionstart() -> None:
    gc.set_threshold(200_000)  # until the tests are collected


def pytest_collection_finish() -> None:
    """Thousands of collected tests are no garbage. Looking through them again and again took a sixth of the time."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000, 20, 50)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for passed in terminalreporter.stats.get("passed", ()):
        for name, number in passed.user_properties:
            terminalreporter.write_line(f"{passed.nodeid}: {number:,} {name}")


PORTS_FROM, PORTS_TO = 20_000, 32_000
"""Below the ports that the system gives to outgoing connections."""


class PortBlock:
    """`size` consecutive free ports from `base`. No other test gets them until `release`."""

    def __init__(self, size: int) -> None:
        self.size = size
        dice = random.Random(os.urandom(8))  # needs no seed: the free ports differ anyway
        for _ in range(1000):
            self.base = dice.randrange(PORTS_FROM, PORTS_TO - size, 200)
            self._claim = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                self._claim.bind(f"\0kvorum-test-ports-{self.base}")  # the kernel removes it when this process ends
                if all(_free(port) for port in range(self.base, self.base + size)):
                    return
            except OSError:
                pass
            self._claim.close()
        raise RuntimeError("no free ports")

    def release(self) -> None:
        self._claim.close()


def _free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


@pytest.fixture
def ports() -> Iterator[PortBlock]:
    """Up to 200 free ports."""
    block = PortBlock(200)
    yield block
    block.release()


@pytest.fixture
def context() -> Iterator[zmq.Context[zmq.Socket[bytes]]]:
    """For libzmq's sockets. They are closed at the end."""
    made: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    yield made
    made.destroy(linger=0)


OUTLIVING: set[int] = set()
"""Processes of fixtures with a wider scope than one test. They and what they start may outlive a test."""

MARK = "TESTS_OF_KVORUM"
os.environ[MARK] = str(os.getpid())  # all processes that are started from here inherit it


def environment(**more: str) -> dict[str, str]:
    """The environment for a process under test: ours without the tests' KVORUM_* switches, which are no settings."""
    return {name: text for name, text in os.environ.items() if not name.startswith("KVORUM_")} | more


def _pids() -> set[int]:
    return {int(entry) for entry in os.listdir("/proc") if entry.isdecimal()}


def _lineage(pid: int) -> Iterator[int]:
    """A running process and its ancestors, up to but without this process."""
    while pid not in (0, os.getpid()):
        try:
            state, parent = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[:2]
        except OSError:
            return
        if state == b"Z":
            return
        yield pid
        pid = int(parent)


def _is_marked(pid: int) -> bool:
    try:
        return f"{MARK}={os.getpid()}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    except OSError:
        return False


def _left_behind(before: set[int]) -> set[int]:
    """Our processes that were not there `before`, and may not be there now.

    A fork that has changed its title shows no environment, so its ancestors decide. A node of a wider fixture may have
    started processes in place of those that the test has killed."""
    left = set()
    for pid in _pids() - before:
        ours = set(filter(_is_marked, _lineage(pid)))
        if ours and not ours & (before | OUTLIVING):
            left.add(pid)
    return left


ENDING_SECONDS = 3.0
"""A process that ends with its parent may take a moment."""


@pytest.fixture(autouse=True)
def no_process_left_behind(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test that leaves a process running, and end that process."""
    if not request.node.path.is_relative_to(Path(__file__).with_name("system")):
        yield
        return
    from tests.timing import slowness  # pytest must be the first to import a plugin

    before = _pids()
    yield
    deadline = time.monotonic() + ENDING_SECONDS * slowness()
    while (left := _left_behind(before)) and time.monotonic() < deadline:
        time.sleep(0.1)
    for pid in left:
        os.kill(pid, signal.SIGKILL)
    assert not left, f"processes left behind: {sorted(left)}"
