"""The read delay, which the alert KvorumReadsNotServed uses, shows a slow member but no client's own backlog."""

from __future__ import annotations

import pytest

from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.apply.harness import ApplydHarness


class Member(ApplydHarness):
    """Each turn takes a second, and has time for one step."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now, self.full = 0.0, False
        super().__init__(clock=lambda: self.now, address=lambda identity: identity[:1].decode())
        self.attach()
        self.catch_up()
        self.delays, self.waits = list[float](), list[float]()
        monkeypatch.setattr("cluster.scheduler.TURN_SECONDS", 1e-9)
        monkeypatch.setattr(self.apply.metrics, "read_delay_seconds", Samples(self.delays))
        monkeypatch.setattr(self.apply.metrics, "read_queue_seconds", Samples(self.waits))

    def deliver(self, identity: bytes, frame: bytes) -> bool | None:
        return not self.full and super().deliver(identity, frame)

    def run(self, turns: int, *frames: ClientFrame) -> None:
        for turn in range(turns):
            self.turn(*(() if turn else frames))
            self.now += 1


class Samples:
    def __init__(self, samples: list[float]) -> None:
        self.observe = samples.append


def lists(identity: bytes, count: int, *, serializable: bool = True) -> ClientFrame:
    request = pb.RangeRequest(key=b"a", range_end=b"z", serializable=serializable).SerializeToString()
    return ClientFrame(
        identity, b"".join(wire.encode(Method.RANGE, Kind.CALL, 0, n + 1, request) for n in range(count))
    )


@pytest.mark.parametrize(
    ("frames", "delay"),
    [
        ([lists(b"a", 9)], 1),
        ([lists(b"a%d" % n, 1) for n in range(9)], 1),
        ([lists(b"%d" % n, 1) for n in range(9)], 8),
    ],
    ids=["one connection", "one address", "many addresses"],
)
def test_only_the_wait_for_others_counts(
    monkeypatch: pytest.MonkeyPatch, frames: list[ClientFrame], delay: int
) -> None:
    member = Member(monkeypatch)
    member.run(9, *frames)
    assert (len(member.delays), max(member.delays), max(member.waits)) == (9, delay, 8)


def test_the_wait_for_a_slow_reader_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    member = Member(monkeypatch)
    member.full = True
    member.run(5, lists(b"a", 2))
    member.full = False
    member.run(2)
    assert (member.delays, member.waits) == ([0, 0], [0, 6])


def test_a_read_that_is_given_up_without_a_read_index_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    member = Member(monkeypatch)
    member.run(3, lists(b"a", 1, serializable=False))
    member.run(1, ClientFrame(b"a", wire.encode(Method.RANGE, Kind.STREAM_CLOSE, 0, 1, b"")))
    assert (member.delays, member.waits) == ([3], [])
