"""What a salvage could not determine. Everything that is not recorded here is exact. Pure."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field

from storage import row_keys

Range = tuple[bytes, bytes | None]
"""A range of keys [start, end). An end of None means unbounded."""


def only(key: bytes) -> Range:
    return key, key + b"\0"


class KeySet:
    """A set of keys, as disjoint ranges."""

    def __init__(self) -> None:
        self._bounds: list[bytes] = []  # the start and the end of each range, as keys of `k` rows

    def __bool__(self) -> bool:
        return bool(self._bounds)

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self._bounds, row_keys.LATEST + key) % 2 == 1

    def __iter__(self) -> Iterator[Range]:
        for start, end in zip(self._bounds[::2], self._bounds[1::2], strict=True):
            yield keys_of_rows(start, end)

    def add(self, keys: Range) -> None:
        self._set(keys, 1)

    def discard(self, keys: Range) -> None:
        self._set(keys, 0)

    def _set(self, keys: Range, inside: int) -> None:
        """Put the range `keys` into the set if `inside` is 1, or take it out if it is 0."""
        start, end = rows_of_keys(keys)
        if start < end:
            low, high = bisect_left(self._bounds, start), bisect_right(self._bounds, end)
            # An odd index lies inside the set. Drop the bounds within the range, and add each of its ends at which the
            # membership then changes.
            self._bounds[low:high] = [bound for bound, at in ((start, low), (end, high)) if at % 2 != inside]

    def overlaps(self, keys: Range) -> bool:
        start, end = rows_of_keys(keys)
        low = bisect_right(self._bounds, start)
        return start < end and (low % 2 == 1 or low < bisect_left(self._bounds, end))


def rows_of_keys(keys: Range) -> tuple[bytes, bytes]:
    """The bounds, in the storage engine, of the rows with the latest state (`k` rows) of a range of user keys."""
    return row_keys.LATEST + keys[0], row_keys.LATEST_END if keys[1] is None else row_keys.LATEST + keys[1]


def keys_of_rows(start: bytes, end: bytes) -> Range:
    return start[1:], None if end >= row_keys.LATEST_END else end[1:]


@dataclass
class Losses:
    """What a salvage has lost or cannot confirm. The keys in `unknown` and `valueless` are left out of the result."""

    unknown: KeySet = field(default_factory=KeySet)
    """The keys of which nothing is known, not even whether they exist."""
    valueless: set[bytes] = field(default_factory=set)
    """The keys that exist, with a known mod revision and lease, but whose values are unreadable."""
    inexact: KeySet = field(default_factory=KeySet)
    """The keys whose version and create revision are unknown."""
    undecided: list[int] = field(default_factory=list)
    """The indexes of the entries with a request whose outcome depends on lost data. The keys that such a request can
    have written are in `unknown`."""
    unconfirmed: KeySet = field(default_factory=KeySet)
    """The keys that the `uncommitted` entries can have written."""
    uncommitted: range = range(0)
    """The indexes of the replayed entries that are not known to be committed. The cluster may have discarded them."""
    exact_until: int | None = None
    """The last revision that is known to match the original store's, or None if all do.

    A later change may have had another revision number in the original store.
    """
    tables: set[str] = field(default_factory=set)
    """The kinds of state other than keys that may be incomplete: AUTH, LEASES, and so on."""
    ends_early: bool = False
    """Whether entries after the last replayed one are missing, or may be."""

    def __bool__(self) -> bool:
        return bool(self.unknown or self.valueless or self.inexact or self.undecided or self.tables or self.ends_early)


AUTH = "users and roles"
LEASES = "leases"
METADATA = "alarms, members and the position in the log"
SESSIONS = "client sessions"
