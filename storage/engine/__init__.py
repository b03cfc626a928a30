"""The ordered map below the keyspace: its interface, RocksDB, and the caches and buffers in between."""
