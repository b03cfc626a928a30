"""Sorts writes into the lanes of cluster/apply/writes/write_queue.py, by their requests alone.

A *lane* is a class of writes with its own limit on the work in flight: RANGED for those that touch a key range or
revoke a lease, LONG for other transactions with many operations, and SHORT for the rest. A write's *shape* is a finer
class, whose writes are expected to have similar costs. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.apply.proposer.callers import LONG, RANGED, SHORT, Caller, Write
from kvorum import wire
from kvorum.wire import Method
from storage.requests.ops import Delete, Get, Op, Txn

SHORT_OPERATIONS = 16
_REVOKE: Final = int(Method.LEASE_REVOKE)
# The bits of a ranged write's shape: what it does with ranges. The shape of any other write is its lane.
_COMPARES = 2
_DELETES = 4
_COUNTS = 8
_PAGES = 16
_LISTS = 32
_SORTS = 64
_REVOKES = 128


def classified(caller: Caller, payload: bytes, session: wire.Record | None, request: object) -> Write:
    """Make the Write for a parsed request, with its number of operations, its lane and its shape."""
    if isinstance(request, Op):
        operations = _operations(request)
        shape = _shape(request)
    else:
        operations = 1
        shape = _REVOKES if caller.method == _REVOKE else 0
    if shape:
        lane = RANGED
    elif operations > SHORT_OPERATIONS:
        lane = LONG
    else:
        lane = SHORT
    return Write(caller, payload, session, operations, lane, shape or lane)


def _operations(op: Op) -> int:
    """The number of operations in `op`, at least 1. A transaction counts its comparisons and its longer branch."""
    if not isinstance(op, Txn):
        return 1
    success = sum([_operations(each) for each in op.success])
    failure = sum([_operations(each) for each in op.failure])
    return max(1, len(op.compare) + max(success, failure))


def _shape(op: Op) -> int:
    """The shape bits for what `op` does with ranges, in either branch of a transaction; 0 if it has no range."""
    if isinstance(op, Txn):
        shape = _COMPARES if any(compare.range_end for compare in op.compare) else 0
        for each in op.success + op.failure:
            shape |= _shape(each)
        return shape
    if isinstance(op, Get) and op.range_end:
        if op.count_only:
            return _COUNTS
        if op.sort_target or op.filtered:
            return _SORTS
        return _PAGES if op.limit else _LISTS
    return _DELETES if isinstance(op, Delete) and op.range_end else 0
