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
"""The age of the oldest write that a member lacks, above which the member is reported as behind.

A switch to a standby that is this far behind would lose the writes of that period.
"""
HANG_SECONDS = 15
"""How long an event loop may stand still before its process counts as hung.

Every process runs its event loop at least once per heartbeat interval. The alert fires if a loop has not run between
two scrapes, so this is also the scrape interval in ops/prometheus/prometheus.yml.
"""

DISK_QUANTILE = 0.99
WAL_FSYNC_SECONDS = 0.5
STORE_COMMIT_SECONDS = 0.25
READ_QUANTILE = 0.9
READ_DELAY_SECONDS = 0.25
REJECTIONS_PER_SECOND = 0
ROUND_TRIP_SECONDS = 0.15
FAILED_CALLS_SHARE = 0.05
"""The share of the calls that may fail."""
FAILED_CALLS_RATE_MIN = 0.1
"""The number of calls per second above which FAILED_CALLS_SHARE applies."""
FILE_DESCRIPTORS_SHARE = 0.8

RECENT_MINUTES = 15
"""The period over which leader changes and process restarts are counted."""
ELECTIONS = 4
"""The number of leader changes within RECENT_MINUTES that is too many."""
RESTARTS = 3
"""The number of restarts of one process within RECENT_MINUTES that is too many."""

QUOTA_SHARE = 0.8
QUOTA_URGENT_SHARE = 0.95
DISK_SPARE_BYTES = 512 << 20
"""The spare space below which a disk is reported as nearly full.

Spare space is what can still be used before the member refuses writes or lacks the space for a peer's snapshot.
"""
DISK_EARLY_SHARE = 0.1
"""The free share of a disk below which an early alert fires, although the member has enough space so far."""
DISK_EARLY_BYTES = 20 * 10**9
"""The free space above which a disk gets no early alert, even if its free share is below DISK_EARLY_SHARE."""

CERTIFICATE_SECONDS = 30 * _DAY
"""The remaining validity below which a certificate is reported as expiring.

The remaining share of its lifetime must also be below CERTIFICATE_SHARE.
"""
CERTIFICATE_SHARE = 0.2
"""The remaining share of its lifetime below which a certificate is reported as expiring.

Its remaining validity must also be below CERTIFICATE_SECONDS.
"""
CERTIFICATE_URGENT_SECONDS = _DAY

CLOCK_SECONDS = 1
OBSERVER_CLOCK_SECONDS = 10
"""How far the members' clocks may be from that of kvorumctl or Prometheus, which may run on a less exact machine."""

BACKUP_SECONDS = 120
"""How old the newest restorable point of a continuous backup may be before the backup counts as behind."""
BACKUP_URGENT_SECONDS = 300
"""The age of the newest restorable point from which the dashboard's backup tile is red."""
DAILY_SNAPSHOT_SECONDS = 27 * _HOUR
"""The age at which the newest daily snapshot is overdue.

It is a day, and an hour each for the timer's random delay, the end of daylight saving time, and the snapshot itself.
"""
