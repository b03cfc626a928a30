"""Continuous backup: archives of snapshots and changes, in a directory or an S3-compatible bucket (docs/backup.md).

The modules serve the commands of kvorumctl and kvorum. Private (docs/python.md).
"""

__all__: list[str] = []
