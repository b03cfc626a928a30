"""The links of a node's processes to each other and to clients, over ZeroMQ. The simulator has its own.

A link reads everything that has arrived, decodes it into the messages of cluster/ipc/messages.py, and adds ticks from
the clock. It makes no decisions. A malformed message from a client is passed on, and the process responds with an
error. The raft process's link is in cluster/replica/raft_link.py.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass
from errno import EAGAIN
from typing import Final

import zmq
from google.protobuf.message import DecodeError

from cluster.config import exposure
from cluster.config.node import NodeConfig
from cluster.ipc import messages, passing, sockets
from cluster.ipc.client_keys import ClientKeys, GuardedPort, SubscriberKeys
from cluster.ipc.message_types import Message, Progress, Status, Tick
from cluster.ipc.subscriber_limit import SubscriberLimit
from cluster.ipc.subscribers import Exposed, Subscribers, Subscription
from cluster.ipc.visible_revision import VisibleRevision
from cluster.runtime import native_calls
from cluster.runtime.loaded_files import Publisher
from cluster.runtime.metrics import ApplyMetrics, WatchMetrics
from kvorum import etcd_pb2 as pb
from kvorum import wire
from native.call_meter import CallMeter
from native.call_tracker import CallTracker
from native.poller import Dealer, Poller, Router
from storage.state.requests import Limits

Context = zmq.Context[zmq.Socket[bytes]]
_now: Final = time.monotonic
TURN_FRAMES: Final = 4096
TURN_BYTES: Final = 512 << 10
"""The approximate limit on client input in one turn: up to 49,000 empty records. One large frame may exceed it."""
PIPE_BYTES = 128 << 10
"""Less than the buffer of a socket between two processes (on Linux 208 KiB, including overhead)."""
UNUSED_TICK_MS: Final = 300
"""The tick interval of an unused watch process. It must be short: a process without a turn in a third of WatchdogSec
counts as hung."""
RETRY_MS: Final = 2
"""The longest wait while a retry is pending for which no event might come, such as a send to a full queue."""
SLOW_BY_DESIGN: Final = (
    *(wire.Method.SNAPSHOT, wire.Method.DEFRAGMENT, wire.Method.COMPACT),
    *(wire.Method.HASH, wire.Method.HASH_KV),
)
"""These calls take time in proportion to the data, so they are not logged as slow."""
_METHOD_AT: Final = 4
_HELLO: Final = int(wire.Method.HELLO)


@dataclass(init=False, slots=True, unsafe_hash=True)
class ClientFrame:
    """One message from a client."""

    identity: bytes
    frame: bytes

    def __init__(self, identity: bytes, frame: bytes) -> None:
        self.identity, self.frame = identity, frame


class Ticker:
    """Ticks from the monotonic clock. After a pause there is one tick, not one for each interval that was missed.

    A process that receives the ticks of another one can `follow` them. One wake-up then serves both, and an idle node
    uses less CPU time. When the other process is silent, this clock continues on its own.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._last = _now()
        self._next = self._last + seconds
        self.late = False
        """The last tick came more than an interval late."""
        self.deferred = 0
        """The number of upcoming ticks that do not wake the process. A caller that sets this must collect them with
        `overdue` before it calls `due`."""

    def overdue(self) -> int:
        """The number of deferred ticks that have passed, without the last one, which is left for `due`."""
        count = min(self.deferred, max(0, int((_now() - self._next) / self._seconds)))
        self._next += count * self._seconds
        return count

    def due(self) -> bool:
        now = _now()
        if now < self._next:
            return False
        self.late = now > self._next + self._seconds
        self._last, self._next = now, max(self._next + self._seconds, now)
        return True

    def follow(self) -> bool:
        """Follow a tick of the other process. Returns whether this one ticks too, which it does unless its own clock
        has just ticked."""
        now = _now()
        self._next = now + 1.5 * self._seconds
        if now < self._last + 0.5 * self._seconds:
            return False
        self._last = now
        return True

    def wait_ms(self) -> int:
        return max(0, int((self._next + self.deferred * self._seconds - _now()) * 1000) + 1)


class Sockets:
    """The sockets and file descriptors of a process, by number, and the ones that were readable after the last wait."""

    def __init__(self, ticker: Ticker) -> None:
        self._ticker = ticker
        self.poller = Poller()
        self._wait, self._take, self._send = self.poller.wait, self.poller.take, self.poller.send
        self._polled = 0  # a bit for each socket that wakes the process
        self._readable = 0
        self._fds: dict[int, int] = {}

    def add(self, source: Router | Dealer | zmq.Socket[bytes] | int) -> int:
        """Poll this socket from now on. Returns its number."""
        socket = self.poller.add(source)
        self._polled |= 1 << socket
        return socket

    def remove(self, socket: int) -> None:
        """Close a Dealer, or forget a file descriptor. Its number becomes free."""
        self.poll(socket, False)
        self._readable &= ~(1 << socket)
        self.poller.remove(socket)

    def wake_on(self, fd: int, wanted: bool) -> None:
        """Start or stop waking the process when this file descriptor is readable. The descriptor occupies one of the
        poller's slots only while it is wanted."""
        if wanted and fd not in self._fds:
            self._fds[fd] = self.add(fd)
        elif not wanted and fd in self._fds:
            self.remove(self._fds.pop(fd))

    def woken_by(self, fd: int) -> bool:
        """Whether the last wait found this file descriptor readable."""
        return fd in self._fds and self.readable(self._fds[fd])

    def poll(self, socket: int, wanted: bool) -> None:
        """Choose whether this socket wakes the process."""
        self._polled = self._polled | 1 << socket if wanted else self._polled & ~(1 << socket)

    def readable(self, socket: int) -> bool:
        """Whether the last wait found something to read."""
        return bool(self._readable >> socket & 1)

    def disconnected(self, socket: int) -> bool:
        """Whether the connection has broken since the last call."""
        return self.readable(socket) and self.poller.disconnected(socket)

    def report_refusals(self, socket: int, what: str, refusals: sockets.Refusals) -> None:
        """Count refused connections, and log the reason, if there is a new one since the last call."""
        if reason := self.poller.refusal(socket):
            refusals.count(self.poller.refusals(socket))
            refusals.log_reason(f"{what}: {reason}")

    def guard(self, socket: int, keys: ClientKeys, advice: bytes) -> GuardedPort:
        """Accept only clients with these keys on a Router that uses CURVE."""
        return GuardedPort(self.poller, socket, keys, advice)

    def address(self, socket: int, identity: bytes) -> str | None:
        """The IP address of a client of this Router; "" if it is on a local socket, None if it is gone."""
        return self.poller.address(socket, identity)

    def wait(self, *, idle: bool, ms_max: int = 1 << 30, wait: Callable[[int, int], int] | None = None) -> None:
        """Wait until a socket is readable or the next tick is due. If the process is not `idle`, only poll.

        wait: used in place of the poller's function.
        """
        self._readable = (wait or self._wait)(self._polled, min(self._ticker.wait_ms(), ms_max) if idle else 0)

    def wait_beyond_ticks(self, ms: int) -> None:
        """Like `wait`, but a tick does not end the wait during the first `ms` milliseconds."""
        self._readable = self._wait(self._polled, max(ms, self._ticker.wait_ms()))

    def wait_for(self, sockets: Sequence[int], ms: int) -> None:
        """Wait for these sockets only."""
        self._wait(sum([1 << socket for socket in sockets]), ms)

    def receive(self, socket: int) -> list[list[bytes]]:
        """All messages that the last wait has read."""
        found: list[list[bytes]] = []
        more = self.readable(socket)
        while more:
            taken, more = self._take(socket)
            found.extend(taken)
        return found

    def receive_clients(self, socket: int) -> list[ClientFrame]:
        """Messages from clients, up to about the input limit of one turn."""
        found: list[ClientFrame] = []
        size = 0
        more = self.readable(socket)
        while more and size <= TURN_BYTES and len(found) < TURN_FRAMES:
            taken, more = self._take(socket)
            for frames in taken:
                frame = frames[1] if len(frames) == 2 else b"?"  # more than one frame: treated as a malformed batch
                size += len(frame)
                found.append(ClientFrame(frames[0], frame))
        return found

    def send(self, socket: int, head: bytes, body: bytes = b"") -> bool:
        """Returns False if the message was not sent: the queue is full, or there is no connection."""
        return not self._send(socket, head, body)

    def send_local(self, socket: int, message: Message, to: bytes = b"") -> None:
        """Send to a process of this node. These queues have no limit."""
        head, body = messages.encode(message)
        self._send(socket, head, body, to, True)

    def reply(self, socket: int, identity: bytes, frame: bytes, body: bytes = b"") -> bool | None:
        """Returns True if the frame was sent, False if the client's queue is full, None if the client is gone."""
        error = self._send(socket, frame, body, identity)
        return True if not error else False if error == EAGAIN else None


def message_of(frames: list[bytes], head: int) -> Message:
    """Decode a message from a process of this node. Its head is `frames[head]`."""
    return messages.decode(frames[head], frames[head + 1] if len(frames) > head + 1 else b"")


def _count_records(batch: bytes) -> int:
    at = count = 0
    while at < len(batch):
        at, count = at + wire.HEADER.size + wire.HEADER.unpack_from(batch, at)[0], count + 1
    return count


def _begins_with_hello(batch: bytes) -> bool:
    return len(batch) >= wire.HEADER.size and batch[_METHOD_AT] == _HELLO


def asks_for_chunks(batch: bytes) -> bool:
    """Whether the batch begins with a Hello that sets `chunks`. Admission responds to the Hello, also to a malformed
    one."""
    if not _begins_with_hello(batch):
        return False
    end = wire.HEADER.size + wire.HEADER.unpack_from(batch)[0]
    try:
        return pb.HelloRequest.FromString(batch[wire.HEADER.size : end]).chunks
    except DecodeError:
        return False


class ApplyLink:
    """Links the apply process to clients and to this node's raft and watch processes."""

    def __init__(self, node: NodeConfig, metrics: ApplyMetrics) -> None:
        self._metrics = metrics
        urls = [node.listen_native, f"ipc://{node.ipc('calls')}"]
        self._ticker = Ticker(node.heartbeat_ms / 1000)
        self._sockets = own = Sockets(self._ticker)
        batch_bytes_max = Limits(node.max_txn_ops, node.max_request_bytes).batch_bytes_max
        keys = ClientKeys(node.curve, Publisher(node.run_dir, "curve")) if node.curve else None
        curve = keys.own.current if keys else None
        self._clients = own.add(sockets.client_listener(urls, sockets.RESPONSES_MAX, batch_bytes_max, curve))
        self._port = own.guard(self._clients, keys, exposure.advice(node)) if keys else None
        self._raft = own.add(sockets.local_dealer(node.ipc("raft")))
        self._watch = own.add(sockets.local_listener(node.ipc("watch")))
        self._watch_identity = b""
        self._passer = passing.Passer(own.poller, self._clients, node.ipc("passing"))
        self._visible = VisibleRevision(node.run_dir)
        self._refusals = sockets.Refusals(metrics.refused_connections)
        logged = [int(method) for method in wire.METHODS if method not in SLOW_BY_DESIGN]
        self.tracker = CallTracker(node.warning_request_ms / 1000, logged, self.user)
        rows = native_calls.open_rows(metrics.path)
        self._meter = CallMeter(rows, native_calls.BOUNDS_SECONDS, self.address, self.tracker)
        self.wake_on = own.wake_on

    def wait(self, *, idle: bool, retry: bool) -> None:
        """Wait until a message arrives or the next tick is due, and with `retry` at most RETRY_MS."""
        self._sockets.wait(idle=idle, ms_max=RETRY_MS if retry else 1 << 30)

    def receive(self) -> Iterator[Tick | ClientFrame | Message]:
        raft_ticked = False
        for frames in self._sockets.receive(self._raft):
            message = message_of(frames, 0)
            raft_ticked |= isinstance(message, Status)
            yield message
        for frames in self._sockets.receive(self._watch):
            self._watch_identity = frames[0]
            yield message_of(frames, 1)
        size = 0
        for client in self._sockets.receive_clients(self._clients):
            size += len(client.frame)
            if _begins_with_hello(client.frame) and self._takes_hello(client.identity, client.frame):
                continue
            self._meter.received(client.identity, client.frame, _now())
            yield client
        if size:
            self._metrics.received_bytes.add(size)
        if self._ticker.follow() if raft_ticked else self._ticker.due():
            self._sockets.report_refusals(self._clients, "port for calls", self._refusals)
            self._passer.tick()
            self._meter.tick(_now())
            if self._port:
                self._port.tick()
            yield Tick()

    def _takes_hello(self, identity: bytes, batch: bytes) -> bool:
        """Do what a Hello asks of its connection. Returns False if the process must still respond to the batch."""
        if passing.asks_for_watches(batch) and self.address(identity):
            if not self._passer.is_ready():
                self._meter.received(identity, batch, _now())
                if self.send(identity, passing.refusal(batch)) is False:
                    self.disconnect(identity)  # it does not read its responses
                return True
            if self._passer.pass_on(identity, batch):
                return True
        if asks_for_chunks(batch):
            self._sockets.poller.enable_chunks(self._clients, identity)
        return False

    def address(self, identity: bytes) -> str | None:
        """The IP address of a client; "" for a process of this node, None if it is gone."""
        return self._sockets.address(self._clients, identity)

    def user(self, identity: bytes) -> str:
        """The user to whom a client's CURVE key is mapped, or ""."""
        return self._port.user(identity) if self._port else ""

    def to_raft(self, message: Message) -> None:
        self._sockets.send_local(self._raft, message)

    def to_watch(self, message: Message) -> None:
        self._sockets.send_local(self._watch, message, self._watch_identity)

    def set_visible_revision(self, revision: int) -> None:
        self._visible.set(revision)

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        """Returns False if the client's queue is full, None if the client is gone."""
        accepted = self._sockets.reply(self._clients, identity, frame)
        if accepted:
            self._meter.sent(identity, frame, _now())
            self._metrics.sent_bytes.add(len(frame))
        elif accepted is None:
            self._metrics.responses_dropped.add(_count_records(frame))
            self._meter.undeliverable(identity, _now())
        return accepted

    def queued_bytes(self, identity: bytes) -> int:
        return self._sockets.poller.queued_bytes(self._clients, identity)

    def disconnect(self, identity: bytes) -> None:
        self._sockets.poller.disconnect(self._clients, identity)

    def pause_input(self, identity: bytes, paused: bool) -> None:
        self._sockets.poller.pause(self._clients, identity, paused)


class WatchLink:
    """Links the watch process to watch streams, subscribers of broadcasts, and this node's apply process."""

    def __init__(self, context: Context, node: NodeConfig, metrics: WatchMetrics) -> None:
        urls = [node.listen_watch, f"ipc://{node.ipc('streams')}"]
        self._ticker = Ticker(node.heartbeat_ms / 1000)
        self._sockets = own = Sockets(self._ticker)
        self._keys = keys = ClientKeys(node.curve) if node.curve else None
        self._broadcast_key = curve = keys.own.current if keys else None
        self._clients = own.add(sockets.client_listener(urls, sockets.WATCH_MAX, curve=curve))
        self._port = own.guard(self._clients, keys, exposure.advice(node)) if keys else None
        self._adopter = passing.Adopter(own.poller, self._clients, node.ipc("passing"), own.wake_on)
        self._header = pb.ResponseHeader(cluster_id=node.cluster_id, member_id=node.member_id)
        self._subscriber_keys = SubscriberKeys(context, keys, metrics) if keys else None
        if self._subscriber_keys:
            own.wake_on(self._subscriber_keys.fd, True)
        self._broadcaster = broadcaster = sockets.broadcaster(context, node.listen_broadcast, curve)
        self._broadcast = own.add(broadcaster)
        self._limit = SubscriberLimit(
            broadcaster, sockets.connection_limit(sockets.SUBSCRIBERS_MAX), metrics.refused_connections
        )
        own.wake_on(self._limit.fd, True)
        self._subscribers = Subscribers(broadcaster, metrics.refused_subscriptions, self._limit.granted)
        self._apply = own.add(sockets.local_dealer(node.ipc("watch")))
        self._visible = VisibleRevision(node.run_dir)
        self._received_bytes = 0  # from apply, in this turn
        self._meter = CallMeter(native_calls.open_rows(metrics.path), native_calls.BOUNDS_SECONDS, self.address)
        self._refusals = sockets.Refusals(metrics.refused_connections)

    def wait(self, *, unused: bool, busy: bool = False) -> None:
        """Wait until a message arrives or the next tick is due. While the process is `unused`, ticks are rare. While
        it is `busy`, only poll."""
        if unused and not busy:
            self._sockets.wait_beyond_ticks(UNUSED_TICK_MS)
        else:
            self._sockets.wait(idle=not busy)

    def pause(self, seconds: float) -> None:
        """Pause for this time. A message from a client ends the pause. There is no pause if apply has filled its
        socket, because its further messages are blocked until this process reads."""
        if self._received_bytes < PIPE_BYTES:
            self._sockets.wait_for((self._clients, self._broadcast), int(seconds * 1000))

    def receive(self, topics: Container[bytes]) -> Iterator[Tick | ClientFrame | Subscription | Exposed | Message]:
        """`topics`: those to which clients can subscribe."""
        failed = self._limit.tick() if self._sockets.woken_by(self._limit.fd) else 0  # before subscriptions are read
        if self._sockets.readable(self._broadcast):  # before events, because none must go to an exposed topic
            yield from self._subscribers.read(topics)
        self._received_bytes = 0
        apply_ticked = False
        for frames in self._sockets.receive(self._apply):
            self._received_bytes += sum(len(frame) for frame in frames)
            message = message_of(frames, 0)
            apply_ticked |= isinstance(message, Progress)
            yield message
        for client in self._sockets.receive_clients(self._clients):
            self._meter.received(client.identity, client.frame, _now())
            yield client
        if self._sockets.woken_by(self._adopter.fd):
            self._adopt()
        if self._subscriber_keys:
            self._subscriber_keys.tick(failed)
        if self._ticker.follow() if apply_ticked else self._ticker.due():
            self._sockets.report_refusals(self._clients, "port for watches", self._refusals)
            self._adopter.tick()
            self._meter.tick(_now())
            if self._port:
                self._port.tick()
                self._rekey_broadcasts()
            yield Tick()

    def _rekey_broadcasts(self) -> None:
        """Follow the cluster's current key. Subscribers return to their streams, and subscribe again."""
        if self._keys is None or self._keys.own.current == self._broadcast_key:
            return
        try:
            sockets.rekey_broadcaster(self._broadcaster, self._keys.own.current)
        except OSError as error:  # the next tick tries again
            self._refusals.log_reason(f"port for broadcasts: cannot change its key: {error.strerror}")
            return
        self._broadcast_key = self._keys.own.current
        self._limit.forget_all()

    def _adopt(self) -> None:
        """Take connections from the request port, and respond to their Hellos. The process sees only what follows."""
        for identity, hello in self._adopter.take():
            self._meter.received(identity, hello, _now())
            if asks_for_chunks(hello):
                self.enable_chunks(identity)
            self.send(identity, passing.acceptance(hello, self._header))  # its queue has no message yet

    def user(self, identity: bytes) -> str:
        """The user to whom a client's CURVE key is mapped, or ""."""
        return self._port.user(identity) if self._port else ""

    def address(self, identity: bytes) -> str | None:
        """See ApplyLink.address."""
        return self._sockets.address(self._clients, identity)

    def to_apply(self, message: Message) -> None:
        self._sockets.send_local(self._apply, message)

    def visible_revision(self) -> int:
        return self._visible.get()

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        """Returns False if the client's queue is full, None if the client is gone."""
        accepted = self._sockets.reply(self._clients, identity, frame)
        if accepted:
            self._meter.sent(identity, frame, _now())
        return accepted

    def queued_bytes(self, identity: bytes) -> int:
        return self._sockets.poller.queued_bytes(self._clients, identity)

    def disconnect(self, identity: bytes) -> None:
        self._sockets.poller.disconnect(self._clients, identity)

    def pause_input(self, identity: bytes, paused: bool) -> None:
        self._sockets.poller.pause(self._clients, identity, paused)

    def enable_chunks(self, identity: bytes) -> None:
        """From now on, send large batches to this client in chunks."""
        self._sockets.poller.enable_chunks(self._clients, identity)

    def publish(self, frame: bytes) -> None:
        self._sockets.send(self._broadcast, frame)
