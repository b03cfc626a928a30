"""The connection state of a channel, against a model of the cluster (kvorum.core.health)."""

from __future__ import annotations

import random

import pytest

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.channel import Channel
from kvorum.core.connection import Connection, Phase
from kvorum.core.endpoints import Endpoints
from kvorum.core.health import Health
from kvorum.wire import PROTOCOL, Kind, Method

STEP_SECONDS = 0.05
ENDPOINTS = ["tcp://a:2381", "tcp://b:2381"]
FAULTS = ["gone", "frozen", "no quorum", "not ready"]


class World:
    """A channel, and a cluster whose members all have the same `fault`."""

    def __init__(self) -> None:
        self.now = 100.0
        self.fault = ""
        self.requests: list[int] = []
        self.reports: list[tuple[bool, str]] = []
        self._waiting: list[tuple[Connection, wire.Record]] = []
        self.channel = Channel(Endpoints(ENDPOINTS, random.Random(0)), random.Random(0), discover=False)
        self.channel.monitor(Health(lambda *report: self.reports.append(report)))

    def run(self, seconds: float, request: pb.RangeRequest | None = None) -> None:
        """Let time pass. The application makes the request in every step."""
        for _ in range(round(seconds / STEP_SECONDS)):
            self.now += STEP_SECONDS
            if request is not None:
                call = Call(Method.RANGE, request.SerializeToString(), self.now + 1, idempotent=True)
                self.channel.submit(call, self.now)
            if self.now >= self.channel.wake_at:
                self.channel.tick(self.now)
            self._serve()

    def _serve(self) -> None:
        channel = self.channel
        connection = channel.current
        if connection is None or self.fault == "frozen":
            return
        if self.fault == "gone":
            channel.lost(connection, self.now, "refused")
            return
        if connection.phase is Phase.DIALING:
            channel.connected(connection, self.now)
        batch = b"".join([*connection.cancellations, channel.next_batch()])
        connection.cancellations.clear()
        for record in wire.decode(batch) if batch else ():
            self.requests.append(record.method)
            self._waiting.append((connection, record))
        waiting, self._waiting = self._waiting, []
        for record in (record for receiver, record in waiting if receiver is connection):
            if reply := self._reply(record):
                channel.received(connection, reply, self.now)
            else:
                self._waiting.append((connection, record))

    def _reply(self, record: wire.Record) -> bytes:
        if record.method == Method.HELLO:
            hello = pb.HelloResponse(protocol=PROTOCOL, name="n", header=pb.ResponseHeader(cluster_id=1, member_id=1))
            return wire.encode(record.method, Kind.REPLY, 0, record.id, hello.SerializeToString())
        if record.method == Method.STATUS:
            status = pb.StatusResponse(leader=0 if self.fault else 1)
            return wire.encode(record.method, Kind.REPLY, 0, record.id, status.SerializeToString())
        is_local = record.method == Method.RANGE and pb.RangeRequest.FromString(record.payload).serializable
        if is_local or not self.fault:
            return wire.encode(record.method, Kind.REPLY, 0, record.id, b"")
        if self.fault == "not ready":
            return wire.encode(record.method, Kind.REPLY, errors.Code.UNAVAILABLE, record.id, b"not ready")
        return b""


@pytest.mark.parametrize("seed", range(12))
def test_each_outage_is_reported_once_and_in_time_whatever_the_application_does(seed: int) -> None:
    draw = random.Random(seed)
    requests = [None, pb.RangeRequest(key=b"k"), pb.RangeRequest(key=b"k", serializable=True)]
    world = World()
    world.run(2)
    assert world.reports == [(True, "")]
    for _ in range(3):
        world.reports.clear()
        world.run(draw.uniform(0, 10), draw.choice(requests))
        assert world.reports == []
        world.fault = draw.choice(FAULTS)
        world.run(6, draw.choice(requests))
        assert not world.channel.health.is_connected
        world.run(draw.uniform(0, 20), draw.choice(requests))
        world.fault = ""
        world.run(6, draw.choice(requests))
        (was_connected, lost), (is_connected, regained) = world.reports
        assert (was_connected, is_connected) == (False, True)
        assert lost.startswith("lost the connection to n at tcp://")
        assert regained.startswith("connected to n at tcp://")


@pytest.mark.parametrize(("request_", "checks"), [(None, 30), (pb.RangeRequest(key=b"k"), 0)], ids=["idle", "busy"])
def test_a_client_sends_a_check_only_after_two_idle_seconds(request_: pb.RangeRequest | None, checks: int) -> None:
    world = World()
    world.run(59, request_)
    assert world.requests.count(Method.AUTH_STATUS) == checks


def test_clients_beat_together_whenever_their_hosts_and_programs_have_started() -> None:
    draw = random.Random(0)
    fractions = set()
    for _ in range(100):
        clock_offset = 1.8e9 + draw.uniform(0, 1e6)
        health = Health(lambda *_: None, clock_offset)
        now = started = draw.uniform(0, 1e6)
        for _ in range(5):
            health.beat(now)
            now = health.beat_at + draw.uniform(0, 0.05)  # timers are late
            fractions.add(round(health.beat_at + clock_offset, 4) % 1)
        assert health.beat_at - started == pytest.approx(5, abs=0.125)
    assert fractions == {0, 0.25, 0.5, 0.75}


def test_a_pause_of_the_process_is_no_outage() -> None:
    world = World()
    world.run(2)
    for _ in range(10):
        world.now += 3600
        world.run(STEP_SECONDS)
    assert world.reports == [(True, "")]


def test_a_client_that_cannot_start_says_so_once_and_a_closed_one_says_nothing() -> None:
    world = World()
    world.fault = "gone"
    world.run(60)
    [(_, line)] = world.reports
    assert line in [f"cannot connect to the cluster: {endpoint}: refused" for endpoint in ENDPOINTS]
    world.fault = ""
    world.run(2)
    world.channel.end(world.now, "the client was closed")
    world.run(10)
    assert [is_connected for is_connected, _ in world.reports] == [False, True]
    assert (world.channel.health.is_connected, world.channel.current) == (False, None)
