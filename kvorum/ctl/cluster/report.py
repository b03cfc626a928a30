"""The figures of tables.py as numbers, for `-w json` of `top` and `check health`. An unknown figure is None. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from kvorum._shared.overview.callers import Rates, busiest_callers
from kvorum._shared.overview.diagnosis import disk_free, lag, problems
from kvorum._shared.overview.links import cannot_reach
from kvorum._shared.overview.survey import Seen, Survey
from kvorum._shared.overview.tables import Change, prefix_changes, role
from kvorum._shared.printable import printable


def report(before: Survey, now: Survey) -> dict[str, object]:
    """The JSON object for the survey `now`. Rates are measured since `before`, a survey of the same cluster."""
    earlier = {one.id: one for one in before.members}
    callers = busiest_callers(now)
    return {
        "cluster_id": f"{now.cluster_id:x}",
        "revision": now.revision,
        "problems": [one._asdict() for one in problems(now)],
        "members": [_member(now, Change(earlier.get(one.id), one)) for one in now.members],
        "callers": {
            "calls_per_second": callers.total,
            "users": _rates(callers.users),
            "addresses": _rates(callers.addresses),
            "missing_members": callers.missing,
        },
        "prefixes": [{"prefix": printable(each.prefix), "changes": each.count} for each in prefix_changes(now)],
    }


def member_overview(survey: Survey, one: Seen) -> dict[str, object]:
    """The JSON object for a member's row in `tables.member_table`."""
    peers = cannot_reach(survey, one)
    return _identity(survey, one) | {
        "release": one.release or None,
        "lag": None if one.status is None else lag(one.status, survey),
        "cannot_reach": None if peers is None else [peer.name for peer in peers],
    }


def _identity(survey: Survey, one: Seen) -> dict[str, object]:
    return {"name": one.name, "id": f"{one.id:x}", "role": role(survey, one)}


def _rates(rates: Sequence[Rates]) -> list[dict[str, object]]:
    return [
        {"name": printable(name), "calls_per_second": calls, "used_seconds_per_second": seconds}
        for name, calls, seconds in rates
    ]


def _member(now: Survey, change: Change) -> dict[str, object]:
    one = change.now
    status = change.now.status
    identity = _identity(now, one)
    if status is None:
        return identity
    return identity | {
        "lag": lag(status, now),
        "read_ms": 1000 * one.read_seconds if one.read_seconds else None,
        "fsync_ms": change.mean_ms("etcd_disk_wal_fsync_duration_seconds"),
        "apply_ms": change.mean_ms("etcd_disk_backend_commit_duration_seconds"),
        "data_bytes": status.dbSizeInUse,
        "quota_bytes": status.dbSizeQuota,
        "disk_free_bytes": disk_free(one),
        "puts_per_second": change.per_second("etcd_mvcc_put_total"),
        "deletes_per_second": change.per_second("etcd_mvcc_delete_total"),
        "gets_per_second": change.per_second("etcd_mvcc_range_total"),
        "calls_per_second": change.gateway_calls(),
        "events_per_second": change.per_second("etcd_debugging_mvcc_events_total"),
        "native_calls_per_second": change.per_second("kvorum_native_calls_started_total"),
        "native_failures_per_second": change.per_second("kvorum_native_calls_failed_total"),
        "native_mean_ms": change.mean_ms("kvorum_native_call_duration_seconds"),
        "leases": one.metrics.get("kvorum_leases"),
        "watchers": one.metrics.get("etcd_debugging_mvcc_watcher_total"),
        "streams": one.metrics.get("etcd_debugging_mvcc_watch_stream_total"),
        "cpu_cores": change.per_second("process_cpu_seconds_total"),
        "memory_bytes": one.metrics.get("process_resident_memory_bytes"),
    }
