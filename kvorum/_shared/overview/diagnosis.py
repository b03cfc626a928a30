"""Diagnoses a cluster's problems and suggests a remedy for each.

Pure: a survey in, problems out. Each function looks for one kind of problem. The most urgent come first.

A *survey* has the status and the metrics of each member, as a `Seen` (survey.py). Its `status` is None if the member
did not respond, and it is `misdirected` if another node responded at its address. `survey.all_wait` means that all
members that responded still wait to join their cluster or to get its data.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared.manual import RUNBOOK
from kvorum._shared.overview import links, setup, thresholds, way_back
from kvorum._shared.overview.not_ready import NOT_READY
from kvorum._shared.overview.survey import Seen, Survey
from kvorum._shared.plural import count_of


class Problem(NamedTuple):
    """A problem and its remedy. `member` is the affected member's name, or "" for the whole cluster."""

    member: str
    what: str
    remedy: str


def problems(survey: Survey) -> list[Problem]:
    """All problems in the survey, the most urgent first."""
    return [
        *_second_cluster(survey),
        *_other_clusters(survey),
        *_quorum(survey),
        *_unreached(survey),
        *_processes(survey),
        *_damage(survey),
        *_alarms(survey),
        *_links(survey),
        *_reads(survey),
        *_behind(survey),
        *_strain(survey),
        *_quota(survey),
        *_disks(survey),
        *_certificates(survey),
        *_reloads(survey),
        *_daily_snapshots(survey),
        *_clocks(survey),
        *_compatibility(survey),
        *_settings(survey),
        *_voters(survey),
    ]


def _names(members: list[Seen]) -> str:
    return ", ".join(one.name for one in members)


def _second_cluster(survey: Survey) -> Iterator[Problem]:
    remedy = f'Both may accept writes. Stop one of them: see "If lost members return" in {RUNBOOK}.'
    found = [labels for one in survey.members for _, labels, _ in setup.labelled(one, "kvorum_second_cluster")]
    for member in sorted({labels["member"] for labels in found}):
        yield Problem("", f"A second cluster has this cluster's ID: {member}.", remedy)


def _other_clusters(survey: Survey) -> Iterator[Problem]:
    remedy = f'Otherwise keep one cluster, and stop the other nodes: see "Separate clusters" in {RUNBOOK}.'
    mistake = f"Correct --endpoints if it is a mistake. {remedy}"
    for text in survey.splits:
        yield Problem("", f"The nodes do not form one cluster: {text}.", mistake)
    for text in survey.outsiders:
        yield Problem("", f"The endpoint {text}.", mistake)
    for one in survey.members:
        if one.disagreement:
            yield Problem(one.name, f"It {one.disagreement}.", f"Wait if one is cut off or catching up. {remedy}")


def _quorum(survey: Survey) -> Iterator[Problem]:
    voters = [one for one in survey.members if not one.is_learner]
    up = [one for one in voters if one.status is not None]
    needed = len(voters) // 2 + 1
    if survey.leader is None and survey.all_wait:
        waiting = _names([one for one, _ in survey.answering])
        what = f"There is no leader: the members that answer ({waiting}) wait to bootstrap their cluster or to join it."
        remedy = (
            "Their logs say what they wait for (`journalctl -u kvorum`). For a new cluster, start all members with the "
            "same --initial-cluster and --initial-cluster-token, and check that they reach each other's peer URLs."
        )
        yield Problem("", what, remedy)
    # The voters whose address leads to another node may be running, and would complete the quorum.
    elif survey.leader is None and len(up) < needed <= len(up) + sum(one.misdirected for one in voters):
        remedy = "Check on their machines whether they run and have a leader."
        yield Problem("", "No leader is known, and too few members were reached to tell why.", remedy)
    elif survey.leader is None and len(up) < needed:
        what = f"There is no leader, so nothing can be written: {len(up)} of {len(voters)} voting members answer"
        remedy = (
            f"Start {needed - len(up)} more of {_names([one for one in voters if one.status is None])}. If their data "
            f'is lost, see "Continue after the loss of the majority" in {RUNBOOK}.'
        )
        yield Problem("", f"{what}, and {needed} are needed.", remedy)
    elif survey.leader is None:
        what = "There is no leader, so nothing can be written, although enough members answer."
        yield Problem(
            "",
            what,
            "An election takes a few seconds. If this persists, check that the members can reach each other's peer "
            "URLs (`kvorumctl member list`), and read their logs.",
        )


def _unreached(survey: Survey) -> Iterator[Problem]:
    """Report the members that have not started, were not reached, or do not respond."""
    for one in survey.members:
        # An initial member was never added with `member add`, and waiting members do not know who has started.
        if not one.has_started and (one.is_founder or survey.all_wait):
            what = "It has not announced itself to the members that answer: it may be down, or running and waiting."
            remedy = (
                f"Its peer URL is {', '.join(one.peer_urls)}. Start it if it is down. If it runs, read its log, or add "
                "its address to --endpoints."
            )
            yield Problem(one.name, what, remedy)
        elif not one.has_started:
            remedy = (
                f"Start it with the settings that `member add` printed, or run `kvorumctl member remove {one.id:x}`. "
                "If its process runs, its log says what it waits for."
            )
            yield Problem(one.name, "It was added and has never started.", remedy)
        elif one.misdirected:
            remedy = (
                "Its state is unknown. A loopback address works only on the member's own machine: set "
                "--listen-native-url to an address that this machine reaches, or name one in --endpoints. "
                f"Its ID is {one.id:x}."
            )
            yield Problem(one.name, f"It was not reached: {one.error}.", remedy)
        elif one.status is None:
            remedy = (
                f"Check on its machine that it runs (`systemctl status kvorum`). If the machine is lost, see "
                f'"Replace a member" in {RUNBOOK}; its ID is {one.id:x}.'
            )
            yield Problem(one.name, f"It does not answer: {one.error}.", remedy)


def _processes(survey: Survey) -> Iterator[Problem]:
    """Report each process of a member whose event loop has not run for too long, or that keeps crashing."""
    for one in survey.members:
        for process, seconds in setup.hung_processes(one).items():
            what = f"Its {process} process has hung for {seconds:,.0f} s."
            yield Problem(one.name, what, "Check the machine's disk and memory, and restart the member.")
        for process in setup.crashing_processes(one):
            remedy = "Its log gives the reason before each restart (`journalctl -u kvorum`)."
            yield Problem(one.name, f"Its {process} process keeps crashing.", remedy)


def _links(survey: Survey) -> Iterator[Problem]:
    """Report the broken links between running members, and the peer URLs at which no member gets a response."""
    for one, others in links.broken_links(survey):
        urls = "; ".join(f"{member.name} at {_urls(member)}" for member in (one, *others))
        remedy = (
            "Let the members connect to each other's peer URLs: check the firewalls, and --listen-peer-urls. Their "
            "logs say why a connection fails. Correct a wrong URL with `kvorumctl member update NAME --peer-urls=URL`."
        )
        yield Problem(one.name, f"It has no link to {_names(others)} in either direction ({urls}).", remedy)
    for one in links.with_silent_url(survey):
        remedy = (
            "If it is moving, restart it with its new --listen-peer-urls. If the URL is wrong, run "
            f"`kvorumctl member update {one.id:x} --peer-urls=URL`. Otherwise open that port to the other members."
        )
        yield Problem(one.name, f"No other member reaches it at its peer URL {_urls(one)}.", remedy)


def _urls(member: Seen) -> str:
    return ",".join(member.peer_urls)


_DAMAGED = "kvorum: this member's store is damaged: "


def _damage(survey: Survey) -> Iterator[Problem]:
    for one, status in survey.answering:
        found = [text.removeprefix(_DAMAGED) for text in status.errors if text.startswith(_DAMAGED)]
        if found:
            remedy = (
                "It replaces the store by itself once it reaches a member with an intact one. If there is none, "
                f'restore a backup or use `kvorum export --salvage`: see "Repair a damaged store" in {RUNBOOK}.'
            )
            yield Problem(one.name, f"Its store is damaged: {found[0]}.", remedy)
        elif one.metrics.get("kvorum_store_rebuilding"):
            remedy = "Wait until it has finished, and check the machine's disk and memory."
            yield Problem(one.name, "Its store was damaged, and is being rebuilt.", remedy)


def _alarms(survey: Survey) -> Iterator[Problem]:
    """Report what keeps --auto-reclaim from clearing NOSPACE, and then the active alarms. Each is reported once.

    Every member lists the cluster's alarms among its status errors, as "memberID:123 alarm:NOSPACE".
    """
    names = {one.id: one.name for one in survey.members}
    alarms = dict.fromkeys(text.strip() for _, status in survey.answering for text in status.errors if "alarm:" in text)
    yield from dict.fromkeys(problem for one, status in survey.answering for problem in _obstacles(one, status))
    for text in alarms:
        member, _, kind = text.removeprefix("memberID:").rpartition("alarm:")
        name = names.get(int(member), member.strip()) if member.strip().isdigit() else ""
        yield Problem(name, *_ALARMS.get(kind, (f"The alarm {kind} is active.", "See `kvorumctl alarm list`.")))


def _obstacles(one: Seen, status: pb.StatusResponse) -> Iterator[Problem]:
    """Report the reasons why --auto-reclaim does not clear this member's NOSPACE alarm.

    A reason that the metrics identify gets its text from _OBSTACLES. Otherwise the member's own error text is used.
    """
    from_metrics = [texts for code, texts in _OBSTACLES.items() if one.metrics.get(f"kvorum_reclaim_blocked_by_{code}")]
    from_errors = [text.removeprefix(_NO_SPACE) for text in status.errors if text.startswith(_NO_SPACE)]
    for cause, remedy in from_metrics or [
        (text, f'See "Recover from a NOSPACE alarm" in {RUNBOOK}.') for text in from_errors
    ]:
        yield Problem("", f"Writes are refused: {cause}.", remedy)


_NO_SPACE = "kvorum: no space: "
_OBSTACLES = {
    "live_data": (
        "live data alone fills the quota, so compaction cannot help",
        "Find the largest keys with `kvorumctl du` and delete some, or raise --quota-backend-bytes.",
    ),
    "min_age": (
        "the history that fills the quota is not yet known to be older than --auto-reclaim-min-age",
        "Wait, lower that setting, or raise --quota-backend-bytes.",
    ),
    "foreign_alarm": (
        "an operator or an earlier release raised NOSPACE, so --auto-reclaim does not clear it",
        "Run `kvorumctl alarm disarm` when writes may resume.",
    ),
}
_ALARMS = {
    "NOSPACE": (
        "The alarm NOSPACE is active: the data has reached its quota and writes are refused, or a disk is full.",
        "Free space if a disk is full. Otherwise delete keys that are no longer needed, and run `kvorumctl "
        "compaction REVISION` and `kvorumctl alarm disarm`. The compaction frees the quota gradually, so disarm again "
        "if the alarm returns.",
    ),
    "CORRUPT": (
        "The alarm CORRUPT is active: its data differ from those of the other members.",
        f"Compare `kvorumctl endpoint hashkv --cluster`. Replace the member that differs ({RUNBOOK}), and then run "
        "`kvorumctl alarm disarm`.",
    ),
}


def _reads(survey: Survey) -> Iterator[Problem]:
    """Report the members that lack the cluster's leader, fail a read, or have an error that no other check reports."""
    for one, status in survey.answering:
        if survey.leader is not None and not status.leader:
            remedy = "Check that it and the others can reach each other's peer URLs (`kvorumctl member list`)."
            yield Problem(one.name, "It has no leader, although the cluster has one.", remedy)
        elif one.read_error:
            remedy = "Check its log. If this persists, restart it."
            yield Problem(one.name, f"It answers, but a read failed: {one.read_error}.", remedy)
        for text in status.errors:
            if text.startswith(NOT_READY):
                effect = (
                    "It runs, but serves no data" if survey.all_wait else "It sends its clients to the other members"
                )
                cause = f"{effect}: {text.removeprefix(NOT_READY)}."
                yield Problem(one.name, cause, f'See "A member that is not ready" in {RUNBOOK}.')
            elif text.startswith("kvorum: ") and not text.startswith((_NO_SPACE, _DAMAGED)):
                yield Problem(one.name, f"It reports: {text.removeprefix('kvorum: ')}.", "Wait until it has finished.")


def lag(one: pb.StatusResponse, survey: Survey) -> int:
    """How many entries a member has not applied yet, of those that were committed when it responded."""
    return max(survey.committed, one.raftIndex, one.raftAppliedIndex) - one.raftAppliedIndex


def _lag_seconds(one: Seen, survey: Survey) -> float:
    """The age of the oldest write that a member lacks, as the leader reports it.

    0 if there is no leader, or if the leader does not report it, like etcd.
    """
    leader = survey.leader
    return 0.0 if leader is None else leader.metrics.get(f'kvorum_raft_peer_lag_seconds{{server_id="{one.id:x}"}}', 0.0)


def _behind(survey: Survey) -> Iterator[Problem]:
    remedy = (
        "It catches up by itself if its disk and its network are fast enough: watch `kvorumctl top`. Reads at this "
        "member wait meanwhile."
    )
    for one, status in survey.answering:
        kind = "This learner" if status.isLearner else "It"
        if (behind := lag(status, survey)) > thresholds.LAG_ENTRIES:
            yield Problem(one.name, f"{kind} is {behind:,} log entries behind.", remedy)
        elif (seconds := _lag_seconds(one, survey)) > thresholds.LAG_SECONDS:
            yield Problem(one.name, f"{kind} lacks the writes of the last {seconds:.0f} s.", remedy)


_SLOW_DISK = "Find other users of the disk with `iostat -x 5` and move them away, or use a dedicated SSD."
_BUSY = "`kvorumctl top` names the busiest clients. Also check the machine's CPU, disk and network."
_STRAIN = {
    "wal": ("Its disk is slow: the p99 latency of WAL fsyncs is {:.2f} s.", _SLOW_DISK),
    "store": ("Its disk is slow: the p99 latency of store commits is {:.2f} s.", _SLOW_DISK),
    "reads": ("Its reads are late: a tenth of them wait over {:.2f} s.", _BUSY),
    "rejections": ("It is overloaded, and rejects {:,.1f} requests per second.", _BUSY),
}
"""The problem text and the remedy for each way in which a member can report that it stays slow or overloaded.

The keys are the causes in cluster/apply/strain.py.
"""


def _strain(survey: Survey) -> Iterator[Problem]:
    for one, status in survey.answering:
        for cause, (what, remedy) in _STRAIN.items():
            value = one.metrics.get(f'kvorum_strain{{cause="{cause}"}}')
            # Without a leader, reads are late anyway, and the missing leader is reported instead.
            if value is not None and (status.leader or cause != "reads"):
                yield Problem(one.name, what.format(value), remedy)


def _quota(survey: Survey) -> Iterator[Problem]:
    for one, status in survey.answering:
        # History that --auto-reclaim will free does not count.
        unreclaimable = status.dbSizeInUse - one.metrics.get("kvorum_reclaim_available_bytes", 0)
        if status.dbSizeQuota > 0 and unreclaimable > thresholds.QUOTA_SHARE * status.dbSizeQuota:
            used = f"{status.dbSizeInUse / status.dbSizeQuota:.0%} of its quota of {size(status.dbSizeQuota)}"
            remedy = (
                "At 100 % writes are refused. `kvorumctl du` shows what takes the space. Delete keys, run "
                "`kvorumctl compaction REVISION` to drop old history, set --auto-reclaim or "
                "--auto-compaction-retention, or restart the members with a larger --quota-backend-bytes."
            )
            yield Problem(one.name, f"The database uses {used}.", remedy)


def _disks(survey: Survey) -> Iterator[Problem]:
    """Report each member whose data or WAL disk is nearly full.

    On the data disk, the space for a snapshot of the whole store does not count as spare. Nor does the reserve at which
    the member begins to refuse writes.
    """
    for one, _ in survey.answering:
        headroom = one.metrics.get("kvorum_disk_headroom_bytes", math.inf)
        store = one.metrics.get("kvorum_store_size_bytes", 0)
        for directory, snapshot, writable in (("data", store, headroom), ("wal", 0, math.inf)):
            free = disk_free(one, directory)
            if free is not None and min(free - snapshot, writable) < thresholds.DISK_SPARE_BYTES:
                remedy = (
                    f"Free space on the disk of its --{directory}-dir. A member keeps up to about 2 GiB to rewrite "
                    "its store, and stops serving on a full disk. One that was down for long receives a snapshot of "
                    "the whole store, which also needs space."
                )
                yield Problem(one.name, f"Its disk is nearly full: {size(free)} are free.", remedy)
                break


def _certificates(survey: Survey) -> Iterator[Problem]:
    """Report each certificate that has expired or soon will, by its member's clock."""
    for seen in survey.members:
        now = seen.metrics.get("kvorum_time_seconds", 0.0)
        for name, labels, ends in setup.labelled(seen, "kvorum_certificate_ends_seconds"):
            begins = seen.metrics[name.replace("_ends_", "_begins_", 1)]
            file = labels.get("file", "")
            days = (ends - now) / 86400
            if ends - now < min(thresholds.CERTIFICATE_SECONDS, thresholds.CERTIFICATE_SHARE * (ends - begins)):
                if days >= 1:
                    what = f"expires in {count_of(round(days), 'day')}"
                elif days > 0:
                    what = "expires today"
                else:
                    what = "has expired"
                remedy = (
                    "Replace the file; the member reads it again without a restart. If it holds several certificates, "
                    "`kvorum cert show` tells which one ends. Remove a CA that no client uses any more."
                )
                yield Problem(seen.name, f"The certificate {file} {what}.", remedy)


def _reloads(survey: Survey) -> Iterator[Problem]:
    for one in survey.members:
        for _, labels, _ in setup.labelled(one, "kvorum_reload_failed"):
            remedy = "Correct the file before the member restarts: it may not start. `kvorum node --check` tests it."
            yield Problem(one.name, f"A reload has failed: {labels.get('reason')}.", remedy)


def _daily_snapshots(survey: Survey) -> Iterator[Problem]:
    remedy = "`journalctl -u kvorum-backup` has the reason. Then run `systemctl start kvorum-backup`."
    for one in survey.members:
        age = one.metrics.get("kvorum_daily_snapshot_age_seconds", 0.0)
        if one.metrics.get("kvorum_daily_snapshot_failed"):
            yield Problem(one.name, "Its last daily snapshot has failed.", remedy)
        elif age > thresholds.DAILY_SNAPSHOT_SECONDS:
            check = "Check that the timer runs (`systemctl status kvorum-backup.timer`). If so,"
            yield Problem(one.name, f"It has taken no daily snapshot for {age / 3600:,.0f} hours.", f"{check} {remedy}")


def _compatibility(survey: Survey) -> Iterator[Problem]:
    for one in survey.members:
        if release := way_back.missed_release(one):
            what = f"It has compatible-with {release}, but its data is already newer, so it will refuse its next start."
            remedy = f"Remove the setting, and restart the member. Only a restore leads back to {release}."
            yield Problem(one.name, what, remedy)


def _settings(survey: Survey) -> Iterator[Problem]:
    for name, how in setup.differences(survey.members):
        remedy = "Give all members the same value, and restart those that change, one at a time."
        yield Problem("", f"The setting {name} differs between the members: {how}.", remedy)


def _clocks(survey: Survey) -> Iterator[Problem]:
    """Report each member whose clock differs from the members' median.

    If there is none, report a median that differs from this machine's clock.
    """
    # For each member: how far its clock is ahead of this machine's, and the error bound of that.
    known = [(one, *one.clock_seconds) for one in survey.members if one.clock_seconds is not None]
    if not known:
        return
    clocks = sorted((ahead, error) for _, ahead, error in known)
    middles = clocks[(len(clocks) - 1) // 2], clocks[len(clocks) // 2]
    middle, middle_error = min(middles, key=lambda clock: abs(clock[0]))  # this machine's clock breaks a tie
    remedy = (
        "Let NTP set the clocks (`timedatectl`). Consistency and leases do not depend on them, but the times of "
        "revisions (--to-time), certificates and the times in the logs do."
    )
    skewed = [
        (one, ahead - middle) for one, ahead, error in known if abs(ahead - middle) - error > thresholds.CLOCK_SECONDS
    ]
    for one, skew in skewed:
        yield Problem(one.name, f"Its clock is {_skew(skew)} the others'.", remedy)
    if not skewed and abs(middle) - middle_error > thresholds.OBSERVER_CLOCK_SECONDS:
        yield Problem("", f"The cluster's clock is {_skew(middle)} this machine's, so one of them is wrong.", remedy)


def _skew(seconds: float) -> str:
    return f"{abs(seconds):.1f} s {'ahead of' if seconds > 0 else 'behind'}"


def _voters(survey: Survey) -> Iterator[Problem]:
    voters = sum(not one.is_learner for one in survey.members)
    if voters and voters % 2 == 0:
        survives = voters // 2 - 1
        what = f"There are {voters} voting members, an even number: they survive the loss of {survives}"
        yield Problem("", f"{what}, as {voters - 1} would.", f"Add a member or remove one ({RUNBOOK}).")


def disk_free(one: Seen, directory: str = "data") -> float | None:
    """Free bytes on the disk of the data or the WAL directory."""
    return one.metrics.get(f'kvorum_disk_free_bytes{{directory="{directory}"}}')


def size(count: float) -> str:
    """Format a byte count in powers of 1000: 1.5 GB, 20 MB."""
    unit = 0
    while count >= 1000 and unit < 5:
        count = count / 1000
        unit = unit + 1
    return f"{count:.{1 if 0 < count < 9.95 and unit else 0}f} {('B', 'kB', 'MB', 'GB', 'TB', 'PB')[unit]}"
