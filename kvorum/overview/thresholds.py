"""The thresholds of health, for `check health`, the status page, the alerts and the dashboards' tiles.

diagnosis.py and the members (cluster/apply/strain.py) import them. `make docs` writes them into
ops/prometheus/rules.yml, the dashboards and the table in docs/monitoring.md. Pure.
"""

from __future__ import annotations

_HOUR = 3600
_DAY = 86400

LAG_ENTRIES = 5000
"""How many log entries a member may be behind. Beyond that, it may need a snapshot (--snapshot-catchup-entries)."""
LAG_SECONDS = 10
"""How old a write may be that a member still lacks. A switch to a standby would lose all writes since."""
HANG_SECONDS = 15
"""How long an event loop may stand still before its process counts as hung.

Every process runs its event loop at least once per heartbeat interval. Prometheus sees that a loop has not run between
two scrapes, so this is also the interval of ops/prometheus/prometheus.yml.
"""

DISK_QUANTILE = 0.99
WAL_FSYNC_SECONDS = 0.5
STORE_COMMIT_SECONDS = 0.25
READ_QUANTILE = 0.9
READ_DELAY_SECONDS = 0.25
REJECTIONS_PER_SECOND = 0
ROUND_TRIP_SECONDS = 0.15
FAILED_CALLS_SHARE, FAILED_CALLS_RATE_MIN = 0.05, 0.1
"""The share counts only above this many calls per second."""
FILE_DESCRIPTORS_SHARE = 0.8

RECENT_MINUTES, ELECTIONS, RESTARTS = 15, 4, 3
"""This many leader changes, or restarts of one process, within that time are too many."""

QUOTA_SHARE = 0.8
QUOTA_URGENT_SHARE = 0.95
DISK_SPARE_BYTES = 512 << 20
"""The margin below which a disk is reported.

It is the free space that is left until the member refuses writes or lacks the space for a peer's snapshot.
"""
DISK_EARLY_SHARE, DISK_EARLY_BYTES = 0.1, 20 * 10**9
"""The alert also gives early notice of a disk with less than both free, although its member lacks nothing yet."""

CERTIFICATE_SECONDS, CERTIFICATE_SHARE = 30 * _DAY, 0.2
"""A certificate is due when its remaining validity is below both this time and this share of its lifetime."""
CERTIFICATE_URGENT_SECONDS = _DAY

CLOCK_SECONDS = 1
OBSERVER_CLOCK_SECONDS = 10
"""How far the members' clocks may be from that of kvorumctl or Prometheus, which may run on a less exact machine."""

BACKUP_SECONDS, BACKUP_URGENT_SECONDS = 120, 300
"""The age of the newest restorable point of a continuous backup."""
DAILY_SNAPSHOT_SECONDS = 27 * _HOUR
"""The age at which the newest daily snapshot is overdue.

It is a day, and an hour each for the timer's random delay, the end of daylight saving time, and the snapshot itself.
"""
