"""Range requests, in etcd's order of steps: select, count, filter, sort, limit, strip.

A read runs against a *state*: the latest one, the latest one with a WriteTxn's changes on top, or a historical one. It
has two phases:

    range_steps(view, request) ── opens the iterators, so later writes do not affect the read
         └──▶ Steps: a generator that yields after about 1 MiB or 2000 keys of work, and returns the response

Clients' reads run one slice at a time, so that other requests are served in between. A transaction that is being
applied runs all slices at once. All parts of one request share a Meter, so that many small reads are sliced like one
large read.

`count` is the number of selected keys before filters and limit. storage.mvcc.key_counts provides it without a scan for
the latest state, but not for a historical one. A client that pages through a large range at a fixed revision would scan
the whole range for every page. PageCounts avoids that by remembering how many keys remain after each page.

The bodies built here are RangeResponse without its header. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any, Final, Protocol, TypeVar

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys, tags
from storage.engine.base import Engine, Values
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import is_ended
from storage.mvcc.sorted_runs import SortedRuns
from storage.protobuf import varint
from storage.row_keys import exclusive_end

T = TypeVar("T")
Steps = Generator[None, None, T]
ResponseBody = bytes | Steps[bytes]
"""A response without its header, or the steps that build it."""
Entries = Iterator[tuple[bytes, bytes] | None]
"""Yields for each key, in order, an opaque engine key and a handle for `State.load`. It yields None for a skipped row,
so that the caller can account for the work."""

SLICE_BYTES = 1 << 20
KEY_COST: Final = SLICE_BYTES // 2000
_SKIP_COST = KEY_COST // 4
COUNTS_MAX = 1000
LONG_BYTES = 1 << 20
"""Copying more bytes than this at once would delay other requests."""
PIECE_BYTES: Final = 256 << 10
"""The approximate size of the pieces in which a response is built."""
_BATCH_KEYS: Final = 64
"""How many values are fetched at once if their sizes are known."""
_LOAD_KEYS: Final = 16
"""How many handles are loaded at once. A handle of a historical state does not reveal the size of its value."""
_PAGE_LOAD_KEYS = 8
"""The same for `page_steps`, which can exceed its size limit by this many values."""
NO_LIMIT = 1 << 63
_MORE: Final = tags.RANGE_RESPONSE_MORE + tags.TRUE


class State(Protocol):
    """A keyspace at one moment."""

    def get(self, key: bytes) -> bytes | None:
        """The encoded KeyValue."""
        ...

    def entries(self, start: bytes, end: bytes | None) -> Entries:
        """The keys in [start, end), in order, as of this call. An `end` of None means unbounded."""
        ...

    def values(self, start: bytes, end: bytes | None, *, limited: bool) -> Values | None:
        """A cursor over the range's encoded KeyValues, or None if the engine cannot supply them directly. `limited`
        means that the caller might need only the first few."""
        ...

    def keys(self, start: bytes, end: bytes | None) -> Iterator[bytes] | None:
        """The range's engine keys, to count them without reading large values. None exactly if `values` is."""
        ...

    def count(self, start: bytes, end: bytes | None) -> int | None:
        """The number of keys in [start, end) as of this call, or None if counting them requires a scan."""
        ...

    def load(self, handles: list[bytes]) -> list[bytes]:
        """The encoded KeyValues."""
        ...


class View(Protocol):
    """The states that a request can read: the latest, and historical ones from the compaction revision on."""

    @property
    def head(self) -> int:
        """The revision of `latest`. Within a writing transaction, this is the revision being created."""
        ...

    @property
    def revision(self) -> int:
        """The newest revision that a request can specify."""
        ...

    @property
    def compacted(self) -> int: ...

    @property
    def latest(self) -> State: ...

    def past(self, revision: int) -> State: ...


class LatestState:
    """The latest committed state. A handle is the KeyValue itself.

    Args:
      ending: the keys of these leases are deleted, although their rows still exist (RangeTombstones.ending).
      key_counts: the counts for this state, if available.
    """

    def __init__(self, engine: Engine, ending: dict[int, int], key_counts: KeyCounts | None = None) -> None:
        self._engine, self._ending, self._key_counts = engine, ending, key_counts

    def get(self, key: bytes) -> bytes | None:
        kv = self._engine.get(b"k" + key)
        return None if kv is None or (self._ending and is_ended(self._ending, kv)) else kv

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        kvs = self._engine.get_many([b"k" + key for key in keys])
        if self._ending:
            return [None if kv is None or is_ended(self._ending, kv) else kv for kv in kvs]
        return kvs

    def entries(self, start: bytes, end: bytes | None) -> Entries:
        return self.rows(b"k" + start, row_keys.LATEST_END if end is None else b"k" + end)

    def values(self, start: bytes, end: bytes | None, *, limited: bool) -> Values | None:
        if self._ending:
            return None
        once = not limited and self._key_counts is not None and self._key_counts.is_large(start, end)
        return self._engine.values(b"k" + start, row_keys.LATEST_END if end is None else b"k" + end, once=once)

    def keys(self, start: bytes, end: bytes | None) -> Iterator[bytes] | None:
        if self._ending:
            return None
        return self._engine.scan_keys(b"k" + start, row_keys.LATEST_END if end is None else b"k" + end)

    def rows(self, start: bytes, end: bytes) -> Entries:
        """Like `entries`, for a range of engine keys."""
        entries = self._engine.scan(start, end)
        return _without(self._ending, entries) if self._ending else entries

    def count(self, start: bytes, end: bytes | None) -> int | None:
        return None if self._key_counts is None or self._ending else self._key_counts.count(start, end)

    def load(self, handles: list[bytes]) -> list[bytes]:
        return handles


def _without(ending: dict[int, int], entries: Iterator[tuple[bytes, bytes]]) -> Entries:
    for entry in entries:
        yield None if is_ended(ending, entry[1]) else entry


class Meter:
    """Counts the work of a slice, and the bytes that the read has `kept` for its response. The first slice is short, so
    that a read shows cheaply whether it is a long one."""

    __slots__ = ("_slice", "_spent", "kept")

    def __init__(self) -> None:
        self._slice, self._spent, self.kept = SLICE_BYTES, SLICE_BYTES - SLICE_BYTES // 16, 0

    def charge(self, cost: int) -> bool:
        """Add the cost of completed work. Returns True if the slice is used up: the caller must then yield."""
        self._spent += cost
        if self._spent < self._slice:
            return False
        self._spent = 0
        return True


class PageCounts:
    """Caches the number of keys in [start, end) at a revision, where `start` is the beginning of a client's next page.

    The counts of a revision never change. The newest COUNTS_MAX are kept, one for each concurrent reader.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[bytes, bytes, int], int] = {}

    def get(self, start: bytes, end: bytes, revision: int) -> int | None:
        return self._known.get((start, end, revision))

    def remember(self, start: bytes, end: bytes, revision: int, count: int) -> None:
        if len(self._known) >= COUNTS_MAX:
            del self._known[next(iter(self._known))]
        self._known[start, end, revision] = count


def run_steps(steps: Steps[T]) -> T:
    """Run all steps at once."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            value: T = end.value
            return value


class Page:
    """The outcome of `page_steps`: the number of keys, the last key, and whether more keys follow."""

    __slots__ = ("count", "last", "more")

    def __init__(self) -> None:
        self.count, self.last, self.more = 0, b"", False


def check_revision(view: View, revision: int) -> None:
    """Raises FutureRevision or Compacted. 0 and below mean the newest."""
    if revision > view.revision:
        raise errors.FutureRevision
    if 0 < revision < view.compacted:
        raise errors.Compacted


def range_steps(
    view: View,
    request: pb.RangeRequest,
    meter: Meter,
    counts: PageCounts | None = None,
    parts: list[bytes] | None = None,
) -> Steps[bytes]:
    """Execute a validated RangeRequest. This call raises FutureRevision or Compacted; the steps raise only engine
    errors. If `parts` is given, a response that exceeds LONG_BYTES is appended to it, and the result is
    b""."""
    state = _state(view, request)
    if not request.range_end:
        return _completed(_one(state.get(request.key), request))
    end = exclusive_end(request.key, request.range_end)
    if request.count_only:
        known = state.count(request.key, end)
        if known is not None:
            return _completed(_count(known))
        keys = state.keys(request.key, end)
        return _counted(state.entries(request.key, end) if keys is None else keys, meter)
    passes, rank = revision_filter(request), _rank(request)
    if passes is not None or rank is not None:
        return _selected(state.entries(request.key, end), state, request, meter, passes, rank, parts)
    limited = request.limit > 0
    known = state.count(request.key, end) if limited else None
    keys = state.keys(request.key, end) if limited and known is None else None
    values = state.values(request.key, end, limited=limited)
    entries = state.entries(request.key, end) if values is None else iter(())
    return _page(values, keys, entries, state, request, meter, counts or PageCounts(), view.head, known, parts)


def page_steps(
    view: View, request: pb.RangeRequest, meter: Meter, page: Page, keys_max: int, bytes_max: int
) -> Steps[bytes]:
    """The first keys of the range in key order, up to `keys_max` and about `bytes_max`, encoded as a RangeResponse's
    kvs. Fills in `page`. Ignores sorting, filters, limit and count, because it reads nothing beyond the page. Raises
    like `range_steps`."""
    state = _state(view, request)
    end = exclusive_end(request.key, request.range_end) if request.range_end else request.key + b"\0"
    values = state.values(request.key, end, limited=False)
    if values is not None:
        return _page_of_values(values, request.keys_only, meter, page, keys_max, bytes_max)
    return _page_of_entries(state.entries(request.key, end), state, request.keys_only, meter, page, keys_max, bytes_max)


def _page_of_values(
    values: Values, keys_only: bool, meter: Meter, page: Page, keys_max: int, bytes_max: int
) -> Steps[bytes]:
    page.count, page.last, page.more = 0, b"", False
    parts: list[bytes] = []
    size, last = 0, b""
    while page.count < keys_max and size < bytes_max:
        kvs = values.next_batch(min(_BATCH_KEYS, keys_max - page.count), min(PIECE_BYTES, bytes_max - size))
        if not kvs:
            break
        page.count += len(kvs)
        last = kvs[-1]
        parts.append(_fields(kvs, keys_only))
        size += len(parts[-1])
        meter.kept += len(parts[-1])
        if meter.charge(KEY_COST * len(kvs) + sum(map(len, kvs))):
            yield
    else:
        page.more = bool(values.next_batch(1, 1))
    if last:
        page.last = pb.KeyValue.FromString(last).key
    return b"".join(parts)


def _page_of_entries(
    entries: Entries, state: State, keys_only: bool, meter: Meter, page: Page, keys_max: int, bytes_max: int
) -> Steps[bytes]:
    page.count, page.last, page.more = 0, b"", False
    parts: list[bytes] = []
    handles: list[bytes] = []
    size, last = 0, b""

    def load() -> None:
        nonlocal size, last
        for kv in state.load(handles):
            last = kv
            returned = protobuf.without_value(kv) if keys_only else kv
            parts.append(protobuf.field(tags.RANGE_RESPONSE_KVS, returned))
            size += len(returned)
            meter.kept += len(returned)
        handles.clear()

    for entry in entries:
        if entry is None:
            cost = _SKIP_COST
        elif page.count == keys_max or size >= bytes_max:
            page.more = True
            break
        else:
            page.count += 1
            handles.append(entry[1])
            cost = KEY_COST + len(entry[1])
            if len(handles) == _PAGE_LOAD_KEYS or page.count == keys_max:
                load()
        if meter.charge(cost):
            yield
    load()
    if last:
        page.last = pb.KeyValue.FromString(last).key
    return b"".join(parts)


def range_response(view: View, request: pb.RangeRequest) -> bytes:
    """Like `range_steps`, all steps at once."""
    if not request.range_end:
        return _one(_state(view, request).get(request.key), request)
    return run_steps(range_steps(view, request, Meter()))


def _state(view: View, request: pb.RangeRequest) -> State:
    revision = request.revision
    if revision <= 0:
        return view.latest
    check_revision(view, revision)
    return view.latest if revision == view.head else view.past(revision)


def _completed(body: bytes) -> Steps[bytes]:
    return body
    yield


def _one(kv: bytes | None, request: pb.RangeRequest) -> bytes:
    """The RangeResponse for a single key. Sorting and limit don't matter."""
    if kv is None:
        return b""
    passes = revision_filter(request)
    if request.count_only or (passes is not None and not passes(pb.KeyValue.FromString(kv))):
        return _count(1)
    return protobuf.single_kv_response(protobuf.without_value(kv) if request.keys_only else kv)


def _counted(entries: Iterator[object], meter: Meter) -> Steps[bytes]:
    count = yield from _number(entries, meter)
    return _count(count)


def _number(entries: Iterator[object], meter: Meter) -> Steps[int]:
    """How many of the entries are not None."""
    count = 0
    for entry in entries:
        count += entry is not None
        if meter.charge(KEY_COST):
            yield
    return count


def _count(count: int) -> bytes:
    return tags.RANGE_RESPONSE_COUNT + varint(count) if count else b""


def _page(
    values: Values | None,
    keys: Iterator[bytes] | None,
    entries: Entries,
    state: State,
    request: pb.RangeRequest,
    meter: Meter,
    counts: PageCounts,
    head: int,
    known: int | None,
    parts: list[bytes] | None,
) -> Steps[bytes]:
    """The first keys in key order, from `values` if given and otherwise from `entries`. `known` is the number of keys
    in the range, if known; otherwise `keys` are counted, if given. For `parts`, see `range_steps`."""
    start, end, revision = request.key, request.range_end, request.revision if request.revision > 0 else head
    limit = request.limit if request.limit > 0 else NO_LIMIT
    if known is None:
        known = counts.get(start, end, revision)
    count, last, keys_only = 0, b"", request.keys_only
    body: list[bytes] = []
    handles: list[bytes] = []
    size = 0
    while values is not None and count < limit:
        kvs = values.next_batch(min(_BATCH_KEYS, limit - count), PIECE_BYTES)
        if not kvs:
            break
        count += len(kvs)
        last = kvs[-1]
        body.append(_fields(kvs, keys_only))
        meter.kept += len(body[-1])
        if meter.charge(KEY_COST * len(kvs) + sum(map(len, kvs))):
            yield
    for entry in entries:
        if entry is None:
            cost = _SKIP_COST
        else:
            cost = KEY_COST + len(entry[1])
            count += 1
            if count <= limit:
                handles.append(entry[1])
                size += len(entry[1])
                if len(handles) == _LOAD_KEYS or size > PIECE_BYTES:
                    kvs = state.load(handles)
                    body.append(_fields(kvs, keys_only))
                    meter.kept += len(body[-1])
                    cost += sum(map(len, kvs)) - size  # the bytes that the handles did not account for
                    last, handles, size = kvs[-1], [], 0
            elif known is not None:
                break
        if meter.charge(cost):
            yield
    if handles:
        kvs = state.load(handles)
        body.append(_fields(kvs, keys_only))
        last = kvs[-1]
    if known is not None:
        count = known
    elif keys is not None and count == limit:
        count = yield from _number(keys, meter)
    if count > limit:
        counts.remember(pb.KeyValue.FromString(last).key + b"\0", end, revision, count - limit)
        body.append(_MORE)
    body.append(_count(count))
    return _joined(body, parts)


def _joined(body: list[bytes], parts: list[bytes] | None) -> bytes:
    if parts is None or sum(map(len, body)) <= LONG_BYTES:
        return b"".join(body)
    parts += body
    return b""


def _fields(kvs: list[bytes], keys_only: bool) -> bytes:
    """Encode `kvs` as fields of a RangeResponse. Callers pass a few at a time, because one large buffer would need
    fresh memory from the OS."""
    parts: list[bytes] = []
    for kv in kvs:
        returned = protobuf.without_value(kv) if keys_only else kv
        parts.append(tags.RANGE_RESPONSE_KVS + varint(len(returned)))
        parts.append(returned)
    return b"".join(parts)


def _selected(
    entries: Entries,
    state: State,
    request: pb.RangeRequest,
    meter: Meter,
    passes: Callable[[pb.KeyValue], bool] | None,
    rank: Callable[[pb.KeyValue], Any] | None,
    parts: list[bytes] | None,
) -> Steps[bytes]:
    """Build the response to a range that is filtered, sorted or both."""
    limit = request.limit if request.limit > 0 else NO_LIMIT
    count, passed, strips = 0, 0, request.keys_only
    best = SortedRuns(limit, request.sort_order == pb.RangeRequest.DESCEND)
    for entry in entries:
        loaded = b"" if entry is None else state.load([entry[1]])[0]
        if meter.charge(_SKIP_COST if entry is None else KEY_COST + len(loaded)):
            yield
        if entry is None:
            continue
        count += 1
        kv = pb.KeyValue.FromString(loaded)
        if passes is not None and not passes(kv):
            continue
        passed += 1
        item = protobuf.without_value(loaded) if strips else entry[1]
        meter.kept += best.add(rank(kv) if rank is not None else passed, item)
        if best.is_worth_pruning:
            for freed in best.prune():
                meter.kept -= freed
                if meter.charge(_SKIP_COST):
                    yield
    body: list[bytes] = []
    piece: list[bytes] = []
    size = 0
    for item in best.items():
        piece.append(item if strips else state.load([item])[0])
        size += len(piece[-1])
        cost = KEY_COST + len(piece[-1])
        if len(piece) == _BATCH_KEYS or size > PIECE_BYTES:
            body.append(_fields(piece, False))
            meter.kept += len(body[-1])
            piece, size = [], 0
        if meter.charge(cost):
            yield
    body += [_fields(piece, False), _MORE if passed > limit else b"", _count(count)]
    return _joined(body, parts)


def revision_filter(request: pb.RangeRequest) -> Callable[[pb.KeyValue], bool] | None:
    """The bounds are inclusive; 0 is unset."""
    low_mod, high_mod = request.min_mod_revision, request.max_mod_revision
    low_create, high_create = request.min_create_revision, request.max_create_revision
    if not (low_mod or high_mod or low_create or high_create):
        return None

    def passes(kv: pb.KeyValue) -> bool:
        return (
            kv.mod_revision >= low_mod
            and (not high_mod or kv.mod_revision <= high_mod)
            and kv.create_revision >= low_create
            and (not high_create or kv.create_revision <= high_create)
        )

    return passes


_RANKS: dict[int, Callable[[pb.KeyValue], Any]] = {
    pb.RangeRequest.KEY: lambda kv: kv.key,
    pb.RangeRequest.VERSION: lambda kv: kv.version,
    pb.RangeRequest.CREATE: lambda kv: kv.create_revision,
    pb.RangeRequest.MOD: lambda kv: kv.mod_revision,
    pb.RangeRequest.VALUE: lambda kv: kv.value,
}


def _rank(request: pb.RangeRequest) -> Callable[[pb.KeyValue], Any] | None:
    """The sort key, or None for key order. A target other than the key implies ascending order."""
    if request.sort_target == pb.RangeRequest.KEY and request.sort_order != pb.RangeRequest.DESCEND:
        return None
    return _RANKS[request.sort_target]
