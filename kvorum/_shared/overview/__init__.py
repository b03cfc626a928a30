"""A cluster's state and its problems, for `kvorumctl top` and the status page. Private (docs/reference/python.md)."""

__all__: list[str] = []
