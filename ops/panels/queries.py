"""PromQL that both dashboards use: the members' names and states, and rates. The alerts share some of it (rules.py).

The dashboards need no recording rules. Members are scraped at different moments, so no query subtracts one member's
sample from another's.
"""

from __future__ import annotations

from typing import NamedTuple

from kvorum._shared.overview import thresholds as t

NAME = "kvorum_member_start_time_seconds"


def rate(counter: str) -> str:
    return f"rate({counter}[$__rate_interval])"


def quantile(share: float, histogram: str, by: str = "", window: str = "$__rate_interval") -> str:
    """Without observations, it has no value. `histogram` is a selector of the buckets."""
    labels = f"{by}, le" if by else "le"
    return f"histogram_quantile({share}, sum by ({labels}) (rate({histogram}[{window}]))) >= 0"


def busiest(counter: str, label: str) -> str:
    """The rates of the eight busiest values of `label` in the displayed time, which is what a legend has space for."""
    top = f"topk(8, sum by ({label}) (rate({counter}[$__range] @ end())))"
    return f"(sum by ({label}) ({rate(counter)}) and on ({label}) {top}) > 0"


def copied(query: str, source: str, label: str) -> str:
    """The query, with the label `source` copied to `label`."""
    return f'label_replace({query}, "{label}", "$1", "{source}", "(.*)")'


def names(remembered: str) -> str:
    """One series for each target, with a `name`: the one that it reports, its label `member`, the last one that it
    reported within the time `remembered`, or its address."""
    labelled = copied('up{member!=""}', "member", "name")
    return f"""group by (instance, name) (topk by (instance) (1, {NAME}
        or on (instance) {labelled}
        or on (instance) (last_over_time({NAME}[{remembered}]) and on (instance) up)
        or on (instance) {copied("up", "instance", "name")}))"""


def named(query: str, remembered: str = "10m") -> str:
    """Adds the `name` of each `instance`."""
    return f"({query}) * on (instance) group_left (name) {names(remembered)}"


def hung(process: str = "") -> str:
    """The processes that are dead or hang. The gauges of a process that hangs keep their values."""
    which = f'{{process=~"{process}"}}' if process else ""
    return f"(kvorum_process_up{which} == 0 or idelta(kvorum_process_last_turn_timestamp_seconds{which}[5m]) == 0)"


def alarmed(kind: str) -> str:
    return f'etcd_server_id and on (server_id) etcd_debugging_server_alarms{{alarm_type="{kind}"}} == 1'


LEADER = f"(etcd_server_is_leader == 1 unless on (instance) {hung('raft')})"
CUT_OFF = "(etcd_server_has_leader == 0 or kvorum_raft_takes_part == 0)"
WORKING = f"(up == 1 unless on (instance) ({hung()} or {CUT_OFF}))"
LAG = """max by (instance) (
    clamp_min(etcd_server_proposals_committed_total - etcd_server_proposals_applied_total, 0)
    or etcd_server_id * on (server_id) group_left ()
        max by (server_id) (kvorum_raft_peer_lag_entries{job="$cluster"}))"""
"""The larger of two figures, each from one scrape: the member's own backlog, and what the leader has yet to send it."""
LAG_SECONDS = """max by (instance) (etcd_server_id * on (server_id) group_left ()
    max by (server_id) (kvorum_raft_peer_lag_seconds{job="$cluster"}))"""
"""The age of the oldest write that the member lacks."""
VOTING = f"(etcd_server_has_leader == 1 unless on (instance) ({hung('raft|apply')} or {CUT_OFF}))"
"""The members that take part in consensus, which needs neither the watch process nor the gateway."""
REJECTS = f"rate(kvorum_apply_too_many_requests_total[5m]) > {t.REJECTIONS_PER_SECOND}"
_READ_DELAY = quantile(t.READ_QUANTILE, "kvorum_apply_read_delay_seconds_bucket", "instance", "2m")
READS_LATE = f"{_READ_DELAY} > {t.READ_DELAY_SECONDS}"
_FSYNC = quantile(t.DISK_QUANTILE, "etcd_disk_wal_fsync_duration_seconds_bucket", "instance", "5m")
_COMMIT = quantile(t.DISK_QUANTILE, "etcd_disk_backend_commit_duration_seconds_bucket", "instance", "5m")
SLOW_DISK = f"{_FSYNC} > {t.WAL_FSYNC_SECONDS} or {_COMMIT} > {t.STORE_COMMIT_SECONDS}"
QUOTA_USED = """(etcd_mvcc_db_total_size_in_use_in_bytes
    - (kvorum_reclaim_available_bytes or 0 * etcd_server_quota_backend_bytes))
    / (etcd_server_quota_backend_bytes > 0)"""
_DATA_FREE = 'kvorum_disk_free_bytes{directory="data"}'
DISK_SHORT = f"""(kvorum_disk_free_bytes < {t.DISK_SPARE_BYTES}
    or {_DATA_FREE} and ignoring (directory) (
        kvorum_disk_headroom_bytes < {t.DISK_SPARE_BYTES} and etcd_mvcc_db_total_size_in_bytes > 0
        or {_DATA_FREE} - ignoring (directory) kvorum_store_size_bytes < {t.DISK_SPARE_BYTES}))"""
"""The free bytes of each disk that is nearly full. While the apply process is down, its gauges are 0."""
_CERTIFICATE_LEFT = "kvorum_certificate_ends_seconds - time()"
CERTIFICATE_DUE = f"""({_CERTIFICATE_LEFT} < {t.CERTIFICATE_SECONDS} unless {_CERTIFICATE_LEFT}
    >= {t.CERTIFICATE_SHARE} * (kvorum_certificate_ends_seconds - kvorum_certificate_begins_seconds))"""
"""The remaining seconds of each certificate that is due. Older members export no beginning, so only the time counts."""
_RAFT_TURN = 'kvorum_process_last_turn_timestamp_seconds{process="raft"}'
CLOCK_SKEW = f"""(abs(kvorum_clock_skew_seconds) > {t.CLOCK_SECONDS} or max without (process) (
    abs({_RAFT_TURN} - timestamp({_RAFT_TURN})) > {t.OBSERVER_CLOCK_SECONDS} and idelta({_RAFT_TURN}[2m]) > 0))"""
"""The second part compares with Prometheus' clock, for a single member or a whole cluster that is wrong."""
DAILY_FAILED = "kvorum_daily_snapshot_failed == 1"
DAILY_OVERDUE = f"kvorum_daily_snapshot_age_seconds > {t.DAILY_SNAPSHOT_SECONDS}"


def _remote(metric: str) -> str:
    """The members whose `metric` is 1, with their IDs in the label Remote."""
    members = f'etcd_server_id{{job="$cluster"}} and on (instance) {metric}{{job="$cluster"}} == 1'
    return f'label_replace({members}, "Remote", "$1", "server_id", "(.*)")'


BROKEN_LINK = f"""(etcd_network_active_peers == 0 and on (Remote) {_remote("etcd_server_has_leader")}
    unless (etcd_network_active_peers and on (instance) etcd_server_is_learner == 1
        and on (Remote) {_remote("etcd_server_is_learner")}))"""
"""The missing links to members that are up and have a leader. Two learners need none."""


class State(NamedTuple):
    text: str
    color: str
    condition: str


FAILURES = (
    State("Process down", "red", hung()),
    State("No leader", "red", CUT_OFF),
    State("Corrupt", "red", alarmed("CORRUPT")),
    State("No space", "red", alarmed("NOSPACE")),
)
WARNINGS = (
    State("Damaged store", "orange", "kvorum_store_rebuilding == 1"),
    State("Slow disk", "orange", SLOW_DISK),
    State("Behind", "orange", f"{LAG} > {t.LAG_ENTRIES} or {LAG_SECONDS} > {t.LAG_SECONDS}"),
    State("Overloaded", "orange", f"{REJECTS} or {READS_LATE}"),
    State("Cannot lead", "orange", "kvorum_raft_can_lead == 0"),
    State("Broken link", "orange", BROKEN_LINK),
    State("Quota nearly used", "orange", f"{QUOTA_USED} > {t.QUOTA_SHARE}"),
    State("Disk nearly full", "orange", DISK_SHORT),
    State("Certificate ends", "orange", CERTIFICATE_DUE),
    State("Reload failed", "orange", "kvorum_reload_failed == 1"),
    State("Clock is off", "orange", CLOCK_SKEW),
    State("Snapshot missing", "orange", f"{DAILY_FAILED} or {DAILY_OVERDUE}"),
)
ROLES = (
    State("Leader", "green", "etcd_server_is_leader == 1"),
    State("Learner", "blue", "etcd_server_is_learner == 1"),
    State("Follower", "green", "up"),
)
_STATES = dict(enumerate((*FAILURES, *WARNINGS, *ROLES), 1))
DOWN = 0
MEMBER_STATES = {DOWN: ("Down", "red")} | {value: (state.text, state.color) for value, state in _STATES.items()}
MEMBER_STATE = "({}) and on (instance) up == 1".format(
    " or ".join(f"{value} * group by (instance) ({state.condition})" for value, state in _STATES.items())
)
"""The first state that applies to each member that is up, as a key of MEMBER_STATES."""
