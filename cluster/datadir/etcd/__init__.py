"""Reads the files that etcd has left in a data directory, and decides whether they can be imported."""
