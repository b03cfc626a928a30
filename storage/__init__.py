"""The replicated state and its files: keyspace, leases, users, RocksDB and the WAL."""
