"""The connections of a simulated node's processes, as cluster.replica.loop.raftd, cluster.apply.applyd and
cluster.watch.watchd want them."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from cluster.ipc import messages
from cluster.ipc import peer_protocol as protocol
from cluster.ipc.message_types import (
    Attached,
    Committed,
    FromOutsider,
    FromRemoved,
    Message,
    PeerLost,
    PeerReconnected,
    Status,
    Tick,
    Upcoming,
)
from cluster.ipc.peer_messages import ApplicationRequest, JoinRequest, Members, Removed, Verdict
from cluster.ipc.peer_protocol import HEAD
from cluster.ipc.sighting import Sighting, token_fingerprint
from cluster.ipc.transport import ClientFrame
from cluster.raft import message as peer
from cluster.replica.links import peer_codec as codec
from cluster.replica.links.interface import FromPeer
from cluster.replica.links.peer_codec import Encoded, LinkMessage, encode_control
from storage.log.configuration import decode
from tests.simulation.pipes import joined, parted

if TYPE_CHECKING:
    from tests.simulation.node import Node


APPLICATION, RESPONSE = b"application", b"response"
INQUIRY, ROSTER = b"inquiry", b"roster"
"""The prefixes of the frames on an empty member's own connections (hosts.py)."""


class RaftLink:
    """cluster.replica.links.interface.Link."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._attached = self._sender = b""
        self._removed: set[int] = set()

    @property
    def wal_readable(self) -> bool:
        return self.node.disk.wal is not None and self.node.disk.wal.said

    def receive(self) -> Iterator[object]:
        for port, source, frame in self.node.raft.take():
            if port == "apply":
                self._sender = source
                yield messages.decode(*parted(frame))
                continue
            if port == "lost":
                yield PeerLost(int(source), int(frame))
                continue
            if port == "reconnected":
                yield PeerReconnected(int(source))
                continue
            if port == "applications":
                yield ApplicationRequest(source, frame)
                continue
            if port == "inquiries":
                yield JoinRequest(source)
                continue
            if port == "other clusters":
                yield from self._sightings(frame)
                continue
            item = self._from_peer(frame)
            if item.sender in self._removed:
                yield FromRemoved(item.sender)
            elif item.sender in self.node.members or isinstance(item, Removed | Members):  # as in the real link
                yield item
            else:
                yield FromOutsider(item.sender)
        if self.node.raft.take_tick():
            yield Tick()

    def _sightings(self, frame: bytes) -> list[Sighting]:
        """What a frame for another history or member shows."""
        head, body = parted(frame)
        _, kind, history_id, sender, to = HEAD.unpack_from(head)
        sighting = codec.decode_sighting(kind, history_id, sender, to, head[HEAD.size :], body)
        return [] if sighting is None else [sighting]

    def _from_peer(self, frame: bytes) -> FromPeer | peer.Message:
        head, body = parted(frame)
        _, kind, _, sender, to = HEAD.unpack_from(head)
        item = codec.decode(kind, sender, to, head[HEAD.size :], body)
        assert item is not None, f"a real member would drop this message as malformed: {frame!r}"
        assert not isinstance(item, LinkMessage)
        return item

    def send(self, messages: Sequence[peer.Message]) -> None:
        for message in messages:
            self.node.observer.sent(self.node, message)
            self._send(message.to, (protocol.RAFT_WITH_SESSIONS, *peer.encode(message)))

    def send_durable_index(self, index: int, can_lead: bool) -> None:
        self._broadcast(codec.encode_durable_index(index, can_lead))

    def connections(self) -> int:
        """The simulated network has no connections."""
        return 0

    def stuck_peers(self) -> Sequence[int]:
        return ()

    def send_quorum_silence(self, ticks: int) -> None:
        self._broadcast(encode_control(protocol.QUORUM_SILENCE, ticks))

    def send_request(self, to: int, number: int, body: bytes) -> None:
        self._send(to, encode_control(protocol.REQUEST, number, body))

    def send_response(self, to: int, number: int, body: bytes) -> None:
        self._send(to, encode_control(protocol.RESPONSE, number, body))

    def send_introduction(self, to: int, log_id: int) -> None:
        self._send(to, encode_control(protocol.INTRODUCTION, log_id))

    def send_introduced(self, to: int, log_id: int, verdict: Verdict, held: int) -> None:
        self._send(to, codec.encode_introduced(log_id, verdict, held))

    def send_members(self, base: int, data: bytes) -> None:
        self._broadcast(encode_control(protocol.MEMBERS, base, data))

    def send_change(self, to: int, number: int, request: bytes) -> None:
        self._send(to, encode_control(protocol.CHANGE, number, request))

    def send_refusal(self, to: int, number: int, refusal: int) -> None:
        self._send(to, codec.encode_refusal(number, refusal))

    def send_forced_out(self, to: int, age_ms: int) -> None:
        self._send(to, encode_control(protocol.FORCED_OUT, age_ms))

    def send_removed(self, to: int, base: int) -> None:
        self._send(to, encode_control(protocol.REMOVED, base))

    def connect(self, urls: Mapping[int, str], removed: Mapping[int, str]) -> None:
        self.node.members = [self.node.id, *urls]
        self._removed = {*removed}

    def send_join_response(self, identity: bytes, data: bytes) -> None:
        config = self.node.config
        head = HEAD.pack(protocol.VERSION, protocol.JOIN, config.cluster_id, self.node.id, config.snapshot_id)
        token = token_fingerprint(config.initial_cluster_token)
        self.node.network.send(self.node.id, int(identity), ROSTER + joined(head + decode(data)[1], token))

    def send_application_response(self, identity: bytes, data: bytes) -> None:
        self.node.network.send(self.node.id, int(identity), RESPONSE + data)

    def send_snapshot_needed(self, to: int, index: int, sources: bytes) -> None:
        self._send(to, encode_control(protocol.SNAPSHOT_NEEDED, index, sources))

    def _broadcast(self, encoded: Encoded) -> None:
        for other in self.node.members:
            if other != self.node.id:
                self._send(other, encoded)

    def _send(self, to: int, encoded: Encoded) -> None:
        kind, head, body = encoded
        header = HEAD.pack(protocol.VERSION, kind, self.node.config.history_id, self.node.id, to)
        self.node.network.send(self.node.id, to, joined(header + head, body))

    def to_apply(self, message: Message) -> None:
        if isinstance(message, Committed):
            self.node.observer.fed(self.node, message.entries)
        self.node.world.seen["entries announced ahead of the disk"] += isinstance(message, Upcoming)
        self.node.with_raft.tell(self._attached, joined(*messages.encode(message)))

    def share_status(self, status: Status) -> None:
        self.node.status = status

    def reply(self, message: Message) -> None:
        if isinstance(message, Attached):
            self._attached = self._sender
        self.node.with_raft.tell(self._sender, joined(*messages.encode(message)))


class ApplyLink:
    """cluster.apply.applyd.Link. Like the real one, it takes messages from raft first, then from watch, then from
    clients."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._watcher = b""

    def receive(self) -> Iterator[object]:
        parcels = self.node.apply.take()
        for port, _, frame in parcels:
            if port == "raft":
                yield messages.decode(*parted(frame))
        for port, source, frame in parcels:
            if port == "watch":
                self._watcher = source
                yield messages.decode(*parted(frame))
        for port, source, frame in parcels:
            if port == "clients":
                yield ClientFrame(source, frame)
        if self.node.apply.take_tick():
            yield Tick()

    def to_raft(self, message: Message) -> None:
        self.node.with_raft.ask(joined(*messages.encode(message)))

    def to_watch(self, message: Message) -> None:
        self.node.with_watch.tell(self._watcher, joined(*messages.encode(message)))

    def share_trouble(self, trouble: int) -> None:
        self.node.apply_trouble = trouble

    def set_visible_revision(self, revision: int) -> None:
        self.node.shown = max(self.node.shown, revision)

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        self.node.reply(identity, frame)
        return True

    def address(self, identity: bytes) -> str | None:
        return ""

    def queued_bytes(self, identity: bytes) -> int:
        return 0

    def disconnect(self, identity: bytes) -> None:
        raise AssertionError("every client reads")

    def pause_input(self, identity: bytes, paused: bool) -> None:
        """Frames that arrive all the same are queued behind the others."""


class WatchLink:
    """cluster.watch.watchd.Link."""

    def __init__(self, node: Node) -> None:
        self.node = node

    def receive(self, topics: Container[bytes]) -> Iterator[object]:
        parcels = self.node.watch.take()
        for port, source, frame in parcels:
            if port == "broadcast" and (item := self.node.publisher.answer(source, frame, topics)):
                yield item
        for port, _, frame in parcels:
            if port == "apply":
                yield messages.decode(*parted(frame))
        for port, source, frame in parcels:
            if port == "clients":
                yield ClientFrame(source, frame)
        if self.node.watch.take_tick():
            yield Tick()

    def to_apply(self, message: Message) -> None:
        self.node.with_watch.ask(joined(*messages.encode(message)))

    def reports(self) -> tuple[Status, int]:
        return self.node.status, self.node.apply_trouble

    def visible_revision(self) -> int:
        return self.node.shown

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        return self.node.publish(identity, frame)

    def address(self, identity: bytes) -> str | None:
        return ""

    def queued_bytes(self, identity: bytes) -> int:
        return 0

    def disconnect(self, identity: bytes) -> None:
        raise AssertionError("the simulated clients are local, and are never disconnected")

    def pause_input(self, identity: bytes, paused: bool) -> None:
        raise AssertionError("no simulated client sends that much")

    def enable_chunks(self, identity: bytes) -> None:
        """The simulated network carries whole batches."""

    def publish(self, frame: bytes) -> None:
        self.node.publisher.publish(frame)
