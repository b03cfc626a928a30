"""Whether member 2 may start after member 1 was started with --force-new-cluster. Each has another clock."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.config.node import resolve
from cluster.ipc import join
from cluster.runtime import last_quorum
from cluster.runtime.last_quorum import LastQuorum
from cluster.startup import lost_member
from cluster.startup.lost_member import Verdict, judge
from kvorum import etcd_pb2 as pb


def survivor(*members: int, removed: int = 2) -> pb.Membership:
    """The removal is 100 ms old."""
    forced = [pb.ForcedRemoval(ID=removed, time_ms=8900)]
    return pb.Membership(members=[pb.Member(ID=id) for id in members], forced=forced, now_ms=9000, led_ms=9000)


def peer(led_age: int) -> pb.Membership:
    return pb.Membership(members=[pb.Member(ID=2)], now_ms=500, led_ms=500 - led_age)


def verdict(led_age: int, rosters: dict[int, pb.Membership], voters: int = 3) -> Verdict:
    ids = frozenset(range(1, voters + 1))
    return judge(2, LastQuorum(1000 - led_age, ids, dict.fromkeys(ids - {2}, "")), 1000, rosters)[0]


def test_a_member_without_a_leader_since_the_removal_is_lost() -> None:
    assert verdict(200, {1: survivor(1)}) is Verdict.LOST
    assert verdict(200, {1: survivor(1), 3: peer(150)}) is Verdict.LOST
    assert verdict(200, {7: survivor(1, 7, 8)}) is Verdict.LOST, "the cluster has grown"
    assert verdict(200, {1: survivor(1, removed=3)}) is Verdict.LOST, "the survivor never knew it"


def test_a_cluster_that_has_worked_since_continues() -> None:
    assert verdict(50, {1: survivor(1)}) is Verdict.START
    assert verdict(200, {1: survivor(1), 3: peer(50)}) is Verdict.START


def test_a_member_that_nobody_has_removed_starts() -> None:
    assert verdict(200, {}) is Verdict.START
    assert verdict(200, {1: survivor(1, 2, removed=3)}) is Verdict.START
    assert verdict(200, {1: survivor(1, removed=9)}) is Verdict.START, "the peer has not applied its addition"


def test_a_silent_majority_is_awaited() -> None:
    assert verdict(200, {1: survivor(1)}, voters=5) is Verdict.WAIT
    assert verdict(200, {1: survivor(1), 3: peer(150)}, voters=5) is Verdict.LOST


def test_a_waiting_member_starts_with_the_time_of_a_peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rounds = [[(1, survivor(1))], [(1, survivor(1)), (3, peer(50))]]
    monkeypatch.setattr(join, "rosters", lambda config, addresses: rounds.pop(0))
    monkeypatch.setattr(last_quorum, "now_ms", lambda: 1000)
    monkeypatch.setattr(lost_member, "RETRY_SECONDS", 0)
    last_quorum.write(str(tmp_path), LastQuorum(800, frozenset(range(1, 6)), {1: "http://m1:2380"}))
    assert lost_member.may_start(resolve({"data-dir": str(tmp_path)})._replace(member_id=2))
    assert last_quorum.read(str(tmp_path)).time_ms == 950


def test_a_waiting_member_does_not_start_while_the_survivor_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds = [[(1, survivor(1))], [], [(3, peer(150))]]
    monkeypatch.setattr(join, "rosters", lambda config, addresses: rounds.pop(0))
    monkeypatch.setattr(last_quorum, "now_ms", lambda: 1000)
    monkeypatch.setattr(lost_member, "RETRY_SECONDS", 0)
    last_quorum.write(str(tmp_path), LastQuorum(800, frozenset(range(1, 6)), {1: "http://m1:2380"}))
    assert not lost_member.may_start(resolve({"data-dir": str(tmp_path)})._replace(member_id=2))
    assert rounds == []


def test_the_record_is_updated_in_place_and_ignored_if_damaged(tmp_path: Path) -> None:
    first = LastQuorum(9, frozenset({1, 2}), {1: "http://m1:2380"})
    last_quorum.write(str(tmp_path), first)
    last_quorum.write(str(tmp_path), later := first._replace(time_ms=10**13), first)
    assert last_quorum.read(str(tmp_path)) == later
    (tmp_path / "quorum.json").write_bytes(bytes(9))
    assert last_quorum.read(str(tmp_path)) == last_quorum.UNKNOWN
