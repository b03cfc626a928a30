"""The table of thresholds in docs/monitoring.md."""

from __future__ import annotations

import re

from kvorum._shared.overview import thresholds as t

_ALL, _PROMETHEUS, _ALERT = "all", "alert, tile", "alert"
_ROWS = (
    (
        "MemberBehind",
        f"A member lacks more than {t.LAG_ENTRIES:,} entries, or a write from over {t.LAG_SECONDS} s ago",
        _ALL,
    ),
    ("ProcessHangs", f"An event loop stands still for {t.HANG_SECONDS} s (in Prometheus: between two scrapes)", _ALL),
    (
        "SlowDisk",
        f"The p{t.DISK_QUANTILE * 100:g} latency exceeds {t.WAL_FSYNC_SECONDS * 1000:g} ms for WAL fsyncs, or "
        f"{t.STORE_COMMIT_SECONDS * 1000:g} ms for store commits",
        _ALL,
    ),
    ("ReadsNotServed", f"The p{t.READ_QUANTILE * 100:g} read delay exceeds {t.READ_DELAY_SECONDS * 1000:g} ms", _ALL),
    ("Overloaded", f"A member rejects more than {t.REJECTIONS_PER_SECOND} requests per second", _ALL),
    (
        "QuotaNearlyUsed",
        f"More than {t.QUOTA_SHARE:.0%} of the quota is in use; the tile is red from {t.QUOTA_URGENT_SHARE:.0%}",
        _ALL,
    ),
    (
        "DiskNearlyFull",
        f"Less than {t.DISK_SPARE_BYTES >> 20} MiB is left until a member refuses writes, or has no space for a second "
        "copy of its store",
        _ALL,
    ),
    (
        "CertificateExpires",
        f"Less than {t.CERTIFICATE_SECONDS // 86400} days and less than {t.CERTIFICATE_SHARE:.0%} of a certificate's "
        f"lifetime are left; the tile is red for the last {t.CERTIFICATE_URGENT_SECONDS // 3600} hours",
        _ALL,
    ),
    (
        "ClockSkew",
        f"A clock is more than {t.CLOCK_SECONDS} s from the cluster's, or {t.OBSERVER_CLOCK_SECONDS} s from that of "
        "Prometheus or `kvorumctl`",
        _ALL,
    ),
    (
        "DailySnapshotMissing",
        f"The last daily snapshot has failed, or none has succeeded for {t.DAILY_SNAPSHOT_SECONDS // 3600} hours",
        _ALL,
    ),
    (
        "BackupBehind",
        f"The newest restorable point is over {t.BACKUP_SECONDS} s old; the tile is red from "
        f"{t.BACKUP_URGENT_SECONDS} s",
        f"{_PROMETHEUS}, `check health --archive`",
    ),
    ("ManyElections", f"The leader changes {t.ELECTIONS} times in {t.RECENT_MINUTES} minutes", _PROMETHEUS),
    ("ProcessRestarts", f"A process restarts {t.RESTARTS} times in {t.RECENT_MINUTES} minutes", _PROMETHEUS),
    (
        "DiskNearlyFull",
        f"Early notice: less than {t.DISK_EARLY_SHARE:.0%} and less than {t.DISK_EARLY_BYTES // 10**9} GB of a disk "
        "are free",
        _ALERT,
    ),
    ("SlowNetwork", f"The p99 round-trip time to a peer exceeds {t.ROUND_TRIP_SECONDS * 1000:g} ms", _ALERT),
    (
        "CallsFail",
        f"More than {t.FAILED_CALLS_SHARE:.0%} of the requests fail, at over {t.FAILED_CALLS_RATE_MIN} per second",
        _ALERT,
    ),
    ("FewFileDescriptors", f"A process uses more than {t.FILE_DESCRIPTORS_SHARE:.0%} of its file descriptors", _ALERT),
)
_NOTICE = "<!-- `make docs` generates this table from kvorum/_shared/overview/thresholds.py. -->"


def with_table(page: str) -> str:
    """The page, with the current table in place of the one that follows the notice."""
    rows = [f"| {text} | [Kvorum{alert}](#kvorum{alert.lower()}) | {where} |" for alert, text, where in _ROWS]
    table = "\n".join([_NOTICE, "", "| Threshold | Alert | Used by |", "| --- | --- | --- |", *rows, ""])
    page, count = re.subn(re.escape(_NOTICE) + r"\n\n(?:\|.*\n)+", lambda _: table, page)
    if count != 1:
        raise ValueError(f"expected one table after {_NOTICE}")
    return page
