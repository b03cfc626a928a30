"""Locks and elections when something is lost, late or cancelled: what the client gets, and that nothing of the call is
left. The test gives every answer. The normal course is compared with etcd in tests/system/api/test_locks.py,
and tests/gateway/test_one_holder.py has calls that overlap."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf.message import Message

from cluster.gateway import concurrency, concurrency_calls
from cluster.gateway.concurrency_calls import ConcurrencyCalls
from cluster.gateway.gateway_link import Disconnected, ResponseFrame, WatchFrame
from cluster.gateway.internal_calls import CONNECTION_LOST
from cluster.scheduler import TURN_SECONDS
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from native import edge
from native.edge import Batch
from tests.gateway.harness import CALL, Said, World, local

CLIENT = 5 << 32 | 1
HEADER = pb.ResponseHeader(cluster_id=1, member_id=2, revision=10, raft_term=3)


class Backend:
    """InternalCalls and Responses in one: the test plays apply, watch and the client."""

    def __init__(self) -> None:
        self.calls = ConcurrencyCalls(self, self, lambda id, step: step())  # type: ignore[arg-type]
        self.calls_to_apply: list[tuple[int, Any, Callable[[int, bytes], None]]] = []
        self.watches: dict[int, tuple[Any, Callable[[int, bytes], None]]] = {}
        self.answers: list[Any] = []
        self.pauses: list[tuple[int, bool]] = []
        self._opened = 0

    def call(self, method: int, request: Message | bytes, then: Callable[[int, bytes], None], *_: object) -> int:
        self.calls_to_apply.append((method, request, then))
        return id(then)

    def cancel(self, method: int, call: int) -> None:
        (cancelled,) = [one for one in self.calls_to_apply if id(one[2]) == call]
        assert method == cancelled[0] == Method.RANGE
        self.calls_to_apply.remove(cancelled)

    def watch(self, request: Message, then: Callable[[int, bytes], None], *_: object) -> int:
        self._opened += 1
        self.watches[self._opened] = request, then
        return self._opened

    def unwatch(self, id: int) -> None:
        del self.watches[id]

    def pause_watch(self, id: int, paused: bool) -> None:
        assert id in self.watches
        self.pauses.append((id, paused))

    def reply(self, id: int, response: Message | bytes) -> None:
        self.answers.append(response)

    def send(self, id: int, payload: bytes) -> None:
        self.answers.append(pb.LeaderResponse.FromString(payload))

    def end(self, id: int, status: int = 0, text: str = "") -> None:
        self.answers.append((status, text))

    def mark_waiting(self, id: int) -> None:
        """Only the counters need it (test_call_counts.py)."""

    # ---- what the test does

    def begin(self, steps: concurrency.Steps[None]) -> None:
        self.calls.begin(CLIENT, steps)

    def answer(self, response: Message) -> Any:
        """Answer the oldest call to apply. Returns its request."""
        _, request, then = self.calls_to_apply.pop(0)
        then(0, response.SerializeToString())
        return request

    def refuse(self, status: int, text: str) -> None:
        self.calls_to_apply.pop(0)[2](status, text.encode())

    def watch_response(self, **response: Any) -> None:
        ((_, then),) = self.watches.values()
        then(0, pb.WatchResponse(header=HEADER, **response).SerializeToString())

    def deletes(self, key: bytes, written: int) -> None:
        """The only open call deletes that key. Answer it."""
        ((method, txn, _),) = self.calls_to_apply
        assert method == Method.TXN
        assert [(c.key, c.mod_revision) for c in txn.compare] == [(key, written)]
        assert [op.request_delete_range.key for op in txn.success] == [key]
        self.answer(pb.TxnResponse(header=HEADER, succeeded=True))

    def clean(self) -> bool:
        return not (self.calls_to_apply or self.watches or len(self.calls))


@pytest.fixture
def backend() -> Backend:
    return Backend()


def put_response(created: int, owner: int) -> pb.TxnResponse:
    """The answer to the first transaction: the create revision of the own key, and the smallest one."""
    found = pb.TxnResponse(header=HEADER, succeeded=True)
    found.header.revision = created
    found.responses.add().response_put.SetInParent()
    found.responses.add().response_range.kvs.add(key=b"n/1", create_revision=owner)
    return found


def ranged(*kvs: tuple[bytes, int]) -> pb.RangeResponse:
    return pb.RangeResponse(header=HEADER, kvs=[pb.KeyValue(key=key, create_revision=made) for key, made in kvs])


def deletion() -> list[pb.Event]:
    return [pb.Event(type=pb.Event.DELETE, kv=pb.KeyValue(key=b"n/1", mod_revision=11))]


LOCK = pb.LockRequest(name=b"n", lease=10)
CAMPAIGN = pb.CampaignRequest(name=b"n", lease=10, value=b"v")


def waiting(backend: Backend) -> None:
    """A lock that waits for the one before it."""
    backend.begin(concurrency.lock(LOCK))
    backend.answer(put_response(9, 4))
    newest = backend.answer(ranged((b"n/1", 4)))
    assert (newest.key, newest.range_end, newest.max_create_revision, newest.limit) == (b"n/", b"n0", 8, 1)
    ((watch, _),) = backend.watches.values()
    assert (watch.create_request.key, watch.create_request.start_revision) == (b"n/1", 11)


def test_a_lock_waits_for_every_one_before_it(backend: Backend) -> None:
    waiting(backend)
    backend.watch_response(created=True)
    backend.watch_response(events=[pb.Event(kv=pb.KeyValue(key=b"n/1", mod_revision=10))])
    assert not backend.calls_to_apply
    backend.watch_response(events=deletion())
    assert not backend.watches
    backend.answer(ranged((b"n/0", 3)))  # there is one more
    backend.watch_response(events=deletion())
    backend.answer(ranged())
    assert backend.answer(ranged((b"n/a", 9))).key == b"n/a"
    assert backend.answers == [pb.LockResponse(header=HEADER, key=b"n/a")]
    assert backend.clean()


def test_an_error_of_apply_becomes_unknown(backend: Backend) -> None:
    backend.begin(concurrency.lock(LOCK))
    backend.refuse(Code.NOT_FOUND, "etcdserver: requested lease not found")
    assert backend.answers == [(Code.UNKNOWN, "etcdserver: requested lease not found")]
    assert backend.clean()


def test_a_lock_whose_key_was_deleted_and_put_again_is_not_held(backend: Backend) -> None:
    """A later call with the same lease has put the key, behind other waiters, and one of those holds the lock."""
    waiting(backend)
    backend.watch_response(events=deletion())
    backend.answer(ranged())
    backend.answer(ranged((b"n/a", 15)))
    backend.deletes(b"n/a", 9)
    assert backend.answers == [(Code.UNKNOWN, "mutex: session is expired")]
    assert backend.clean()


def test_if_apply_ends_before_it_answers_the_call_fails_and_the_key_stays(backend: Backend) -> None:
    """The key may be of an earlier call that holds the lock."""
    backend.begin(concurrency.lock(LOCK))
    backend.refuse(CONNECTION_LOST.code, CONNECTION_LOST.text)
    assert backend.answers == [(Code.UNAVAILABLE, CONNECTION_LOST.text)]
    assert backend.clean()


def test_if_the_watch_process_ends_a_waiting_call_fails_and_deletes_its_key(backend: Backend) -> None:
    waiting(backend)
    ((_, then),) = backend.watches.values()
    backend.watches.clear()
    then(CONNECTION_LOST.code, CONNECTION_LOST.text.encode())
    backend.deletes(b"n/a", 9)
    assert backend.answers == [(Code.UNAVAILABLE, CONNECTION_LOST.text)]
    assert backend.clean()


def test_a_watch_that_is_refused_ends_the_wait_with_the_reason(backend: Backend) -> None:
    waiting(backend)
    backend.watch_response(created=True, canceled=True, cancel_reason="no")
    backend.deletes(b"n/a", 9)
    assert backend.answers == [(Code.UNKNOWN, "no")]
    assert backend.clean()


def test_a_waiting_call_reads_again_after_a_compaction(backend: Backend) -> None:
    waiting(backend)
    backend.watch_response(canceled=True, compact_revision=15)
    assert not backend.watches
    backend.answer(ranged((b"n/1", 4)))
    backend.watch_response(events=deletion())
    backend.answer(ranged())
    backend.answer(ranged((b"n/a", 9)))
    assert backend.answers == [pb.LockResponse(header=HEADER, key=b"n/a")]


def test_a_cancelled_waiting_call_deletes_its_key(backend: Backend) -> None:
    waiting(backend)
    backend.calls.cancel(CLIENT)
    assert not backend.watches
    assert len(backend.calls) == 1
    backend.deletes(b"n/a", 9)
    assert not backend.answers
    assert backend.clean()


def test_a_call_cancelled_before_its_put_is_answered_deletes_the_key(backend: Backend) -> None:
    backend.begin(concurrency.lock(LOCK))
    backend.calls.cancel(CLIENT)
    backend.answer(put_response(9, 9))
    backend.deletes(b"n/a", 9)
    assert not backend.answers
    assert backend.clean()


@pytest.mark.parametrize("answered", [0, 1])
def test_a_call_cancelled_during_a_read_drops_it_and_deletes_its_key(backend: Backend, answered: int) -> None:
    waiting(backend)
    backend.watch_response(events=deletion())
    for _ in range(answered):
        backend.answer(ranged())
    backend.calls.cancel(CLIENT)
    backend.deletes(b"n/a", 9)
    assert not backend.answers
    assert backend.clean()


def test_a_cancelled_call_ends_when_apply_does(backend: Backend) -> None:
    waiting(backend)
    backend.calls.cancel(CLIENT)
    backend.refuse(CONNECTION_LOST.code, CONNECTION_LOST.text)
    assert not backend.answers
    assert backend.clean()


def test_a_call_cancelled_before_it_has_a_lease_deletes_its_key(backend: Backend) -> None:
    backend.begin(concurrency.lock(pb.LockRequest(name=b"n")))
    backend.calls.cancel(CLIENT)
    assert backend.answer(pb.LeaseGrantResponse(ID=10)).TTL == 60
    backend.answer(put_response(9, 4))
    assert not backend.watches
    backend.deletes(b"n/a", 9)
    assert backend.clean()


def test_a_campaign_whose_key_is_gone_when_its_turn_comes_does_not_lead(backend: Backend) -> None:
    """etcd 3.5.1 says that it leads."""
    backend.begin(concurrency.campaign(CAMPAIGN))
    backend.answer(put_response(9, 4))
    backend.answer(ranged((b"n/1", 4)))
    backend.watch_response(events=deletion())
    backend.answer(ranged())
    backend.answer(ranged())
    backend.deletes(b"n/a", 9)
    assert backend.answers == [(Code.UNKNOWN, "election: not leader")]
    assert backend.clean()


def test_observing_goes_on_across_a_compaction_and_ends_with_its_client(backend: Backend) -> None:
    backend.begin(concurrency.observe(pb.LeaderRequest(name=b"n")))
    backend.answer(ranged())
    ((watch, _),) = backend.watches.values()
    assert (watch.create_request.key, watch.create_request.range_end) == (b"n/", b"n0")
    backend.watch_response(canceled=True, compact_revision=30)
    backend.answer(ranged((b"n/1", 4)))
    backend.watch_response(canceled=True, compact_revision=40)
    backend.answer(ranged((b"n/1", 4)))
    backend.watch_response(events=[pb.Event(kv=pb.KeyValue(key=b"n/1", mod_revision=12, value=b"2"))])
    assert [answers.kv.value for answers in backend.answers] == [b"", b"", b"2"]
    backend.calls.cancel(CLIENT)
    assert backend.clean()


def test_a_gateway_that_stops_ends_the_calls_and_deletes_their_keys(backend: Backend) -> None:
    waiting(backend)
    backend.calls.stop()
    assert backend.answers == [(Code.UNAVAILABLE, "etcdserver: server stopped")]
    backend.deletes(b"n/a", 9)
    assert backend.clean()


def test_the_watch_of_a_slow_observer_is_paused_also_after_a_change_of_leader(backend: Backend) -> None:
    backend.begin(concurrency.observe(pb.LeaderRequest(name=b"n")))
    backend.answer(ranged((b"n/1", 4)))
    backend.calls.block(CLIENT, True)
    backend.watch_response(events=deletion())  # it was on its way
    backend.answer(ranged((b"n/2", 5)))
    backend.calls.block(CLIENT, False)
    backend.calls.block(CLIENT + 2, True)
    assert backend.pauses == [(1, True), (2, True), (2, False)]


# ---- through the gateway


def locking(world: World) -> int:
    """A client that waits; the id of its watch."""
    world.event(edge.CALL, CALL, method=local("/v3lockpb.Lock/Lock"), payload=LOCK.SerializeToString())
    world.applied(world.link.apply[-1], put_response(9, 4).SerializeToString())
    world.applied(world.link.apply[-1], ranged((b"n/1", 4)).SerializeToString())
    opened, created = world.link.watch
    assert (opened.kind, created.kind, opened.id) == (Kind.STREAM_OPEN, Kind.STREAM_MESSAGE, created.id)
    return opened.id


def test_events_of_internal_watches_do_not_reach_the_edge(world: World) -> None:
    id = locking(world)
    seen = pb.WatchResponse(header=HEADER, events=deletion()).SerializeToString()
    world.arrives(WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, id, seen)))
    assert world.link.watch[-1] == wire.Record(Method.WATCH, Kind.STREAM_CLOSE, 0, id, b"")
    world.applied(world.link.apply[-1], ranged().SerializeToString())
    world.applied(world.link.apply[-1], ranged((b"n/a", 9)).SerializeToString())
    answer = pb.LockResponse(header=HEADER, key=b"n/a").SerializeToString()
    assert world.front.said == {CALL: [Said(edge.REPLY, 0, answer)]}
    world.arrives(WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, id, seen)))  # it was on its way
    assert len(world.front.said[CALL]) == 1


def test_a_client_that_disconnects_gives_up_its_place_for_the_lock(world: World) -> None:
    watch = locking(world)
    world.event(edge.CANCELLED, CALL, status=1)
    assert world.link.watch[-1] == wire.Record(Method.WATCH, Kind.STREAM_CLOSE, 0, watch, b"")
    leaving = pb.TxnRequest.FromString(world.link.apply[-1].payload)
    assert leaving.success[0].request_delete_range.key == b"n/a"
    world.applied(world.link.apply[-1], pb.TxnResponse(succeeded=True).SerializeToString())
    assert not world.front.said
    assert not len(world.gateway.dispatcher.concurrency)


def test_a_waiting_lock_call_fails_when_the_watch_process_ends(world: World) -> None:
    locking(world)
    world.arrives(Disconnected("watch"))
    assert len(world.link.watch) == 2, "there is no stream to be closed"
    world.applied(world.link.apply[-1], pb.TxnResponse(succeeded=True).SerializeToString())
    assert world.front.said == {CALL: [Said(edge.END, CONNECTION_LOST.code, CONNECTION_LOST.text.encode())]}


@pytest.fixture
def world() -> World:
    return World()


# ---- steps wait for their share


def event_frame(watch: int, events: list[pb.Event]) -> WatchFrame:
    response = pb.WatchResponse(header=HEADER, events=events).SerializeToString()
    return WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, watch, response))


def test_a_thousand_lock_calls_do_not_delay_that_of_another_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    world, key = World(), concurrency._key

    def costly_key(prefix: bytes, lease: int) -> bytes:
        world.cpu += TURN_SECONDS / 8
        return key(prefix, lease)

    monkeypatch.setattr(concurrency, "_key", costly_key)
    payload, other = LOCK.SerializeToString(), 6 << 32 | 1
    for id in (CALL, other):
        world.event(edge.OPENED, id >> 32 << 32, payload=b"10.0.0.1:5000", status=edge.HTTP2)
    for ids in (range(CALL, CALL + 2000, 2), [other]):
        events = [(id, 0, 0, len(payload), 0, edge.CALL, local("/v3lockpb.Lock/Lock"), 0) for id in ids]
        world.front.batches.append(Batch(b"", 0, events, payload))
        world.link.apply.clear()
        world.gateway.turn()
        assert 8 <= len(world.link.apply) <= 9
    assert other >> 32 in [call.id >> 32 for call in world.link.apply]


@pytest.mark.parametrize("pending", ["events", "read", "answered read"])
def test_a_cancellation_behind_steps_that_wait_deletes_the_key_once(world: World, pending: str) -> None:
    watch = locking(world)
    world.link.arriving += [event_frame(watch, deletion()), event_frame(watch, deletion())]
    if pending != "events":
        world.run()
    read, before = world.link.apply[-1], len(world.link.apply)
    if pending == "answered read":
        world.link.arriving.append(ResponseFrame(wire.encode(Method.RANGE, Kind.REPLY, 0, read.id, b"")))
    world.event(edge.CANCELLED, CALL, status=1)
    *cancellations, delete = world.link.apply[before:]
    assert cancellations == ([] if pending == "events" else [(Method.RANGE, Kind.STREAM_CLOSE, 0, read.id, b"")])
    assert pb.TxnRequest.FromString(delete.payload).success[0].request_delete_range.key == b"n/a"
    world.applied(delete, b"")
    assert (len(world.gateway.dispatcher.concurrency), world.front.said) == (0, {})


def test_the_watch_of_an_observer_is_paused_while_its_steps_wait(world: World) -> None:
    world.event(edge.CALL, CALL, method=local("/v3electionpb.Election/Observe"))
    world.applied(world.link.apply[-1], ranged((b"n/1", 4)).SerializeToString())
    events = [pb.Event(kv=pb.KeyValue(key=b"n/1", value=bytes(concurrency_calls.QUEUE_BYTES // 2)))]
    world.link.arriving += [event_frame(world.link.watch[0].id, events)] * 4
    world.run()
    assert [record.kind for record in world.link.watch[2:]] == [Kind.STREAM_PAUSE, Kind.STREAM_RESUME]
    assert (len(world.front.said[CALL]), world.gateway.dispatcher.jobs.busy) == (5, False)
