"""Small libraries that the client, the tools and the server share. Private (docs/reference/python.md)."""
