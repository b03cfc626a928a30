"""The state of this machine's daily snapshots (ops/systemd/kvorum-backup.timer), for /metrics and Status.

Snapshots are expected while the timer is enabled, whether or not it runs. Only the node of kvorum.service reports them:
systemd gives it $STATE_DIRECTORY, below which kvorum-backup.service keeps its record.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

from cluster.runtime import log
from kvorum._shared.backup import daily_record

TIMER_LINK = Path("/etc/systemd/system/timers.target.wants/kvorum-backup.timer")
"""The link that exists while the timer is enabled. `systemctl enable` creates it, and `disable` removes it."""
RECORD = "backup-state"

HELP = {
    "kvorum_daily_snapshot_age_seconds": (
        "Time since this machine's last daily snapshot or, before the first, since the timer was enabled or upgraded."
    ),
    "kvorum_daily_snapshot_taken": "1 if a daily snapshot has ever succeeded on this machine, otherwise 0.",
    "kvorum_daily_snapshot_failed": "1 if the last attempt at a daily snapshot has failed, otherwise 0.",
}


def read() -> dict[str, float]:
    """The age, existence and last result of the daily snapshots, by metric name. Empty if daily snapshots are off."""
    state = os.environ.get("STATE_DIRECTORY", "").partition(":")[0]
    if not state:
        return {}
    try:
        # Count from when the timer was enabled or, if later, when its unit file was installed. A release that kept no
        # record may have enabled the timer long ago.
        expected_since = max(TIMER_LINK.lstat().st_mtime, TIMER_LINK.stat().st_ctime)
    except OSError:  # no link, or one that leads nowhere
        return {}
    try:
        succeeded_at, failed = daily_record.read(Path(state, RECORD))
    except OSError as error:  # the service runs as the same user, so it cannot write the record either
        log.debug(f"cannot read the record of the daily snapshots: {error}")
        succeeded_at = None
        failed = True
    return {
        "kvorum_daily_snapshot_age_seconds": max(time.time() - (succeeded_at or expected_since), 0.0),
        "kvorum_daily_snapshot_taken": float(succeeded_at is not None),
        "kvorum_daily_snapshot_failed": float(failed),
    }
