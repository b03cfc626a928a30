"""Finds the keys that an import without a prune leaves inside the file's lists.

An import writes a file's values as keys. With a *prune*, it also deletes the other keys below its prefix.

An element of a list is stored under its position, as in hosts/0/port. If the file drops an element, the following ones
move up. Without a prune, each then inherits the stored fields that only the former element at its position had.

Private (docs/reference/python.md).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable

from kvorum import errors, txn
from kvorum.recipes.steps import Steps
from kvorum.undo.importing import Wanted
from kvorum.undo.reading import Stream

__all__: list[str] = []

Range = tuple[bytes, bytes]


def find(lists: Iterable[bytes], wanted: Wanted, on_key: Callable[[bytes], None]) -> Steps[None]:
    """Call `on_key`, in key order, for each stored key inside the file's lists that a prune would delete.

    `lists` has each list's key prefix, such as hosts/ for hosts/0 and hosts/1. One range over all lists is the fastest
    to read. If the user may not read that range, each list is read by itself, and unreadable lists are left out.
    """
    ranges = _disjoint(map(_range_of, lists))
    if not ranges:
        return
    starts = [start for start, _ in ranges]

    def visit(stream: Stream) -> Steps[bool]:
        """Call `on_key` for the stream's keys that `find` looks for. Returns False if the user may not read them."""
        try:
            while (kvs := (yield from stream.page())) is not None:
                for kv in kvs:
                    # A prune keeps the file's keys, the keys that it is told to spare, and by default those on a lease.
                    is_kept = kv.key in wanted.values or kv.key in wanted.spared
                    is_owned = kv.lease and not wanted.overwrite_live
                    # The stream can also have keys between the lists, so the key must be before the end of the last
                    # list that starts at or before it.
                    if not (is_kept or is_owned) and kv.key < ranges[bisect_right(starts, kv.key) - 1][1]:
                        on_key(kv.key)
        except errors.PermissionDenied:
            return False
        return True

    whole = Stream(starts[0], ranges[-1][1], 0, keys_only=True)
    if not (yield from visit(whole)):
        for start, end in ranges:
            if whole.start < end:  # the keys before whole.start were visited before the denial
                yield from visit(Stream(max(start, whole.start), end, 0, keys_only=True))


def _range_of(prefix: bytes) -> Range:
    """The range of the keys inside the list whose elements have this prefix.

    If the whole file is a list, the prefix is the import's --prefix, which need not end with a slash. Then the range
    has only the keys that continue with a digit, such as host0 and host1.
    """
    return txn.prefix_range(prefix) if prefix.endswith(b"/") else (prefix + b"0", prefix + b":")


def _disjoint(ranges: Iterable[Range]) -> list[Range]:
    """The ranges in order, without those inside another. Ranges of prefixes cannot overlap otherwise."""
    kept: list[Range] = []
    for start, end in sorted(ranges):
        if not kept or kept[-1][1] <= start:
            kept.append((start, end))
    return kept
