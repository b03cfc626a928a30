"""`kvorumctl backup run`: keeps an archive (kvorum.backup) up to date with a cluster. rotation.py does the same for
the directory of `kvorumctl snapshot rotate`. Private (docs/reference/python.md)."""

__all__: list[str] = []
