"""The link that passes connections: whatever happens to its ends, each client is served or closed."""

from __future__ import annotations

import os
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.ipc import passing
from cluster.ipc.passing import Adopter, Passer
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.poller import Poller, Router
from tests.conftest import PortBlock
from tests.support.talks import Place, is_closed, until
from tests.support.zmtp import GREETING, frame, is_dropped, ready

ASKS = pb.HelloRequest(protocol=wire.PROTOCOL, watches=True).SerializeToString()
HELLO = wire.encode(Method.HELLO, Kind.CALL, 0, 1, ASKS)


class Ends:
    """A Passer and an Adopter, with their Routers."""

    def __init__(self, place: Place, path: str) -> None:
        self.place, self.path, self.now = place, path, 0.0
        self.poller, self.polled = Poller(), dict[int, bool]()
        self.old, self.new = self.poller.add(Router([place.listen().detach()])), self.poller.add(Router([]))
        self.clients: list[socket.socket] = []
        self.passer = Passer(self.poller, self.old, path, lambda: self.now)
        self.start_adopter()

    def start_adopter(self) -> None:
        self.adopter = Adopter(self.poller, self.new, self.path, self.polled.__setitem__)

    def pass_one(self, hello: bytes = HELLO) -> socket.socket:
        self.clients.append(self.place.connect(GREETING + ready() + frame(hello)))
        until(lambda: self.poller.wait(1 << self.old, 100))
        [[name, batch]], _ = self.poller.take(self.old)
        assert self.passer.is_ready()
        assert self.passer.pass_on(name, batch)
        return self.clients[-1]


@pytest.fixture
def ends(ports: PortBlock, tmp_path: Path) -> Iterator[Ends]:
    """It also checks that no descriptor is left."""
    before = set(os.listdir("/proc/self/fd"))
    made = Ends(Place("127.0.0.1", str(ports.base)), str(tmp_path / "s"))
    yield made
    for each in (made.passer, made.adopter, *made.clients):
        each.close()
    made.poller.remove(made.old)
    made.poller.remove(made.new)
    assert len(os.listdir("/proc/self/fd")) <= len(before)


def test_only_a_lone_valid_hello_asks() -> None:
    assert passing.asks_for_watches(HELLO)
    payloads = [b"\xff", ASKS[:2], ASKS[2:], ASKS + b"\x08\x02"]
    others = [wire.encode(Method.HELLO, Kind.CALL, 0, 1, payload) for payload in payloads]
    others += [wire.encode(Method.HELLO, Kind.TOKEN, 0, 1, ASKS), wire.encode(Method.RANGE, Kind.CALL, 0, 1, ASKS)]
    assert not any(map(passing.asks_for_watches, [*others, b"", HELLO[:-1], HELLO + b"x", HELLO + HELLO]))


def test_a_full_link_takes_no_more_until_the_adopter_has_caught_up(ends: Ends) -> None:
    while ends.passer.is_ready():
        ends.pass_one()
    assert passing.TURN_CONNECTIONS < len(ends.clients) <= passing.WAITING_MAX
    taken = ends.adopter.take()
    assert (len(taken), ends.passer.is_ready()) == (passing.TURN_CONNECTIONS, True)
    while more := ends.adopter.take():
        taken += more
    assert [hello for _, hello in taken] == [HELLO] * len(ends.clients)
    ends.now += passing.WAIT_SECONDS
    ends.passer.tick()
    assert not any(map(is_closed, ends.clients))


def test_a_connection_that_finds_the_links_buffer_full_is_closed(ends: Ends) -> None:
    ends.pass_one()
    assert ends.passer._link is not None
    ends.passer._link.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    while not is_closed(ends.pass_one()):
        pass
    assert sum(len(ends.adopter.take()) for _ in range(5)) == len(ends.clients) - 1


def test_only_overdue_connections_are_ended_and_receipts_stay_in_step(ends: Ends) -> None:
    overdue = ends.pass_one()
    ends.now += passing.WAIT_SECONDS / 2
    in_time = ends.pass_one()
    ends.now += passing.WAIT_SECONDS / 2
    ends.passer.tick()
    assert is_dropped(overdue, 20.0)
    assert not ends.passer.is_ready()
    ends.adopter.take()
    late = ends.pass_one()
    ends.now += passing.WAIT_SECONDS
    ends.passer.tick()
    assert is_dropped(late, 20.0)
    assert not is_closed(in_time)


@pytest.mark.parametrize("is_accepted", [False, True])
def test_the_end_of_the_adopter_closes_waiting_connections(ends: Ends, is_accepted: bool) -> None:
    if is_accepted:
        ends.pass_one()
        assert ends.adopter.take()
    waiting = ends.pass_one()
    ends.adopter.close()
    assert not ends.passer.is_ready()
    assert is_dropped(waiting, 20.0)
    ends.start_adopter()
    ends.pass_one()
    assert len(ends.adopter.take()) == 1


def test_connections_outlive_the_passer_and_its_successor_is_accepted(ends: Ends) -> None:
    for _ in range(2):
        ends.pass_one()
        ends.pass_one()
        assert len(ends.adopter.take()) == 2
    ends.pass_one()
    ends.passer.close()
    ends.pass_one()
    assert [len(ends.adopter.take()) for _ in range(2)] == [1, 1]
    assert not any(map(is_closed, ends.clients))
    assert [fd for fd, wanted in ends.polled.items() if wanted] == [ends.adopter.fd]


def test_an_adopter_without_descriptors_neither_spins_nor_keeps_a_client_waiting(ends: Ends) -> None:
    def take_without_descriptors() -> None:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            assert ends.adopter.take() == []
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)

    ends.pass_one()
    take_without_descriptors()
    assert not ends.polled[ends.adopter.fd]
    ends.adopter.tick()
    assert ends.polled[ends.adopter.fd]
    assert len(ends.adopter.take()) == 1
    lost = ends.pass_one()
    take_without_descriptors()
    ends.passer.tick()
    assert is_dropped(lost, 20.0)
