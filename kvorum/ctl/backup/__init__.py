"""Snapshots and the continuous backup: the commands snapshot and backup (docs/operate/backup.md).

The formats and the readers of backups are in kvorum._shared.backup, because a node restores them.
"""
