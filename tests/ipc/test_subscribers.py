"""The subscribers of broadcasts, with the sockets of libzmq, and with clients that send what libzmq never sends."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Iterator

import pytest
import zmq

from cluster.ipc import sockets
from cluster.ipc.subscriber_limit import SubscriberLimit
from cluster.ipc.subscribers import Exposed, Subscribers, Subscription
from cluster.runtime.metrics import WatchMetrics
from native.poller import Poller
from tests.conftest import PortBlock
from tests.support import zmtp
from tests.support.talks import is_closed

TOPIC, OTHER = b"t" * 16, b"o" * 16
CONNECTIONS_MAX = 12


class Port:
    """The broadcast port of a node, which has two topics."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.context = zmq.Context()
        self.publisher = sockets.broadcaster(self.context, f"tcp://127.0.0.1:{port}")
        self.metrics = WatchMetrics()
        self.metrics.open(None)
        self.limit = SubscriberLimit(self.publisher, CONNECTIONS_MAX, self.metrics.refused_connections)
        self.subscribers = Subscribers(self.publisher, self.metrics.refused_subscriptions, self.limit.granted)
        self.poller = Poller()
        self._number = self.poller.add(self.publisher)
        self._monitor = self.poller.add(self.limit.fd)

    def count_connections(self) -> None:
        """As the watch process does: only if the descriptor tells of something."""
        if self.poller.wait(1 << self._monitor, 0):
            self.limit.tick()

    def subscriber(self, *topics: bytes) -> zmq.Socket[bytes]:
        made = self.context.socket(zmq.SUB)
        made.connect(f"tcp://127.0.0.1:{self.port}")
        for topic in topics:
            made.setsockopt(zmq.SUBSCRIBE, topic)
        return made

    def read(self, wanted: int) -> list[Subscription | Exposed]:
        """Wait as the watch process does, until so many items have come."""
        found: list[Subscription | Exposed] = []
        until = time.monotonic() + 60
        while len(found) < wanted:
            assert time.monotonic() < until, found
            self.count_connections()
            if self.poller.wait(1 << self._number, 1000):
                found += self.subscribers.read({TOPIC, OTHER})
        return found

    def wait_for_refusals(self, count: int) -> None:
        until = time.monotonic() + 60
        while self.metrics.refused_subscriptions._cells[self.metrics.refused_subscriptions._at] < count:
            assert time.monotonic() < until
            if self.poller.wait(1 << self._number, 1000):
                assert self.subscribers.read({TOPIC, OTHER}) == []


@pytest.fixture
def port(ports: PortBlock) -> Iterator[Port]:
    made = Port(ports.base)
    yield made
    made.context.destroy(linger=0)


class Raw:
    """A subscriber by hand. What it says has arrived at the publisher's socket when the call returns."""

    def __init__(self, port: Port) -> None:
        self.connection = zmtp.connect(port.port)
        self.connection.sendall(zmtp.GREETING)
        zmtp.receive(self.connection, 64)
        self.connection.sendall(zmtp.ready(b"XSUB"))
        self._read()

    def say(self, *messages: bytes) -> None:
        for message in messages:
            self.connection.sendall(zmtp.frame(message))
        self.connection.sendall(zmtp.frame(b"\x04PING\0\0", zmtp.COMMAND))
        assert self._read().startswith(b"\x04PONG")

    def _read(self) -> bytes:
        _, size = zmtp.receive(self.connection, 2)
        return zmtp.receive(self.connection, size)

    def hears(self, seconds: float) -> bytes:
        """The next message; b"" if none comes."""
        self.connection.settimeout(seconds)
        try:
            return self._read()
        except TimeoutError:
            return b""


def test_only_the_whole_name_of_a_topic_receives_it(port: Port) -> None:
    """libzmq would give a topic to all subscribers of a prefix, and everything to a subscription to nothing."""
    prefixes = [b"", b"t", TOPIC[:8], TOPIC[:15], TOPIC + b"t", b"\0", b"\1"]
    eavesdropper = port.subscriber(*prefixes)
    port.wait_for_refusals(len(prefixes))
    member = port.subscriber(TOPIC)
    assert port.read(1) == [Subscription(TOPIC, True)]
    for message in (OTHER + b"1", TOPIC + b"2"):
        port.publisher.send(message)
    assert member.recv() == TOPIC + b"2"
    assert not eavesdropper.poll(200)


def test_the_end_of_the_last_subscription_is_reported(port: Port) -> None:
    """Whether the client unsubscribes or disconnects."""
    first, second, third = (port.subscriber(TOPIC) for _ in range(3))
    assert port.read(3) == 3 * [Subscription(TOPIC, True)]
    first.setsockopt(zmq.UNSUBSCRIBE, TOPIC)
    second.close(0)
    third.close(0)
    assert port.read(1) == [Subscription(TOPIC, False)]
    assert port.subscribers._counts == {}
    first.setsockopt(zmq.SUBSCRIBE, TOPIC)
    assert port.read(1) == [Subscription(TOPIC, True)]


def test_a_message_that_is_no_request_gives_nobody_the_topic_of_another(port: Port) -> None:
    """libzmq 4.3.5 then takes each request for that of the next connection: here, the second intruder's."""
    first, member, second = Raw(port), Raw(port), Raw(port)  # libzmq reads them in this order
    intruders = first, second
    intruders[0].say(b"\7")
    member.say(b"\1" + TOPIC)
    intruders[1].say(b"\1" + OTHER[:3])
    port.wait_for_refusals(1)
    port.publisher.send(TOPIC + b"secret")
    assert [intruder.hears(0.2) for intruder in intruders] == [b"", b""]
    member.say(b"\0" + TOPIC, b"\1" + TOPIC)
    assert port.read(1) == [Subscription(TOPIC, True)]
    port.publisher.send(TOPIC + b"secret")
    assert member.hears(60) == TOPIC + b"secret"


def test_a_topic_is_exposed_if_its_subscriber_has_gone_before_the_request_was_read(port: Port) -> None:
    """Another connection may then have its place. Subscribers that leave later, or unsubscribe, expose nothing."""
    stays = Raw(port)
    stays.say(b"\1" + OTHER, b"\0" + OTHER, b"\1" + OTHER)
    expected = [Subscription(OTHER, True), Subscription(OTHER, False), Subscription(OTHER, True)]
    assert port.read(3) == expected
    found: list[Subscription | Exposed] = []
    until = time.monotonic() + 60
    while Exposed(TOPIC) not in found:
        assert time.monotonic() < until
        gone = Raw(port)
        gone.say(b"\1" + TOPIC)
        gone.connection.shutdown(socket.SHUT_RDWR)
        gone.connection.close()
        for _ in range(20):  # libzmq notices the end in several steps, each in a call
            port.publisher.send(b"nobody")
            time.sleep(0.001)
        found = port.subscribers.read({TOPIC, OTHER})
    assert found == [Exposed(TOPIC), Subscription(TOPIC, True), Subscription(TOPIC, False)]


def test_strangers_take_no_place_from_those_who_know_a_topic(port: Port, capfd: pytest.CaptureFixture[str]) -> None:
    """They end each other's connections, whatever they say."""
    member = Raw(port)
    member.say(b"\1" + TOPIC)
    port.read(1)
    strangers = [Raw(port) for _ in range(5 * CONNECTIONS_MAX)]
    for stranger in strangers:
        stranger.say(b"\1" + TOPIC[:8])

    def closed() -> int:
        port.count_connections()
        port.subscribers.read({TOPIC, OTHER})
        return sum(is_closed(one.connection) for one in strangers)

    until = time.monotonic() + 60
    while closed() < 4 * CONNECTIONS_MAX + 1:
        assert time.monotonic() < until
        time.sleep(0.01)
    newcomer = Raw(port)
    newcomer.say(b"\1" + TOPIC)
    assert port.read(1) == [Subscription(TOPIC, True)]
    port.publisher.send(TOPIC + b"secret")
    assert [member.hears(60), newcomer.hears(60)] == 2 * [TOPIC + b"secret"]
    assert closed() <= 4 * CONNECTIONS_MAX + 2
    assert f"more than {CONNECTIONS_MAX} connections; ended the oldest" in capfd.readouterr().err
    for stranger in strangers:
        stranger.connection.close()


def test_among_many_who_know_a_topic_there_is_room_for_one_more(port: Port) -> None:
    """The oldest of them makes room, not the new one, which has had no time to name a topic."""
    members = []
    for _ in range(CONNECTIONS_MAX + 1):
        members.append(Raw(port))
        members[-1].say(b"\1" + TOPIC)
        port.read(1)
    port.publisher.send(TOPIC + b"secret")
    assert members[-1].hears(60) == TOPIC + b"secret"
    assert [is_closed(one.connection) for one in members[:2]] == [True, False]
    for member in members:
        member.connection.close()


def test_a_descriptor_that_names_something_else_by_now_is_left_alone(port: Port) -> None:
    ours, theirs = socket.socketpair()
    server = socket.create_server(("127.0.0.1", 0))
    with (
        ours,
        theirs,
        server,
        socket.create_connection(server.getsockname()) as client,
        open("/dev/null", "rb") as file,
    ):
        before = os.listdir("/proc/self/fd")
        for fd in (ours.fileno(), client.fileno(), file.fileno(), 1 << 20):
            sockets.shut_down(fd, port.port)
        assert os.listdir("/proc/self/fd") == before
        theirs.sendall(b"x")
        assert ours.recv(1) == b"x"
        client.sendall(b"x")
