"""Watchers of all kinds that the clients offer. Each records and checks the events that it receives.

    IteratorWatcher   an iterator of the synchronous client, in its own thread
    CallbackWatcher   a callback of the synchronous client; while it blocks, so does its whole connection
    AsyncWatcher      a response iterator of the asyncio client, as a task in a Loop

The received events must be exactly the history from the start of the watch, restricted to its range and filters.
`pause_reading()` makes a watcher stall, as programs do. Its events wait meanwhile, or are fetched again later.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Coroutine
from typing import Any

import kvorum
from kvorum import aio, errors
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import WatchOptions
from kvorum.results import DeleteEvent, Event, WatchResponse
from kvorum.txn import Key, to_bytes
from tests.checkers.model import inside
from tests.system.harness.verdict import History


class WatchLog:
    """The request of one watch, and all events that it received.

    Args:
      start: the first revision; 0 is from now on.
      since: for a watch from now on: a revision that existed before the request.
    """

    def __init__(
        self,
        key: Key,
        end: Key | None,
        *,
        start: int,
        prev_kv: bool = False,
        filters: tuple[str, ...] = (),
        progress_notify: bool = False,
        since: int = 0,
    ) -> None:
        self.key, self.end, self.start, self.prev_kv, self.filters = key, end, start, prev_kv, filters
        self.progress_notify, self.since = progress_notify, since
        self.created = since
        """For a watch from now on: a revision that existed when the watch was created."""
        self.events: list[Event] = []
        self.wrong: list[str] = []
        self.error: BaseException | None = None
        self._covered = 0  # all events up to this revision were received, by the responses

    def __repr__(self) -> str:
        asked = [f"{self.key!r}..{self.end!r}", f"from {self.start or f'now, {self.since}'}", *self.filters]
        asked += ["prev_kv"] * self.prev_kv + ["progress_notify"] * self.progress_notify
        return f"<{type(self).__name__} {' '.join(asked)}>"

    @property
    def options(self) -> WatchOptions:
        return {
            "range_end": self.end,
            "start_revision": self.start,
            "prev_kv": self.prev_kv,
            "filters": self.filters,
            "progress_notify": self.progress_notify,
        }

    @property
    def revision(self) -> int:
        return self.events[-1].mod_revision if self.events else 0

    @property
    def position(self) -> int:
        """The watch no longer needs revisions up to this one."""
        return max(self.revision, (self.start or self.since + 1) - 1)

    def take(self, response: WatchResponse) -> None:
        revisions = [event.mod_revision for event in response.events]
        if revisions and (revisions != sorted(revisions) or revisions[0] <= self._covered):
            self.wrong.append(f"after revision {self._covered} came {revisions}")  # W1, W2, W4, W6
        if response.revision < self._covered:
            self.wrong.append(f"progress from {self._covered} back to {response.revision}")
        self._covered = max(self._covered, response.revision)
        self.events += response.events

    def expected(self, truth: History, before: dict[bytes, pb.KeyValue], start: int = 0) -> list[pb.Event]:
        """The events of `truth` from `start` on that this watch must receive; `before` is the state before `truth`."""
        start = start or self.start
        key, end = to_bytes(self.key), b"" if self.end is None else to_bytes(self.end)
        state, found = dict(before), []
        for revision in sorted(truth):
            for event in truth[revision]:
                deleted = event.type == pb.Event.DELETE
                unwanted = ("nodelete" if deleted else "noput") in self.filters
                if revision >= start and inside(event.kv.key, key, end) and not unwanted:
                    received = pb.Event(type=event.type, kv=event.kv)
                    if self.prev_kv and event.kv.key in state:
                        received.prev_kv.CopyFrom(state[event.kv.key])
                    found.append(received)
                if deleted:
                    state.pop(event.kv.key, None)
                else:
                    state[event.kv.key] = event.kv
        return found

    def received(self) -> list[pb.Event]:
        found = []
        for event in self.events:
            kind = pb.Event.DELETE if isinstance(event, DeleteEvent) else pb.Event.PUT
            found.append(pb.Event(type=kind, kv=event.kv, prev_kv=event.prev_kv))
        return found

    def verdict(self, truth: History, before: dict[bytes, pb.KeyValue]) -> str:
        """What is wrong with the received events, or an empty text. A watch from now on may begin anywhere after
        `since`."""
        if self.wrong:
            return f"{self!r}: {self.wrong[:3]}"
        received = self.received()
        least = self.expected(truth, before, self.start or self.created + 1)
        most = least if self.start else self.expected(truth, before, self.since + 1)
        if len(least) <= len(received) and received == most[len(most) - len(received) :]:
            return ""
        return f"{self!r}: {_difference(received, most)}"

    # ---- start, pause and end

    def start_watching(self) -> None:
        """Start the watch. Returns when a node has created it."""
        raise NotImplementedError

    def pause_reading(self) -> None:
        """Stop reading, until `resume_reading`."""
        raise NotImplementedError

    def resume_reading(self) -> None:
        raise NotImplementedError

    def stop(self) -> None:
        """End the watch. Raises the error that has ended it before, if there was one."""
        raise NotImplementedError


def _difference(received: list[pb.Event], expected: list[pb.Event]) -> str:
    for at, (one, other) in enumerate(zip(received, expected, strict=False)):
        if one != other:
            return f"event {at} of {len(expected)} is {one}, not {other}"
    first = [*received, *expected][len(received)]
    return f"received {len(received)} events instead of {len(expected)}; the first difference is {first}"


class IteratorWatcher(WatchLog):
    """A thread reads an iterator. `pause`: the seconds between two responses."""

    def __init__(self, client: kvorum.Client, *asked: Key | None, pause: float = 0.0, **options: Any) -> None:
        super().__init__(*asked, **options)  # type: ignore[arg-type]
        self.client, self.pause = client, pause
        self._gate = threading.Event()
        self._gate.set()
        self._thread: threading.Thread | None = None

    def start_watching(self) -> None:
        self.responses, self._cancel = self.client.watch_response(self.key, **self.options)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def pause_reading(self) -> None:
        self._gate.clear()

    def resume_reading(self) -> None:
        self._gate.set()

    def stop(self) -> None:
        if self._thread is not None:
            self._cancel()
            self._gate.set()
            self._thread.join(10.0)
        if self.error is not None:
            raise self.error

    def _run(self) -> None:
        try:
            while True:
                self._gate.wait()
                response = next(self.responses, None)
                if response is None:
                    return
                self.take(response)
                if self.pause:
                    time.sleep(self.pause)
        except BaseException as error:
            self.error = error


class CallbackWatcher(WatchLog):
    """The client's watch thread calls back. While it is blocked, none of its watches receives events."""

    def __init__(self, client: kvorum.Client, *asked: Key | None, **options: Any) -> None:
        super().__init__(*asked, **options)  # type: ignore[arg-type]
        self.client = client
        self._gate = threading.Event()
        self._gate.set()
        self._number = 0

    def start_watching(self) -> None:
        self._number = self.client.add_watch_callback(self.key, self._call, **self.options)

    def pause_reading(self) -> None:
        self._gate.clear()

    def resume_reading(self) -> None:
        self._gate.set()

    def stop(self) -> None:
        self._gate.set()
        if self.error is None:
            self.client.cancel_watch(self._number)
        else:
            raise self.error

    def _call(self, what: WatchResponse | errors.KvorumError) -> None:
        self._gate.wait()
        if isinstance(what, errors.KvorumError):
            self.error = what
        else:
            self.take(what)


class Loop:
    """An event loop in a thread, for clients that need one."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def run(self, coroutine: Coroutine[Any, Any, Any], timeout: float = 60.0) -> Any:
        """Run a coroutine in the loop and wait for its result."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(timeout)

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10.0)
        self._loop.close()


class AsyncWatcher(WatchLog):
    """A task in `loop` reads."""

    def __init__(self, loop: Loop, client: aio.Client, *asked: Key | None, **options: Any) -> None:
        super().__init__(*asked, **options)  # type: ignore[arg-type]
        self.loop, self.client = loop, client
        self._gate = asyncio.Event()
        self._gate.set()

    def start_watching(self) -> None:
        self.loop.run(self._start())

    async def _start(self) -> None:
        self._responses = self.client.watch_response(self.key, **self.options)
        await self._responses.start()
        self._task = asyncio.create_task(self._run())

    def pause_reading(self) -> None:
        self.loop.run(self._switch(False))

    def resume_reading(self) -> None:
        self.loop.run(self._switch(True))

    async def _switch(self, on: bool) -> None:
        if on:
            self._gate.set()
        else:
            self._gate.clear()

    def stop(self) -> None:
        self.loop.run(self._stop())
        if self.error is not None:
            raise self.error

    async def _stop(self) -> None:
        self._responses.cancel()
        self._gate.set()
        await self._task

    async def _run(self) -> None:
        try:
            while True:
                await self._gate.wait()
                self.take(await anext(self._responses))
        except StopAsyncIteration:
            return
        except BaseException as error:
            self.error = error


class Watcher(IteratorWatcher):
    """An IteratorWatcher with its own client, which starts at once."""

    def __init__(
        self, endpoints: list[str], key: Key, end: Key | None, *, discover: bool = True, **options: Any
    ) -> None:
        client = kvorum.client(endpoints, discover=discover, spread=False, timeout=30.0)
        super().__init__(client, key, end, **options)
        try:
            self.start_watching()
        except BaseException:
            client.close()
            raise

    def stop(self) -> None:
        try:
            super().stop()
        finally:
            self.client.close()
