"""The apply process's I/O with clients, raft and watch, over ZeroMQ (cluster/ipc/transport.py)."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from cluster.config import exposure
from cluster.config.node import NodeConfig
from cluster.ipc import passing, sockets
from cluster.ipc.client_keys import ClientKeys
from cluster.ipc.message_types import Message, Status, Tick
from cluster.ipc.shared_status import SharedStatus
from cluster.ipc.transport import RETRY_MS, ClientFrame, Sockets, Ticker, asks_for_chunks, begins_with_hello, message_of
from cluster.ipc.visible_revision import VisibleRevision
from cluster.runtime import native_calls
from cluster.runtime.loaded_files import Publisher
from cluster.runtime.metrics import ApplyMetrics
from kvorum import wire
from native.call_meter import CallMeter
from native.call_tracker import CallTracker
from storage.state.requests import Limits

_now: Final = time.monotonic
WATCH_BACKLOG_BYTES = 512 << 10


def _count_records(batch: bytes) -> int:
    at = 0
    count = 0
    while at < len(batch):
        at = at + wire.HEADER.size + wire.HEADER.unpack_from(batch, at)[0]
        count = count + 1
    return count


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
        self._from_watch: list[list[bytes]] = []  # messages that arrived during _flush_to_watch
        self._sent_to_watch = False  # messages for the watch process may still be queued
        self._watch_reads = False  # the watch process has sent a message since it last failed to read
        self._passer = passing.Passer(own.poller, self._clients, node.ipc("passing"))
        self._visible = VisibleRevision(node.run_dir)
        self._shared_status = SharedStatus(node.run_dir)
        self._refusals = sockets.Refusals(metrics.refused_connections)
        logged = [int(method) for method, definition in wire.DEFINITIONS.items() if not definition.slow]
        self.tracker = CallTracker(node.warning_request_ms / 1000, logged, self.user)
        rows = native_calls.open_rows(metrics.path)
        self._meter = CallMeter(rows, native_calls.BOUNDS_SECONDS, self.address, self.tracker)
        self.wake_on = own.wake_on

    def wait(self, *, idle: bool, retry: bool) -> None:
        """Wait until a message arrives or the next tick is due, and with `retry` at most RETRY_MS.

        Unless the process is `idle`, only poll the sockets. In either case, first let the watch process catch up if
        much is queued for it.
        """
        if self._watch_reads and self._sent_to_watch:
            self._flush_to_watch()
        self._sockets.wait(idle=idle and not self._from_watch, ms_max=RETRY_MS if retry else 1 << 30)

    def _flush_to_watch(self) -> None:
        """Block until at most WATCH_BACKLOG_BYTES are queued for the watch process, or it stops reading.

        A socket holds about 200 KiB, and is refilled only between turns of the event loop. A busy apply process writes
        more than that in a turn, so without this wait watchers would fall ever further behind.
        """
        poller = self._sockets.poller
        queued = poller.queued_bytes(self._watch, self._watch_identity)
        self._sent_to_watch = queued > 0
        while queued > WATCH_BACKLOG_BYTES and self._watch_reads:
            arrived = self._sockets.serve(self._watch, RETRY_MS)
            self._from_watch += arrived
            before = queued
            queued = poller.queued_bytes(self._watch, self._watch_identity)
            self._watch_reads = queued < before or bool(arrived)  # without any progress, stop waiting for that process

    def receive(self) -> Iterator[Tick | ClientFrame | Message]:
        """Yield the messages from raft, those from watch, the clients' frames, and last a Tick if one is due."""
        raft_ticked = False
        for frames in self._sockets.receive(self._raft):
            message = message_of(frames, 0)
            raft_ticked |= isinstance(message, Status)
            yield message
        from_watch = self._from_watch + self._sockets.receive(self._watch)
        self._from_watch = []
        for frames in from_watch:
            self._watch_identity = frames[0]
            self._watch_reads = True
            yield message_of(frames, 1)
        size = 0
        for client in self._sockets.receive_clients(self._clients):
            size += len(client.frame)
            if begins_with_hello(client.frame) and self._takes_hello(client.identity, client.frame):
                continue
            self._meter.received(client.identity, client.frame, _now())
            yield client
        if size:
            self._metrics.received_bytes.add(size)
        # A Status from raft serves as the tick. This process's own timer takes over if raft is silent.
        if self._ticker.follow() if raft_ticked else self._ticker.due():
            self._sockets.report_refusals(self._clients, "port for calls", self._refusals)
            self._passer.tick()
            self._meter.tick(_now())
            if self._port:
                self._port.tick()
            yield Tick()

    def _takes_hello(self, identity: bytes, batch: bytes) -> bool:
        """Act on the options of Hello, a connection's first call: pass the connection to the watch process, or let it
        get large responses in chunks.

        Returns True if that has dealt with the batch, and False if this process must still respond to it.
        """
        # A process of this node has the address "", and its connection is not passed on.
        if passing.asks_for_watches(batch) and self.address(identity):
            if not self._passer.is_ready():  # the watch process cannot take the connection now, so refuse the Hello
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
        self._sent_to_watch = True

    def share_trouble(self, trouble: int) -> None:
        self._shared_status.set_apply_trouble(trouble)

    def set_visible_revision(self, revision: int) -> None:
        self._visible.set(revision)

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        """Send a frame to a client. Returns True if it was accepted, False if the client's queue is full, and None if
        the client is gone."""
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

    def close_to_clients(self) -> None:
        """Close the port for calls and all its connections, so that further calls wait for the next apply process."""
        self._sockets.remove(self._clients)

    def pause_input(self, identity: bytes, paused: bool) -> None:
        self._sockets.poller.pause(self._clients, identity, paused)
