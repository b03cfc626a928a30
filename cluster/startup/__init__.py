"""Prepares a node for its start: the data directory, joining, migration, ports and certificates."""
