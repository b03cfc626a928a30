"""Continuous backup: archives of snapshots and changes, in a directory or an S3-compatible bucket (docs/backup.md).

The modules serve the commands of kvorumctl and kvorum. They are not part of the client's public interface.
"""
