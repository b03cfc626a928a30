"""Range requests, in etcd's order of steps: select, count, filter, sort, limit, strip.

A read runs against a *state*: the latest one, the latest one with a WriteTxn's changes on top, or a historical one. It
has two phases:

    range_steps(view, request) ── opens the iterators, so later writes do not affect the read
         └──▶ Steps: a generator that yields after about 1 MiB or 2000 keys of work, and returns the response in pieces

    the state's batches ──────────────────────────────────────┬──▶ `_encoded` ──▶ pieces, more, count
                      └──▶ `_selected` filters and sorts them ─┘

Clients' reads run one slice at a time, so that other requests are served in between. A transaction that is being
applied runs all slices at once. All parts of one request share a Meter, so that many small reads are sliced like one
large read.

A value is loaded only if it is returned or sorted by. All other steps work on *briefs*: large KeyValues without their
values (storage.key_values).

`count` is the number of selected keys before filters and limit. It needs no scan in the latest state and in recent ones
(storage.mvcc.recent). A client that pages through a large range at an older revision would scan the whole range for
every page. PageCounts avoids that by remembering how many keys remain after each page.

The bodies built here are RangeResponse without its header. Pure.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any, Final, TypeVar

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import key_values, tags
from storage.mvcc.selection import Bounds, Order, bounds_of, order_of
from storage.mvcc.sorted_runs import SortedRuns
from storage.mvcc.states import SKIPS_PER_KEY, Batches, Entries, EntryBatches, LatestState, State, View, total_size
from storage.protobuf import single_kv_response, varint
from storage.row_keys import exclusive_end

T = TypeVar("T")
Steps = Generator[Any, None, T]
"""A generator that does work in slices, and yields after each. What it yields has no meaning, except in `deferred`."""
Pieces = list[bytes]
"""A response without its header, in pieces that are cheap to copy."""
ResponseBody = bytes | Steps[bytes]
"""A response without its header, or the steps that build it."""

SLICE_BYTES = 1 << 20
KEY_COST: Final = SLICE_BYTES // 2000
_SKIP_COST = KEY_COST // SKIPS_PER_KEY
COUNTS_MAX = 1000
LONG_BYTES = 1 << 20
"""The size above which a response is kept in pieces, because copying it at once would delay other requests."""
PIECE_BYTES: Final = 256 << 10
"""The approximate size of the pieces in which a response is built."""
_BATCH_KEYS: Final = 64
"""The most keys in one piece of a response."""
NO_LIMIT: Final = 1 << 60
_BY_KEY: Final[int] = pb.RangeRequest.KEY
_MORE: Final = tags.RANGE_RESPONSE_MORE + tags.TRUE


class Meter:
    """Counts a request's work, to decide when its current slice ends, and the memory of its response."""

    __slots__ = ("_slice", "_spent", "kept", "parts")

    def __init__(self) -> None:
        self._slice = SLICE_BYTES
        self._spent = self._slice - self._slice // 16
        self.kept = 0
        """The bytes of all response pieces so far, and of the keys that wait to be sorted or encoded."""
        self.parts: Pieces | None = None
        """The list to which `joined` appends the pieces of a long response, or None if the response must
        be in one piece."""

    def restart(self) -> None:
        """Begin a short slice, a sixteenth of the usual one, as at the start of a request. A short first slice reveals
        cheaply whether a read is a long one."""
        self._spent = self._slice - self._slice // 16

    def keep(self, piece: bytes) -> bytes:
        """Count a piece of the response, and return it."""
        self.kept += len(piece)
        return piece

    def spend(self, cost: int) -> None:
        """Add the cost of completed work, and leave the decision to yield to the next call of `charge`."""
        self._spent += cost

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


def run_steps[T](steps: Steps[T]) -> T:
    """Run all steps at once."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            value: T = end.value
            return value


def completed(pieces: Pieces) -> Steps[Pieces]:
    """Steps that return `pieces` at once."""
    return pieces
    yield


def joined(pieces: Pieces, meter: Meter) -> bytes:
    """Join the pieces of a response. If they exceed LONG_BYTES and `meter.parts` is a list, append them to that list
    instead and return b""."""
    if meter.parts is None or total_size(pieces) <= LONG_BYTES:
        return b"".join(pieces)
    meter.parts += pieces
    return b""


def deferred(steps: Steps[Pieces], meter: Meter) -> Steps[bytes]:
    """Wrap `steps` for a response that is built after its write is committed (Result.steps). The wrapper first yields
    `meter`, so that Keyspace.finish can obtain it, then runs the steps, and returns the joined pieces."""
    yield meter
    pieces = yield from steps
    return joined(pieces, meter)


class Page:
    """A summary of the keys in a response: their number, the last one, and whether more keys follow."""

    __slots__ = ("count", "last", "more")

    def __init__(self) -> None:
        self.count = 0
        self.last = b""
        self.more = False


def check_revision(view: View, revision: int) -> None:
    """Raise FutureRevision or Compacted if `revision` cannot be read in `view`.
    0 and below mean the newest revision."""
    if revision > view.revision:
        raise errors.FutureRevision
    if 0 < revision < view.compacted:
        raise errors.Compacted


def range_steps(view: View, request: pb.RangeRequest, meter: Meter, counts: PageCounts | None = None) -> Steps[Pieces]:
    """Open a validated RangeRequest, and return the steps that build its response. This call raises FutureRevision or
    Compacted; the steps raise only engine errors. `counts` supplies and receives the counts of a client that pages."""
    state = _state(view, request)
    if not request.range_end:
        return _single(state, state.find(request.key), request, meter)
    start, end = request.key, exclusive_end(request.key, request.range_end)
    if request.count_only:
        known = state.count(start, end)
        return _counted(state.keys(start, end), meter) if known is None else completed([meter.keep(_count(known))])
    bounds = bounds_of(request)
    order = order_of(request)
    limited = request.limit > 0
    counts = counts or PageCounts()
    revision = request.revision if request.revision > 0 else view.head
    known = None
    # `known` is the number of keys in the range. If it is available without a scan, a limited read can stop early.
    if limited and order is None:
        known = counts.get(start, request.range_end, revision)
        known = state.count(start, end) if known is None else known
    elif limited and bounds is None and request.sort_target == _BY_KEY and isinstance(state, LatestState):
        known = state.count(start, end)
        # The order is descending by key, so only the last keys matter.
        start = start if known is None else state.tail_start(start, end, request.limit)
    if bounds is not None or order is not None:
        return _selected(state.entries(start, end, brief=True), state, request, meter, bounds, order, known)
    rows = state.batches(start, end, brief=request.keys_only, limited=limited, counted=limited and known is None)
    return _listed(rows, request, meter, known, counts, revision)


def range_response(view: View, request: pb.RangeRequest) -> Pieces:
    """Execute a validated RangeRequest without slicing, and return its response."""
    return run_steps(range_steps(view, request, Meter()))


def page_steps(
    view: View, request: pb.RangeRequest, meter: Meter, page: Page, keys_max: int, bytes_max: int
) -> Steps[Pieces]:
    """Read the first keys of the range in key order, up to `keys_max` and about `bytes_max`. The steps return them
    encoded as a RangeResponse's kvs, and fill in `page`. Sorting, filters, limit and count are ignored, because only
    one key beyond the page is read. This call raises FutureRevision or Compacted."""
    end = exclusive_end(request.key, request.range_end) if request.range_end else request.key + b"\0"
    rows = _state(view, request).batches(request.key, end, brief=request.keys_only, limited=False, counted=False)
    return _paged(rows, request.keys_only, meter, page, keys_max, bytes_max)


def _state(view: View, request: pb.RangeRequest) -> State:
    revision = request.revision
    if revision <= 0:
        return view.latest
    check_revision(view, revision)
    return view.latest if revision == view.head else view.past(revision)


# ---- the kinds of response


def _single(state: State, handle: bytes | None, request: pb.RangeRequest, meter: Meter) -> Steps[Pieces]:
    """The response for a single key, in one step. Sorting and limit don't matter."""
    body = b"" if handle is None else _count(1)
    if handle is not None and not request.count_only:
        kv = state.load_one(handle, True)
        bounds = bounds_of(request)
        if bounds is None or bounds.includes(kv):
            body = single_kv_response(key_values.without_value(kv) if request.keys_only else state.load_one(kv, False))
        meter.spend(max(len(kv), len(body)))
    return [meter.keep(body)]
    yield


def _counted(keys: Iterator[object], meter: Meter) -> Steps[Pieces]:
    count = yield from _number(keys, meter, NO_LIMIT)
    return [meter.keep(_count(count))]


def _paged(rows: Batches, keys_only: bool, meter: Meter, page: Page, keys_max: int, bytes_max: int) -> Steps[Pieces]:
    pieces = yield from _encoded(rows, keys_only, meter, page, keys_max, bytes_max)
    page.more = not rows.done and (yield from _number(rows.rest(), meter, 1)) > 0
    return pieces


def _listed(
    rows: Batches, request: pb.RangeRequest, meter: Meter, known: int | None, counts: PageCounts, revision: int
) -> Steps[Pieces]:
    """Build the response to a range in key order without filters, and remember in `counts` how many keys follow the
    page. `known` is the number of keys in the range, if known."""
    page = Page()
    pieces = yield from _encoded(rows, request.keys_only, meter, page, _limit(request), NO_LIMIT)
    count = page.count if known is None else known
    if known is None and not rows.done:
        count += yield from _number(rows.rest(), meter, NO_LIMIT)
    if count > page.count:
        counts.remember(page.last + b"\0", request.range_end, revision, count - page.count)
    pieces.append(meter.keep(_count(count, more=count > page.count)))
    return pieces


def _selected(
    entries: Entries,
    state: State,
    request: pb.RangeRequest,
    meter: Meter,
    bounds: Bounds | None,
    order: Order | None,
    known: int | None,
) -> Steps[Pieces]:
    """Build the response to a range that is filtered, sorted or both. Only the keys that it returns are loaded in full,
    unless it is sorted by value. `known` is the number of keys in the range, if known."""
    rows = EntryBatches(entries, state, order is None or not order.needs_values)
    limit = _limit(request)
    strips = request.keys_only
    passed_max = limit + 1 if order is None and known is not None else NO_LIMIT  # one extra key decides `more`
    count = 0
    passed = 0
    kept_before = meter.kept
    best = SortedRuns(limit, order is not None and order.backwards)
    in_key_order: list[bytes] = []  # the returned keys, if the request has no sort order
    while not rows.done and passed < passed_max:
        kvs = rows.take(min(_BATCH_KEYS, passed_max - passed + count // 16), PIECE_BYTES)  # overshoot only a little
        count += len(kvs)
        for kv in kvs:
            if bounds is None or bounds.includes(kv):
                passed += 1
                item = key_values.without_value(kv) if strips else kv
                if order is not None:
                    meter.kept += best.add(order.rank(kv), item)
                elif passed <= limit:
                    in_key_order.append(meter.keep(item))
        if meter.charge(_cost(rows, len(kvs))):
            yield
        # Discard the sorted keys that can no longer be among the first `limit`.
        if best.is_worth_pruning and not rows.done:
            for freed in best.prune():
                meter.kept -= freed
                if meter.charge(_SKIP_COST):
                    yield
    # The memory of the selected keys, which is released once they are encoded.
    waiting = meter.kept - kept_before
    chosen = EntryBatches(_entries(iter(in_key_order) if order is None else best.items()), state, strips)
    pieces = yield from _encoded(chosen, False, meter, Page(), NO_LIMIT, NO_LIMIT)
    meter.kept -= waiting
    pieces.append(meter.keep(_count(count if known is None else known, more=passed > limit)))
    return pieces


# ---- their parts


def _encoded(rows: Batches, keys_only: bool, meter: Meter, page: Page, keys_max: int, bytes_max: int) -> Steps[Pieces]:
    """Encode the next keys of `rows` as a RangeResponse's kvs, up to `keys_max` and about `bytes_max`. Sets
    `page.count` and `page.last`. Each batch becomes a separate piece, because one large buffer would need fresh memory
    from the OS."""
    pieces: Pieces = []
    count = 0
    size = 0
    last = b""
    while not rows.done and count < keys_max and size < bytes_max:
        kvs = rows.take(min(_BATCH_KEYS, keys_max - count), min(PIECE_BYTES, bytes_max - size))
        if kvs:
            pieces.append(meter.keep(_fields(kvs, keys_only)))
            count = count + len(kvs)
            size = size + len(pieces[-1])
            last = kvs[-1]
        if meter.charge(_cost(rows, len(kvs))):
            yield
    page.count = count
    page.last = key_values.key_of(last) if last else b""
    return pieces


def _entries(handles: Iterator[bytes]) -> Entries:
    for handle in handles:
        yield b"", handle


def _fields(kvs: list[bytes], keys_only: bool) -> bytes:
    parts: list[bytes] = []
    for kv in kvs:
        returned = key_values.without_value(kv) if keys_only else kv
        parts.append(tags.RANGE_RESPONSE_KVS + varint(len(returned)))
        parts.append(returned)
    return b"".join(parts)


def _number(items: Iterator[object], meter: Meter, count_max: int) -> Steps[int]:
    """How many of the items are not None, up to `count_max`."""
    count = 0
    for item in items:
        count += item is not None
        if count == count_max:
            break
        if meter.charge(KEY_COST):
            yield
    return count


def _count(count: int, more: bool = False) -> bytes:
    """Encode `more` and `count`, the last fields of a RangeResponse."""
    field = tags.RANGE_RESPONSE_COUNT + varint(count) if count else b""
    return _MORE + field if more else field


def _cost(rows: Batches, count: int) -> int:
    """The cost of the last batch that `rows` returned, which had `count` keys."""
    return KEY_COST * count + _SKIP_COST * rows.skipped + rows.size


def _limit(request: pb.RangeRequest) -> int:
    limit: int = request.limit
    return limit if limit > 0 else NO_LIMIT
