"""Finds the parts of a selection that the user may read.

A client that logs in with a certificate or a token does not know its user, so it cannot ask for the roles. But the call
behind `du` names the readable keys, also deleted ones until they are compacted. Each is widened to its shortest
readable prefix.

Private (docs/reference/python.md).
"""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.recipes.steps import Steps
from kvorum.undo.selection import Selection
from kvorum.wire import Method

__all__: list[str] = []

_SEPARATOR = b"/"


def parts_of(keys: Selection) -> Steps[list[Selection]]:
    """The disjoint parts of a selection that the user may read. Raises PermissionDenied if there is none."""
    if (yield from _is_readable(keys)):
        return [keys]
    parts = [] if keys.exact else (yield from _parts_below(keys.key))
    if not parts:
        raise errors.PermissionDenied
    return parts


def _is_readable(keys: Selection) -> Steps[bool]:
    try:
        yield api.transaction(failure=[pb.RequestOp(request_range=_request(keys))])  # is checked, but does not run
    except errors.PermissionDenied:
        return False
    return True


def _request(keys: Selection) -> pb.RangeRequest:
    start, end = keys.range
    return pb.RangeRequest(key=start, range_end=b"" if keys.exact else end)


def _parts_below(prefix: bytes) -> Steps[list[Selection]]:
    parts: list[Selection] = []
    request = pb.UsageRequest(prefix=prefix, separator=_SEPARATOR)
    previous = None  # a folder can continue on the next page
    while True:
        page = yield api.Request(Method.USAGE, request.SerializeToString(), pb.UsageResponse.FromString, True, None)
        for child in page.children:
            is_covered = parts and not parts[-1].exact and child.name.startswith(parts[-1].key)
            if child.name != previous and not is_covered:
                parts += yield from _parts_around(child.name, prefix)
            previous = child.name
        if not page.cursor:
            return parts
        request.cursor = page.cursor


def _parts_around(child: bytes, prefix: bytes) -> Steps[list[Selection]]:
    """The readable parts for one child of `prefix`.

    That is the child's shortest readable prefix, if it has one. Otherwise a folder is searched, and a key stands alone.
    """
    if (yield from _is_readable(Selection(child))):
        length = len(prefix) + 1
        while length < len(child) and not (yield from _is_readable(Selection(child[:length]))):
            length += 1
        return [Selection(child[:length])]
    if child != prefix and child.endswith(_SEPARATOR):
        return (yield from _parts_below(child))
    return [Selection(child, exact=True)]
