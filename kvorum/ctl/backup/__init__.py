"""The commands backup and snapshot (docs/operate/backup.md).

The formats and the readers of backups are in kvorum._shared.backup, because a node restores them.
"""
