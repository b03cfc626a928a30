"""Callers at a member. They are near it, so only the links between members delay them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.poller import Dealer
from tests.simulation.mistakes.host import Host
from tests.simulation.mistakes.kernel import Process, sleep
from tests.simulation.mistakes.sockets import Poller
from tests.simulation.world import SECOND, World


@dataclass
class Call:
    sent_at: int
    ended_at: int | None = None
    has_failed: bool = False

    @property
    def has_succeeded(self) -> bool:
        return self.ended_at is not None and not self.has_failed


class Load:
    """Each value begins with a mark of its own, by which the judges count its copies."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._numbers = count(1)
        self.calls: list[Call] = []

    def start(self, host: Host, size: int | None, times: int, interval: float = 0.0, *, waits: bool = True) -> None:
        """Start a caller that puts values of `size` bytes, or without a size gets a key. It makes at most one call in
        `interval` seconds. If it `waits`, that follows the response to its last call."""
        Process(host, "caller", lambda: self._run(host, size, times, interval, waits))

    def _run(self, host: Host, size: int | None, times: int, interval: float, waits: bool) -> int:
        world = self._world
        poller = Poller()
        socket = poller.add(Dealer(f"{host.directory}.run/calls", queue_offline=True))
        pending: dict[int, Call] = {}
        sleep(world.rng.uniform(0, interval))
        due = world.now
        while times or pending:
            if times and world.now >= due and not (waits and pending):
                number = next(self._numbers)
                poller.send(socket, _request(number, size))
                pending[number] = Call(world.now)
                self.calls.append(pending[number])
                times -= 1
                due = max(world.now, due + round(interval * SECOND))
            is_blocked = not times or (waits and pending)
            poller.wait(1 << socket, 60_000 if is_blocked else (due - world.now) // 1000 + 1)
            for record in _records(poller, socket):
                call = pending.pop(record.id)
                call.ended_at = world.now
                call.has_failed = record.status != 0
        return 0


def _request(number: int, size: int | None) -> bytes:
    if size is None:
        return wire.encode(Method.RANGE, Kind.CALL, 0, number, pb.RangeRequest(key=b"small").SerializeToString())
    put = pb.PutRequest(key=b"load", value=(b"<value %d>" % number).ljust(size, b"."))
    return wire.encode(Method.PUT, Kind.CALL, 0, number, put.SerializeToString())


def _records(poller: Poller, socket: int) -> Iterator[wire.Record]:
    for (frame,) in poller.take(socket)[0]:
        if frame:
            yield from wire.decode(frame)
