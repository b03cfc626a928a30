"""Packs the rows of a plan into transactions within the cluster's limits.

A *row* is one key of an undo's plan, with the write that it needs. A function that returns `Steps` is a generator,
which yields requests and gets their responses (kvorum._client.steps).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import batched
from typing import NamedTuple

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum._shared.cli import progress
from kvorum.core import api, auth
from kvorum.undo.plan_file import Row
from kvorum.undo.results import name
from kvorum.wire import Method

EXAMINED_BYTES_MAX = 256 << 20
"""How many stored bytes one transaction may compare and replace (docs/internals/protocol.md#limits)."""
KEY_COST_BYTES = 512
"""The fixed cost of a key in bytes, which is added to its size when it is counted against EXAMINED_BYTES_MAX."""


class Limits(NamedTuple):
    operations: int
    request_bytes: int
    together: int = 1
    """The rows come in groups of this size, each of which must be written by one transaction."""


def operation(row: Row, value: bytes) -> pb.RequestOp:
    return txn.delete(row.key) if row.action == "delete" else txn.put(row.key, value, row.attached)


def transaction(rows: list[Row], values: list[bytes]) -> api.Request[pb.TxnResponse]:
    """The request that writes the rows if none of their keys has changed.

    Its messages are built in place, which saves copies.
    """
    request = pb.TxnRequest()
    add_compare = request.compare.add
    add_operation = request.success.add
    for row, value in zip(rows, values, strict=True):
        add_compare(key=row.key, target=pb.Compare.MOD, mod_revision=row.mod_revision)
        if row.action == "delete":
            add_operation().request_delete_range.key = row.key
        else:
            put = add_operation().request_put
            put.key = row.key
            put.value = value
            put.lease = row.attached
    return api.Request(Method.TXN, request.SerializeToString(), pb.TxnResponse.FromString, False, None)


def request_bytes(key: bytes, value: bytes | None, mod_revision: int, lease: int) -> int:
    """The bytes that a write and its comparison add to a transaction. A `value` of None means a deletion."""
    key_field = _field_bytes(len(key))
    # A comparison has its target (2 bytes), the key, and a tag with the mod revision.
    compare = 2 + key_field + 1 + _varint_bytes(mod_revision)
    operation = key_field
    if value:
        operation += _field_bytes(len(value))
    if lease and value is not None:
        operation += 1 + _varint_bytes(lease % 2**64)
    # The put or deletion is wrapped twice: in a RequestOp, and that in the transaction's list.
    return _field_bytes(compare) + _field_bytes(_field_bytes(operation))


def _field_bytes(size: int) -> int:
    """The encoded size of a protobuf field with `size` bytes of content."""
    return size + 2 if size < 128 else size + 1 + _varint_bytes(size)


def _varint_bytes(number: int) -> int:
    return (number.bit_length() + 6) // 7 or 1


def pack(rows: Iterable[Row], limits: Limits) -> Iterator[list[Row]]:
    """Split the rows, in order, into batches that each fit into one transaction.

    A row's stored size counts twice against EXAMINED_BYTES_MAX, because its key is both compared and replaced.
    """
    batch: list[Row] = []
    size = 0
    examined = 0
    operations = limits.operations - limits.together  # the longest batch that has room for another group
    for group in batched(rows, limits.together, strict=True):
        group_size = 0
        cost = 0
        for row in group:
            group_size += row.request_bytes
            cost += 2 * (row.stored_bytes + KEY_COST_BYTES)
        size += group_size
        examined += cost
        if batch and (len(batch) > operations or size > limits.request_bytes or examined > EXAMINED_BYTES_MAX):
            yield batch
            batch = []
            size = group_size
            examined = cost
        batch += group
    if batch:
        yield batch


def operations_max(key: bytes, wanted: int) -> Steps[int]:
    """The member's --max-txn-ops, or `wanted` if that is less.

    No response reports the setting, so this searches for it with transactions of growing size. They read `key` in a
    branch that does not run.
    """
    fits = 1
    too_many = wanted + 1
    size = min(wanted, 128)
    while size > fits:
        try:
            yield api.transaction(failure=[txn.get(key)] * size)
            fits = size
        except errors.TooManyOps, errors.RequestTooLarge:
            too_many = size
        # Double the size until one is refused, and then bisect.
        size = min(2 * fits, wanted) if too_many > wanted else (fits + too_many) // 2
    return fits


def accepts(key: bytes, size: int) -> Steps[bool]:
    """Whether a transaction of `size` bytes is within etcd's --max-request-bytes, which no response reports.

    The limit applies only to writes, so this pads the deletion of `key`, in a branch that does not run.
    """
    # The tags and lengths of the three nested fields around the key: operation, deletion and key.
    framing = 3 * (1 + _varint_bytes(size))
    try:
        yield api.transaction(failure=[txn.delete(key.ljust(size - framing, b"\0"))])
    except errors.RequestTooLarge:
        return False
    except errors.PermissionDenied, errors.NoSpace:  # etcd has checked the size first
        return True
    return True


def check_permissions(batches: Iterable[list[Row]]) -> Steps[None]:
    """Raise PermissionDenied if the user may not write a key of these batches. The error names the first such key."""
    try:
        yield auth.list_users()
    except errors.PermissionDenied:
        pass
    else:
        return  # root, or no authentication
    for batch in batches:
        progress.count(len(batch), "permissions checked")
        if not (yield from _permitted(batch)):
            for row in batch:
                if not (yield from _permitted([row])):
                    others = f", or another key of its lease {row.attached:016x}" if row.attached else ""
                    raise errors.PermissionDenied(
                        f"{errors.PermissionDenied.text}: the user may not write {name(row.key)}{others}"
                    )


def _permitted(rows: list[Row]) -> Steps[bool]:
    """Whether the user may make these writes. Nothing is written.

    Permissions are checked for both branches of a transaction, and without comparisons the failure branch never runs.
    """
    try:
        yield api.transaction(failure=[operation(row, b"") for row in rows])
    except errors.PermissionDenied:
        return False
    return True


def read(rows: list[Row], revision: int) -> Steps[list[pb.KeyValue]]:
    """Read the rows' keys without their values, all at one revision. A missing key is an empty KeyValue."""
    request = api.transaction(success=[txn.get(row.key, keys_only=True, revision=revision) for row in rows])
    response: pb.TxnResponse = yield request._replace(read=pb.TxnResponse.FromString)  # type: ignore[arg-type]
    return [next(iter(one.response_range.kvs), pb.KeyValue()) for one in response.responses]
