"""A dict of the keys under a prefix, kept up to date by a watch.

    settings = View(client, "config/")
    settings[b"color"]                      # reads memory, not the cluster
    settings.on_change(lambda changed: reload(changed))

The view always shows the complete state at one revision (`revision`), so changes of one revision appear together. It
lags behind the cluster by the watch latency, or by the length of an outage, during which `is_current` is false. After a
write of your own, wait(revision) waits until the view shows it. If its watch fails, as after a compaction or a restore,
the view reads all keys again. If the cluster refuses that, or the view cannot follow for another reason, every read
raises. It is closed with its client.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Container, ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import TYPE_CHECKING, Self, TypeVar, overload

from kvorum import etcd_pb2 as pb
from kvorum._client.callbacks import report
from kvorum._client.interfaces import AsyncClient, SyncClient, SyncResponses
from kvorum._connections import waiting
from kvorum.core import api
from kvorum.core.ending import ClientClosed
from kvorum.core.hello import KeyRefused
from kvorum.core.watch import Watch, WatchOptions
from kvorum.core.watch_refusals import PATIENCE_SECONDS
from kvorum.errors import Compacted, KvorumError, Refused, Unavailable, WatchTimedOut
from kvorum.recipes.view_contents import Contents, PairChanges, Pairs, Snapshot
from kvorum.recipes.view_currency import Check, Currency
from kvorum.results import DeleteEvent, WatchResponse
from kvorum.txn import Key, prefix_range, range_request, to_bytes

__all__ = ["View"]

RETRY_SECONDS = 0.5
TICK_SECONDS = 0.5
"""How often a view that is not current looks whether it has caught up."""
INTERRUPTIONS_MAX = 3
"""How often a load starts over because its connection was lost after the first part."""

T = TypeVar("T")
Changes = dict[bytes, bytes | None]
Changed = Callable[[Changes], object]


class Load:
    """The read of all keys under a prefix, in parts."""

    def __init__(self, prefix: bytes) -> None:
        self.request = api.stream(range_request(*prefix_range(prefix)))
        self.pairs: Pairs = {}
        self.revision = 0
        self._cut = len(prefix)
        self._interruptions = 0

    def add(self, part: pb.RangeResponse) -> None:
        self.pairs.update((pair.key[self._cut :], pair) for pair in part.kvs)
        self.revision = part.header.revision  # only the last part has one

    def starts_over(self, error: KvorumError) -> bool:
        """Whether to read the keys again after `error`, of the read or of the watch that follows it."""
        is_interrupted = isinstance(error, Unavailable) and bool(self.pairs) and not self.revision
        self._interruptions += is_interrupted
        self.pairs = {}
        self.revision = 0
        return isinstance(error, Compacted) or (is_interrupted and self._interruptions <= INTERRUPTIONS_MAX)


def _values(changes: PairChanges) -> Changes:
    return {key: None if pair is None else pair.value for key, pair in changes.items()}


def _calling_instruction() -> tuple[int, ...]:
    """A value that identifies the bytecode instruction that has called this function's caller."""
    frame = sys._getframe(1).f_back
    return () if frame is None else (id(frame), id(frame.f_code), frame.f_lasti)


class _Copy(threading.local):
    """The state that this thread is copying with dict(view) or {**view}, so that the copy shows one revision.

    Both forms iterate over keys() and then look each key up, all within one bytecode instruction. The iteration records
    that instruction and the current state here. Lookups from the same instruction then read the recorded state, even if
    the view has changed since.
    """

    instruction: tuple[int, ...] = ()
    state = Snapshot({})
    lookups_left = 0


class _Keys(KeysView[bytes]):
    _mapping: BaseView

    def __iter__(self) -> Iterator[bytes]:
        state = self._mapping._current().snapshot()
        copy = self._mapping._copy
        copy.instruction = _calling_instruction()
        copy.state = state
        copy.lookups_left = len(state)
        return iter(state)


class _Values(ValuesView[bytes]):
    _mapping: BaseView

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._mapping._current().snapshot().values())

    def __contains__(self, value: object) -> bool:
        return value in self._mapping._current().snapshot().values()


class _Items(ItemsView[bytes, bytes]):
    _mapping: BaseView

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return iter(self._mapping._current().snapshot().items())


class _AnyKeyLookups(Container[Key]):
    """Tells type checkers that get() and `in` accept a str too. Mapping implements both with __getitem__()."""

    if TYPE_CHECKING:

        @overload
        def get(self, key: Key) -> bytes | None: ...
        @overload
        def get(self, key: Key, default: bytes) -> bytes: ...
        @overload
        def get(self, key: Key, default: T) -> bytes | T: ...
        def get(self, key: Key, default: object = None) -> object: ...

        def __contains__(self, key: object) -> bool: ...


class BaseView(_AnyKeyLookups, Mapping[bytes, bytes]):
    """The state of a View, shared by the synchronous and the asyncio version."""

    _client: SyncClient | AsyncClient

    def __init__(self, prefix: Key, on_change: Changed | None) -> None:
        self._prefix = to_bytes(prefix)
        self._contents = Contents()
        self._currency: Currency | None = None  # None while no watch is followed
        self._was_current = False  # what the waiters know
        self._copy = _Copy()
        self._callbacks: list[Changed] = [] if on_change is None else [on_change]
        self._announced = 0  # the revision for which the callbacks have run
        self._closed = False
        self._failure: BaseException | None = None
        self._process = waiting.process()

    def _load(self, load: Load) -> Changes:
        """Replace the contents with the keys that were read. Returns the changes, which are none for the first read."""
        is_first = not self._contents.revision
        changes = self._contents.replace(load.pairs, load.revision)
        return {} if is_first else _values(changes)

    def _watch_range(self) -> tuple[bytes, WatchOptions]:
        """The key and the options of a watch that continues from the contents."""
        key, end = prefix_range(self._prefix)
        return key, {"range_end": end, "start_revision": self._contents.revision + 1, "progress_notify": True}

    def _begin(self, watch: Watch, *, is_current: bool) -> None:
        self._currency = Currency(watch, time.monotonic(), is_current=is_current)

    def _follow(self, what: WatchResponse) -> Changes:
        """Apply the events of a watch response to the contents, and return the changes."""
        if self._currency is not None:
            self._currency.wake(time.monotonic())
        cut = len(self._prefix)
        changes = {event.key[cut:]: None if isinstance(event, DeleteEvent) else event.kv for event in what.events}
        self._contents.apply(changes, max(self._contents.revision, what.revision))
        return _values(changes)

    def _tend(self) -> bool:
        """Keep `is_current` up to date. Returns False if the cluster has gone back, so that the view must reload."""
        currency = self._currency
        assert currency is not None
        if check := currency.update(self._contents.revision, time.monotonic()):
            self._start_check(check, api.get_response(self._prefix or b"\0", count_only=True))
        if self.is_current != self._was_current:
            self._was_current = not self._was_current
            self._wake()
        return not currency.has_gone_back

    def _begin_wait(self) -> float | None:
        """Return how long to wait for a response before the next _tend(). None if the view rests."""
        assert self._currency is not None
        is_resting = self._was_current and self._currency.rest(self._contents.revision, time.monotonic())
        return None if is_resting else TICK_SECONDS

    def _start_check(self, check: Check, read: api.Request[pb.RangeResponse]) -> None:
        """Send the read in the background, so that it delays neither changes nor close()."""
        raise NotImplementedError

    def _wake(self) -> None:
        """Make wait() and wait_for() test their conditions again."""
        raise NotImplementedError

    def _ends_reload(self, error: KvorumError, refusals: list[float]) -> bool:
        """Whether `error` ends a reload. `refusals` collects the times of the reload's latest refusals of the key.

        A refused CURVE key gets as much time as a running watch gives it.
        """
        if not isinstance(error, KeyRefused):
            refusals.clear()
            return isinstance(error, Refused)
        refusals.append(time.monotonic())
        return refusals[-1] - refusals[0] >= PATIENCE_SECONDS

    def _current(self) -> Contents:
        """The contents. Unless the view is closed, raises if it has failed or belongs to the parent of a fork."""
        if not self._closed:
            if self._process is not waiting.process():
                raise RuntimeError("this view was made before the process forked, so it is not updated in the child")
            if self._failure is not None:
                raise self._failure.with_traceback(None)
        return self._contents

    def _holds(self, predicate: Callable[[Self], bool]) -> bool:
        self._current()
        return predicate(self)

    @property
    def revision(self) -> int:
        """The revision whose state the view shows."""
        return self._current().revision

    @property
    def is_current(self) -> bool:
        """Whether the view follows the cluster. This never raises.

        It turns false within seconds if the watch loses its connection, its member is frozen or has no leader, or a
        slow callback holds changes back. It is also false while the view reloads, and once it has failed or is closed.
        It turns true again when the view has caught up.
        """
        currency = self._currency
        if currency is None or self._closed or self._client._closed or self._process is not waiting.process():
            return False
        return currency.holds(self._contents.revision, time.monotonic())

    def on_change(self, callback: Changed) -> None:
        """After each change, call `callback` with a dict of the changed keys and their values. A deleted key has None.

        The callback runs in the view's own thread or task. If it raises, the exception goes to threading.excepthook or
        to the event loop's exception handler, and the view goes on. With the asyncio client, it may be `async`.
        """
        self._callbacks.append(callback)

    def meta(self, key: Key) -> pb.KeyValue | None:
        """The KeyValue of a key, with its revisions, version and lease. None if it does not exist."""
        return self._current().pair(to_bytes(key))

    def keys(self) -> KeysView[bytes]:
        """The keys, as a live view like that of a dict. Each iteration shows the keys of a single revision."""
        return _Keys(self)

    def values(self) -> ValuesView[bytes]:
        """The values, as a live view like that of a dict. Each iteration shows the values of a single revision."""
        return _Values(self)

    def items(self) -> ItemsView[bytes, bytes]:
        """The (key, value) pairs, as a live view like that of a dict. Each iteration shows a single revision."""
        return _Items(self)

    def __getitem__(self, key: Key) -> bytes:
        copy = self._copy
        if copy.lookups_left and copy.instruction == _calling_instruction():  # within dict(view): see _Copy
            copy.lookups_left -= 1
            return copy.state[key]
        pair = self._current().pair(to_bytes(key))
        if pair is None:
            raise KeyError(to_bytes(key))
        return pair.value

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._current())

    def __len__(self) -> int:
        return len(self._current())


class View(BaseView):
    """A read-only mapping of the keys under a prefix, which a watch keeps up to date.

    The view's keys have the prefix removed. The constructor reads all keys. Any thread may read the view.

    Args:
      on_change: a callback as for on_change(), registered before the watch starts.
    """

    _client: SyncClient

    def __init__(self, client: SyncClient, prefix: Key, *, on_change: Changed | None = None) -> None:
        super().__init__(prefix, on_change)
        self._client = client
        self._changed = threading.Condition()
        self._responses = self._read()
        self._begin(self._responses._watch, is_current=True)
        self._thread = threading.Thread(target=self._run, name="kvorum-view", daemon=True)
        self._thread.start()

    def _read(self) -> SyncResponses:
        """Read all keys, and start a watch from that revision. If it is compacted meanwhile, read them again."""
        load = Load(self._prefix)
        while True:
            try:
                for part in self._client.read_stream(load.request):
                    load.add(part)
                self._announce(self._load(load))
                return self._client._start_watch(*self._watch_range(), self._client.timeout)
            except KvorumError as error:
                if not load.starts_over(error):
                    raise

    def _run(self) -> None:
        """The view's thread: apply the watch's responses, and read all keys again whenever the watch ends.

        An error that ends the thread is stored, so that readers of the view raise it.
        """
        try:
            while not self._closed:
                try:
                    self._follow_watch()
                except KeyRefused:  # the watch has already waited for the key
                    raise
                except KvorumError:  # if the cause persists, the reload meets it too
                    pass
                self._reload()
        except BaseException as error:
            self._closed |= isinstance(error, ClientClosed)
            self._failure = error
            self._wake()
        finally:
            self._responses.cancel()

    def _follow_watch(self) -> None:
        """Apply the watch's responses until it ends, or the cluster has gone back."""
        try:
            while self._tend():
                try:
                    response = self._responses.get(self._begin_wait())
                except WatchTimedOut:
                    continue
                except StopIteration:
                    return
                self._announce(self._follow(response))
        finally:
            self._currency = None
            self._responses.cancel()
            self._wake()

    def _start_check(self, check: Check, read: api.Request[pb.RangeResponse]) -> None:
        def run() -> None:
            try:
                check.revision = self._client.call(read).header.revision
            except KvorumError, ClientClosed:  # the view stays stale, and a lasting refusal ends its watch too
                check.fail(time.monotonic())

        threading.Thread(target=run, name="kvorum-view-check", daemon=True).start()

    def _reload(self) -> None:
        """Read all keys again as soon as a node responds, and start a new watch from that read.

        Raises Refused if the cluster refuses the read, and ClientClosed if the client has been closed.
        """
        refusals: list[float] = []
        while not self._closed:
            try:
                self._responses = self._read()
                self._begin(self._responses._watch, is_current=False)
                return
            except KvorumError as error:
                if self._ends_reload(error, refusals):
                    raise
            time.sleep(RETRY_SECONDS)

    def _announce(self, changed: Changes) -> None:
        """Call the callbacks with the changes, if any, and then wake the threads in wait() and wait_for().

        This order ensures that the callbacks have run when wait() returns.
        """
        for callback in self._callbacks if changed else ():
            try:
                callback(changed)
            except BaseException as error:
                report(error)
        self._announced = self._contents.revision
        self._wake()

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def wait(self, revision: int, timeout: float | None = None) -> bool:
        """Wait until the view shows all changes up to `revision`. False after `timeout` seconds, or if it is closed.

        Use the revision of a write under the prefix. For any other, the view may have to wait for the next change.
        """
        return self.wait_for(lambda _: self._announced >= revision, timeout)

    def wait_for(self, true: Callable[[Self], bool], timeout: float | None = None) -> bool:
        """Wait until the predicate `true(view)` holds. False after `timeout` seconds, or if the view is closed."""
        self._current()  # in a forked child, the condition may be locked
        with self._changed:
            self._changed.wait_for(lambda: self._closed or self._holds(true), timeout)
            return self._holds(true)

    def close(self) -> None:
        """Stop following changes. The view keeps its last state."""
        self._closed = True
        if self._process is waiting.process():
            self._wake()
            self._responses.cancel()
            if self._thread is not threading.current_thread():
                self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
