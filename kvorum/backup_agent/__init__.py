"""`kvorumctl backup run`: keeps an archive (kvorum.backup) up to date with a cluster. Private (docs/python.md)."""

__all__: list[str] = []
