"""Puts, deletions and transactions as the state machine handles them.

They have the fields of etcd's messages. Applying a request reads each field several times, and in compiled code that
is far cheaper for these classes than for a protobuf message. A request is never modified. Pure.
"""

from __future__ import annotations

from kvorum import etcd_pb2 as pb


class Op:
    """An operation of a transaction. An instance of this class itself has no request, and is invalid."""


class Put(Op):
    def __init__(
        self, key: bytes, value: bytes, lease: int, prev_kv: bool, ignore_value: bool, ignore_lease: bool
    ) -> None:
        self.key = key
        self.value = value
        self.lease = lease
        self.prev_kv = prev_kv
        self.ignore_value = ignore_value
        self.ignore_lease = ignore_lease


class Delete(Op):
    def __init__(self, key: bytes, range_end: bytes, prev_kv: bool) -> None:
        self.key = key
        self.range_end = range_end
        self.prev_kv = prev_kv


class Get(Op):
    """A RangeRequest inside a transaction. `encoded` is the whole message, and the other attributes are the fields that
    a member needs even if it builds no response. `filtered` is true if it has a bound on revisions."""

    def __init__(self, key: bytes, range_end: bytes, encoded: bytes) -> None:
        self.key = key
        self.range_end = range_end
        self.encoded = encoded
        self.limit = 0
        self.revision = 0
        self.sort_order = 0
        self.sort_target = 0
        self.serializable = False
        self.keys_only = False
        self.count_only = False
        self.filtered = False

    def message(self) -> pb.RangeRequest:
        return pb.RangeRequest.FromString(self.encoded)

    @property
    def is_plain(self) -> bool:
        """Whether the response is simply the latest KeyValue of one key."""
        return not (self.range_end or self.revision > 0 or self.keys_only or self.count_only or self.filtered)


class Compare:
    """One comparison of a transaction. `number` or `value` holds the operand for its target. An operand for another
    target counts as unset, as in etcd, so it is 0 or empty here."""

    def __init__(self, key: bytes, range_end: bytes, target: int, result: int, number: int, value: bytes) -> None:
        self.key = key
        self.range_end = range_end
        self.target = target
        self.result = result
        self.number = number
        self.value = value


class Txn(Op):
    def __init__(self, compare: list[Compare], success: list[Op], failure: list[Op]) -> None:
        self.compare = compare
        self.success = success
        self.failure = failure
