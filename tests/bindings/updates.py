"""Runs an update in a driver, and plays the part of its function (DRIVER.md)."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from queue import SimpleQueue

from tests.bindings.driver import CALL_SECONDS, Client, Failed, Json, Pending
from tests.timing import HANG_SECONDS


class Run:
    """One run of the function. `run("put", key=b"k", value=b"v")` calls a method of the function's argument."""

    def __init__(self, client: Client, name: str) -> None:
        self._client, self._name = client, name

    def start(self, do: str, **fields: object) -> Pending:
        return self._client.start("in_update", run=self._name, do=do, **fields)

    def __call__(self, do: str, **fields: object) -> Json:
        return self.start(do, **fields).answer()

    def value(self, key: bytes) -> bytes | None:
        pair = self("get", key=key)["pair"]
        return pair and pair["value"]


class _Notices(list[Json]):
    """Also passes each notice to a queue, for a thread that waits for it."""

    def __init__(self, queue: SimpleQueue[Json | None]) -> None:
        super().__init__()
        self._queue = queue

    def append(self, notice: Json) -> None:
        super().append(notice)
        self._queue.put(notice)


class Update:
    """An update that has begun. `outcome` is its command, and `runs` counts the calls of its function."""

    def __init__(self, client: Client, **fields: object) -> None:
        self._client = client
        self._queue: SimpleQueue[Json | None] = SimpleQueue()
        handle = client.driver.new_name()
        self._notices = client.driver.notices[handle] = _Notices(self._queue)
        self.outcome = client.start("update", handle=handle, **fields)
        self.outcome.add_done_callback(lambda _: self._queue.put(None))

    @property
    def runs(self) -> int:
        return len(self._notices)

    def __iter__(self) -> Iterator[Run]:
        """Yield each further run, until the update has ended."""
        while notice := self._queue.get(timeout=CALL_SECONDS + HANG_SECONDS):
            yield Run(self._client, notice["run"])

    def next_run(self) -> Run:
        for run in self:
            return run
        raise AssertionError(f"the update has ended with {self.outcome.exception() or self.outcome.result()}")

    def play(self, function: Callable[[Run], object]) -> Pending:
        """Let each run call `function` and return, even after an error. Returns `outcome` once that is done."""
        for run in self:
            with contextlib.suppress(Failed):  # the update must not commit this run
                function(run)
            run("return")
        return self.outcome
