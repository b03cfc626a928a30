"""etcd's checks of a range, put, deletion or transaction that do not depend on the stored data.

The checks run in etcd's order, because the client sees the first failure. For a transaction that is: the number of
operations, empty keys in comparisons, and each operation of both branches in order. storage.state.requests then looks
for duplicate keys. Pure.
"""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.requests.ops import Delete, Get, Op, Put, Txn


def validate(op: Op, ops_left: int | None) -> None:
    """Raise the client's error if `op` is invalid. `ops_left` limits the operations of a transaction."""
    if isinstance(op, Put):
        if not op.key:
            raise errors.EmptyKey
        if op.ignore_value and op.value:
            raise errors.ValueProvided
        if op.ignore_lease and op.lease:
            raise errors.LeaseProvided
    elif isinstance(op, Get):
        validate_range(op)
    elif isinstance(op, Delete):
        if not op.key:
            raise errors.EmptyKey
    elif isinstance(op, Txn):
        _validate_txn(op, ops_left)
    else:
        raise errors.KeyNotFound  # etcd's error for an operation without a request


def validate_range(request: Get | pb.RangeRequest) -> None:
    if not request.key:
        raise errors.EmptyKey
    if not (0 <= request.sort_order <= 2 and 0 <= request.sort_target <= 4):
        raise errors.InvalidSortOption


def _validate_txn(txn: Txn, ops_left: int | None) -> None:
    if ops_left is not None:
        ops_left -= max(len(txn.compare), max(len(txn.success), len(txn.failure)))  # mypyc inlines only two arguments
        if ops_left < 0:
            raise errors.TooManyOps
    for compare in txn.compare:
        if not compare.key:
            raise errors.EmptyKey
    for op in txn.success:
        validate(op, ops_left)
    for op in txn.failure:
        validate(op, ops_left)
