"""Revisions of keys: reads at any revision, history and compaction."""
