"""What etcd's clients find at a member that cannot serve them."""

import pytest

from cluster.gateway.gateway_link import Disconnected
from cluster.ipc.message_types import BEHIND, DISK_FULL, NO_TROUBLE, WAITING_LONG, WAL_STALLED, Tick
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from native import edge
from tests.gateway.harness import CALL, Said, World, local
from tests.gateway.http.jsonclient import Client, said

STOPPED = [Said(edge.END, errors.Stopped.code, errors.Stopped.text.encode())]


def mode_after(world, ticks):
    for _ in range(ticks):
        world.arrives(Tick())
    return world.front.mode


def test_a_port_that_holds_clients_reports_at_once_that_it_serves_again():
    world = World()
    serving = world.gateway.metrics.serving
    for _ in range(2):
        world.link.reports.raft = {"trouble": BEHIND}
        assert (mode_after(world, 1), serving.value) == (edge.HOLD, 0)
        world.link.reports.raft = {}
        world.run()
        assert (world.front.mode, serving.value) == (edge.SERVE, 1)


def test_lasting_trouble_ends_every_kind_of_stream_and_no_call():
    world = World()
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    world.event(edge.BEGUN, CALL + 2, method=Method.LEASE_KEEP_ALIVE)
    world.event(edge.BEGUN, CALL + 4, method=Method.LEASE_KEEP_ALIVE, status=edge.HAS_LEADER)
    world.event(edge.CALL, CALL + 6, method=local("/v3electionpb.Election/Observe"))
    world.event(edge.CALL, CALL + 8, method=local("/v3lockpb.Lock/Lock"))
    world.event(edge.CALL, CALL + 10, method=Method.PUT)
    world.link.reports.raft = {"trouble": BEHIND}
    assert (mode_after(world, 9), world.front.said) == (edge.HOLD, {})
    assert mode_after(world, 1) == edge.REFUSE
    assert (world.front.said, world.front.failed) == ({CALL + more: STOPPED for more in range(0, 10, 2)}, [])
    world.link.reports.raft = {}
    world.run()
    assert world.front.mode == edge.SERVE, "without waiting for a tick"


@pytest.mark.parametrize(
    ("raft", "apply", "continues"),
    [
        (WAL_STALLED, NO_TROUBLE, True),
        (WAL_STALLED, BEHIND, True),
        (NO_TROUBLE, BEHIND, True),
        (BEHIND, NO_TROUBLE, False),
        (DISK_FULL, NO_TROUBLE, False),
        (WAL_STALLED, DISK_FULL, False),
        (NO_TROUBLE, WAITING_LONG, False),
    ],
)
def test_keep_alive_streams_continue_while_renewals_can_be_passed_on(raft, apply, continues):
    world = World()
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    world.event(edge.BEGUN, CALL + 2, method=Method.LEASE_KEEP_ALIVE)
    world.link.reports.raft, world.link.reports.apply_trouble = {"trouble": raft}, apply
    assert mode_after(world, 10) in (edge.REFUSE, edge.SHUT)
    assert world.front.said == dict.fromkeys([CALL] if continues else [CALL, CALL + 2], STOPPED)


@pytest.mark.parametrize(("raft", "is_served"), [(WAL_STALLED, True), (NO_TROUBLE, False), (BEHIND, False)])
def test_a_stalled_wal_refuses_no_json_renewal(raft, is_served):
    world = World()
    world.link.reports.raft, world.link.reports.apply_trouble = {"trouble": raft}, BEHIND
    assert mode_after(world, 10) == edge.REFUSE
    holder, writer = Client(world, 1 << 32), Client(world, 2 << 32)
    holder.post("/v3/lease/keepalive", b'{"ID":8}')
    writer.post("/v3/kv/put", b'{"key":"dw=="}')
    assert [record.method for record in world.link.apply].count(Method.LEASE_KEEP_ALIVE) == is_served
    assert (holder.closed, writer.closed) == (not is_served, True)


def test_keep_alive_streams_end_when_raft_falls_silent():
    world = World()
    world.event(edge.BEGUN, CALL, method=Method.LEASE_KEEP_ALIVE)
    world.link.reports.raft = {"trouble": WAL_STALLED}
    assert (mode_after(world, 10), world.front.said) == (edge.REFUSE, {})
    world.link.reports.is_raft_silent = True
    assert (mode_after(world, 22), world.front.said) == (edge.REFUSE, {CALL: STOPPED})


def test_json_clients_are_disconnected_and_pages_are_served():
    world = World()
    watcher, idle, writer, new, probe = (Client(world, number << 32) for number in range(1, 6))
    watcher.post("/v3/watch", b'{"create_request":{"key":"dw=="}}')
    idle.get("/version")
    writer.post("/v3/kv/put", b'{"key":"dw=="}')
    world.link.reports.apply_trouble = DISK_FULL
    assert mode_after(world, 1) == edge.SHUT
    new.post("/v3/kv/put", b'{"key":"dw=="}')
    (put,) = [record for record in world.link.apply if record.method == Method.PUT]
    world.applied(put, b"")
    probe.get("/version")
    assert b"server stopped" in watcher.got()
    assert (idle.closed, new.closed, new.got()) == (True, True, b"")
    assert said(writer.got())[0] == said(probe.got())[0] == 200


@pytest.mark.parametrize(("others", "dead", "crashing"), [(1, edge.REFUSE, edge.SHUT), (0, edge.HOLD, edge.REFUSE)])
def test_no_client_waits_for_an_apply_process_that_keeps_crashing(others, dead, crashing):
    world = World()
    world.link.reports.raft = {"others_can_serve": others}
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    world.arrives(Disconnected("apply"))
    assert (world.front.mode, mode_after(world, 10)) == (edge.HOLD, dead)
    world.link.crash_loops = ["apply"]
    assert (mode_after(world, 1), world.front.said) == (crashing, {CALL: STOPPED})
    world.applied(world.link.apply[-1], pb.StatusResponse(leader=2).SerializeToString())
    assert world.front.mode == edge.SERVE


def test_calls_at_a_frozen_apply_process_fail_soon_after_the_member_has_left():
    world = World()
    world.link.reports.raft = {"trouble": BEHIND}
    mode_after(world, 45)
    assert Method.PUT in world.front.failed


def test_a_frozen_watch_process_loses_its_streams_and_calls_continue():
    world = World()
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    assert (mode_after(world, 120), world.front.said) == (edge.SERVE, {})
    world.link.watch_ticks = lambda: 0
    assert (mode_after(world, 110), world.front.failed) == (edge.SERVE, [])
    assert [(one.kind, one.status) for one in world.front.said[CALL]] == [(edge.END, errors.Code.UNAVAILABLE)]
