"""The watch process's I/O with clients, subscribers and apply, over ZeroMQ (cluster/ipc/transport.py).

A *subscriber* is a client that gets its events by broadcast, under a secret *topic* (cluster/watch/broadcast.py). A
topic is *exposed* if an unauthorized subscriber may receive it.
"""

from __future__ import annotations

import time
from collections.abc import Container, Iterator
from typing import Final

import zmq

from cluster.config import exposure
from cluster.config.node import NodeConfig
from cluster.ipc import passing, sockets
from cluster.ipc.client_keys import ClientKeys, SubscriberKeys
from cluster.ipc.message_types import Message, Progress, Status, Tick
from cluster.ipc.shared_status import SharedStatus
from cluster.ipc.shared_timeline import SharedTimeline
from cluster.ipc.subscriber_limit import SubscriberLimit
from cluster.ipc.subscribers import Exposed, Subscribers, Subscription
from cluster.ipc.transport import ClientFrame, Sockets, Ticker, asks_for_chunks, begins_with_hello, message_of
from cluster.ipc.visible_revision import VisibleRevision
from cluster.runtime import native_calls
from cluster.runtime.metrics import WatchMetrics
from kvorum import etcd_pb2 as pb
from native.call_meter import CallMeter

Context = zmq.Context[zmq.Socket[bytes]]
_now: Final = time.monotonic
PIPE_BYTES = 128 << 10
"""The bytes received from apply in one turn of the event loop at which this process assumes that apply has filled the
socket.

It then does not pause. The value is below the buffer of a local socket (on Linux 208 KiB, including overhead).
"""
UNUSED_TICK_MS: Final = 300
"""The tick interval while the process has no watchers.

It must be short: a process whose loop has not run for a third of systemd's WatchdogSec counts as hung.
"""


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
        self._shared_status = SharedStatus(node.run_dir)
        self._timeline = SharedTimeline(node.run_dir)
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
        """Yield the input that has arrived, and then a Tick if one is due. Clients can subscribe only to `topics`."""
        # Count the subscribers' new connections, and get the number of their failed handshakes.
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
            if begins_with_hello(client.frame) and passing.asks_for_watches(client.frame):
                self._greet(client.identity, client.frame)
            else:
                yield client
        if self._sockets.woken_by(self._adopter.fd):
            self._adopt()
        if self._subscriber_keys and (failed or self._sockets.woken_by(self._subscriber_keys.fd)):
            self._subscriber_keys.tick(failed)
        # Apply sends Progress at each of its ticks. This process ticks with it, and without one by its own clock.
        if self._ticker.follow() if apply_ticked else self._ticker.due():
            self._sockets.report_refusals(self._clients, "port for watches", self._refusals)
            self._adopter.tick()
            self._shared_status.count_watch_tick()
            self._meter.tick(_now())
            if self._port:
                self._port.tick()
                self._rekey_broadcasts()
            yield Tick()

    def _rekey_broadcasts(self) -> None:
        """Switch the broadcast port to the cluster's current CURVE key, if that has changed.

        Subscribers return to their streams, and subscribe again.
        """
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
        """Take over the connections that apply has accepted on its port and passed on, because they are for watches.

        Each client's first message, its Hello, is acknowledged here. `receive` yields only the later ones.
        """
        for identity, hello in self._adopter.take():
            self._meter.received(identity, hello, _now())
            self._greet(identity, hello)

    def _greet(self, identity: bytes, hello: bytes) -> None:
        """Respond to a Hello that asks for watches, from which the client learns whether this is its cluster."""
        if asks_for_chunks(hello):
            self.enable_chunks(identity)
        if self.send(identity, passing.acceptance(hello, self._header, self._timeline.get())) is False:
            self.disconnect(identity)  # it does not read its responses

    def user(self, identity: bytes) -> str:
        """The user to whom a client's CURVE key is mapped, or ""."""
        return self._port.user(identity) if self._port else ""

    def address(self, identity: bytes) -> str | None:
        """The IP address of a client; "" for a process of this node, None if the client is gone."""
        return self._sockets.address(self._clients, identity)

    def to_apply(self, message: Message) -> None:
        self._sockets.send_local(self._apply, message)

    def reports(self) -> tuple[Status, int]:
        return self._shared_status.status(), self._shared_status.apply_trouble()

    def visible_revision(self) -> int:
        return self._visible.get()

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        """Send a frame to a client. Returns True if it was accepted, False if the client's queue is full, and None if
        the client is gone."""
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
