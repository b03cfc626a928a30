"""A node's C code, its Python bindings, and the scripts that compile it. Private (docs/reference/python.md)."""

__all__: list[str] = []
