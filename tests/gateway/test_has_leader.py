"""Calls and streams that require a leader. A tick is 0.1 s, and an election timeout ten ticks."""

from __future__ import annotations

import pytest

from cluster.gateway.gateway_link import Disconnected, WatchFrame
from cluster.gateway.has_leader import HasLeader
from cluster.gateway.internal_calls import CONNECTION_LOST
from cluster.ipc.message_types import BEHIND, NEVER_IN_TOUCH, Status, Tick
from cluster.serving.availability import Availability
from kvorum import errors, wire
from kvorum.wire import Kind, Method
from native import edge
from tests.gateway.harness import CALL, Said, World, local
from tests.gateway.http.jsonclient import Client, said

NO_LEADER = [Said(edge.END, errors.NoLeader.code, errors.NoLeader.text.encode())]
PUT, WATCH, RENEWALS = CALL, CALL + 2, CALL + 4
START_TICKS = 100


def tick(world: World, **raft: int) -> None:
    """One tick, at which raft reports a leader unless `raft` says otherwise, and apply responds."""
    world.link.reports.raft = raft
    world.arrives(Tick())
    for asked in [record for record in world.link.apply if record.method == Method.STATUS]:
        world.link.apply.remove(asked)
        world.applied(asked, b"")


def lose_leader(world: World, ticks: range) -> None:
    for since in ticks:
        tick(world, leader=0, leaderless=since)


def start_raft(world: World, ticks: range) -> None:
    for age in ticks:
        tick(world, leader=0, leaderless=NEVER_IN_TOUCH, others_can_serve=0, age=age)


def require_leader(world: World, more: int = 0) -> None:
    world.event(edge.CALL, PUT + more, method=Method.PUT, status=edge.HAS_LEADER)
    world.event(edge.BEGUN, WATCH + more, method=Method.WATCH, status=edge.HAS_LEADER)
    world.event(edge.BEGUN, RENEWALS + more, method=Method.LEASE_KEEP_ALIVE, status=edge.HAS_LEADER)


def puts(world: World) -> list[wire.Record]:
    return [record for record in world.link.apply if record.method == Method.PUT]


@pytest.mark.parametrize("had_leader_ticks", [0, 200], ids=["the node", "only raft"])
def test_a_start_fails_nothing(world: World, had_leader_ticks: int) -> None:
    for _ in range(had_leader_ticks):
        tick(world)
    start_raft(world, range(1))
    require_leader(world)
    json = Client(world, 9 << 32)
    json.post("/v3/kv/put", b'{"key":"dw=="}', "Grpc-Metadata-Hasleader: true\r\n")
    start_raft(world, range(1, START_TICKS))
    assert not puts(world)
    tick(world)
    grpc_put, json_put = puts(world)
    world.applied(json_put, b"")
    assert (grpc_put.id, said(json.got())[0]) == (PUT, 200)
    assert not world.front.said.keys() & {PUT, WATCH, RENEWALS}


@pytest.mark.parametrize("lives", [[START_TICKS], [25] * 4], ids=["one raft process", "a crash loop"])
def test_a_start_without_a_leader_is_bounded(world: World, lives: list[int]) -> None:
    start_raft(world, range(1))
    require_leader(world)
    for life in lives:
        assert world.front.said == {}
        start_raft(world, range(life))
    assert world.front.said == dict.fromkeys([PUT, WATCH, RENEWALS], NO_LEADER)
    assert not puts(world)


def test_a_renewal_that_times_out_during_a_start_is_reported_as_a_timeout(world: World) -> None:
    start_raft(world, range(1))
    require_leader(world)
    world.event(edge.MESSAGE, RENEWALS, payload=b"a renewal")
    start_raft(world, range(1, 70))
    (renewal,) = world.link.apply
    world.applied(renewal, errors.NoLeader.text.encode(), errors.NoLeader.code)
    assert world.front.said == {RENEWALS: [Said(edge.END, errors.TimedOut.code, errors.TimedOut.text.encode())]}


def test_a_restarted_gateway_does_not_wait_for_a_start_that_is_over(world: World) -> None:
    start_raft(world, range(START_TICKS, START_TICKS + 1))
    require_leader(world)
    assert world.front.said == {PUT: NO_LEADER}


@pytest.mark.parametrize(("election_ticks", "tick_seconds", "seconds"), [(10, 0.1, 10), (5, 0.05, 6.25), (20, 0.5, 55)])
def test_the_start_is_timed_by_the_settings_from_rafts_first_report(
    election_ticks: int, tick_seconds: float, seconds: float
) -> None:
    leader, availability = HasLeader(election_ticks, tick_seconds), Availability(election_ticks)
    leader.update(0, Status(0, 0, 0, 0), availability)
    age = 0
    while leader.is_expected:
        leader.update(1000 + age, Status(1, 1, 0, 0, age=age), availability)
        age += 1
    assert age - 1 == round(seconds / tick_seconds)


def test_calls_wait_for_an_election_timeout_after_the_last_contact(world: World) -> None:
    lose_leader(world, range(1))
    require_leader(world)
    lose_leader(world, range(1, 10))
    assert world.front.said == {}
    lose_leader(world, range(10, 11))
    require_leader(world, 100)
    assert world.front.said == {PUT: NO_LEADER, PUT + 100: NO_LEADER}
    world.event(edge.CALL, CALL + 200, method=Method.RANGE)
    assert world.link.apply[-1].id == CALL + 200, "a call that requires no leader is served"


def test_calls_do_not_wait_for_a_silent_raft_process(world: World) -> None:
    tick(world, leader=0, others_can_serve=0)
    require_leader(world)
    world.link.reports.is_raft_silent = True
    for _ in range(22):
        tick(world)
    assert world.front.said == {PUT: NO_LEADER}


def test_a_leader_that_was_elected_since_the_last_tick_counts(world: World) -> None:
    lose_leader(world, range(50))
    world.link.reports.raft = {}
    require_leader(world)
    assert (len(puts(world)), world.front.said) == (1, {})


def test_a_restart_of_apply_is_no_loss_of_the_leader(world: World) -> None:
    for _ in range(5):
        world.arrives(Tick())
    world.arrives(Disconnected("apply"))
    require_leader(world)
    world.arrives(Tick())
    world.arrives(Disconnected("apply"))
    assert NO_LEADER not in world.front.said.values()


def test_a_call_that_fails_with_the_loss_of_apply_never_begins(world: World) -> None:
    start_raft(world, range(1))
    world.event(edge.CALL, PUT, method=Method.PUT, status=edge.HAS_LEADER)
    world.arrives(Disconnected("apply"))
    tick(world)
    assert not puts(world)
    assert world.front.said[PUT] == [Said(edge.END, CONNECTION_LOST.code, CONNECTION_LOST.text.encode())]


def test_each_range_waits_for_one_election_timeout_of_a_start(world: World) -> None:
    start_raft(world, range(20))
    world.event(edge.CALL, CALL, method=Method.RANGE, status=edge.HAS_LEADER)
    start_raft(world, range(20, 29))
    world.event(edge.CALL, CALL + 2, method=Method.RANGE, status=edge.HAS_LEADER)
    assert world.front.said == {}
    start_raft(world, range(29, 30))
    tick(world)
    assert world.front.said == {CALL: NO_LEADER}
    assert [record.id for record in world.link.apply] == [CALL + 2]


def test_a_waiting_call_can_be_cancelled_or_paused(world: World) -> None:
    start_raft(world, range(1))
    world.event(edge.CALL, PUT, method=Method.PUT, status=edge.HAS_LEADER)
    world.event(edge.CANCELLED, PUT, method=Method.PUT)
    world.event(edge.CALL, CALL + 2, method=Method.RANGE_STREAM, status=edge.HAS_LEADER)
    world.event(edge.BLOCKED, CALL + 2)
    tick(world)
    assert [(one.id, one.kind) for one in world.link.apply] == [
        (CALL + 2, Kind.STREAM_OPEN),
        (CALL + 2, Kind.STREAM_PAUSE),
    ]


def test_a_stop_fails_the_waiting_calls_as_not_applied(world: World) -> None:
    start_raft(world, range(1))
    require_leader(world)
    world.gateway.drain()
    world.run()
    assert world.front.said[PUT] == NO_LEADER
    assert world.front.said[WATCH][0].payload == errors.Stopped.text.encode()


def test_a_member_that_leaves_fails_the_waiting_calls(world: World) -> None:
    start_raft(world, range(1))
    world.event(edge.CALL, PUT, method=Method.PUT, status=edge.HAS_LEADER)
    for _ in range(10):
        tick(world, leader=0, trouble=BEHIND)
    assert (world.front.mode, world.front.said) == (edge.REFUSE, {PUT: NO_LEADER})


def test_streams_end_after_three_election_timeouts_without_a_leader(world: World) -> None:
    """Streams of every kind that require no leader continue."""
    observe = local("/v3electionpb.Election/Observe")
    for more, flags in ((0, edge.HAS_LEADER), (100, 0)):
        world.event(edge.BEGUN, CALL + more, method=Method.WATCH, status=flags)
        world.event(edge.BEGUN, CALL + more + 2, method=Method.LEASE_KEEP_ALIVE, status=flags)
        world.event(edge.CALL, CALL + more + 4, method=observe, status=flags)
    world.event(edge.CALL, CALL + 6, method=local("/v3lockpb.Lock/Lock"), status=edge.HAS_LEADER)  # is no stream
    lose_leader(world, range(1, 30))
    assert world.front.said == {}
    lose_leader(world, range(30, 31))
    assert world.front.said == {CALL: NO_LEADER, CALL + 2: NO_LEADER, CALL + 4: NO_LEADER}
    assert [record.id for record in world.link.watch if record.kind == Kind.STREAM_CLOSE] == [CALL]
    world.event(edge.BEGUN, CALL + 200, method=Method.WATCH, status=edge.HAS_LEADER)
    assert world.front.said.pop(CALL + 200) == NO_LEADER, "and none begins"
    lose_leader(world, range(31, 131))
    assert len(world.front.said) == 3


def test_elections_end_no_stream_and_refuse_none(world: World) -> None:
    for more in range(0, 10, 2):
        lose_leader(world, range(1, 30))
        world.event(edge.BEGUN, CALL + more, method=Method.WATCH, status=edge.HAS_LEADER)
        tick(world)
    assert (len(world.gateway.dispatcher.leader), world.front.said) == (5, {})


def test_streams_that_have_ended_need_no_leader(world: World) -> None:
    """However they end."""
    for at in range(0, 12, 2):
        method = Method.LEASE_KEEP_ALIVE if at % 4 else Method.WATCH
        world.event(edge.BEGUN, CALL + at, method=method, status=edge.HAS_LEADER)
    for at in (0, 2):
        world.event(edge.CANCELLED, CALL + at, status=1)
    world.arrives(WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_CLOSE, 13, CALL + 4, b"why")))
    world.event(edge.HALF_CLOSED, CALL + 6)
    assert len(world.gateway.dispatcher.leader) == 2
    world.event(edge.CANCELLED, CALL + 8, status=1)
    world.event(edge.CANCELLED, CALL + 10, status=1)
    assert len(world.gateway.dispatcher.leader) == 0
