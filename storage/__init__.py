"""The replicated state and its files: keyspace, leases, users, RocksDB and the WAL. Private
(docs/reference/python.md)."""

__all__: list[str] = []
