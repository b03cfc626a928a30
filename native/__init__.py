"""A node's C code, its Python bindings, and the scripts that compile it."""
