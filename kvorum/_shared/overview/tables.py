"""The content of `kvorumctl top`, `check health`, the console and the status page, as texts and tables without layout.

A *survey* is one reading of the status and metrics of all members (survey.py). Rates and mean durations need two. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared.overview import links
from kvorum._shared.overview.callers import Rates, busiest_callers
from kvorum._shared.overview.diagnosis import Problem, disk_free, lag, problems, size
from kvorum._shared.overview.quorum import spare_voters
from kvorum._shared.overview.survey import Seen, Survey
from kvorum._shared.plural import count_of
from kvorum._shared.printable import printable
from kvorum.errors import Code

PREFIXES_MAX = 5
CALLERS_MAX = 5


class Table(NamedTuple):
    """A table of text cells. The first column names the row. An unknown value is "-"."""

    header: Sequence[str]
    rows: Sequence[Sequence[str]]


class View(NamedTuple):
    title: str
    facts: Sequence[str]
    problems: Sequence[Problem]
    tolerance: str
    combined: Table
    """The table for a web page: `member_table`, each member's address and uptime, and the figures of `members`."""
    members: Table
    load: Table
    native: Table
    prefixes: Table
    users: Table
    addresses: Table
    notes: Sequence[str]
    """Messages that say why the tables of the busiest users and addresses are empty or incomplete."""


MEMBERS = ("MEMBER", "ROLE", "LAG", "READ ms", "FSYNC ms", "APPLY ms", "DATA", "QUOTA", "DISK FREE")
LOAD = ("MEMBER", "GETS/s", "CALLS/s", "EVENTS/s", "WATCHERS", "STREAMS", "CPU", "MEMORY")
NATIVE = ("MEMBER", "NATIVE CALLS/s", "FAILED/s", "MEAN ms")
OVERVIEW = ("MEMBER", "ROLE", "RELEASE", "LAG", "CANNOT REACH")
_FIGURES = {
    "READ ms": "latency of the latest linearizable read",
    "FSYNC ms": "mean time to make a write durable",
    "DATA": "keys and their history, as the quota counts them",
    "QUOTA": "the share of the quota that is in use",
    "DISK FREE": "free space on the member's disk",
}
LEGEND = {
    "LAG": "log entries that the member has not applied yet",
    "CANNOT REACH": "no link works in either direction",
    **_FIGURES,
}
COMBINED = (*OVERVIEW, "ADDRESS", "UPTIME", *_FIGURES)


def view(before: Survey, now: Survey, *, hex: bool = False) -> View:
    """The texts and tables for the survey `now`. Rates are measured since `before`, a survey of the same cluster.

    With `hex`, prefixes are shown in hexadecimal.
    """
    earlier = {one.id: one for one in before.members}
    changes = [Change(earlier.get(one.id), one) for one in now.members]
    callers = busiest_callers(now)
    return View(
        _title(now),
        _facts(now, changes),
        problems(now),
        _tolerance(now),
        Table(COMBINED, [_combined_row(now, change) for change in changes]),
        Table(MEMBERS, [_member_row(now, change) for change in changes]),
        Table(LOAD, [_load_row(change) for change in changes if change.now.status is not None]),
        Table(NATIVE, [_native_row(change) for change in changes if change.now.status is not None]),
        _prefixes(now, _hexadecimal if hex else printable),
        _callers("BUSIEST USERS", callers.users, callers.total),
        _callers("BUSIEST ADDRESSES", callers.addresses, callers.total),
        _notes(now),
    )


def member_table(survey: Survey) -> Table:
    """Each member's name, role, release and lag, and the members that it cannot reach."""
    return Table(OVERVIEW, [_overview_row(survey, one) for one in survey.members])


def _overview_row(survey: Survey, one: Seen) -> list[str]:
    behind = "-" if one.status is None else f"{lag(one.status, survey):,}"
    peers = links.cannot_reach(survey, one)
    names = "-" if peers is None else ", ".join(peer.name for peer in peers)
    return [one.name, role(survey, one), one.release or "-", behind, names or "none"]


class Change:
    """The difference in one member's metrics between two surveys."""

    def __init__(self, before: Seen | None, now: Seen) -> None:
        self.now = now
        self._before = before if before is not None and before.status is not None and now.status is not None else None

    def rose(self, *names: str) -> float | None:
        """The total increase of these counters. None if it is unknown, for example after a process restart."""
        if self._before is None or not all(name in self.now.metrics for name in names):
            return None
        found = sum(self.now.metrics[name] - self._before.metrics.get(name, 0.0) for name in names)
        return found if found >= 0 else None

    def per_second(self, *names: str) -> float | None:
        rose = self.rose(*names)
        if rose is None or self._before is None or self.now.at <= self._before.at:
            return None
        return rose / (self.now.at - self._before.at)

    def gateway_calls(self) -> float | None:
        """The calls of etcd's clients per second."""
        names = [name for name in self.now.metrics if name.startswith("kvorum_gateway_calls_total")]
        return self.per_second(*names) if names else None

    def mean_ms(self, histogram: str) -> float | None:
        count = self.rose(f"{histogram}_count")
        total = self.rose(f"{histogram}_sum")
        return 1000 * total / count if count and total is not None else None


def _title(now: Survey) -> str:
    leader = now.leader
    term = max((status.raftTerm for _, status in now.answering), default=0)
    led = f"leader {leader.name} (term {term})" if leader else "NO LEADER"
    state = f"{led}   revision {now.revision}" if now.answering else "NONE RESPONDS"
    return f"Cluster {now.cluster_id:x}   {count_of(len(now.members), 'member')}   {state}"


def _facts(now: Survey, changes: Sequence[Change]) -> list[str]:
    """The cluster-wide figures, taken from the member with the highest applied index."""
    up = [change for change in changes if change.now.status is not None]
    if not up:
        return []
    newest = max(up, key=lambda change: change.now.status.raftAppliedIndex if change.now.status else 0)
    metrics = newest.now.metrics
    puts, deletes = (newest.per_second(f"etcd_mvcc_{what}_total") for what in ("put", "delete"))
    watchers = sum(change.now.metrics.get("etcd_debugging_mvcc_watcher_total", 0.0) for change in up)
    leases = count_of(int(metrics["kvorum_leases"]), "lease") if "kvorum_leases" in metrics else "- leases"
    return [f"{number(puts)} puts/s   {number(deletes)} deletes/s   {leases}   {count_of(int(watchers), 'watcher')}"]


def _tolerance(now: Survey) -> str:
    spare = spare_voters(now)
    if any(one.misdirected and not one.is_learner for one in now.members):
        return "Failure tolerance: unknown, because a member was not reached."
    if spare < 0:
        return "Failure tolerance: none. Too few members are healthy for a quorum."
    if spare == 0:
        return "Failure tolerance: 0. The cluster stops if one more voting member fails."
    return f"Failure tolerance: {spare}. The cluster keeps working if that many voting members fail."


def role(now: Survey, member: Seen) -> str:
    """The text of the column ROLE.

    A member without a status is "unknown" if its address leads to another node, "new" if it has never started, and
    otherwise "silent".
    """
    if member.status is None:
        if member.misdirected:
            return "unknown"
        return "silent" if member.has_started else "new"
    if member is now.leader:
        return "leader"
    return "learner" if member.status.isLearner else "follower"


def _member_row(now: Survey, change: Change) -> list[str]:
    one = change.now
    status = change.now.status
    if status is None:
        return [one.name, role(now, one), *["-"] * (len(MEMBERS) - 2)]
    return [
        one.name,
        role(now, one),
        f"{lag(status, now):,}",
        number(1000 * one.read_seconds if one.read_seconds else None),
        number(change.mean_ms("etcd_disk_wal_fsync_duration_seconds")),
        number(change.mean_ms("etcd_disk_backend_commit_duration_seconds")),
        size(status.dbSizeInUse),
        f"{status.dbSizeInUse / status.dbSizeQuota:.0%}" if status.dbSizeQuota > 0 else "-",
        size(free) if (free := disk_free(one)) is not None else "-",
    ]


def _combined_row(now: Survey, change: Change) -> list[str]:
    """A member's row in View.combined."""
    one = change.now
    member = _member_row(now, change)
    start = one.metrics.get("process_start_time_seconds")
    uptime = _duration(one.metrics["kvorum_time_seconds"] - start) if start else "-"
    address = one.endpoint.removeprefix("tcp://") or "-"
    return [*_overview_row(now, one), address, uptime, *(member[MEMBERS.index(column)] for column in _FIGURES)]


def _duration(seconds: float) -> str:
    """Format a duration in the largest unit that gives a number of at least 2: 90 s, 5 min, 47 h, 12 d."""
    unit, name = next((one for one in ((86400, "d"), (3600, "h"), (60, "min")) if seconds >= 2 * one[0]), (1, "s"))
    return f"{max(seconds, 0) // unit:.0f} {name}"


def _load_row(change: Change) -> list[str]:
    metrics = change.now.metrics
    cpu = change.per_second("process_cpu_seconds_total")
    return [
        change.now.name,
        number(change.per_second("etcd_mvcc_range_total")),
        number(change.gateway_calls()),
        number(change.per_second("etcd_debugging_mvcc_events_total")),
        number(metrics.get("etcd_debugging_mvcc_watcher_total")),
        number(metrics.get("etcd_debugging_mvcc_watch_stream_total")),
        f"{cpu:.0%}" if cpu is not None else "-",
        size(metrics["process_resident_memory_bytes"]) if "process_resident_memory_bytes" in metrics else "-",
    ]


def _native_row(change: Change) -> list[str]:
    return [
        change.now.name,
        number(change.per_second("kvorum_native_calls_started_total")),
        number(change.per_second("kvorum_native_calls_failed_total")),
        number(change.mean_ms("kvorum_native_call_duration_seconds")),
    ]


def prefix_changes(now: Survey) -> Sequence[pb.PrefixChanges]:
    """The busiest prefixes, from the recent changes of the member with the highest revision."""
    newest = max((status for _, status in now.answering), key=lambda one: one.header.revision, default=None)
    return newest.changes if newest else ()


def _prefixes(now: Survey, show: Callable[[bytes], str]) -> Table:
    found = prefix_changes(now)
    total = sum(each.count for each in found)
    rows = [(show(each.prefix), f"{each.count / total:.0%}") for each in found[:PREFIXES_MAX]]
    return Table(("BUSIEST PREFIXES", f"OF THE LAST {total} CHANGES" if total != 1 else "OF THE LAST CHANGE"), rows)


def _callers(title: str, rates: Sequence[Rates], total: float) -> Table:
    rows = []
    for name, calls, seconds in rates[:CALLERS_MAX]:
        share = calls / total if total else 0  # a long read can use time long after its call
        rows.append((printable(name), number(calls), f"{share:.0%}", number(1000 * seconds)))
    return Table((title, "CALLS/s", "SHARE", "TIME ms/s"), rows)


def _notes(now: Survey) -> list[str]:
    notes = []
    for one in now.members:
        if (error := one.callers_error) is None:
            continue
        if error.code is Code.PERMISSION_DENIED:
            return ["Only root sees the busiest users, addresses and prefixes."]
        notes.append(f"The callers of {one.name} are not included: {error.text}.")
    return notes


def _hexadecimal(prefix: bytes) -> str:
    return "".join(f"\\x{byte:02x}" for byte in prefix)


def number(value: float | None) -> str:
    """Format a number, with about three digits below 1000: 0.41, 12.3, 4,210. "-" if it is unknown."""
    if value is None:
        return "-"
    if value == 0 or value >= 100 or value == int(value):
        return f"{value:,.0f}"
    return f"{value:.{1 if value >= 10 else 2}f}"
