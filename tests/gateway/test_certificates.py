"""Clients whose certificates name a user: whom the gateway tells apply, and when."""

from __future__ import annotations

import pytest

from cluster.ipc.owners import FIND_OWNER
from cluster.ipc.token_limits import PINNED_MAX, SLOTS_MAX
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native import edge
from tests.gateway.harness import CALL, Said, World, local

CONNECTION = CALL >> 32 << 32


@pytest.fixture
def certified() -> World:
    return World(node_token=b"secret")


def test_a_certificate_is_told_to_apply_once(certified: World) -> None:
    """Then the edge puts the slot into its plain calls, and this process sees none of them."""
    certified.connected(CONNECTION, b"ada")
    assert certified.link.apply == []
    certified.event(edge.CALL, CALL, method=Method.RANGE, payload=b"a range")
    kept, *others, call = certified.link.apply
    assert (kept.kind, kept.payload) == (Kind.TOKEN, b"secret\0ada")
    assert call.status in [token.id for token in others if token.payload == kept.payload]
    assert certified.front.said == {CONNECTION: [Said(edge.IDENTIFY, kept.id, b"")]}
    certified.connected(9 << 32, b"ada")
    certified.event(edge.CALL, 9 << 32 | 1, method=Method.RANGE, payload=b"a range")
    assert certified.link.apply[-1] == wire.Record(Method.RANGE, Kind.CALL, call.status, 9 << 32 | 1, b"a range")
    assert certified.front.said[9 << 32] == [Said(edge.IDENTIFY, kept.id, b"")], "one slot for each name"
    certified.event(edge.CALL, CALL + 2, method=Method.RANGE, payload=b"a range")
    assert len(certified.front.said[CONNECTION]) == 1


def test_the_slots_of_certificates_end_with_apply(certified: World) -> None:
    """Its successor is told the names when there are calls again. Until then the edge reports all calls."""
    certified.connected(CONNECTION, b"ada")
    certified.event(edge.CALL, CALL, method=Method.RANGE)
    certified.link.apply.clear()
    certified.gateway._on_lost("apply")
    statuses = [said.status for said in certified.front.said[CONNECTION] if said.kind == edge.IDENTIFY]
    assert (len(statuses), statuses[-1]) == (2, 0), "before the edge is polled again"
    assert certified.link.apply == []
    certified.event(edge.CALL, CALL + 2, method=Method.RANGE)
    assert certified.link.apply[0].payload == b"secret\0ada"
    assert certified.front.said[CONNECTION][-1].status == certified.link.apply[0].id


def test_a_token_counts_more_than_a_certificate(certified: World) -> None:
    """As with etcd, also an invalid one."""
    certified.connected(CONNECTION, b"ada")
    for sent, flag in ((b"token of root", edge.TOKEN), (b"Bearer x", edge.AUTHORIZATION), (b"", edge.TOKEN)):
        certified.link.apply.clear()
        certified.gateway.dispatcher.on_call(CALL, Method.RANGE, b"a range", flag, sent)
        certified.gateway.turn()
        assert b"secret\0ada" not in [record.payload for record in certified.link.apply]
        assert bool(certified.link.apply[-1].status) == bool(sent)


def test_a_certificate_is_nobody_for_calls_in_json(certified: World) -> None:
    """CVE-2018-16886: a call in JSON was done for the owner of a certificate who had not made it."""
    certified.connected(CONNECTION, b"root")
    certified.event(edge.CALL, CALL, method=Method.RANGE, status=edge.PROXIED)
    id = certified.gateway.dispatcher.open_json_call(lambda kind, status, answer: None, CONNECTION)
    certified.gateway.dispatcher.on_call(id, Method.RANGE, b"a range", 0, b"")
    certified.gateway.turn()
    assert [(record.kind, record.status) for record in certified.link.apply] == [(Kind.CALL, 0)] * 2
    assert certified.front.said == {}


def test_watches_locks_and_renewals_are_for_the_certificates_user(certified: World) -> None:
    certified.connected(CONNECTION, b"ada")
    certified.event(edge.BEGUN, CALL, method=Method.WATCH)
    told, opened = certified.link.watch
    assert (told.payload, opened.status) == (b"secret\0ada", told.id)
    certified.event(edge.BEGUN, CALL + 2, method=Method.LEASE_KEEP_ALIVE)
    certified.event(edge.MESSAGE, CALL + 2, payload=b"a renewal")
    lock = pb.LockRequest(name=b"a", lease=5).SerializeToString()
    certified.event(edge.CALL, CALL + 4, method=local("/v3lockpb.Lock/Lock"), payload=lock)
    slots = {record.id for record in certified.link.apply if record.kind == Kind.TOKEN}
    calls = [record for record in certified.link.apply if record.kind == Kind.CALL]
    assert [record.method for record in calls] == [Method.LEASE_KEEP_ALIVE, FIND_OWNER, Method.TXN]
    assert {record.status for record in calls} <= slots


def test_a_closed_connection_leaves_no_user_behind(certified: World) -> None:
    certified.connected(CONNECTION, b"ada")
    certified.event(edge.CLOSED, CONNECTION)
    assert certified.gateway.dispatcher.certificates.token(CALL) == b""
    certified.connected(CONNECTION, b"ada", protocol=edge.HTTP1)
    assert certified.gateway.dispatcher.certificates.token(CALL) == b""


def test_the_edge_reports_the_calls_of_a_name_too_many(certified: World) -> None:
    """All slots that never change are taken. It costs more, and is as safe."""
    tokens = certified.gateway.dispatcher.internal.tokens["apply"]
    slots = [tokens.pin(b"%d" % number) for number in range(PINNED_MAX)]
    assert (len(set(slots)), min(slots), max(slots) < 1 << 16) == (PINNED_MAX, SLOTS_MAX + 1, True)
    certified.connected(CONNECTION, b"ada")
    certified.event(edge.CALL, CALL, method=Method.RANGE)
    assert certified.front.said == {}
    told, call = certified.link.apply[-2:]
    assert (told.payload, told.id) == (b"secret\0ada", call.status)
