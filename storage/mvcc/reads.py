"""Range requests, in etcd's order of steps: select, count, filter, sort, limit, strip.

A read runs against a *state*: the latest one, the latest one with a WriteTxn's changes on top, or a historical one. It
has two phases:

    range_steps(view, request) ── opens the iterators, so later writes do not affect the read
         └──▶ Steps: a generator that yields after about 1 MiB or 2000 keys of work, and returns the response

Clients' reads run one slice at a time, so that other requests are served in between. A transaction that is being
applied runs all slices at once. All parts of one request share a Meter, so that many small reads are sliced like one
large read.

A value is loaded only if it is returned or sorted by. All other steps work on briefs (storage.key_values).

`count` is the number of selected keys before filters and limit. It needs no scan in the latest state and in recent ones
(storage.mvcc.recent). A client that pages through a large range at an older revision would scan the whole range for
every page. PageCounts avoids that by remembering how many keys remain after each page.

The bodies built here are RangeResponse without its header. Pure.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Final, TypeVar

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import key_values, protobuf, tags
from storage.engine.base import Values
from storage.mvcc.selection import Bounds, Order, bounds_of, order_of
from storage.mvcc.sorted_runs import SortedRuns
from storage.mvcc.states import Entries, LatestState, State, View
from storage.protobuf import varint
from storage.row_keys import exclusive_end

T = TypeVar("T")
Steps = Generator[None, None, T]
ResponseBody = bytes | Steps[bytes]
"""A response without its header, or the steps that build it."""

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
"""How many handles are loaded at once. A handle can stand for a large value."""
_PAGE_LOAD_KEYS = 8
"""The same for `page_steps`, which can exceed its size limit by this many values."""
NO_LIMIT: Final = 1 << 60
_BY_KEY: Final[int] = pb.RangeRequest.KEY
_MORE: Final = tags.RANGE_RESPONSE_MORE + tags.TRUE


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
        return _completed(_one(state, request))
    start, end = request.key, exclusive_end(request.key, request.range_end)
    if request.count_only:
        known = state.count(start, end)
        if known is not None:
            return _completed(_count(known))
        keys = state.keys(start, end)
        return _counted(state.entries(start, end, brief=True) if keys is None else keys, meter)
    bounds, order, limited = bounds_of(request), order_of(request), request.limit > 0
    counts, revision = counts or PageCounts(), request.revision if request.revision > 0 else view.head
    known = None
    if limited and order is None:
        known = counts.get(start, request.range_end, revision)
        known = state.count(start, end) if known is None else known
    elif limited and bounds is None and request.sort_target == _BY_KEY and isinstance(state, LatestState):
        known = state.count(start, end)
        start = start if known is None else state.tail_start(start, end, request.limit)  # only the last keys matter
    if bounds is not None or order is not None:
        return _filtered(state.entries(start, end, brief=True), state, request, meter, bounds, order, known, parts)
    values = None if request.keys_only else state.values(start, end, limited=limited)
    keys = state.keys(start, end) if limited and known is None and values is not None else None
    entries = state.entries(start, end, brief=True) if values is None else iter(())
    return _page(values, keys, entries, state, request, meter, counts, revision, known, parts)


def page_steps(
    view: View, request: pb.RangeRequest, meter: Meter, page: Page, keys_max: int, bytes_max: int
) -> Steps[bytes]:
    """The first keys of the range in key order, up to `keys_max` and about `bytes_max`, encoded as a RangeResponse's
    kvs. Fills in `page`. Ignores sorting, filters, limit and count, because it reads nothing beyond the page. Raises
    like `range_steps`."""
    state = _state(view, request)
    end = exclusive_end(request.key, request.range_end) if request.range_end else request.key + b"\0"
    values = None if request.keys_only else state.values(request.key, end, limited=False)
    if values is not None:
        return _page_of_values(values, meter, page, keys_max, bytes_max)
    entries = state.entries(request.key, end, brief=True)
    return _page_of_entries(entries, state, request.keys_only, meter, page, keys_max, bytes_max)


def _page_of_values(values: Values, meter: Meter, page: Page, keys_max: int, bytes_max: int) -> Steps[bytes]:
    page.count, page.last, page.more = 0, b"", False
    parts: list[bytes] = []
    size, last = 0, b""
    while page.count < keys_max and size < bytes_max:
        kvs = values.next_batch(min(_BATCH_KEYS, keys_max - page.count), min(PIECE_BYTES, bytes_max - size))
        if not kvs:
            break
        page.count += len(kvs)
        last = kvs[-1]
        parts.append(_fields(kvs, False))
        size += len(parts[-1])
        meter.kept += len(parts[-1])
        if meter.charge(KEY_COST * len(kvs) + sum(map(len, kvs))):
            yield
    else:
        page.more = bool(values.next_batch(1, 1))
    if last:
        page.last = key_values.key_of(last)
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
        for kv in state.load(handles, keys_only):
            last = kv
            returned = key_values.without_value(kv) if keys_only else kv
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
        page.last = key_values.key_of(last)
    return b"".join(parts)


def range_response(view: View, request: pb.RangeRequest) -> bytes:
    """Like `range_steps`, all steps at once."""
    if not request.range_end:
        return _one(_state(view, request), request)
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


def _one(state: State, request: pb.RangeRequest) -> bytes:
    """The RangeResponse for a single key. Sorting and limit don't matter."""
    handle = state.find(request.key)
    if handle is None:
        return b""
    if request.count_only:
        return _count(1)
    bounds = bounds_of(request)
    kv = state.load_one(handle, True)
    if bounds is not None and not bounds.admit(kv):
        return _count(1)
    return protobuf.single_kv_response(key_values.without_value(kv) if request.keys_only else state.load_one(kv, False))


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
    revision: int,
    known: int | None,
    parts: list[bytes] | None,
) -> Steps[bytes]:
    """The first keys in key order, from `values` if given and otherwise from `entries`. `known` is the number of keys
    in the range, if known; otherwise `keys` are counted, if given. For `parts`, see `range_steps`."""
    limit = request.limit if request.limit > 0 else NO_LIMIT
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
                    kvs = state.load(handles, keys_only)
                    body.append(_fields(kvs, keys_only))
                    meter.kept += len(body[-1])
                    cost += sum(map(len, kvs)) - size  # the bytes that the handles did not account for
                    last, handles, size = kvs[-1], [], 0
            elif known is not None:
                break
        if meter.charge(cost):
            yield
    if handles:
        kvs = state.load(handles, keys_only)
        body.append(_fields(kvs, keys_only))
        last = kvs[-1]
    if known is not None:
        count = known
    elif keys is not None and count == limit:
        count = yield from _number(keys, meter)
    if count > limit:
        counts.remember(key_values.key_of(last) + b"\0", request.range_end, revision, count - limit)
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
        returned = key_values.without_value(kv) if keys_only else kv
        parts.append(tags.RANGE_RESPONSE_KVS + varint(len(returned)))
        parts.append(returned)
    return b"".join(parts)


def _filtered(
    entries: Entries,
    state: State,
    request: pb.RangeRequest,
    meter: Meter,
    bounds: Bounds | None,
    order: Order | None,
    known: int | None,
    parts: list[bytes] | None,
) -> Steps[bytes]:
    """Build the response to a range that is filtered, sorted or both. Only the keys that it returns are loaded in full,
    unless it is sorted by value. `known` is the number of keys in the range, if known."""
    limit = request.limit if request.limit > 0 else NO_LIMIT
    count, passed, strips = 0, 0, request.keys_only
    brief = order is None or not order.needs_values
    best = SortedRuns(limit, order is not None and order.backwards)
    found: list[bytes] = []  # in key order, if there is no other
    for entry in entries:
        if entry is None:
            if meter.charge(_SKIP_COST):
                yield
            continue
        count += 1
        kv = state.load_one(entry[1], brief)
        if meter.charge(KEY_COST + len(kv)):
            yield
        if bounds is not None and not bounds.admit(kv):
            continue
        passed += 1
        item = key_values.without_value(kv) if strips else kv
        if order is not None:
            meter.kept += best.add(order.rank(kv), item)
            if best.is_worth_pruning:
                for freed in best.prune():
                    meter.kept -= freed
                    if meter.charge(_SKIP_COST):
                        yield
        elif passed <= limit:
            found.append(item)
            meter.kept += len(item)
        elif known is not None:
            break
    body: list[bytes] = []
    piece: list[bytes] = []
    size = 0
    for item in iter(found) if order is None else best.items():
        kv = item if strips else state.load_one(item, False)
        piece.append(kv)
        size += len(kv)
        if len(piece) == _BATCH_KEYS or size > PIECE_BYTES:
            body.append(_fields(piece, False))
            meter.kept += len(body[-1])
            piece, size = [], 0
        if meter.charge(KEY_COST + len(kv)):
            yield
    body += [_fields(piece, False), _MORE if passed > limit else b"", _count(count if known is None else known)]
    return _joined(body, parts)
