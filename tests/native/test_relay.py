"""The relay between the edge and apply: what it passes on, and what ends its wait."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from h2.events import DataReceived

from native import edge
from native.edge import Edge, Limits, record
from native.poller import Dealer, Poller
from native.relay import Relay
from tests.support.talks import LONG, Place, until
from tests.timing import upper_bound

from .edges import METHODS, Answering, Peer, framed, records

FEW = 4
INTERNAL = 1 << 31
"""In the id of a call that the gateway makes itself."""


class Gateway(Peer):
    """A relay, and a client of its edge. Whenever the client waits, the relay works once."""

    def __init__(self, path: Place) -> None:
        self.apply = path.listener()
        self.front, self.poller = Edge(METHODS, Limits()), Poller()
        self.sources = [self.poller.add(self.front.fileno()), self.poller.add(Dealer(*path, notify_disconnect=True))]
        streams = Place(path[0] + "w")
        self.watch = streams.listener()
        self.sources.append(self.poller.add(Dealer(*streams, notify_disconnect=True)))
        self.relay = Relay(self.front, self.poller, *self.sources, few=FEW)
        self.ready = 0
        super().__init__(self.front, Answering(self.front))
        until(lambda: self.wait() >= 0 and self.poller.send(self.sources[1], b"hello") == 0, self.apply)
        ((self.name, _),) = self.apply.take(1)
        until(lambda: self.wait() >= 0 and self.poller.send(self.sources[2], b"hello") == 0, self.watch)
        ((self.watch_name, _),) = self.watch.take(1)
        self.until(lambda: self.ready)  # OPENED
        assert [event[5] for event in self.front.poll().events] == [edge.OPENED]

    def wait(self, ms: int = 0) -> int:
        """The mask of what there is for Python."""
        self.ready = self.relay.wait(sum(1 << one for one in self.sources), ms)
        return self.ready

    def work(self) -> None:
        self.wait()

    def asked(self, calls: int) -> list[tuple[int, bytes]]:
        """The ids and payloads of calls that apply gets."""
        found: list[tuple[int, bytes]] = []
        while len(found) < calls:
            self.until(lambda: self.apply.turn())
            found += [(id, payload) for _, batch in self.apply.taken() for _, _, id, payload in records(batch)]
        return found

    def answer(self, batch: bytes) -> None:
        assert self.apply.send(batch, to=self.name) == 0


@pytest.fixture
def gateway(tmp_path: Path) -> Iterator[Gateway]:
    made = Gateway(Place(str(tmp_path / "s")))
    yield made
    made.close()
    made.front.close()


def test_calls_and_answers_pass_without_python(gateway: Gateway) -> None:
    for i in range(20):
        stream = gateway.call(b"%d" % i)
        gateway.flush()
        ((id, payload),) = gateway.asked(1)
        assert payload == b"%d" % i
        assert not gateway.ready
        gateway.answer(record(edge.REPLY, id, b"answer"))
        assert gateway.result(stream) == (0, "", framed(b"answer"))
        assert not gateway.ready
    assert (gateway.relay.newly_forwarded(), gateway.relay.newly_forwarded()) == (20, 0)
    assert gateway.relay.pending_frames(gateway.sources[1]) == []


def test_with_many_calls_under_way_python_gathers_them(gateway: Gateway) -> None:
    for _ in range(FEW - 1):
        gateway.call()
        gateway.flush()
        gateway.asked(1)
    gateway.call(b"too many")
    gateway.until(lambda: gateway.ready)
    assert gateway.ready == 1 << gateway.sources[0]
    batch = gateway.front.poll()
    assert [payload for _, _, _, payload in records(batch.calls)] == [b"too many"]
    assert batch.waiting == FEW
    assert gateway.relay.newly_forwarded() == FEW - 1


def test_python_hears_when_a_relayed_call_is_cancelled(gateway: Gateway) -> None:
    stream = gateway.call()
    gateway.flush()
    ((id, _),) = gateway.asked(1)
    gateway.h2.reset_stream(stream)
    gateway.until(lambda: gateway.ready)
    batch = gateway.front.poll()
    assert [(event[0], event[5]) for event in batch.events] == [(id, edge.CANCELLED)]
    assert batch.waiting == 0


def test_what_only_python_understands_ends_the_wait(gateway: Gateway) -> None:
    """A call with metadata, and answers that are for the gateway itself. Plain ones beside them are not lost."""
    stream = gateway.call()
    gateway.flush()
    ((id, _),) = gateway.asked(1)
    mixed = record(edge.REPLY, id, b"plain") + record(edge.REPLY, INTERNAL | 5, b"own")
    gateway.answer(mixed)
    gateway.answer(record(edge.REPLY, INTERNAL | 6, b"own"))
    found: list[bytes] = []

    def both() -> bool:
        ready = gateway.wait()
        found.extend(gateway.relay.pending_frames(gateway.sources[1]))
        if ready >> gateway.sources[1] & 1:
            found.extend(frame for (frame,) in gateway.poller.take(gateway.sources[1])[0])
        return len(found) == 2

    until(both, gateway.apply)
    assert found == [mixed, record(edge.REPLY, INTERNAL | 6, b"own")]
    gateway.front.deliver(found[0])
    assert gateway.result(stream) == (0, "", framed(b"plain"))
    gateway.call(token="secret")
    gateway.until(lambda: gateway.ready)
    assert [event[5] for event in gateway.front.poll().events] == [edge.CALL]


def test_events_pass_without_python_but_not_the_end_of_their_stream(gateway: Gateway) -> None:
    assert not gateway.wait()
    stream = gateway.open("/test.Echo/Chat")
    gateway.until(lambda: gateway.ready)
    (begun,) = gateway.front.poll().events
    assert gateway.watch.send(record(edge.SEND, begun[0], b"event"), to=gateway.watch_name) == 0
    gateway.until(lambda: gateway.of(DataReceived, stream))
    assert not gateway.relay.pending_frames(gateway.sources[2])
    for frame in (record(edge.SEND, INTERNAL | 5, b"own"), record(edge.END, begun[0])):
        assert gateway.watch.send(frame, to=gateway.watch_name) == 0
        gateway.wait(LONG)
        assert [gateway.relay.pending_frames(source) for source in gateway.sources[1:]] == [[], [frame]]
    gateway.front.deliver(frame)
    assert gateway.result(stream) == (0, "", framed(b"event"))


def test_the_end_of_apply_ends_the_wait(gateway: Gateway) -> None:
    """Calls that come then stay at the edge, for Python."""
    del gateway.apply
    assert gateway.wait(LONG) == 1 << gateway.sources[1]
    assert gateway.poller.disconnected(gateway.sources[1])
    gateway.call(b"late")
    calls = b""

    def came() -> bytes:
        nonlocal calls
        calls += gateway.front.poll().calls
        return calls

    gateway.until(came)
    assert [payload for _, _, _, payload in records(calls)] == [b"late"]
    assert gateway.relay.newly_forwarded() == 0


@pytest.mark.alone
def test_a_wait_ends_in_time(gateway: Gateway) -> None:
    """Also while calls pass."""
    began = time.monotonic()
    gateway.call()
    gateway.flush()
    assert gateway.wait(200) == 0
    assert 0.19 < time.monotonic() - began < upper_bound(20)
    assert len(gateway.apply.take(1)) == 1
