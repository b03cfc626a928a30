"""Counts operations on the keyspace as etcd's store does, for the metrics etcd_mvcc_*_total. Pure.

A comparison counts as a range, and so does reading the previous value for prev_kv, ignore_value or ignore_lease. A
delete counts once regardless of how many keys it finds, but ending a lease counts one delete per key. A store
transaction counts only if it has more than one operation. The comparisons of a writing Txn form a separate store
transaction.
"""

from __future__ import annotations


class Operations:
    def __init__(self) -> None:
        self.ranges = 0
        self.puts = 0
        self.deletes = 0
        self.txns = 0
        self.put_bytes = 0
        self._in_txn = 0

    def range(self, count: int = 1) -> None:
        self.ranges += count
        self._in_txn += count

    def put(self, size: int) -> None:
        """Count a put whose key and value total `size` bytes."""
        self.puts += 1
        self.put_bytes += size
        self._in_txn += 1

    def delete(self, count: int = 1) -> None:
        self.deletes += count
        self._in_txn += count

    def end_txn(self) -> None:
        """End a store transaction, which consists of the operations since the previous call."""
        if self._in_txn > 1:
            self.txns += 1
        self._in_txn = 0


class RequestCounts:
    """Counts the requests that one WriteTxn has applied."""

    def __init__(self) -> None:
        self.requests: dict[tuple[type, bool], int] = {}
        """The number of requests, by the type of the parsed request and by success.
        Excludes the requests on the fast path."""
        self.fast_puts = 0
        self.granted_ttls: list[int] = []
        self.expired = 0
        """The number of leases that the leader has expired."""
