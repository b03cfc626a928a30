"""Finds the parts of a selection, which is a key prefix or one exact key, that the user may read.

A client that logs in with a certificate or a token does not know its user, so it cannot ask for the roles. But the
Usage request, which `kvorumctl du` sends, names the readable keys, also deleted ones until they are compacted. Each is
widened to its shortest readable prefix.
"""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum.core import api
from kvorum.undo.selection import Selection
from kvorum.wire import Method

_SEPARATOR = b"/"


def parts_of(keys: Selection) -> Steps[list[Selection]]:
    """The disjoint parts of a selection that the user may read. Raises PermissionDenied if there is none."""
    if (yield from is_readable(keys)):
        return [keys]
    parts = [] if keys.exact else (yield from _parts_below(keys.key))
    if not parts:
        raise errors.PermissionDenied
    return parts


def is_readable(keys: Selection) -> Steps[bool]:
    try:
        yield api.transaction(failure=[pb.RequestOp(request_range=_request(keys))])  # checked, but never executed
    except errors.PermissionDenied:
        return False
    return True


def _request(keys: Selection) -> pb.RangeRequest:
    start, end = keys.range
    return pb.RangeRequest(key=start, range_end=b"" if keys.exact else end)


def _parts_below(prefix: bytes) -> Steps[list[Selection]]:
    """The readable parts below a prefix that is not readable as a whole, found by listing its keys and folders."""
    parts: list[Selection] = []
    request = pb.UsageRequest(prefix=prefix, separator=_SEPARATOR)
    previous = None  # a folder can continue on the next page
    while True:
        page = yield api.Request(Method.USAGE, request.SerializeToString(), pb.UsageResponse.FromString, True, None)
        for child in page.children:
            # The last part can have been widened to a prefix that includes this child.
            is_covered = parts and not parts[-1].exact and child.name.startswith(parts[-1].key)
            if child.name != previous and not is_covered:
                parts += yield from _parts_around(child.name, prefix)
            previous = child.name
        if not page.cursor:
            return parts
        request.cursor = page.cursor


def _parts_around(child: bytes, prefix: bytes) -> Steps[list[Selection]]:
    """The readable parts for `child`, a key or a folder directly below `prefix`.

    If the user may read all keys that start with `child`, the part is the shortest prefix of `child` for which that
    holds. Otherwise a folder is searched recursively, and a key becomes a part by itself.
    """
    if (yield from is_readable(Selection(child))):
        length = len(prefix) + 1
        while length < len(child) and not (yield from is_readable(Selection(child[:length]))):
            length += 1
        return [Selection(child[:length])]
    if child != prefix and child.endswith(_SEPARATOR):
        return (yield from _parts_below(child))
    return [Selection(child, exact=True)]
