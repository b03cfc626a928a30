"""Bounds on the memory and time that one log entry takes, whatever the stored values are.

A request of a few bytes can refer to gigabytes of stored data. Every member applies it, and applies it again after a
restart, so an unbounded request could stop the whole cluster permanently. Each request therefore has a *cost*:

    examined   the stored keys and values that it compares, reads, replaces or deletes
    returned   the part of those that goes into its response
    copied     the values that it writes again (ignore_value)

    one of the three exceeds its limit   ──▶ the request is rejected before it changes anything
    an entry has cost ENTRY_BYTES        ──▶ its remaining records are not applied; their proposer sends them again
    a deletion exceeds DELETION_BYTES    ──▶ it is stored as a range tombstone, which reads no values

A deletion is therefore never rejected for the size of the data, unless the response must contain that data or the
request deletes it twice. The largest examined value is exempt from a request's limits, so a single value of any allowed
size can always be read or copied.

A cost depends only on the request and on the data as clients see it, not on caches, background work, or whether this
member builds the response. So all members reject the same requests. native/src/fast_path/fast_path.c computes the same
costs. The constants below are part of the log format.

The first releases apply every request in full. The limits therefore apply only to entries that begin with MARK, which a
proposer adds once all members support it, and old logs keep their meaning. In other entries every request takes effect,
and only the responses are bounded. Pure.
"""

from __future__ import annotations

from typing import Final

from kvorum import errors, wire
from kvorum.wire import Kind, Method
from native import fast_path

MARK: Final = wire.encode(Method.LIMITED, Kind.CALL, 0, 0, b"")
"""The record that begins a log entry to which the cost limits apply. The first releases treat it as a request with an
unknown method, which changes nothing."""

EXAMINED_BYTES_MAX = 256 << 20
RETURNED_BYTES_MAX = 64 << 20
COPIED_BYTES_MAX = 16 << 20
ENTRY_BYTES = 64 << 20
DELETION_BYTES = 16 << 20

KEY_BYTES: Final = fast_path.KEY_BYTES
"""The fixed cost of examining a key, added to its size. It also applies to a missing key."""
COUNTED_BYTES: Final = 128
"""The cost of a key that a range only counts, without examining or returning it."""
SCAN_BYTES = 64 << 10
"""The cost of opening a range scan or a past revision."""
WRITE_FACTOR: Final = 4
"""The approximate number of in-memory copies of a written byte: two rows, each also held by the engine."""


class Cost:
    """The cost of one request.

    Args:
      enforced: exceeding a limit raises the client's error. Otherwise the request continues, and `response_lost` is set
        if its response is too large to build.
      may_return: the response can contain stored data.
    """

    __slots__ = ("_copied", "_enforced", "_examined", "_largest", "_may_return", "response_lost", "returned", "total")

    def __init__(self, enforced: bool, may_return: bool = True) -> None:
        self._enforced = enforced
        self._may_return = may_return
        self._examined = 0
        self._copied = 0
        self._largest = 0
        self.returned = 0
        self.total = 0
        """What the request adds to the cost of its entry."""
        self.response_lost = False

    def examine(self, size: int, overhead: int = KEY_BYTES) -> bool:
        """Count an examined KeyValue of `size` bytes, plus `overhead`. Returns whether the request is still within
        EXAMINED_BYTES_MAX. If it is not and the limits are enforced, raises ExaminesTooMuch instead."""
        self._examined += overhead + size
        self.total += overhead + size
        if size > self._largest:
            self._largest = size
        if self._examined - self._largest <= EXAMINED_BYTES_MAX:
            return True
        if self._enforced:
            raise errors.ExaminesTooMuch
        return False

    def respond(self, size: int) -> None:
        """Count examined bytes that go into the response. Beyond RETURNED_BYTES_MAX, raises ReturnsTooMuch if the
        limits are enforced, and otherwise sets `response_lost`. That is also set if the response may not contain stored
        data."""
        self.returned += size
        if self.returned - self._largest > RETURNED_BYTES_MAX:
            if self._enforced:
                raise errors.ReturnsTooMuch
            self.response_lost = True
        elif size and not self._may_return:
            self.response_lost = True

    def copy(self, size: int) -> None:
        """Count an examined KeyValue whose value is written again. Raises CopiesTooMuch beyond COPIED_BYTES_MAX, if the
        limits are enforced."""
        self._copied += size
        self.total += WRITE_FACTOR * size
        if self._enforced and self._copied - self._largest > COPIED_BYTES_MAX:
            raise errors.CopiesTooMuch
