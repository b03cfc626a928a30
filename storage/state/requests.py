"""Validation, routing and quota rules for requests, as far as they do not depend on the stored data.

storage.state.methods maps each method to its rules. storage.requests.validation checks ranges, puts, deletions and
transactions first. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Final, NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import BATCH_BYTES_MAX
from storage import tags
from storage.protobuf import int_field
from storage.requests.ops import Delete, Get, Op, Put, Txn
from storage.row_keys import exclusive_end
from storage.state.leases import LEASE_BYTES, TTL_MAX

GATHERED_BYTES = 5 << 20
"""An upper bound on the bytes that precede the last request in a batch of client requests. The gateway process adds
requests until a batch reaches 4 MiB, so the last one can extend beyond that."""


class Limits(NamedTuple):
    """This member's limits on requests.

    `max_txn_ops` is counted as in etcd: a transaction uses the length of its longest list (compare, success or
    failure), and nested transactions get the remainder. `max_request_bytes` limits the encoded request; `accept`
    applies it only to writes.
    """

    max_txn_ops: int = 128
    max_request_bytes: int = 1572864

    @property
    def batch_bytes_max(self) -> int:
        """The size limit for a batch. One request of any allowed size always fits."""
        return max(BATCH_BYTES_MAX, self.max_request_bytes + GATHERED_BYTES)


class Path(IntEnum):
    """How a request is served. WRITE goes through the log, LINEARIZABLE waits for a read index, and SERIALIZABLE reads
    this member's store at once."""

    WRITE = 0
    LINEARIZABLE = 1
    SERIALIZABLE = 2


def single_key(payload: bytes) -> bytes | None:
    """Return the key if a RANGE asks only for the latest value of one key, in the canonical encoding. Most do, and need
    no parsing. For all others, return None."""
    size = len(payload)
    if size > 2 and payload[0] == _KEY_TAG:
        length = payload[1]
        # Below 0x80 the key's length takes one byte, so the key begins at offset 2.
        if 0 < length < 0x80 and (length + 2 == size or payload[length + 2 :] in _SINGLE_KEY_SUFFIXES):
            return payload[2 : length + 2]
    return None


_KEY_TAG: Final = tags.RANGE_REQUEST_KEY[0]
SERIALIZABLE: Final = tags.RANGE_REQUEST_SERIALIZABLE + tags.TRUE
_SINGLE_KEY_SUFFIXES: Final = (SERIALIZABLE, int_field(tags.RANGE_REQUEST_LIMIT, 1))
"""The encoded fields that `single_key` accepts after the key: serializable, or a limit of 1, which Kubernetes sends."""


def read_only(txn: Txn) -> bool:
    """Whether both branches contain only ranges, so that the transaction needs no log entry."""
    return all(isinstance(op, Get) for op in txn.success) and all(isinstance(op, Get) for op in txn.failure)


# ---- paths


def route_range(request: pb.RangeRequest) -> Path:
    return Path.SERIALIZABLE if request.serializable else Path.LINEARIZABLE


def route_txn(txn: Txn) -> Path:
    if not read_only(txn):
        return Path.WRITE
    local = all(isinstance(op, Get) and op.serializable for op in (*txn.success, *txn.failure))
    return Path.SERIALIZABLE if local else Path.LINEARIZABLE


def route_alarm(request: pb.AlarmRequest) -> Path:
    if request.action not in pb.AlarmRequest.AlarmAction.values():
        raise errors.Refused("etcdserver: unknown method", errors.Code.UNKNOWN)
    return Path.LINEARIZABLE if request.action == pb.AlarmRequest.GET else Path.WRITE


def route_local(request: object) -> Path:
    """The path of a request about this member's own store, which needs no read index."""
    return Path.SERIALIZABLE


# ---- the space quota

StoredSize = Callable[[bytes], int]
"""A function that returns the stored size of a key and its value."""


def grant_growth(request: pb.LeaseGrantRequest, stored: StoredSize) -> int:
    return LEASE_BYTES


def op_growth(request: Op, stored: StoredSize) -> int:
    """How many bytes of the space quota an operation can use. A put counts 256 bytes plus its key and value, which with
    ignore_value is the stored one. A transaction counts its larger branch, including nested transactions."""
    if isinstance(request, Put):
        return 256 + (stored(request.key) if request.ignore_value else len(request.key) + len(request.value))
    if isinstance(request, Txn):
        return max([sum([op_growth(op, stored) for op in ops]) for ops in (request.success, request.failure)])
    return 0


# ---- validation


def validate_grant(request: pb.LeaseGrantRequest) -> None:
    if request.TTL > TTL_MAX:
        raise errors.LeaseTTLTooLarge


def validate_publish(request: pb.MemberPublish) -> None:
    if not request.member.ID:
        raise errors.Malformed


def check_duplicates(txn: Txn, strict: bool = False) -> None:
    """Raise DuplicateKey if a branch of the transaction would put a key twice, or both put and delete it (`_claims` has
    the exceptions). `strict` selects the rule of older releases (below feature level 4), which also reject a nested put
    whose key a later nested transaction deletes."""
    if _can_conflict(txn.success):
        _claims(txn.success, strict)
    if _can_conflict(txn.failure):
        _claims(txn.failure, strict)


def _can_conflict(ops: list[Op]) -> bool:
    """Whether a branch needs the check for duplicate keys: it has a nested transaction, or more than one put or
    deletion."""
    changes = 0
    for op in ops:
        if isinstance(op, Txn):
            return True
        if not isinstance(op, Get):
            changes += 1
    return changes > 1


_Claims = tuple[set[bytes], list[tuple[bytes, bytes]]]


def _claims(ops: list[Op], strict: bool) -> _Claims:
    """Return the keys that a branch can put and the ranges that it can delete. Raises DuplicateKey if it would put a
    key twice, or both put and delete it. Only one branch of a nested transaction runs, so its two branches can change
    the same key. Deletions can overlap.

    As in etcd, an unbounded deletion does not conflict with a put, so one transaction can clear everything from a key
    on and then write. (etcd allows this by accident: it builds the interval with the end 00.) Nor does the
    deletion in a nested transaction conflict with the put in an earlier nested one.
    """
    # The puts and deletions of the branch itself come first, then those of each nested transaction.
    parts: list[_Claims] = [(set(), [])]
    puts, deletes = parts[0]
    for op in ops:
        if isinstance(op, Put):
            key = op.key
            if key in puts:
                raise errors.DuplicateKey
            puts.add(key)
        elif isinstance(op, Delete):
            end = exclusive_end(op.key, op.range_end)
            if end is not None and op.key < end:
                deletes.append((op.key, end))
        elif isinstance(op, Txn):
            then = _claims(op.success, strict)
            otherwise = _claims(op.failure, strict)
            parts.append((then[0] | otherwise[0], then[1] + otherwise[1]))
    if len(parts) == 1:
        if deletes and puts:
            _check_overlap(parts, strict)
        return parts[0]
    all_puts = set().union(*(part[0] for part in parts))
    # The union is smaller than the sum if two parts put the same key.
    if len(all_puts) < sum(len(part[0]) for part in parts):
        raise errors.DuplicateKey
    all_deletes = [deleted for part in parts for deleted in part[1]]
    if all_puts and all_deletes:
        _check_overlap(parts, strict)
    return all_puts, all_deletes


def _check_overlap(parts: list[_Claims], strict: bool) -> None:
    """Raise DuplicateKey if a put lies in a deleted range. `parts[0]` has the puts and deletions of the branch itself,
    and each later part those of one nested transaction.

    A put of the branch itself conflicts with any deletion. A nested put conflicts only with those of an earlier part
    or, with `strict`, of any other part. Its own part was checked before, and there a put may lie in a range that the
    other branch deletes. The check is a single pass over the sorted keys and range bounds.
    """
    # A mark is (key, whether it is a put, part, change in the number of open ranges). At one key, bounds sort first.
    marks: list[tuple[bytes, bool, int, int]] = []
    for part, (puts, deletes) in enumerate(parts):
        marks += ((key, True, part, 0) for key in puts)
        marks += ((start, False, part, 1) for start, _ in deletes)
        marks += ((end, False, part, -1) for _, end in deletes)
    marks.sort()
    # The number of deleted ranges that contain the current key: in all, and for each part.
    open_total = 0
    open_in = [0] * len(parts)
    for _, is_put, part, step in marks:
        open_total += step
        open_in[part] += step
        if is_put and open_total > (open_in[part] if part else 0) and (strict or not part or any(open_in[:part])):
            raise errors.DuplicateKey
