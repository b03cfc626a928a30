"""Copies the keys and leases of an etcd cluster, for `kvorumctl migrate` and `make-mirror`. Private
(docs/reference/python.md)."""

__all__: list[str] = []
