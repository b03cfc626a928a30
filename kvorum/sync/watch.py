"""The watch methods of the synchronous client. Their names are python-etcd3's."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Unpack

from kvorum._client.wakeup import Mailbox
from kvorum.core.ignored_arguments import warn_ignored
from kvorum.core.prefix_watch import set_prefix
from kvorum.core.watch import CLOSED, Delivery, State, Watch, WatchOptions
from kvorum.errors import Code, KvorumError, Refused, WatchTimedOut
from kvorum.results import Event, WatchResponse
from kvorum.txn import Key

if TYPE_CHECKING:
    from kvorum.sync.watch_thread import WatchThread

__all__ = ["Callback", "Responses"]

Callback = Callable[[WatchResponse | KvorumError], object]
"""The callback of a watch. It gets each response, and the error that ends the watch."""


class WatchMethods:
    """The client's watch methods. Each returns when a node has created the watch, so it sees all later changes.

    A watch outlives its connection: it continues on any node that responds, without a gap and without repetition. It
    ends when it is cancelled, or with an error: Compacted if the history it needs next was compacted, and Refused if
    the cluster was replaced or restored. Every method raises Unavailable if no node creates the watch within the
    client's timeout, and the errors of kvorum.core.watch.Watch.
    """

    timeout: float
    _callbacks: dict[int, Watch]
    _watch_ids: Iterator[int]

    def _watch_thread(self) -> WatchThread:
        raise NotImplementedError

    def watch_response(
        self, key: Key, **options: Unpack[WatchOptions]
    ) -> tuple[Iterator[WatchResponse], Callable[[], None]]:
        """Watch a key or range. Returns an iterator of WatchResponse and a function that cancels the watch.

        All events of a revision come in one response.
        """
        responses = self._start_watch(key, options, self.timeout)
        return responses, responses.cancel

    def watch(self, key: Key, **options: Unpack[WatchOptions]) -> tuple[Iterator[Event], Callable[[], None]]:
        """Watch a key or range. Returns an iterator of PutEvent and DeleteEvent, and a function that cancels it.

        The iterator waits for the next event without a timeout. It ends when the watch is cancelled.
        """
        responses, cancel = self.watch_response(key, **options)
        return _Events(responses), cancel

    def watch_prefix_response(
        self, prefix: Key, **options: Unpack[WatchOptions]
    ) -> tuple[Iterator[WatchResponse], Callable[[], None]]:
        """Watch every key that starts with `prefix`. Returns what watch_response() returns."""
        key = set_prefix(options, prefix)
        return self.watch_response(key, **options)

    def watch_prefix(self, prefix: Key, **options: Unpack[WatchOptions]) -> tuple[Iterator[Event], Callable[[], None]]:
        """Watch every key that starts with `prefix`. Returns what watch() returns."""
        key = set_prefix(options, prefix)
        return self.watch(key, **options)

    def watch_once_response(
        self, key: Key, timeout: float | None = None, **options: Unpack[WatchOptions]
    ) -> WatchResponse:
        """Start a watch, wait for its first response, and end it.

        Raises:
          WatchTimedOut: no response came within `timeout` seconds after the watch was created. None waits forever.
          Unavailable, Ambiguous: no node created the watch within the client's timeout.
        """
        responses = self._start_watch(key, options, self.timeout)
        try:
            return responses.get(timeout)
        finally:
            responses.cancel()

    def watch_once(self, key: Key, timeout: float | None = None, **options: Unpack[WatchOptions]) -> Event:
        """Start a watch, wait for its first event, and end it. Raises the errors of watch_once_response()."""
        if options.pop("progress_notify", False):
            warn_ignored("progress_notify", "in a wait for one event")
        responses = self._start_watch(key, options, self.timeout)
        try:
            began = time.monotonic()
            response = responses.get(timeout)
            while not response.events:  # another thread has called request_progress()
                response = responses.get(None if timeout is None else max(0.0, began + timeout - time.monotonic()))
            return response.events[0]
        finally:
            responses.cancel()

    def watch_prefix_once_response(
        self, prefix: Key, timeout: float | None = None, **options: Unpack[WatchOptions]
    ) -> WatchResponse:
        """Wait for the first WatchResponse for the keys that start with `prefix`. See watch_once_response()."""
        key = set_prefix(options, prefix)
        return self.watch_once_response(key, timeout, **options)

    def watch_prefix_once(self, prefix: Key, timeout: float | None = None, **options: Unpack[WatchOptions]) -> Event:
        """Wait for the first event of any key that starts with `prefix`. See watch_once()."""
        key = set_prefix(options, prefix)
        return self.watch_once(key, timeout, **options)

    def add_watch_callback(self, key: Key, callback: Callback, **options: Unpack[WatchOptions]) -> int:
        """Call `callback` with each WatchResponse, and with the error that ends the watch, if one does.

        Returns the watch ID for cancel_watch(). The callbacks of a client run in one thread, so a slow one delays the
        other callbacks, but no iterator or lock. A callback may use the client. If it raises, its watch ends with
        Refused, and threading.excepthook gets the exception. close() waits at most a second for a running callback.
        """
        watch = Watch(key, **options)
        thread = self._watch_thread()
        number = next(self._watch_ids)

        def run(delivery: Delivery, what: WatchResponse | KvorumError) -> None:
            if number not in self._callbacks:  # cancelled while the delivery was queued
                return
            if isinstance(what, KvorumError):
                self._callbacks.pop(number, None)
            thread.consumed(delivery)
            try:
                callback(what)
            except BaseException as error:
                if number in self._callbacks:
                    self.cancel_watch(number)
                    _tell_of_failure(callback, error)
                raise

        def receive(delivery: Delivery) -> None:
            what = delivery.what
            if what is not None and what is not CLOSED:  # the callback is not told of the creation, or of close()
                thread.callbacks.put(lambda: run(delivery, what))

        try:
            self._callbacks[number] = watch
            thread.callbacks.start()
            thread.add(watch, receive, self.timeout)
        except BaseException:
            self._callbacks.pop(number, None)
            raise
        return number

    def add_watch_prefix_callback(self, prefix: Key, callback: Callback, **options: Unpack[WatchOptions]) -> int:
        """Call `callback` with each WatchResponse for the keys that start with `prefix`. See add_watch_callback()."""
        key = set_prefix(options, prefix)
        return self.add_watch_callback(key, callback, **options)

    def cancel_watch(self, watch_id: int) -> None:
        """End a watch of add_watch_callback(). Does nothing if it has ended."""
        watch = self._callbacks.pop(watch_id, None)
        if watch is not None:
            self._watch_thread().cancel(watch)

    def request_progress(self) -> None:
        """Request a progress notification for every watch: a response without events, whose revision is the one up to
        which all events have been delivered.

        It arrives immediately, or after the watch has caught up. Iterators over single events skip it.
        """
        self._watch_thread().request_progress()

    def _start_watch(self, key: Key, options: WatchOptions, timeout: float) -> Responses:
        watch = Watch(key, **options)
        responses = Responses(self._watch_thread(), watch)
        self._watch_thread().add(watch, responses.receive, timeout)
        return responses


class _Events(Iterator[Event]):
    """The events of a watch, one by one. Unlike a generator, it goes on after an exception."""

    def __init__(self, responses: Iterator[WatchResponse]) -> None:
        self._responses = responses
        self._events: deque[Event] = deque()

    def __next__(self) -> Event:
        while not self._events:
            self._events.extend(next(self._responses).events)
        return self._events.popleft()


def _tell_of_failure(callback: Callback, error: BaseException) -> None:
    """Pass to a callback the error that ends its watch, after the callback has raised `error`."""
    end = Refused(f"kvorum: the watch has ended, because its callback raised {error!r}", Code.CANCELLED)
    end.__cause__ = error
    try:
        callback(end)
    except BaseException as second:
        error.add_note(f"When it was told that its watch has ended, the callback raised {second!r}")


class Responses(Iterator[WatchResponse]):
    """The responses of one watch: iterate, or call get() with a timeout.

    The iteration ends when the watch is cancelled. If the watch ends otherwise, it raises the reason.
    """

    def __init__(self, thread: WatchThread, watch: Watch) -> None:
        self._thread = thread
        self._watch = watch
        self._queue: Mailbox[Delivery] = Mailbox()
        self._end: KvorumError | None = None
        self._cancelled = False

    def receive(self, delivery: Delivery) -> None:
        """Internal: queue a delivery for the reader. The watch thread calls this."""
        if delivery.what is not None:
            self._queue.put(delivery)

    def cancel(self) -> None:
        """End the watch. Unread responses are dropped."""
        self._cancelled = True
        self._thread.cancel(self._watch)
        self._queue.put(Delivery(self._watch, None, 0))  # wakes a thread that waits in get()

    def get(self, timeout: float | None = None) -> WatchResponse:
        """The next response. A timeout of None waits forever.

        Raises:
          WatchTimedOut: no response came within `timeout` seconds.
          StopIteration: the watch was cancelled.
          Compacted: the history that the watch needs next was compacted. `compact_revision` is the oldest readable one.
        """
        if self._cancelled or self._end is CLOSED:
            raise StopIteration
        if self._end is not None:
            raise self._end
        if not self._queue.items:
            self._thread.check_process()
            # A watch whose reader fell behind is paused until all its responses are counted as read. An exception may
            # have kept one from being counted, so resume the watch now that the queue is empty.
            if self._watch.state is State.PAUSED:
                self._thread.caught_up(self._watch)
        delivery = self._queue.get(timeout)
        if delivery is None:
            raise WatchTimedOut(f"no event within {timeout:g} s")
        what = delivery.what
        if not isinstance(what, WatchResponse):  # the error that ends the watch, or None from cancel()
            self._queue.put(delivery)  # for other readers
            self._end = what or CLOSED
            return self.get()  # raises, now that `_end` is set
        self._thread.consumed(delivery)
        return what

    def __next__(self) -> WatchResponse:
        return self.get()
