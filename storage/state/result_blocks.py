"""The results of some writes of a client session, encoded as one value (storage.state.client_sessions).

    count u32 | has data u8 | IDs u64[] | revisions u64[] | statuses u8[] | body ends u32[] | bodies      little-endian

The IDs ascend. The last three parts are absent if every result is a success with an empty body, so a plain put takes 16
bytes. Pure.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from storage.state.results import Result

RESULTS_MAX = 256
BODY_BYTES_MAX = 64 << 10
"""The most bytes of response bodies in a block, unless a single result is larger. With RESULTS_MAX, it bounds the work
of a lookup or a split."""
OVERHEAD_BYTES: Final = 256
"""The approximate memory that a block takes besides its data."""

NOT_KEPT: Final = 255
"""The status of a write that was applied, but whose response is not kept."""
MASS_DELETION: Final = 254
"""The status of a large deletion whose response must be computed from the history.
The stored body is its DeleteRangeRequest."""

_HEAD: Final = struct.Struct("<I?")
_HEAD_BYTES: Final = 5
_ID: Final = struct.Struct("<Q")
_SINGLE: Final = struct.Struct("<I?QQ")


class Block:
    """The encoded results of some of a session's writes. `data` is immutable. `low` and `high` are the first and last
    write ID, and `size` is what the block counts against the limits."""

    __slots__ = ("count", "data", "high", "low", "removed", "size", "stored")

    def __init__(self, data: bytes, count: int, low: int, high: int) -> None:
        self.data = data
        self.count = count
        self.low = low
        self.high = high
        self.size = len(data) + OVERHEAD_BYTES
        self.stored = False
        """Whether the block has a row of its own in the store."""
        self.removed = False

    @property
    def has_data(self) -> bool:
        """Whether any successful result has a body, which can reveal stored data. `without_data` removes those."""
        return self.data[_HEAD_BYTES - 1] != 0

    def ids(self) -> list[int]:
        return list(struct.unpack_from(f"<{self.count}Q", self.data, _HEAD_BYTES))

    def find(self, id: int) -> Result | None:
        ids = self.ids()
        at = bisect_left(ids, id)
        return self._result(at) if at < self.count and ids[at] == id else None

    def _result(self, at: int) -> Result:
        data = self.data
        count = self.count
        revision: int = _ID.unpack_from(data, _HEAD_BYTES + 8 * (count + at))[0]
        # `statuses`, `end_at` and `bodies` are offsets. A block of successes without bodies ends at `statuses`.
        statuses = _HEAD_BYTES + 16 * count
        if len(data) == statuses:
            return Result(0, revision, b"")
        end_at = statuses + count + 4 * at
        bodies = statuses + 5 * count
        start = int.from_bytes(data[end_at - 4 : end_at], "little") if at else 0
        end = int.from_bytes(data[end_at : end_at + 4], "little")
        return Result(data[statuses + at], revision, data[bodies + start : bodies + end])

    def _results(self) -> list[Result]:
        return [self._result(at) for at in range(self.count)]

    def split(self, id: int) -> list[Block]:
        """Split the block into two: the results with IDs below `id`, and those above. `id` must lie between `low` and
        `high`, and must not be in the block."""
        ids = self.ids()
        results = self._results()
        at = bisect_left(ids, id)
        return [_encode(ids[:at], results[:at]), _encode(ids[at:], results[at:])]

    def without_data(self) -> Block:
        """A copy of the block with NOT_KEPT in place of every response that has a body. Errors remain."""
        results = [
            Result(NOT_KEPT, result.revision, b"") if _has_data(result) else result for result in self._results()
        ]
        return _encode(self.ids(), results)


def decode(data: bytes) -> Block:
    count: int = _HEAD.unpack_from(data)[0]
    low, high = _ID.unpack_from(data, _HEAD_BYTES)[0], _ID.unpack_from(data, _HEAD_BYTES + 8 * (count - 1))[0]
    return Block(data, count, low, high)


def encode(ids: list[int], results: list[Result]) -> list[Block]:
    """The blocks for these ascending IDs and their results."""
    if len(ids) > RESULTS_MAX or not _all_empty(results):
        return [_encode(ids[start:end], results[start:end]) for start, end in _slices(results)]
    return [_encode_empty(ids, results)]


def _slices(results: list[Result]) -> Iterator[tuple[int, int]]:
    start = 0
    size = 0
    for at, result in enumerate(results):
        size += len(result.body)
        if at > start and (at - start == RESULTS_MAX or size > BODY_BYTES_MAX):
            yield start, at
            start = at
            size = len(result.body)
    yield start, len(results)


def _all_empty(results: list[Result]) -> bool:
    for result in results:  # noqa: SIM110 - a generator would cost more than the rest of a put's record
        if result.status or result.body:
            return False
    return True


def _has_data(result: Result) -> bool:
    return len(result.body) > 0 and (result.status == 0 or result.status == MASS_DELETION)


def _encode_empty(ids: list[int], results: list[Result]) -> Block:
    count = len(ids)
    if count == 1:
        return Block(_SINGLE.pack(1, False, ids[0], results[0].revision), 1, ids[0], ids[0])
    data = struct.pack(f"<I?{2 * count}Q", count, False, *ids, *[result.revision for result in results])
    return Block(data, count, ids[0], ids[-1])


def _encode(ids: list[int], results: list[Result]) -> Block:
    if _all_empty(results):
        return _encode_empty(ids, results)
    count = len(ids)
    bodies = [result.body for result in results]
    numbers = ids + [result.revision for result in results] + [result.status for result in results]
    numbers += accumulate([len(body) for body in bodies])
    has_data = any(_has_data(result) for result in results)
    head = struct.pack(f"<I?{2 * count}Q{count}B{count}I", count, has_data, *numbers)
    return Block(b"".join([head, *bodies]), count, ids[0], ids[-1])
