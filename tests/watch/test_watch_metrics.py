"""The metrics of the watch process."""

from __future__ import annotations

import pytest

from cluster.runtime.cells import Histogram
from kvorum import etcd_pb2 as pb
from tests.watch.harness import World


def count(histogram: Histogram) -> float:
    return sum(histogram._cells[histogram._at : histogram._at + len(histogram._bounds) + 1])


def test_only_requests_and_deliveries_with_events_are_timed(world: World) -> None:
    world.watch(b"c", key=b"a")
    for key in (b"a", b"unwatched"):
        world.put(key, b"v")
        world.settle()
    metrics = world.watchd.metrics
    timed = (metrics.control_seconds, metrics.delivery_seconds, metrics.event_seconds, metrics.progress_seconds)
    assert [count(histogram) for histogram in timed] == [1, 1, 1, 0]


def test_events_are_pending_while_their_fragments_wait(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.serving.outbox.FRAME_BYTES", 100)
    world.response_bytes_max = 300
    world.restart_watch()
    for number in range(3):
        world.put(b"a%d" % number, bytes(200))
    world.watch(b"c", key=b"a", range_end=b"b", prev_kv=True, fragment=True)
    send = world.send

    def received() -> list[pb.Event]:
        return [event for response in world.responses(b"c") for event in response.events]

    monkeypatch.setattr(world, "send", lambda name, frame: not received() and send(name, frame))
    world.delete(b"a", b"b")
    world.settle(3)
    assert (len(received()), world.watchd.metrics.pending_events.value) == (1, 1), "the second is in a frame"
    monkeypatch.setattr(world, "send", send)
    world.settle(3)
    assert (len(received()), world.watchd.metrics.pending_events.value) == (3, 0)
