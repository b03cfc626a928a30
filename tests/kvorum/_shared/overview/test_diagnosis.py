"""What `kvorumctl check health` finds, from surveys made by hand."""

from __future__ import annotations

import pytest

from cluster.apply.proposer.store_health import DAMAGED
from cluster.apply.strain import LIMITS
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.diagnosis import Problem, problems
from kvorum._shared.overview.quorum import spare_voters
from kvorum._shared.overview.survey import Seen, Survey
from tests.support.surveys import DISK, GB, seen


def found(*members: Seen) -> list[Problem]:
    return problems(Survey(1, members))


def only(*members: Seen) -> Problem:
    (problem,) = found(*members)
    return problem


def test_a_healthy_cluster_has_no_problems() -> None:
    assert found(seen(1)) == []
    assert found(seen(1), seen(2), seen(3), seen(4, learner=True)) == []


def test_a_learner_that_keeps_up_may_be_a_standby() -> None:
    assert found(seen(1), seen(2), seen(3), seen(4, learner=True, metrics={"kvorum_member_published": 1})) == []


@pytest.mark.parametrize(("seconds", "what"), [(2, []), (22, ["This learner lacks the writes of the last 22 s."])])
def test_a_standby_is_judged_by_the_age_of_what_it_lacks(seconds, what):
    leader = seen(1, metrics={'kvorum_raft_peer_lag_seconds{server_id="1a"}': seconds})
    assert [one.what for one in found(leader, seen(2), seen(3), seen(0x1A, learner=True))] == what


def test_a_member_that_does_not_answer() -> None:
    problem = only(seen(1), seen(2), seen(3, error="connection refused"))
    assert (problem.member, problem.what) == ("n3", "It does not answer: connection refused.")
    assert "its ID is 3" in problem.remedy


def test_too_few_voters_answer() -> None:
    """A learner does not help."""
    problem, *others = found(
        seen(1, leader=0), seen(2, error="late"), seen(3, error="late"), seen(4, learner=True, leader=0)
    )
    assert problem.what.endswith("1 of 3 voting members answer, and 2 are needed.")
    assert "1 more of n2, n3" in problem.remedy
    assert [one.member for one in others] == ["n2", "n3"]


def test_no_leader_although_all_answer() -> None:
    assert "although enough members answer" in only(*(seen(id, leader=0) for id in (1, 2, 3))).what


def test_one_member_alone_knows_no_leader() -> None:
    assert only(seen(1), seen(2), seen(3, leader=0)).what == "It has no leader, although the cluster has one."


def test_a_leader_that_cannot_be_asked_is_still_the_leader() -> None:
    assert [one.member for one in found(seen(1, error="late"), seen(2), seen(3))] == ["n1"]


def test_a_member_that_was_never_started() -> None:
    new = Seen(pb.Member(ID=0xB3), "")
    problem = only(seen(1), seen(2), new)
    assert (problem.member, problem.what) == ("b3", "It was added and has never started.")


def test_an_alarm_is_told_once_with_its_remedy() -> None:
    alarms = ["memberID:2 alarm:NOSPACE ", "memberID:3 alarm:CORRUPT "]
    full, corrupt = found(*(seen(id, errors=alarms) for id in (1, 2, 3)))
    assert (full.member, corrupt.member) == ("n2", "n3")
    assert "`kvorumctl compaction REVISION` and `kvorumctl alarm disarm`" in full.remedy
    assert "hashkv" in corrupt.remedy


@pytest.mark.parametrize(
    ("code", "what", "remedy"),
    [
        ("live_data", "live data alone fills the quota", "kvorumctl du"),
        ("min_age", "--auto-reclaim-min-age", "lower that setting"),
        ("foreign_alarm", "an operator or an earlier release", "alarm disarm"),
        ("of_another_release", "Writes are refused: other words; in; parts.", "Recover from a NOSPACE alarm"),
    ],
)
def test_the_reason_why_an_alarm_stays_comes_first(code: str, what: str, remedy: str) -> None:
    errors = ["memberID:2 alarm:NOSPACE ", "kvorum: no space: other words; in; parts"]
    metrics = {f"kvorum_reclaim_blocked_by_{code}": 1.0}
    reason, _ = found(*(seen(id, errors=errors, metrics=metrics) for id in (1, 2, 3)))
    assert (what in reason.what, remedy in reason.remedy) == (True, True)


@pytest.mark.parametrize(
    ("hours", "failed", "what"),
    [
        (26, 0, []),
        (1, 1, ["Its last daily snapshot has failed."]),
        (28, 0, ["It has taken no daily snapshot for 28 hours."]),
    ],
)
def test_a_daily_snapshot_that_has_failed_or_is_overdue(hours: int, failed: int, what: list[str]) -> None:
    metrics = {"kvorum_daily_snapshot_age_seconds": hours * 3600.0, "kvorum_daily_snapshot_failed": failed}
    assert [one.what for one in found(seen(1, metrics=metrics))] == what


@pytest.mark.parametrize(
    ("change", "what"),
    [
        ({"raftAppliedIndex": 94_000}, "It is 6,000 log entries behind."),
        ({"raftAppliedIndex": 94_000, "learner": True}, "This learner is 6,000 log entries behind."),
        ({"dbSizeInUse": 9 * GB, "dbSizeQuota": 10 * GB}, "The database uses 90% of its quota of 10 GB."),
        ({"metrics": {DISK: 1.25 * GB, "kvorum_store_size_bytes": GB}}, "Its disk is nearly full: 1.2 GB are free."),
        ({"errors": ["kvorum: this member is behind"]}, "It reports: this member is behind."),
    ],
)
def test_a_member_that_needs_attention(change: dict[str, object], what: str) -> None:
    members = seen(1), seen(2), seen(3, **change)  # type: ignore[arg-type]
    assert [one.what for one in found(*members) if one.member] == [what]


def test_a_read_that_fails() -> None:
    one = seen(1)
    one.read_error = "etcdserver: request timed out"
    assert only(one).what == "It answers, but a read failed: etcdserver: request timed out."


@pytest.mark.parametrize(
    ("left", "life", "what"),
    [(40, 365, ""), (20, 365, "expires in 20 days"), (0.5, 1, ""), (0.1, 1, "expires today"), (-1, 90, "has expired")],
)
def test_a_certificate_is_told_when_it_is_due(left: float, life: float, what: str) -> None:
    """Of one that is valid for a day, hours are enough."""
    ends = 1e9 + left * 86400
    name = 'kvorum_certificate_{}_seconds{{file="/etc/server.pem"}}'
    metrics = {name.format("begins"): ends - life * 86400, name.format("ends"): ends}
    told = [one.what for one in found(seen(1, metrics=metrics))]
    assert told == ([f"The certificate /etc/server.pem {what}."] if what else [])


def test_a_clock_that_differs() -> None:
    """This machine's own clock may be wrong: the members are compared with each other."""
    members = [seen(id) for id in (1, 2, 3)]
    for one, ahead in zip(members, (60.0, 60.5, 57.0), strict=True):
        one.clock_seconds = ahead, 0.01
    assert (only(*members).member, only(*members).what) == ("n3", "Its clock is 3.0 s behind the others'.")


@pytest.mark.parametrize(
    ("clocks", "reported"),
    [
        ([9.0], []),
        ([3600.0], [("", "The cluster's clock is 3600.0 s ahead of this machine's, so one of them is wrong.")]),
        ([-60.0] * 3, [("", "The cluster's clock is 60.0 s behind this machine's, so one of them is wrong.")]),
        ([0.0, -60.0], [("n2", "Its clock is 60.0 s behind the others'.")]),
        ([0.0, 60.0], [("n2", "Its clock is 60.0 s ahead of the others'.")]),
    ],
)
def test_this_machines_clock_helps_without_a_majority(clocks: list[float], reported: list[tuple[str, str]]) -> None:
    members = [seen(id, learner=id > 1) for id in range(1, len(clocks) + 1)]
    for one, ahead in zip(members, clocks, strict=True):
        one.clock_seconds = ahead, 0.01
    assert [(one.member, one.what) for one in found(*members)] == reported


@pytest.mark.parametrize(("history", "count"), [(0.2, 0), (0.1, 1)])
def test_history_that_is_reclaimed_on_demand_does_not_fill_the_quota(history: float, count: int) -> None:
    metrics = {"kvorum_reclaim_available_bytes": history * GB}
    assert len(found(seen(1, metrics=metrics, dbSizeInUse=95 * GB // 100, dbSizeQuota=GB))) == count


def test_an_even_number_of_voters() -> None:
    assert only(*(seen(id) for id in (1, 2, 3, 4))).what.startswith("There are 4 voting members, an even number")


def test_a_damaged_store_is_reported_once_with_its_file_and_a_remedy() -> None:
    rebuilding = {"kvorum_store_rebuilding": 1.0}
    problem = only(seen(1), seen(2), seen(3, errors=[f"{DAMAGED}: 000008.sst"], metrics=rebuilding))
    assert (problem.member, problem.what) == ("n3", "Its store is damaged: 000008.sst.")
    assert "kvorum export --salvage" in problem.remedy
    assert "being rebuilt" in only(seen(1, metrics=rebuilding)).what


def test_a_member_that_responded_earlier_than_the_others_is_not_behind() -> None:
    later = {"raftIndex": 120_000, "raftAppliedIndex": 120_000}
    members = seen(1, **later), seen(2, **later), seen(3)
    assert problems(Survey(1, members, committed=100_000)) == []
    (problem,) = problems(Survey(1, members, committed=110_000))
    assert (problem.member, problem.what) == ("n3", "It is 10,000 log entries behind.")


@pytest.mark.parametrize("cause", LIMITS)
def test_every_kind_of_strain_names_its_member(cause: str) -> None:
    problem = only(seen(1), seen(2, metrics={f'kvorum_strain{{cause="{cause}"}}': 0.6}), seen(3))
    assert (problem.member, "0.6" in problem.what) == ("n2", True)


@pytest.mark.parametrize(
    ("voters", "down", "spare"), [(1, 0, 0), (2, 0, 0), (3, 0, 1), (3, 1, 0), (3, 2, -1), (4, 0, 1), (5, 1, 1)]
)
def test_the_failure_tolerance_counts_healthy_voters(voters: int, down: int, spare: int) -> None:
    members = [seen(id, error="late" * (id > voters - down)) for id in range(1, voters + 1)]
    assert spare_voters(Survey(1, [*members, seen(9, learner=True)])) == spare


def test_a_second_cluster_is_named() -> None:
    heard = {'kvorum_second_cluster{member="member 2 at http://m2:2380 still runs"}': 1.0}
    assert "http://m2:2380" in only(seen(1, metrics=heard)).what


def test_a_process_that_hangs_or_keeps_crashing() -> None:
    turn = 'kvorum_process_last_turn_timestamp_seconds{process="gateway"}'
    assert found(seen(1, metrics={turn: 1e9 - 2})) == found(seen(1, metrics={turn: 0})) == []
    assert only(seen(1, metrics={turn: 1e9 - 40}))[:2] == ("n1", "Its gateway process has hung for 40 s.")
    crashing = {'kvorum_process_crash_looping{process="watch"}': 1}
    assert only(seen(1, metrics=crashing)).what == "Its watch process keeps crashing."
