"""Runs blocking code on the simulator's clock. Each thread is a greenlet, which gives way when it waits."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING

from greenlet import getcurrent, greenlet

from cluster.runtime import log
from tests.simulation.pipes import Killed
from tests.simulation.world import MILLISECOND, SECOND

if TYPE_CHECKING:
    from tests.simulation.mistakes.host import Host


class Process:
    """Also stands in for cluster.runtime.process.Process. `resources` are released when it ends."""

    stopping = False

    def __init__(self, host: Host, name: str, main: Callable[[], int]) -> None:
        self.host = host
        self.name = name
        self.started = host.world.now
        self.code: int | None = None
        self.resources = ExitStack()
        self.threads: list[Thread] = []
        Thread(lambda: self.end(main()), process=self).start()

    def end(self, code: int = -9) -> None:
        if self.code is not None:
            return
        self.code = code
        for thread in self.threads:
            if thread is not getcurrent():
                thread.parent = getcurrent()
                with suppress(Killed):
                    thread.throw(Killed)
        self.resources.close()

    def fatal(self, code: int, reason: str) -> int:
        log.error(reason)
        return code

    def freeze_heap(self) -> None: ...


class Thread(greenlet):
    """Stands in for threading.Thread. An exception in it ends the run."""

    def __init__(self, target: Callable[[], object], daemon: bool = True, process: Process | None = None) -> None:
        super().__init__(target)
        self.process = process or current()
        self._world = self.process.host.world
        self._turn = 0

    def start(self) -> None:
        self.process.threads.append(self)
        self.wake()

    def wake(self, delay: int = MILLISECOND) -> None:
        self._world.after(delay, partial(self._resume, self._turn))

    def wait(self, delay: int) -> None:
        """Give way for `delay` microseconds, or until `wake` is called."""
        self.wake(delay)
        self.parent.switch()

    def _resume(self, turn: int) -> None:
        if turn != self._turn or self.dead:
            return
        self._turn += 1
        if self.process.host.is_paused:
            self.wake(100 * MILLISECOND)
        else:
            self.parent = getcurrent()
            self.switch()


class Event:
    """Stands in for threading.Event, with one waiter."""

    _waiter: Thread | None = None

    def wait(self, seconds: float) -> None:
        self._waiter = getcurrent()
        sleep(seconds)

    def set(self) -> None:
        if self._waiter is not None:
            self._waiter.wake()

    def clear(self) -> None: ...


def current() -> Process:
    return getcurrent().process


def sleep(seconds: float) -> None:
    getcurrent().wait(round(seconds * SECOND))
