"""Finds the keys that an import without a prune leaves inside the file's lists.

An import writes a file's values as keys. With a *prune*, it also deletes the other keys below its prefix.

An element of a list is stored under its position, as in hosts/0/port. If the file drops an element, the following ones
move up. Without a prune, each then inherits the stored fields that only the former element at its position had.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable
from contextlib import suppress

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum.core import api
from kvorum.ctl.files.importing import Wanted
from kvorum.undo.reading import LOOKUP_KEYS, Stream, look_up

Range = tuple[bytes, bytes]
_OTHER_KEYS_MAX = 1000  # reading so many keys in vain costs about as much as the requests that avoid it


def find(lists: Iterable[bytes], wanted: Wanted, on_key: Callable[[bytes], None]) -> Steps[None]:
    """Call `on_key`, in key order, for each stored key inside the file's lists that a prune would delete.

    `lists` has each list's key prefix, such as hosts/ for hosts/0 and hosts/1. Unreadable lists are left out.
    """
    if ranges := _disjoint(map(_range_of, lists)):
        yield from _search(ranges, wanted, on_key)


def _search(ranges: list[Range], wanted: Wanted, on_key: Callable[[bytes], None]) -> Steps[None]:
    """Do the work of find() for these ranges: in one read if that suits, and otherwise for each half by itself."""
    starts = [start for start, _ in ranges]
    if len(ranges) > 1 and not (yield from _suits_one_read(starts[0], ranges[-1][1], wanted)):
        middle = len(ranges) // 2
        yield from _search(ranges[:middle], wanted, on_key)
        yield from _search(ranges[middle:], wanted, on_key)
        return
    stream = Stream(starts[0], ranges[-1][1], 0, keys_only=True)
    with suppress(errors.PermissionDenied):
        while (kvs := (yield from stream.page())) is not None:
            # A prune keeps the file's keys, the keys that it is told to spare, and by default those on a lease.
            unowned = [kv.key for kv in kvs if wanted.overwrite_live or not kv.lease]
            lacking = [key for key in unowned if key not in wanted.values and key not in wanted.spared]
            # The stream can also have keys between the lists, so a key must be before the end of the last list that
            # starts at or before it.
            inside = [key for key in lacking if key < ranges[bisect_right(starts, key) - 1][1]]
            for first in range(0, len(inside), LOOKUP_KEYS):
                keys = inside[first : first + LOOKUP_KEYS]
                if not wanted.overwrite_live:
                    keys = yield from _without_lease(keys)
                for key in keys:
                    on_key(key)


def _without_lease(keys: list[bytes]) -> Steps[list[bytes]]:
    """Those of `keys` that have no lease.

    etcd 3.7 omits the leases from a read without values. Values can be large, so they are read only if a comparison
    finds a lease.
    """
    with suppress(errors.TooManyOps, errors.RequestTooLarge):
        has_no_lease, _ = yield api.transaction([txn.lease(key) == 0 for key in keys])
        if has_no_lease:
            return keys
    return [kv.key for kv in (yield from look_up(keys, 0)) if kv is not None and not kv.lease]


def _suits_one_read(start: bytes, end: bytes, wanted: Wanted) -> Steps[bool]:
    """Whether the user may read [start, end), and it has not many more keys than the file."""
    try:
        response: pb.RangeResponse = yield api.get_range_response(start, end, count_only=True)
    except errors.PermissionDenied:
        return False
    return response.count <= len(wanted.values) + _OTHER_KEYS_MAX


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
