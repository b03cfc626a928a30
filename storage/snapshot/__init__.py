"""Copies of the store: checkpoints for other members, and export and restore in etcd's format."""
