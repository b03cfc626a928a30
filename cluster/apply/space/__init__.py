"""Limits and reclaims disk space: the quota, compaction, defragmentation and flushes."""
