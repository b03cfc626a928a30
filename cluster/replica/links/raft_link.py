"""The link of the raft process to its peers and to this node's apply process, over ZeroMQ. cluster/ipc/transport.py has
the parts that all links share. A malformed message from a peer is counted and dropped here.

Small, urgent messages to a peer take a second, *express* connection, so that they do not wait behind entries. A *probe*
is a PING that tests whether a dialled connection leads to the right member. While a peer's URL does not lead to it,
this member sends on the connection that the peer has dialled, its *return path*. In an *introduction*, a member tells a
peer the random ID of its log. A *ticket* proves that a snapshot request comes from the member that it names.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from cluster.config.node import NodeConfig
from cluster.ipc import peer_protocol as protocol
from cluster.ipc import sockets
from cluster.ipc.message_types import (
    Attached,
    CopyWithheld,
    FromOutsider,
    FromRemoved,
    Message,
    PeerLost,
    PeerReconnected,
    Status,
    Tick,
)
from cluster.ipc.peer_messages import ApplicationRequest, Introduction, JoinRequest, Members, Removed, Verdict
from cluster.ipc.peer_protocol import FETCH, HEAD, JOIN, JOIN_REQUEST, RAFT_WITH_SESSIONS, VERSION
from cluster.ipc.shared_clock import SharedClock
from cluster.ipc.shared_status import SharedStatus
from cluster.ipc.sighting import Sighting, token_fingerprint
from cluster.ipc.tickets import is_own_ticket
from cluster.ipc.transport import Sockets, Ticker, message_of
from cluster.raft import message as peer
from cluster.replica.links import peer_codec as codec
from cluster.replica.links.cluster_clock import AGREEMENT, ClusterClock
from cluster.replica.links.interface import FromPeer, Input
from cluster.replica.links.link_limits import EXPRESS_PEERS_MAX, REMOVED_LINKS_MAX
from cluster.replica.links.member_link import MemberLink
from cluster.replica.links.peer_codec import Encoded, LinkMessage, Ping, Pong, TicketVerified, encode_control
from cluster.replica.links.peer_connections import EXPRESS_TYPES
from cluster.replica.links.peer_releases import PeerReleases
from cluster.replica.links.peer_route import PeerRoute
from cluster.replica.links.peer_versions import CORRECT_IT, PeerVersions
from cluster.replica.links.return_path import reply_briefly
from cluster.replica.links.snapshot_relay import Challenge, SnapshotRelay, is_snapshot_call
from cluster.replica.links.version_page import VersionPage
from cluster.runtime import log
from cluster.runtime.metrics import RaftMetrics
from cluster.startup.tls_watch import TlsWatch
from storage.log.configuration import decode

PING_SECONDS = 5.0
"""How often the round trip to each peer and its clock are measured."""
ECHO_SECONDS_MAX = 600.0


class SnapshotCall(NamedTuple):
    """A member's request for a snapshot or its next chunk (cluster/replica/links/snapshot_relay.py)."""

    sender: int
    identity: bytes
    ticket: bytes
    frame: bytes


_HEAD_BYTES: Final = HEAD.size
_pack_head: Final = HEAD.pack
_unpack_head: Final[Callable[[bytes], tuple[int, int, int, int, int]]] = HEAD.unpack_from
_EXPRESS_KINDS: Final = (protocol.REQUEST, protocol.RESPONSE, protocol.QUORUM_SILENCE)
_GREETINGS: Final = tuple(bytes([VERSION, kind]) for kind in (protocol.INTRODUCTION, protocol.PING))


def _own_offset() -> int:
    """This machine's wall clock minus its monotonic clock, in nanoseconds. A pause between two readings makes their
    difference too large, so the smaller of two differences is taken."""
    first = int((-time.monotonic() + time.time()) * 1e9)
    return min(first, int((-time.monotonic() + time.time()) * 1e9))


def _in_range(time_ns: int) -> int:
    return min(max(time_ns, 0), (1 << 63) - 1)


class RaftLink:
    """Links the raft process to its peers and to this node's apply process.

    cluster/ipc/peer_protocol.py defines the header of a peer message. The core never gets a message that is malformed,
    has an unknown sender, or is for another member or history. A *history* is the cluster's ID combined with that of
    the snapshot from which it was restored, if any.
    """

    def __init__(self, node: NodeConfig, metrics: RaftMetrics, wal_fd: int) -> None:
        self._node = node
        self._metrics = metrics
        self._history = node.history_id
        self._id = node.member_id
        self._ticker = Ticker(node.heartbeat_ms / 1000)
        self._sockets = own = Sockets(self._ticker)
        self._listener = own.add(
            sockets.peer_listener(node.listen_peers, node.peer_tls, node.peer_network, reuse_port=node.reuse_port)
            if node.listen_peers
            else sockets.local_listener(node.ipc("no-peers"))  # a placeholder that nothing connects to
        )
        self._version_page = VersionPage(own.poller, self._listener, node.run_dir)
        self._apply = own.add(sockets.local_listener(node.ipc("raft")))
        self._peers: dict[int, MemberLink] = {}
        self._has_express = False
        self._removed: dict[int, str] = {}  # addresses of removed members
        self._removed_sockets: dict[
            int, int
        ] = {}  # sockets to removed members that still send, most recently used last
        self._removed_callers: dict[int, bytes] = {}  # the connections that brought their last messages
        self._log_id: int | None = None  # of this member, once it has introduced itself
        self._members: Encoded | None = None  # the last membership that was sent
        self._disk = own.add(wal_fd)
        self._attached = b""
        self._sender = b""
        self.is_applying = False
        """Whether this member has --auto-join and is still provisional, so it may be asking for a new member ID. Silent
        peers and messages for another member are then expected, and not logged."""
        self._malformed = log.RateLimited()
        self._foreign = log.RateLimited()
        self._bad_tickets = log.RateLimited()
        self._versions = PeerVersions()
        self._releases = PeerReleases(node.peer_tls, node.peer_network)
        self._refusals = sockets.Refusals()
        self._snapshots = SnapshotRelay(own, node.ipc("calls"), node.node_token.encode())
        self._has_withheld = False  # whether a repeated proposal was withheld since the last tick
        self._ping_at = 0.0
        self._clock = ClusterClock(node.member_id)
        self._shared_clock = SharedClock(node.run_dir)
        self._shared_status = SharedStatus(node.run_dir)
        self._own_offset = 0  # of this machine's wall clock at the last round of pings
        self._tls_watch = TlsWatch.for_raft(node)
        self.connect({member.id: ",".join(member.peer_urls) for member in node.peers}, {})

    def connect(self, urls: Mapping[int, str], removed: Mapping[int, str]) -> None:
        """Link to these members, whose peer URLs are separated by commas. A removed member is notified of its removal
        whenever it sends a message."""
        self._has_express = len(urls) <= EXPRESS_PEERS_MAX
        for id in self._peers.keys() - urls.keys():
            self._peers.pop(id).close()
        for id, other in self._peers.items():  # before new members take sockets, because this may free some
            other.set_urls(urls[id], has_second_socket=self._has_express)
        for id, text in urls.items():
            if id not in self._peers:
                self._peers[id] = MemberLink(self._node, self._sockets, self._listener, id, text)
        self._removed = {id: PeerRoute(text).address for id, text in removed.items()}
        self._clock.set_peers(urls)

    def _head(self, kind: int, to: int) -> bytes:
        return _pack_head(VERSION, kind, self._history, self._id, to)

    def wait(self, *, idle: bool, disk: bool) -> None:
        """Wait until a message arrives, the next tick is due, or, with `disk`, the WAL reports progress. If the process
        is not `idle`, only poll."""
        self._sockets.poll(self._disk, disk)
        self._sockets.wait(idle=idle)

    @property
    def wal_readable(self) -> bool:
        return self._sockets.readable(self._disk)

    def receive(self) -> Iterator[Input]:
        """Yield all input that has arrived, in this order: the peers' messages, lost and replaced connections, apply's
        messages, and a Tick if one is due.

        Pings and snapshot requests are handled here, and not yielded. Before a Tick, the link does its own periodic
        work: it maintains the connections, pings the peers, and updates the clock and the metrics.
        """
        arrived = self._sockets.receive(self._listener)
        losses: list[PeerLost] = []
        links_may_have_changed = False
        for other in self._peers.values():
            if other.connections.check_express():
                links_may_have_changed = True
            if self._sockets.readable(other.connections.main):
                links_may_have_changed = True
                arrived += other.receive()
                if loss := other.loss(time.monotonic()):
                    losses.append(loss)
        for frames in arrived:
            if len(frames) == 2 and frames[1] == JOIN_REQUEST:
                yield JoinRequest(frames[0])
                continue
            item = self._peer_item(frames)
            if isinstance(item, peer.Message):
                self._count(item.sender, frames)
                self._peers[item.sender].connections.wants_express = self._has_express
                if item.type is peer.MessageType.PROPOSE_REPLY:
                    # The leader has refused a proposal, so a repetition must no longer be withheld as a copy.
                    self._peers[item.sender].proposals.forget()
                yield item
            elif item is None and len(frames) == 2 and frames[1].startswith(protocol.APPLICATION_HEAD):
                yield ApplicationRequest(frames[0], frames[1][_HEAD_BYTES:])
            elif item is None:
                self._report_dropped(frames)
                if outsider := self._outsider(frames):
                    yield outsider
            elif isinstance(item, FromRemoved | Removed | Members):  # the sender may have no link to count bytes on
                yield item
            elif isinstance(item, SnapshotCall):
                self._send_challenge(self._snapshots.on_request(item.identity, item.sender, item.ticket, item.frame))
            else:
                self._count(item.sender, frames)
                if isinstance(item, LinkMessage):
                    self._handle_link_message(item, frames[0])
                    links_may_have_changed = True
                else:
                    if isinstance(item, Introduction):
                        self._peers[item.sender].on_introduction(frames[0], item.log_id)
                        links_may_have_changed = True
                    yield item
        for lost in losses:
            if lost.member in self._peers:
                yield lost
        if links_may_have_changed:
            yield from self._reconnections()
        for frames in self._sockets.receive(self._apply):
            self._sender = frames[0]
            yield message_of(frames, 1)
        if self._snapshots.fetchers:
            self._forward_snapshot_chunks()
        if self._ticker.due():
            self._sockets.report_refusals(self._listener, "peer port", self._refusals)
            for id, other in self._peers.items():
                other.tick(time.monotonic())
                self._metrics.peer_url_answers[id].set(other.url_answers)
                if self._members is not None:
                    other.announce(self._members)
            self._tls_watch.check()
            self._version_page.tick()
            self._ping()
            self._publish_clock()
            self._report_bytes()
            # A leader's late tick means a late heartbeat, which counts as a failure to send one.
            if self._ticker.late and self._metrics.is_leader.value:
                self._metrics.heartbeat_send_failures.add()
            self._snapshots.forget_closed(lambda identity: self._sockets.address(self._listener, identity) is None)
            for challenge in self._snapshots.challenges():
                self._send_challenge(challenge)
            yield from self._reconnections()
            if self._has_withheld:
                self._has_withheld = False
                yield CopyWithheld()
            yield Tick()

    def _reconnections(self) -> list[PeerReconnected]:
        now = time.monotonic()
        return [PeerReconnected(id) for id, other in self._peers.items() if other.resume(now)]

    def connections(self) -> int:
        """The number of connections at the peer port, plus the number of members that have none there, but send on the
        connection that this member has dialled."""
        returning = sum(other.is_only_on_return_path() for other in self._peers.values())
        return self._sockets.poller.connections(self._listener) + returning

    def stuck_peers(self) -> list[int]:
        return [id for id, other in self._peers.items() if other.is_stuck]

    def _report_dropped(self, frames: list[bytes]) -> None:
        """Count and log a dropped message. With --auto-join, introductions and pings are exempt: an empty member first
        greets its peers under an ID that they may not know."""
        if self._node.auto_join and len(frames) > 1 and frames[1].startswith(_GREETINGS):
            return
        self._metrics.malformed_frames.add()
        if not self._report_version(frames) and not self.is_applying:
            self._malformed.warn("dropped a message at the peer port that no member of this cluster sends")

    def _report_version(self, frames: list[bytes]) -> bool:
        """Log a dropped message if it is for this member, but has another version of the peer protocol. Returns whether
        that is the case."""
        if len(frames) < 2 or len(frames[1]) < _HEAD_BYTES:
            return False
        version, _, _, sender, to = _unpack_head(frames[1])
        if version in (0, VERSION) or to != self._id:
            return False
        other = self._peers.get(sender)
        address = other.route.address if other else self._sockets.address(self._listener, frames[0])
        self._versions.other_version(version, sender, address or "an unknown address", is_peer=other is not None)
        return True

    def _outsider(self, frames: list[bytes]) -> FromOutsider | Sighting | None:
        """The evidence that a dropped message gives of a running cluster that has this node's address: FromOutsider if
        an unknown member of this cluster sent it, a Sighting if it is for another cluster or member ID, or None. A
        member without data must not found a cluster then (cluster/replica/identity/lookout.py)."""
        if len(frames) < 2 or len(frames[1]) < _HEAD_BYTES:
            return None
        version, kind, history, sender, to = _unpack_head(frames[1])
        if version != VERSION or sender == self._id:
            return None
        if history == self._history and to == self._id:
            return None if sender in self._peers else FromOutsider(sender)
        if history == self._history and to in self._peers:  # that member's URL leads here by mistake
            return None
        body = frames[2] if len(frames) > 2 else b""
        return codec.decode_sighting(kind, history, sender, to, frames[1][_HEAD_BYTES:], body)

    def _count(self, sender: int, frames: list[bytes]) -> None:
        other = self._peers[sender]
        other.identity = frames[0] or other.identity
        other.received += sum(len(frame) for frame in frames) - len(frames[0])

    def _report_bytes(self) -> None:
        for id, other in self._peers.items():
            if other.sent or other.received:
                self._metrics.peer_sent_bytes[id].add(other.sent)
                self._metrics.peer_received_bytes[id].add(other.received)
                if not self.is_applying:
                    self._versions.traffic(id, other.route.address, other.received)
                other.sent = 0
                other.received = 0

    def _forward_snapshot_chunks(self) -> None:
        head = self._head(FETCH, 0)
        for identity, socket in list(self._snapshots.fetchers.items()):
            for (frame,) in self._sockets.receive(socket):  # an empty frame is only a liveness probe
                if frame and self._sockets.reply(self._listener, identity, head, frame) is None:
                    self._snapshots.end(identity)
                    break

    def _ping(self) -> None:
        """Send the PINGs that measure the round trips and read the peers' clocks.

        All peers are pinged every PING_SECONDS, and when this machine's wall clock steps: after a suspension, the
        readings of their clocks are outdated. A peer is also pinged at every tick if it sends messages but has not
        answered a ping since it connected, or if its link needs a response to leave the return path
        (`MemberLink.awaits_empty_return`).
        """
        now = time.monotonic()
        own = _own_offset()
        is_due = now >= self._ping_at or abs(own - self._own_offset) > AGREEMENT
        if is_due:
            self._ping_at = now + PING_SECONDS
            self._own_offset = own
        for id, other in self._peers.items():
            if is_due or (other.received and not other.has_ponged) or other.awaits_empty_return:
                self._send_control(id, codec.encode_ping(time.monotonic_ns()))

    def _publish_clock(self) -> None:
        own = _own_offset()
        offset = self._clock.offset(own)
        self._shared_clock.set(offset if self._peers else 0)
        self._metrics.clock_skew_seconds.set((own - offset) / 1e9)

    def _send_challenge(self, challenge: Challenge | None) -> None:
        if challenge:
            self._send_control(
                challenge.member, encode_control(protocol.VERIFY_TICKET, challenge.number, challenge.ticket)
            )

    def _handle_link_message(self, item: LinkMessage, identity: bytes) -> None:
        """Handle a message that the raft process's loop never sees: a PING, a PONG, or a step in the verification of a
        snapshot ticket (snapshot_relay.py). A VerifyTicket is confirmed only if this node has issued the ticket."""
        if isinstance(item, Ping):
            self._on_ping(item, identity)
        elif isinstance(item, Pong):
            self._on_pong(item)
        elif isinstance(item, TicketVerified):
            self._snapshots.on_verified(item.sender, item.number)
        elif is_own_ticket(self._node.node_token, item.ticket):
            self._send_control(item.sender, encode_control(protocol.TICKET_VERIFIED, item.number))
        else:
            self._bad_tickets.warn(
                f"member {item.sender:x} refused a snapshot to an unauthenticated client that claimed to be this member"
            )

    def _on_ping(self, ping: Ping, identity: bytes) -> None:
        """Respond to a PING that arrived on the connection `identity`, which is empty for one that
        this member has dialled.

        A PING that asks for an introduction gets that. A probe that offers its connection as a return path gets its
        PONG on that connection, if possible. Any other gets an ordinary PONG, with this member's clocks if
        it asks for them.
        """
        if ping.number & protocol.ASKS_INTRODUCTION and not identity:
            if self._log_id is not None:
                self._peers[ping.sender].introduce(self._log_id)
            return
        other = self._peers[ping.sender]
        if ping.number & protocol.PROBE:
            other.on_probe(identity, ping.number)
        elif not ping.number & protocol.ASKS_INTRODUCTION:
            other.is_recent = bool(ping.number & protocol.RECENT_RELEASE)
            self._releases.on_timed_ping(ping, other.route.address)
        if ping.number & protocol.OFFERS_RETURN and identity:
            has_responded = other.respond_to_probe(identity, ping)
            other.on_offer(identity, time.monotonic())
            if has_responded:
                return
        now = time.monotonic_ns()
        chosen = self._clock.chosen
        cluster = 0 if chosen is None else now + chosen
        self._send_control(ping.sender, codec.encode_pong(ping, _in_range(now + _own_offset()), _in_range(cluster)))

    def _on_pong(self, pong: Pong) -> None:
        """Handle a PONG. The response to a probe confirms a dialled connection. Any other returns the time at which its
        PING was sent, and so gives the round trip and a reading of the peer's clocks."""
        if pong.sent & protocol.PROBE:
            self._peers[pong.sender].on_probe_pong(pong.sent)
            return
        now = time.monotonic_ns()
        seconds = (now - pong.sent) / 1e9
        if 0 <= seconds < ECHO_SECONDS_MAX:  # not from before a restart of this machine
            self._peers[pong.sender].on_timed_pong(pong.sent)
            self._metrics.peer_round_trip_seconds[pong.sender].observe(seconds)
            if pong.wall:
                self._clock.observe(pong.sender, pong.sent, now, pong.wall, pong.cluster)
                self._publish_clock()

    def _peer_item(self, frames: list[bytes]) -> FromPeer | peer.Message | LinkMessage | SnapshotCall | None:
        """Decode a message from a peer.
        None if it is malformed, is for another history or member, or has an unknown sender."""
        if not 2 <= len(frames) <= 3 or len(frames[1]) < _HEAD_BYTES:
            return None
        version, kind, history, sender, to = _unpack_head(frames[1])
        # A newly added member with --auto-join also accepts a membership that is addressed to another ID at its URL.
        if version != VERSION or (
            to != self._id and not (self.is_applying and self._node.joined and kind == protocol.MEMBERS)
        ):
            return None
        if history != self._history:
            if sender in self._peers:
                self._foreign.warn(
                    f"ignored a message of member {sender:x}: its --initial-cluster differs from this member's, or the "
                    f"two were not restored from the same snapshot with the same flags. {CORRECT_IT}"
                )
            return None
        if sender in self._removed:
            self._removed_callers[sender] = frames[0]
            return FromRemoved(sender)
        if sender not in self._peers and kind not in (
            protocol.REMOVED,
            protocol.MEMBERS,
        ):  # these two types can come from members that were added recently
            return None
        body = frames[2] if len(frames) == 3 else b""
        if kind == FETCH and frames[0] and is_snapshot_call(body):
            return SnapshotCall(sender, frames[0], frames[1][_HEAD_BYTES:], body)
        item = codec.decode(kind, sender, to, frames[1][_HEAD_BYTES:], body)
        if item is None:
            self._metrics.peer_receive_failures[sender].add()
        return item

    def send(self, messages: Sequence[peer.Message]) -> None:
        for message in messages:
            if message.type is peer.MessageType.PROPOSE:
                self._forward(message)
            elif self._is_understood(message):
                head, body = peer.encode(message)
                self._send(message.to, RAFT_WITH_SESSIONS, head, body, message.type in EXPRESS_TYPES)

    def _is_understood(self, message: peer.Message) -> bool:
        """Whether the receiver knows the message's type. A member of 0.8.0 would log the two that only speed up reads
        as malformed."""
        if message.type is not peer.MessageType.CONFIRM_TERM and message.type is not peer.MessageType.UNCONFIRMED_BOUND:
            return True
        other = self._peers.get(message.to)
        return other is not None and other.is_recent

    def _forward(self, proposal: peer.Message) -> None:
        """Send a proposal to the leader, unless it was already sent on the present connection."""
        leader = self._peers.get(proposal.to)
        if leader is None:
            return
        if leader.proposals.is_copy(proposal.term, proposal.context):
            self._has_withheld = True
            return
        head, body = peer.encode(proposal)
        if self._send(proposal.to, RAFT_WITH_SESSIONS, head, body, False):
            leader.proposals.record(proposal.term, proposal.context)

    def send_durable_index(self, index: int, can_lead: bool) -> None:
        for id in self._peers:
            self._send_control(id, codec.encode_durable_index(index, can_lead))

    def send_quorum_silence(self, ticks: int) -> None:
        for id in self._peers:
            self._send_control(id, encode_control(protocol.QUORUM_SILENCE, ticks))

    def send_request(self, to: int, number: int, body: bytes) -> None:
        self._send_control(to, encode_control(protocol.REQUEST, number, body))

    def send_response(self, to: int, number: int, body: bytes) -> None:
        self._send_control(to, encode_control(protocol.RESPONSE, number, body))

    def send_introduction(self, to: int, log_id: int) -> None:
        self._log_id = log_id
        self._send_control(to, encode_control(protocol.INTRODUCTION, log_id))

    def send_introduced(self, to: int, log_id: int, verdict: Verdict, held: int) -> None:
        kind, head, body = encoded = codec.encode_introduced(log_id, verdict, held)
        if other := self._peers.get(to):
            other.on_verdict(log_id, other.head(kind) + head, body, is_recorded=verdict is not Verdict.REPLACED)
        self._send_control(to, encoded)

    def send_members(self, base: int, data: bytes) -> None:
        self._members = encode_control(protocol.MEMBERS, base, data)
        for id in self._peers:
            self._send_control(id, self._members)

    def send_change(self, to: int, number: int, request: bytes) -> None:
        self._send_control(to, encode_control(protocol.CHANGE, number, request))

    def send_refusal(self, to: int, number: int, refusal: int) -> None:
        self._send_control(to, codec.encode_refusal(number, refusal))

    def send_forced_out(self, to: int, age_ms: int) -> None:
        self._notify_removed(to, protocol.FORCED_OUT, age_ms)

    def send_removed(self, to: int, base: int) -> None:
        self._notify_removed(to, protocol.REMOVED, base)

    def _notify_removed(self, to: int, kind: int, number: int) -> None:
        """Send a notice to a removed member in two ways: on the connection that brought its last message, and to its
        peer URL. The URL may no longer lead to it, and it may not read that connection (member_link.py)."""
        notice = self._head(kind, to) + encode_control(kind, number)[1]
        reply_briefly(self._sockets, self._listener, self._removed_callers.get(to, b""), notice)
        socket = self._removed_sockets.pop(to, None)
        if socket is None:  # this first notice is lost, but the member's next message causes another
            if len(self._removed_sockets) == REMOVED_LINKS_MAX:
                self._sockets.remove(self._removed_sockets.pop(next(iter(self._removed_sockets))))
            dealer = sockets.peer_dealer(self._removed[to], self._node.peer_tls, self._node.peer_network)
            socket = self._sockets.add(dealer)
        self._removed_sockets[to] = socket
        self._sockets.send(socket, notice)

    def send_join_response(self, identity: bytes, data: bytes) -> None:
        head = _pack_head(VERSION, JOIN, self._node.cluster_id, self._id, self._node.snapshot_id)
        token = token_fingerprint(self._node.initial_cluster_token)
        self._sockets.reply(self._listener, identity, head + decode(data)[1], token)

    def send_application_response(self, identity: bytes, data: bytes) -> None:
        self._sockets.reply(self._listener, identity, protocol.APPLICATION_HEAD + data)

    def send_snapshot_needed(self, to: int, index: int, sources: bytes) -> None:
        self._send_control(to, encode_control(protocol.SNAPSHOT_NEEDED, index, sources))

    def _send_control(self, to: int, encoded: Encoded) -> None:
        kind, head, body = encoded
        self._send(to, kind, head, body, kind in _EXPRESS_KINDS)

    def _send(self, to: int, kind: int, head: bytes, body: bytes, express: bool) -> bool:
        """Send a message to a member. Returns whether a connection has taken it."""
        other = self._peers.get(to)
        if other is None:
            return False  # a new member, whose address is not known yet
        head = (other.raft_head if kind == RAFT_WITH_SESSIONS else other.head(kind)) + head
        if other.send(head, body, express):
            other.sent += len(head) + len(body)
            return True
        self._metrics.peer_send_failures[to].add()  # not connected, or the queue is full: Raft repeats the message
        return False

    def share_status(self, status: Status) -> None:
        self._shared_status.set_status(status)

    def to_apply(self, message: Message) -> None:
        self._sockets.send_local(self._apply, message, self._attached)

    def reply(self, message: Message) -> None:
        if isinstance(message, Attached):
            self._attached = self._sender
        self._sockets.send_local(self._apply, message, self._sender)
