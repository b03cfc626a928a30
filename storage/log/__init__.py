"""The Raft log on disk: the WAL, and the formats of its entries."""
