"""Renewals and other calls get through slow and broken links between members (cluster/apply/leases/keepalives.py)."""

from __future__ import annotations

import pytest

from kvorum import etcd_pb2 as pb
from tests.simulation.connections import Proxy
from tests.simulation.lease_call import Call
from tests.simulation.network import Conditions
from tests.simulation.quiet import quiet_cluster, roles
from tests.simulation.run import ELECTION, Probe, Run
from tests.simulation.world import MILLISECOND, SECOND


def _renew(run: Run, member: int, lease: int = 7) -> Call:
    return Call(run, member, pb.LeaseKeepAliveRequest(ID=lease))


def _ttls(calls: list[Call]) -> list[int | None]:
    return [getattr(call.op.answer, "TTL", None) for call in calls]


def test_a_renewal_that_arrives_in_time_counts_although_it_is_confirmed_late() -> None:
    with quiet_cluster(0, 3) as run:
        leader, others = roles(run)
        for lease in (7, 8, 9):
            Call(run, leader.id, pb.LeaseGrantRequest(ID=lease, TTL=2))
        run.let(1700 * MILLISECOND)
        for other in others:
            run.network.clog(leader.id, other.id)
        calls = [_renew(run, leader.id, 7), _renew(run, others[0].id, 8)]
        Call(run, leader.id, pb.LeaseTimeToLiveRequest(ID=9))
        run.let(700 * MILLISECOND)
        assert _ttls(calls) == [None, None]
        run.network.heal()
        calls.append(_renew(run, leader.id, 9))
        run.let(300 * MILLISECOND)
        assert _ttls(calls) == [2, 2, 0]


def test_renewals_are_answered_if_a_round_trip_exceeds_the_election_timeout() -> None:
    with quiet_cluster(0, 3) as run:
        leader, _ = roles(run)
        Call(run, leader.id, pb.LeaseGrantRequest(ID=7, TTL=1000))
        for delay in (ELECTION // 3, 2 * ELECTION // 3):  # a sudden change would cause an election
            run.network.conditions = Conditions(delay_min=delay, delay_max=delay)
            run.let(ELECTION)
        calls = [_renew(run, member) for member in run.nodes]
        run.let(5 * ELECTION)  # three round trips: forwarding, the confirmation in flight, and their own
        assert _ttls(calls) == [1000] * 3
        assert run.leader is leader


def test_a_follower_that_is_cut_off_from_the_leader_renews_through_another() -> None:
    with quiet_cluster(0, 3) as run:
        leader, (cut_off, _) = roles(run)
        Call(run, leader.id, pb.LeaseGrantRequest(ID=7, TTL=3))
        run.let(SECOND)
        run.network.blocked.update({(leader.id, cut_off.id), (cut_off.id, leader.id)})
        for _ in range(4):
            call = _renew(run, cut_off.id)
            run.let(ELECTION * 5 // 4)
            assert _ttls([call]) == [3]
        assert run.leader is leader


@pytest.mark.parametrize("lost", ["requests", "responses"])
def test_calls_that_a_connection_has_lost_are_repeated_at_once(lost: str) -> None:
    with quiet_cluster(0, 3) as run:
        leader, (follower, _) = roles(run)
        Call(run, leader.id, pb.LeaseGrantRequest(ID=7, TTL=1000))
        run.let(SECOND)
        run.network.connections.reports_reconnections = True
        pair = (follower.id, leader.id) if lost == "requests" else (leader.id, follower.id)
        run.network.connections.fail([pair], Proxy.DROPS, 50 * MILLISECOND)
        probes = [Probe(run, follower.id), Probe(run, follower.id, pb.RangeRequest(key=b"probe"))]
        for probe in probes:
            probe.ask()
        renewal = _renew(run, follower.id)
        run.let(ELECTION // 4)
        assert all(probe.answered for probe in probes)
        assert _ttls([renewal]) == [1000]
