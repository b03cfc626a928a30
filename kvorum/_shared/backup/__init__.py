"""Continuous backup: archives of snapshots and changes, in a directory or an S3-compatible bucket
(docs/operate/backup.md).

This package reads and writes archives for kvorum.ctl.backup.agent, undo and restore, and never contacts a cluster.
"""
