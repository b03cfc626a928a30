"""Keeps a few processes running: starts them, restarts them when they end, and stops them in order.

    ┌───────────── pause ◀──────────────────┐
    ▼                                       │ restart
  start ──▶ running ──ended──▶ on_exit ─────┤
                │                           └ leave it stopped, or return from run() with a code
                └── stop: SIGTERM, a grace period, SIGKILL

`kvorum node` uses it for the processes of a node, and `kvorum local` for its nodes. A single thread sleeps until a
signal arrives (including SIGCHLD), a pause is over, or a registered file descriptor is readable.

A child is spawned, or forked by the fork server (cluster/supervisor/forks.py). It is never forked from a process with
threads and initialized libraries, whose held locks it would copy. It is spawned from the main thread, because the
kernel signals a child when the spawning thread exits (cluster/runtime/child.py).
"""

from __future__ import annotations

import os
import selectors
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Protocol

from cluster.runtime import log
from cluster.runtime.exits import describe

PAUSE_SECONDS_MIN = 0.05
PAUSE_SECONDS_MAX = 5.0
STEADY_SECONDS = 10.0
"""How long a process must run to count as steady, which resets its restart backoff."""
CRASH_LOOP_FAILURES = 5
"""Number of consecutive failed runs or starts that count as a crash loop. A steady run ends the loop."""

KILLED_SECONDS_MAX = 10.0
"""How long to wait for a process to end after SIGKILL.

It ends at once, unless it is blocked in disk I/O. It is then abandoned, which is safe: it still holds its file locks,
so no replacement can start.
"""


class Backoff:
    """The pauses before the restarts of one process."""

    def __init__(self) -> None:
        self._next = PAUSE_SECONDS_MIN

    def pause(self, ran_seconds: float) -> float:
        """The pause after a run of `ran_seconds`: 50 ms, doubled up to 5 s while runs are shorter than 10 s."""
        if ran_seconds >= STEADY_SECONDS:
            self._next = PAUSE_SECONDS_MIN
        pause = self._next
        self._next = min(self._next * 2, PAUSE_SECONDS_MAX)
        return pause


class CannotStart(Exception):
    """Raised when a process can't be started now; the message is the reason. The start is retried after a pause."""


class Child(Protocol):
    """The subset of subprocess.Popen that the manager uses."""

    returncode: int | None
    """The exit code, or None while the child runs. `poll` sets it, and polling another child can set it too."""

    @property
    def pid(self) -> int: ...
    def poll(self) -> int | None: ...
    def terminate(self) -> None: ...
    def kill(self) -> None: ...
    def wait(self, timeout: float) -> int: ...


class ManagedProcess:
    """One of the manager's processes, running or not, with its restart schedule."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.process: Child | None = None
        self.start_at: float | None = 0.0  # None: don't start it again
        self.started_at = 0.0
        self.restarts = 0
        self.backoff = Backoff()
        self._failures = 0

    def ended(self, ran_seconds: float, *, failed: bool) -> float:
        """Record the end of a run, or a start that failed. Returns the pause before the next start.

        With `failed`, it counts towards a crash loop. A run of STEADY_SECONDS first resets that count.
        """
        self._failures = (0 if ran_seconds >= STEADY_SECONDS else self._failures) + failed
        return self.backoff.pause(ran_seconds)

    def in_crash_loop(self, now: float) -> bool:
        steady = self.process is not None and now - self.started_at >= STEADY_SECONDS
        return self._failures >= CRASH_LOOP_FAILURES and not steady

    @property
    def pid(self) -> int:
        """The process id; 0 while the process is not running."""
        return self.process.pid if self.process else 0


RESTART = -1
LEAVE_STOPPED = -2


class ProcessManager:
    """Manages the processes called `names`. The caller provides three functions:

    spawn(name)          start the process; raises CannotStart
    on_exit(name, code)  the process has ended: returns RESTART, LEAVE_STOPPED, or the code with which run() returns
    on_change()          a process was started or has ended
    """

    def __init__(
        self,
        names: Iterable[str],
        spawn: Callable[[str], Child],
        on_exit: Callable[[str, int], int],
        on_change: Callable[[], None],
    ) -> None:
        self.processes = {name: ManagedProcess(name) for name in names}
        self.stopping = False
        self._spawn = spawn
        self._on_exit = on_exit
        self._on_change = on_change
        self._selector = selectors.DefaultSelector()
        self._timers: dict[Callable[[], float | None], float] = {}
        self._interrupts = 0

    def add_reader(self, fd: int, callback: Callable[[], None]) -> None:
        """Call `callback` when `fd` is readable."""
        self._selector.register(fd, selectors.EVENT_READ, callback)

    def remove_reader(self, fd: int) -> None:
        self._selector.unregister(fd)

    def repeat(self, callback: Callable[[], float | None]) -> None:
        """Call `callback` now, and again after as many seconds as it returns, until it returns None."""
        self._timers[callback] = 0.0

    def run(self, *, ends_when_empty: bool = True) -> int:
        """Start and restart the processes, and run the timers. Returns an exit code.

        It returns 0 after SIGTERM or SIGINT, and with `ends_when_empty` also once no process is left. If on_exit
        returns a code, it returns that. Processes may still be running then: call `stop` next.
        """
        self._handle_signals()
        while not self.stopping:
            now = time.monotonic()
            code = self._collect_ended(now)
            if code is not None:
                return code
            self._start_due(now)
            is_empty = all(each.process is None and each.start_at is None for each in self.processes.values())
            if is_empty and ends_when_empty:
                return 0
            self._wait(now)
        return 0

    def stop(self, *stages: Iterable[str], grace_seconds: float) -> None:
        """Stop the processes stage by stage: SIGTERM, and SIGKILL after the grace period or a second stop signal.

        Each stage is a list of process names. If this is called from a `repeat` callback while `run` is running, `run`
        starts the processes again afterwards.
        """
        for stage in stages:
            running = [each for name in stage if (each := self.processes[name]).process]
            for each in running:
                each.process.terminate()  # type: ignore[union-attr]
            deadline = time.monotonic() + grace_seconds
            while (left := [each for each in running if each.process and each.process.poll() is None]) and (
                time.monotonic() < deadline and self._interrupts < 2
            ):
                self._sleep(min(0.2, max(0.0, deadline - time.monotonic())))
            for each in left:
                log.warn(f"{each.name} has not ended after SIGTERM; killing it")
                each.process.kill()  # type: ignore[union-attr]
            for each in running:
                try:
                    each.process.wait(KILLED_SECONDS_MAX)  # type: ignore[union-attr]
                except subprocess.TimeoutExpired:
                    log.error(
                        f"{each.name} has not exited after SIGKILL, possibly because of stalled disk I/O; abandoning it"
                    )
                each.process = None
        self._on_change()

    def _handle_signals(self) -> None:
        reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._wakeup = reader
        self._selector.register(reader, selectors.EVENT_READ, None)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        # Only a signal with a handler is written to the wake-up pipe.
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_stop_signal)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # it is ignored under nohup
            signal.signal(signal.SIGHUP, self._on_stop_signal)

    def _on_stop_signal(self, number: int, frame: FrameType | None) -> None:
        self.stopping = True
        self._interrupts += 1

    def _collect_ended(self, now: float) -> int | None:
        """Handle the processes that have ended. Returns the code with which run() must return, if there is one."""
        for each in self.processes.values():
            if each.process is None or (code := each.process.poll()) is None:
                continue
            each.process = None
            verdict = self._on_exit(each.name, code)
            if verdict == RESTART:
                pause = each.ended(now - each.started_at, failed=code != 0)
                each.start_at = now + pause
                each.restarts = each.restarts + 1
                log.warn(f"{each.name} {describe(code)}; restarting it in {pause:.2f} s")
            else:
                each.start_at = None
            self._on_change()
            if verdict not in (RESTART, LEAVE_STOPPED):
                return verdict
        return None

    def _start_due(self, now: float) -> None:
        for each in self.processes.values():
            if each.process is not None or each.start_at is None or now < each.start_at:
                continue
            try:
                each.process = self._spawn(each.name)
            except CannotStart as reason:
                pause = each.ended(0.0, failed=True)
                each.start_at = now + pause
                log.warn(f"cannot start {each.name}: {reason}; trying again in {pause:.2f} s")
                continue
            each.started_at = time.monotonic()
            self._on_change()

    def _wait(self, now: float) -> None:
        """Run the timers that are due, and then sleep until the next timer, start, signal or readable descriptor."""
        for callback in [callback for callback, when in self._timers.items() if now >= when]:
            again = callback()
            if again is None:
                del self._timers[callback]
            else:
                self._timers[callback] = now + again
        times = [
            each.start_at for each in self.processes.values() if each.process is None and each.start_at is not None
        ]
        times += self._timers.values()
        if self.stopping:
            return  # a timer that called `stop` may have consumed the signal's wake-up
        if any(each.process is not None and each.process.returncode is not None for each in self.processes.values()):
            return  # an exit was collected while another process was starting, so no wake-up would follow
        self._sleep(max(0.0, min(times) - time.monotonic()) if times else None)

    def _sleep(self, seconds: float | None) -> None:
        for key, _events in self._selector.select(seconds):
            if key.data is not None:
                key.data()
            else:
                os.read(self._wakeup, 4096)


def reset_signals() -> None:
    """Undo the signal settings that survive exec. Call it before the first child or thread is started.

    With SIGCHLD ignored, the kernel discards the children's exit codes, and `subprocess` reports each as 0. With a
    signal blocked, neither this process nor its children receive it.
    """
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
