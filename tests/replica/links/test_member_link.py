"""The links of two members, of which one has moved. A relay stands for the address that DNS has for it."""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import zmq

from cluster.config import peer_network
from cluster.config.node import resolve
from cluster.ipc import peer_protocol as protocol
from cluster.ipc.message_types import FromRemoved, PeerLost, PeerReconnected, Tick
from cluster.ipc.peer_messages import Introduced, Introduction, PeerRequest, Removed, Verdict
from cluster.ipc.peer_protocol import HEAD, VERSION
from cluster.replica.links import peer_probe, return_path
from cluster.replica.links.link_limits import EXPRESS_PEERS_MAX, LINKS_MAX
from cluster.replica.links.raft_link import RaftLink
from cluster.runtime.metrics import RaftMetrics
from tests.conftest import PortBlock
from tests.support.relay import Relay
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import eventually

STAYER, MOVER, OTHER = 1, 2, 3
OLD_ADDRESS, NOWHERE = 4, 5
"""A member's port is its ID above the base. These two are further ones."""
LOGS = {STAYER: 101, MOVER: 102, OTHER: 103}


class Member:
    """A link, with the responses of the raft process to introductions and to removed members."""

    def __init__(self, world: World, id: int, log_id: int) -> None:
        config = resolve({"listen-peer-urls": world.url(id), "heartbeat-interval": "10"} | world.settings.get(id, {}))
        run_dir = world.directory / str(id)
        run_dir.mkdir()
        self.config = config._replace(run_dir=str(run_dir), member_id=id, members=(), cluster_id=7)
        self.metrics = RaftMetrics()
        self.metrics.open(None)
        self.link = RaftLink(self.config, self.metrics, world.wal_fd)
        self.link.send_introduction(0, log_id)
        self.inputs: list[object] = []
        self.ticks = 0
        self.were_stuck: set[int] = set()

    def has_confirmed(self, peer: int) -> bool:
        other = self.link._peers[peer]
        return other.connections.probe.confirmed and not other.awaits_empty_return

    def may_suspect_a_move(self, peer: int) -> bool:
        """Whether the peer has connected so recently that a silence would be taken for its move to another address."""
        return self.link._peers[peer]._offered_at is not None

    def turn(self) -> None:
        self.link.wait(idle=False, disk=False)
        for item in self.link.receive():
            self.inputs.append(item)
            self.ticks += isinstance(item, Tick)
            if isinstance(item, Introduction):
                verdict = Verdict.STARTED if item.log_id == LOGS[item.sender] else Verdict.REPLACED
                self.link.send_introduced(item.sender, item.log_id, verdict, 0)
            elif isinstance(item, FromRemoved):
                self.link.send_removed(item.sender, 9)
        self.were_stuck.update(self.link.stuck_peers())


class World:
    def __init__(self, directory: Path, base: int, wal_fd: int, stack: ExitStack) -> None:
        self.directory, self._base, self.wal_fd, self._stack = directory, base, wal_fd, stack
        self.members: list[Member] = []
        self.settings: dict[int, dict[str, str]] = {}  # further ones, by member
        self._requests = 0

    def url(self, place: int, scheme: str = "http") -> str:
        return f"{scheme}://127.0.0.1:{self._base + place}"

    def start(self, id: int, peers: dict[int, int], log_id: int = 0) -> Member:
        member = Member(self, id, log_id or LOGS[id])
        member.link.connect({peer: self.url(place) for peer, place in peers.items()}, {})
        self.members.append(member)
        return member

    def relay(self, to: int) -> Relay:
        relay = Relay(f"127.0.0.1:{self._base + to}", port=self._base + OLD_ADDRESS, records=True)
        self._stack.callback(relay.close)
        return relay

    def redirect(self, relay: Relay, to: int) -> None:
        relay.target = f"127.0.0.1:{self._base + to}"

    def until(self, condition: Callable[[], object]) -> None:
        def attempt() -> object:
            for member in self.members * 3:
                member.turn()
            return condition()

        eventually(attempt, timeout=40)

    def run(self, ticks: int, step: Callable[[], object] = lambda: None) -> None:
        end = self.members[0].ticks + ticks
        self.until(lambda: (step(), self.members[0].ticks >= end)[1])

    def deliver(self, sender: Member, receiver: Member) -> bytes:
        """Repeat a new request until it arrives. Returns its body."""
        self._requests += 1
        request = PeerRequest(sender.config.member_id, 1, b"request %d." % self._requests)

        def has_arrived() -> bool:
            sender.link.send_request(receiver.config.member_id, 1, request.body)
            return request in receiver.inputs

        self.until(has_arrived)
        return request.body

    def confirm(self, *members: Member) -> None:
        """Wait until these use the connections that they have dialled."""
        others = {STAYER: MOVER, MOVER: STAYER}
        self.until(lambda: all(member.has_confirmed(others[member.config.member_id]) for member in members))

    def settle(self, *members: Member) -> None:
        """Like `confirm`, and wait until a silence no longer makes these dial again before its limit."""
        others = {STAYER: MOVER, MOVER: STAYER}
        self.confirm(*members)
        self.until(lambda: not any(member.may_suspect_a_move(others[member.config.member_id]) for member in members))
        self.confirm(*members)

    def caller(self, at: Member) -> Caller:
        socket = self._stack.enter_context(self._stack.enter_context(zmq.Context()).socket(zmq.DEALER))
        socket.linger = 0
        socket.connect(at.config.listen_peers[0])
        return Caller(socket, at.config.history_id)


class Caller:
    """A program at the peer port of STAYER that says it is MOVER."""

    def __init__(self, socket: zmq.Socket[bytes], history: int) -> None:
        self._socket, self._history = socket, history
        self._kinds: set[int] = set()

    def send(self, kind: int, number: int) -> None:
        self._socket.send(HEAD.pack(VERSION, kind, self._history, MOVER, STAYER) + struct.pack("<Q", number))

    def offer(self, log_id: int) -> None:
        self.send(protocol.PING, protocol.PROBE | protocol.OFFERS_RETURN)
        self.send(protocol.INTRODUCTION, log_id)

    def received(self) -> set[int]:
        """The types of all messages so far."""
        while self._socket.poll(0):
            self._kinds.add(self._socket.recv_multipart()[0][1])
        return self._kinds


@pytest.fixture
def world(tmp_path: Path, ports: PortBlock, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(peer_network, "REDIAL_SECONDS", 0.3)
    monkeypatch.setattr(peer_probe, "RETRY_SECONDS", 0.02)
    with ExitStack() as stack:
        reader, writer = os.pipe()
        stack.callback(os.close, reader)
        stack.callback(os.close, writer)
        made = World(tmp_path, ports.base, reader, stack)
        yield made
        for member in made.members:
            del member.link  # closes its sockets


@pytest.mark.parametrize("old_address", ["refuses", "closes", "is another member"])
def test_a_member_is_reached_at_its_new_address_and_later_at_its_url(world: World, old_address: str) -> None:
    relay = None
    if old_address != "refuses":
        relay = world.relay(NOWHERE if old_address == "closes" else OTHER)
    stayer = world.start(STAYER, {MOVER: OLD_ADDRESS})
    mover, other = world.start(MOVER, {STAYER: STAYER}), world.start(OTHER, {})
    world.deliver(stayer, mover)
    world.deliver(mover, stayer)
    assert not [item for item in other.inputs if isinstance(item, PeerRequest)]
    assert mover.link.connections() == 1, "it is heard, so it explains one connection"
    relay = relay or world.relay(MOVER)
    world.redirect(relay, MOVER)
    relay.seen.clear()
    eventually(lambda: world.deliver(stayer, mover) in relay.seen, timeout=40)


def test_a_member_is_reached_while_the_connection_to_its_old_address_looks_open(world: World) -> None:
    relay = world.relay(MOVER)
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: STAYER})
    world.confirm(stayer)
    relay.stall()
    world.redirect(relay, NOWHERE)
    mover.link.connect({}, {})
    mover.link.connect({STAYER: world.url(STAYER)}, {})
    assert world.deliver(stayer, mover) not in relay.seen


def answers(member, peer):
    return member.metrics.peer_url_answers[peer].value


def linked_by_one_relay(world):
    """Two members whose only connection is the one that STAYER has dialled to OLD_ADDRESS."""
    relay = world.relay(MOVER)
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: NOWHERE})
    world.deliver(mover, stayer)
    world.until(lambda: answers(stayer, MOVER))
    assert not answers(mover, STAYER)
    return relay, stayer, mover


@pytest.mark.parametrize(("place", "scheme"), [(NOWHERE, "http"), (OTHER, "http"), (MOVER, "https")])
def test_a_link_outlasts_a_new_url_that_does_not_answer_and_the_way_back(world, place, scheme):
    relay, stayer, mover = linked_by_one_relay(world)
    other = world.start(OTHER, {})
    connections = stayer.link._peers[MOVER].connections
    stayer.link.connect({MOVER: world.url(place, scheme)}, {})
    world.run(50)
    assert not answers(stayer, MOVER)
    assert world.deliver(stayer, mover) in relay.seen
    assert world.deliver(mover, stayer) in relay.seen
    assert not [item for item in other.inputs if isinstance(item, PeerRequest)]
    stayer.link.connect({MOVER: world.url(OLD_ADDRESS)}, {})
    world.until(lambda: answers(stayer, MOVER))
    assert stayer.link._peers[MOVER].connections is connections


@pytest.mark.parametrize("places", [[MOVER], [NOWHERE, MOVER]])
def test_a_link_moves_when_a_new_url_answers(world, places):
    relay, stayer, mover = linked_by_one_relay(world)
    stayer.link.connect({MOVER: world.url(OTHER)}, {})  # a typing error, which is then corrected
    stayer.link.connect({MOVER: ",".join(map(world.url, places))}, {})
    world.until(lambda: stayer.link._peers[MOVER].url_answers)
    assert world.deliver(stayer, mover) not in relay.seen
    assert world.deliver(mover, stayer) not in relay.seen


def test_an_added_url_leaves_the_connection_alone(world):
    _, stayer, _ = linked_by_one_relay(world)
    connections = stayer.link._peers[MOVER].connections
    stayer.link.connect({MOVER: f"{world.url(NOWHERE)},{world.url(OLD_ADDRESS)}"}, {})
    world.run(5)
    assert answers(stayer, MOVER)
    assert stayer.link._peers[MOVER].connections is connections


def test_a_former_url_is_not_used_again(world):
    """The socket's thread dials 5 ms after a loss. If the member is paused then, that one connection opens."""
    relay, stayer, mover = linked_by_one_relay(world)
    stayer.link.connect({MOVER: world.url(NOWHERE)}, {})
    accepted = relay.accepted
    stayer.inputs.clear()
    relay.reset()
    world.until(lambda: any(isinstance(item, PeerLost) for item in stayer.inputs))
    world.run(50, lambda: stayer.link.send_request(MOVER, 1, b"secret"))
    assert b"secret" not in relay.seen
    assert relay.accepted <= accepted + 1
    world.until(lambda: mover.link.connections() == 0)


def test_new_urls_of_all_members_fit_into_the_poller(world):
    stayer = world.start(STAYER, {})
    for count in (EXPRESS_PEERS_MAX, LINKS_MAX - 1, 2):
        for place in (NOWHERE, OTHER):
            stayer.link.connect(dict.fromkeys(range(2, 2 + count), world.url(place)), {})
            for link in stayer.link._peers.values():
                link.connections.probe.confirmed = True
        scouts = sum(link._scout is not None for link in stayer.link._peers.values())
        assert count + scouts <= LINKS_MAX
        assert scouts or count != EXPRESS_PEERS_MAX


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Half of the limit must exceed the silence of a healthy, idle connection, which is up to 500 ms."""
    monkeypatch.setattr(peer_network, "SILENCE_MS", 2000)


@pytest.mark.integration
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("direction", ["requests", "responses", "both"])
@pytest.mark.parametrize("url_of_stayer", [STAYER, NOWHERE], ids=["both can dial", "one can dial"])
def test_a_stuck_connection_is_reported_and_replaced(world: World, direction: str, url_of_stayer: int) -> None:
    relay = world.relay(MOVER)
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: url_of_stayer})
    world.deliver(stayer, mover)
    world.deliver(mover, stayer)
    world.settle(*([stayer, mover] if url_of_stayer == STAYER else [stayer]))
    assert not stayer.link.stuck_peers()
    stayer.were_stuck.clear()
    accepted = relay.accepted
    relay.stall(direction)
    world.until(lambda: stayer.were_stuck == {MOVER})
    world.deliver(stayer, mover)
    world.deliver(mover, stayer)
    world.until(lambda: relay.accepted > accepted and not stayer.link.stuck_peers() and not mover.link.stuck_peers())


@pytest.mark.integration
@pytest.mark.usefixtures("impatient")
def test_a_path_that_passes_only_probes_is_avoided_for_a_while(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_network, "AVOID_SECONDS", 2.0)
    relay = world.relay(MOVER)
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: STAYER})
    world.until(lambda: world.deliver(stayer, mover) in relay.seen)
    relay.stalls_at = lambda data: b"request" in data
    assert world.deliver(stayer, mover) not in relay.seen
    relay.stalls_at = lambda data: False
    world.until(lambda: world.deliver(stayer, mover) in relay.seen)


@pytest.mark.integration
@pytest.mark.usefixtures("impatient")
def test_a_message_may_take_longer_than_the_limit_on_silence(world: World) -> None:
    relay = world.relay(MOVER)
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: STAYER})
    world.settle(stayer, mover)
    relay.bytes_per_second = 32_000
    world.deliver(stayer, mover)
    accepted = relay.accepted
    request = PeerRequest(STAYER, 1, bytes(100_000))
    stayer.link.send_request(MOVER, 1, request.body)
    world.until(lambda: request in mover.inputs)
    assert relay.accepted == accepted


def test_a_name_is_resolved_again_if_it_led_to_another_member(world: World) -> None:
    """Both have moved, so there is no return path, and the wrong connection never ends by itself."""
    relay = world.relay(OTHER)
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: NOWHERE})
    other = world.start(OTHER, {})
    world.until(lambda: other.metrics.malformed_frames.value)
    world.redirect(relay, MOVER)
    world.deliver(stayer, mover)


@pytest.mark.integration
def test_a_refusal_at_the_old_address_is_no_loss(world: World) -> None:
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: STAYER})
    world.deliver(stayer, mover)
    stayer.inputs.clear()
    world.run(150)  # for several attempts to connect
    assert not [item for item in stayer.inputs if isinstance(item, PeerLost)]


def test_a_member_that_has_moved_notices_a_crash(world: World) -> None:
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: STAYER})
    world.deliver(stayer, mover)
    world.members.remove(stayer)
    stayer.link._sockets.remove(stayer.link._listener)
    mover.inputs.clear()
    world.until(lambda: any(isinstance(item, PeerLost) and item.refusals for item in mover.inputs))
    assert mover.link.connections() == 0


def test_a_removed_member_is_notified_at_its_new_address(world: World) -> None:
    world.start(STAYER, {}).link.connect({}, {MOVER: world.url(OLD_ADDRESS)})
    mover = world.start(MOVER, {STAYER: STAYER})
    world.until(lambda: Removed(STAYER, 9) in mover.inputs)


def test_a_member_with_another_log_gets_only_the_verdict(world: World) -> None:
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: STAYER}, log_id=5)
    world.until(lambda: Introduced(STAYER, 5, Verdict.REPLACED, 0) in mover.inputs)
    world.run(10, lambda: stayer.link.send_request(MOVER, 1, b"secret"))
    assert not [item for item in mover.inputs if isinstance(item, PeerRequest)]


def test_a_caller_gets_nothing_of_a_member_that_it_only_claims_to_be(world: World) -> None:
    """Neither while the member is down, nor by the member's own introduction."""
    stayer = world.start(STAYER, {MOVER: OLD_ADDRESS})
    caller = world.caller(stayer)
    caller.offer(log_id=5)
    world.until(lambda: protocol.INTRODUCED in caller.received())
    stayer.link.send_introduced(MOVER, LOGS[MOVER], Verdict.STARTED, 0)
    world.run(10, lambda: (stayer.link.send_request(MOVER, 1, b"secret"), stayer.link.send_introduction(MOVER, 101)))
    assert caller.received() <= {protocol.PING, protocol.PONG, protocol.INTRODUCED}


def test_nothing_goes_in_plain_text_to_a_member_with_tls(world: World) -> None:
    stayer = world.start(STAYER, {})
    stayer.link.connect({MOVER: world.url(OLD_ADDRESS, "https")}, {})
    caller = world.caller(stayer)
    caller.offer(LOGS[MOVER])
    world.until(lambda: Introduction(MOVER, LOGS[MOVER]) in stayer.inputs)
    world.run(10, lambda: stayer.link.send_request(MOVER, 1, b"secret"))
    assert not caller.received()


def one_with_tls(world: World, scheme: str) -> tuple[Member, Member]:
    """Both have certificates, and URLs with `scheme`. Only MOVER listens with TLS, so only one can dial the other."""
    files = TlsFiles(world.directory / "tls")
    tls = {"peer-cert-file": files.certificate, "peer-key-file": files.key, "peer-trusted-ca-file": files.ca_file}
    world.settings = {STAYER: tls, MOVER: tls | {"listen-peer-urls": world.url(MOVER, "https")}}
    stayer, mover = world.start(STAYER, {}), world.start(MOVER, {})
    stayer.link.connect({MOVER: world.url(MOVER, scheme)}, {})
    mover.link.connect({STAYER: world.url(STAYER, scheme)}, {})
    return stayer, mover


def test_the_first_member_that_restarts_with_tls_answers_on_the_encrypted_connection(world: World) -> None:
    stayer, mover = one_with_tls(world, "https")
    world.deliver(stayer, mover)
    world.deliver(mover, stayer)


def test_a_member_that_listens_with_tls_reads_nothing_in_plain_text(world: World) -> None:
    stayer, mover = one_with_tls(world, "http")
    world.deliver(mover, stayer)
    world.run(50, lambda: stayer.link.send_request(MOVER, 1, b"forged"))
    assert not [item for item in mover.inputs if isinstance(item, PeerRequest)]


def test_an_earlier_release_gets_its_messages_only_at_its_url(world: World) -> None:
    """It makes no offer, and replaces a later release whose connection is still open."""
    stayer = world.start(STAYER, {MOVER: OLD_ADDRESS})
    later, earlier = world.caller(stayer), world.caller(stayer)
    later.offer(LOGS[MOVER])
    world.until(lambda: protocol.INTRODUCED in later.received())
    stayer.inputs.clear()
    earlier.send(protocol.PING, 1)
    earlier.send(protocol.INTRODUCTION, LOGS[MOVER])
    world.until(lambda: Introduction(MOVER, LOGS[MOVER]) in stayer.inputs)
    world.run(10, lambda: stayer.link.send_request(MOVER, 1, b"secret"))
    assert not earlier.received()
    assert protocol.REQUEST not in later.received()


def test_the_address_of_one_member_cannot_speak_for_another(world: World) -> None:
    stayer = world.start(STAYER, {})
    with zmq.Context() as context, context.socket(zmq.ROUTER) as program:
        program.linger = 0
        port = program.bind_to_random_port("tcp://127.0.0.1")
        stayer.link.connect({MOVER: f"http://127.0.0.1:{port}", OTHER: world.url(NOWHERE)}, {})

        def has_arrived() -> bool:
            while program.poll(0):
                identity = program.recv_multipart()[0]
                program.send_multipart([identity, b"?"])
                for sender in (OTHER, MOVER):
                    head = HEAD.pack(VERSION, protocol.REQUEST, stayer.config.history_id, sender, STAYER)
                    program.send_multipart([identity, head + bytes(8)])
            return PeerRequest(MOVER, 0, b"") in stayer.inputs

        world.until(has_arrived)
    assert PeerRequest(OTHER, 0, b"") not in stayer.inputs


def test_the_queue_for_a_member_that_does_not_read_is_bounded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(return_path, "QUEUE_BYTES_MAX", 1 << 20)
    stayer, mover = world.start(STAYER, {MOVER: OLD_ADDRESS}), world.start(MOVER, {STAYER: STAYER})
    world.deliver(stayer, mover)
    failures = stayer.metrics.peer_send_failures[MOVER].value
    for _ in range(64):
        stayer.link.send_request(MOVER, 1, bytes(1 << 20))
    assert stayer.metrics.peer_send_failures[MOVER].value - failures > 16
    world.deliver(stayer, mover)


def _has_reconnected(member: Member) -> bool:
    return any(isinstance(item, PeerReconnected) for item in member.inputs)


@pytest.mark.parametrize("connection", ["main", "express", "return path"])
def test_both_members_learn_that_a_connection_was_replaced(world: World, connection: str) -> None:
    stayer = world.start(STAYER, {MOVER: MOVER})
    mover = world.start(MOVER, {STAYER: NOWHERE if connection == "return path" else STAYER})
    world.confirm(*([stayer] if connection == "return path" else [stayer, mover]))
    connections = stayer.link._peers[MOVER].connections

    def has_express() -> bool:
        connections.wants_express = True
        return connections._express_probe.confirmed

    if connection == "express":
        world.until(has_express)
    world.deliver(stayer, mover)
    world.deliver(mover, stayer)
    stayer.inputs.clear()
    mover.inputs.clear()
    identity = mover.link._peers[STAYER]._probed_on[0 if connection == "express" else protocol.OFFERS_RETURN]
    mover.link._sockets.poller.disconnect(mover.link._listener, identity)
    world.until(lambda: _has_reconnected(stayer) and _has_reconnected(mover))


def test_a_member_shows_its_release_again_on_a_new_connection(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Until it does, the other one does not ask it to confirm reads."""
    monkeypatch.setattr("cluster.replica.links.raft_link.PING_SECONDS", 3600)
    stayer = world.start(STAYER, {MOVER: MOVER})
    mover = world.start(MOVER, {STAYER: STAYER})
    world.confirm(stayer, mover)
    there, back = stayer.link._peers[MOVER], mover.link._peers[STAYER]
    world.until(lambda: there.is_recent and back.is_recent and there.has_ponged and back.has_ponged)
    stayer.inputs.clear()
    mover.link._sockets.poller.disconnect(mover.link._listener, back._probed_on[protocol.OFFERS_RETURN])
    world.until(lambda: _has_reconnected(stayer))
    world.until(lambda: there.is_recent)


def test_a_probe_on_a_new_connection_stands_for_the_notice_of_an_earlier_release(world: World) -> None:
    stayer, mover = world.start(STAYER, {MOVER: MOVER}), world.start(MOVER, {STAYER: STAYER})
    world.confirm(stayer, mover)
    world.deliver(mover, stayer)
    world.members.remove(mover)
    stayer.inputs.clear()
    world.caller(stayer).send(protocol.PING, protocol.PROBE | protocol.OFFERS_RETURN)
    world.until(lambda: _has_reconnected(stayer))
    world.members.append(mover)
