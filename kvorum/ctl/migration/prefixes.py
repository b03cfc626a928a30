"""The prefixes of migrations: which of them a store has recorded, where two overlap, and how many keys one selects.

The empty prefix selects all keys. Pure.
"""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum._shared.printable import printable
from kvorum.ctl.migration.pages import KEY
from kvorum.ctl.migration.stores import Store
from kvorum.wire import Method


def named(prefix: bytes) -> str:
    """The words for the prefix in a message."""
    return f"the prefix {printable(prefix)}" if prefix else "the whole keyspace"


def overlap(one: bytes, other: bytes) -> bytes | None:
    """The prefix of the keys that both prefixes select, or None if there are no such keys."""
    shorter, longer = sorted((one, other), key=len)
    return longer if longer.startswith(shorter) else None


def read_positions(store: Store) -> tuple[int, dict[bytes, pb.KeyValue]]:
    """The store's cluster ID, and the stored position of each migration into the store, by its prefix."""
    start, end = txn.prefix_range(KEY)
    found: pb.RangeResponse = store.call(Method.RANGE, pb.RangeRequest(key=start, range_end=end))
    return found.header.cluster_id, {kv.key.removeprefix(KEY): kv for kv in found.kvs}


def count_keys(store: Store, prefix: bytes) -> int:
    """Count the store's keys with this prefix, without the positions of migrations."""
    positions = overlap(prefix, KEY)
    prefixes = [prefix] if positions is None else [prefix, positions]
    ranges = [pb.RangeRequest(key=key, range_end=end, count_only=True) for key, end in map(txn.prefix_range, prefixes)]
    # One transaction, so that both counts are of the same revision.
    request = pb.TxnRequest(success=[pb.RequestOp(request_range=one) for one in ranges])
    found: pb.TxnResponse = store.call(Method.TXN, request)
    total, *excluded = (response.response_range.count for response in found.responses)
    return total - sum(excluded)
