"""A running node: its processes, its settings and the `kvorum` command. Private (docs/reference/python.md)."""

__all__: list[str] = []
