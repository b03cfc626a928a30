"""--auto-reclaim in the apply process: what it compacts, which alarms it clears, and what it reports."""

from __future__ import annotations

import random
from typing import Any

import pytest

from cluster.apply.space import quota as quota_module
from cluster.apply.space import reclaimer
from cluster.ipc.message_types import Propose, Tick
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.mvcc import range_tombstones
from storage.proposal_format import pack_proposal
from storage.state.alarms import Alarms
from tests.apply.harness import ELECTION, ApplydHarness, proposals

QUOTA = 100_000
ACTIVATE, DEACTIVATE = pb.AlarmRequest.ACTIVATE, pb.AlarmRequest.DEACTIVATE


class Member:
    """A member whose proposals are committed at once. A tick takes 0.1 s."""

    def __init__(self, min_age: float | None = 1.0, quota: int = QUOTA, leader: int = 1, **options: Any) -> None:
        self.now = 0.0
        self.harness = ApplydHarness(quota, reclaim_min_age=min_age, clock=lambda: self.now, **options)
        self.keyspace, self.metrics = self.harness.keyspace, self.harness.apply.metrics
        self.harness.index = self.keyspace.applied[0]
        self.harness.attach(leader)
        self.harness.catch_up()

    def restarted(self, min_age: float | None = 1.0, quota: int = QUOTA) -> Member:
        return Member(min_age, quota, engine=self.keyspace.engine, epoch=self.harness.apply.raft.epoch + 1)

    def settle(self) -> None:
        while (proposed := proposals(self.harness)) or not self.harness.apply.idle:
            self.harness.commit(*proposed) if proposed else self.harness.turn()

    def wait(self, ticks: int) -> None:
        for _ in range(ticks):
            self.now += 0.1
            self.harness.turn(Tick())
            self.settle()

    def call(self, method: Method, request: Any) -> tuple[int, bytes]:
        self.harness.turn(ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, 1, request.SerializeToString())))
        self.settle()
        return self.harness.answers()[1]

    def from_other_member(self, method: Method, request: Any) -> None:
        record = wire.encode(method, Kind.CALL, 0, 1, request.SerializeToString())
        self.harness.commit(Propose(1, 1, pack_proposal(2, 1, self.harness.index + 1, record)))

    def put(self, key: bytes = b"k", size: int = 1000) -> bool:
        return self.call(Method.PUT, pb.PutRequest(key=key, value=bytes(size)))[0] == Code.OK

    def fill(self, *, distinct: bool = False, size: int = 1000) -> None:
        while self.put(b"k%d" % (self.keyspace.revision * distinct), size):
            pass
        assert self.keyspace.alarms.raised == {(pb.NOSPACE, 1)}

    def report(self) -> str:
        return " ".join(pb.StatusResponse.FromString(self.call(Method.STATUS, pb.StatusRequest())[1]).errors)


def alarm(action: Any, member: int = 1, **fields: Any) -> pb.AlarmRequest:
    return pb.AlarmRequest(**{"action": action, "memberID": member, "alarm": pb.NOSPACE, **fields})


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize("seed", range(6))
def test_random_loads_against_a_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The model is the size of each revision's obsolete values, and the time of each revision."""
    monkeypatch.setattr(reclaimer, "STEP_CHANGES", 7)
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 3)
    draw = random.Random(seed)
    member = Member(leader=1 + seed % 2)
    keyspace = member.keyspace
    live: dict[bytes, int] = {}
    obsolete, made = {1: 0}, {1: 0.0}
    compactions = 0
    for _ in range(400):
        compacted, size, revision = max(keyspace.compacted, 1), keyspace.size_bytes, keyspace.revision
        key, choice = b"k%02d" % draw.randrange(20), draw.random()
        if choice < 0.01:
            member.call(Method.COMPACT, pb.CompactionRequest(revision=min(compacted + 3, revision)))
            continue
        if choice < 0.1:
            end = b"k%02d" % (int(key[1:]) + draw.choice((1, 2, 9)))
            member.call(Method.DELETE_RANGE, pb.DeleteRangeRequest(key=key, range_end=end))
            freed, added = sum(live.pop(each) for each in list(live) if key <= each < end), 0
        else:
            freed, added = live.get(key, 0), draw.randrange(500, 2000)
            assert member.put(key, added), "refused, although the history is old enough"
            live[key] = added
        if keyspace.revision > revision:
            obsolete[keyspace.revision], made[keyspace.revision] = freed, member.now
        member.wait(draw.choice((0, 1, 1, 2)))
        if keyspace.compacted > compacted:
            compactions += 1
            assert size + added > 0.69 * QUOTA, "compacted without need"
            assert member.now - made[keyspace.compacted] >= 1.0 - 1e-9, "compacted within the minimum age"
            assert keyspace.size_bytes <= 0.505 * QUOTA
            assert keyspace.size_bytes + obsolete[keyspace.compacted] > 0.48 * QUOTA, "compacted more than needed"
    assert compactions >= 10


def idle(member: Member, seconds: int) -> None:
    for _ in range(seconds // 2):
        member.now += 1.9
        member.wait(1)


@pytest.mark.parametrize(("share", "leader"), [(0.73, 1), (0.95, 1), (0.95, 2)])
def test_an_idle_store_keeps_the_way_back_for_a_day(share: float, leader: int) -> None:
    member = Member(min_age=10.0, leader=leader)
    keyspace = member.keyspace
    while keyspace.size_bytes < share * QUOTA:
        assert member.put(b"%d/%d" % (keyspace.revision % 2, keyspace.revision))
    member.call(Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"0/", range_end=b"00"))
    idle(member, 30)
    for _ in range(23):
        member.now += 3600
        member.wait(1)
    assert keyspace.compacted == -1
    assert member.metrics.reclaimable_bytes.value > 0.3 * QUOTA
    member.now += 2 * 3600
    member.wait(1)
    assert keyspace.size_bytes < 0.55 * QUOTA


def test_a_slow_writer_keeps_its_history_and_a_burst_then_takes_it() -> None:
    member = Member()
    keyspace, sizes = member.keyspace, []
    while keyspace.size_bytes < 0.9 * QUOTA:
        assert member.put()
    member.now += 10
    for _ in range(130):
        assert member.put(size=100)
        idle(member, 6)
        sizes.append(keyspace.size_bytes)
    assert member.metrics.reclaim_compactions.value >= 2
    assert min(sizes[-60:]) > 0.93 * QUOTA, "compacted more than needed"
    for _ in range(150):
        assert member.put()
        member.wait(1)
    assert keyspace.size_bytes < 0.72 * QUOTA


def test_a_follower_that_catches_up_does_not_take_that_for_growth() -> None:
    member = Member(leader=2)
    for _ in range(60):
        assert member.put()
    idle(member, 10)
    member.now += 3600
    while member.keyspace.size_bytes < 0.9 * QUOTA:
        member.from_other_member(Method.PUT, pb.PutRequest(key=b"k", value=bytes(1000)))
    idle(member, 20)
    assert member.keyspace.compacted == -1


def test_the_minimum_age_holds_across_a_restart_and_is_reported() -> None:
    member = Member(min_age=None)
    member.fill()
    member.wait(30)
    assert (member.keyspace.compacted, member.put()) == (-1, False), "without the setting, nothing happens"
    assert member.report() == "memberID:1 alarm:NOSPACE "

    member = member.restarted(min_age=2.0)
    member.wait(19)
    assert member.keyspace.compacted == -1
    assert "--auto-reclaim-min-age (2s)" in member.report()
    member.wait(3)
    assert member.put()
    assert member.report() == ""


@pytest.mark.parametrize("size", [1000, 30_000])
def test_live_data_is_reported_and_history_is_kept_until_a_deletion_makes_space(size: int) -> None:
    member = Member()
    assert member.put(b"old", 10)
    assert member.put(b"old", 10)
    member.fill(distinct=True, size=size)
    index = member.harness.index
    member.wait(50)
    assert member.harness.index == index, "nothing is proposed"
    assert "live data alone" in member.report()
    assert "`kvorumctl du`" in member.report()

    member.call(Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k", range_end=b"k6"))
    assert "--auto-reclaim-min-age" in member.report()
    member.wait(12)
    assert member.put(size=size)


def test_a_larger_quota_ends_the_alarm() -> None:
    for quota in (2 * QUOTA, 0):
        member = Member()
        member.fill(distinct=True)
        member = member.restarted(quota=quota)
        member.wait(1)
        assert member.put()


@pytest.mark.parametrize("kind", [pb.NOSPACE, pb.CORRUPT])
def test_an_operators_alarm_stays(kind: int) -> None:
    member = Member()
    member.call(Method.ALARM, alarm(ACTIVATE, alarm=kind, excess=pb.QuotaExcess(quota=QUOTA)))
    member.wait(3 * ELECTION)
    assert member.keyspace.alarms.raised == {(kind, 1)}
    assert ("alarm disarm" in member.report()) == (kind == pb.NOSPACE)


def test_an_operator_takes_over_the_quotas_alarm_even_while_its_end_is_in_flight(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(quota_module, "JOURNAL", 0)
    member = Member()
    member.fill()
    excess = member.keyspace.alarms.by_quota[1]
    member.from_other_member(Method.ALARM, alarm(ACTIVATE))
    member.from_other_member(Method.ALARM, alarm(DEACTIVATE, excess=excess))
    member.wait(3 * ELECTION)
    assert member.keyspace.size_bytes <= QUOTA / 2
    assert member.keyspace.alarms.raised == {(pb.NOSPACE, 1)}
    assert Alarms(member.keyspace.engine).by_quota == {}


def test_the_alarm_of_a_full_disk_stays() -> None:
    member = Member(disk_free_bytes=lambda: 1 << 20)
    member.wait(3 * ELECTION)
    assert not member.put()
    assert member.report() == "memberID:1 alarm:NOSPACE "


def test_the_alarm_of_an_absent_member_ends_when_the_data_fits_its_smaller_quota() -> None:
    member = Member(quota=10 * QUOTA)
    for _ in range(100):
        assert member.put()
    member.wait(20)
    member.from_other_member(Method.ALARM, alarm(ACTIVATE, 2, excess=pb.QuotaExcess(quota=QUOTA)))
    member.wait(1)
    assert 0.48 * QUOTA < member.keyspace.size_bytes <= QUOTA / 2
    assert not member.put(), "it is that member's turn first"
    member.wait(ELECTION)
    assert member.put()


def test_a_long_minimum_age_is_reported_as_the_flag_takes_it() -> None:
    member = Member(min_age=30 * 86400.0)
    member.fill()
    member.wait(3)
    assert "--auto-reclaim-min-age (2592000s)" in member.report()
