"""The gateway's I/O with the edge, apply and watch.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from cluster.config.node import NodeConfig
from cluster.ipc import sockets
from cluster.ipc.message_types import Status, Tick
from cluster.ipc.shared_status import SharedStatus
from cluster.ipc.transport import Sockets, Ticker
from cluster.runtime import crash_loops
from native.edge import Edge
from native.relay import Relay

JOINED_FRAME_BYTES: Final = 1 << 20
"""The total size up to which the frames that have arrived from the watch process are joined into one.

Their events then reach each client in fewer socket writes.
"""


class ResponseFrame(NamedTuple):
    """A batch of responses from apply."""

    frame: bytes


class WatchFrame(NamedTuple):
    """A batch of messages for watch streams, from watch."""

    frame: bytes


class Disconnected(NamedTuple):
    """Notice that the connection to "apply" or "watch" has broken, because that process exited or was restarted."""

    process: str


class GatewayLink:
    """Links the gateway to the edge and, as a client, to this node's apply and watch processes.

    While fewer than `hold_calls_min` calls are in flight, C code (the *relay*) forwards them to apply at once. From
    that number on, they go through Python, to be batched (cluster/gateway/batcher.py).
    """

    def __init__(self, node: NodeConfig, front: Edge, hold_calls_min: int) -> None:
        self._ticker = Ticker(node.heartbeat_ms / 1000)
        self._sockets = own = Sockets(self._ticker)
        self._node = node
        self._front = front
        self._hold_calls_min = hold_calls_min
        self._shared_status = SharedStatus(node.run_dir)
        self._edge = own.add(front.fileno())
        self._apply = self._connect("calls")
        self._watch = self._connect("streams")
        self._relay = self._new_relay()

    def _connect(self, name: str) -> int:
        return self._sockets.add(sockets.gateway_dealer(self._node.ipc(name)))

    def _new_relay(self) -> Relay:
        return Relay(self._front, self._sockets.poller, self._edge, self._apply, self._watch, self._hold_calls_min)

    def reconnect(self, process: str) -> None:
        """Replace the connection to "apply" or "watch", so that the process drops this gateway's streams. Unsent frames
        are lost. Call it only after `receive` has yielded everything."""
        if process == "apply":
            self._sockets.remove(self._apply)
            self._apply = self._connect("calls")
        else:
            self._sockets.remove(self._watch)
            self._watch = self._connect("streams")
        self._relay = self._new_relay()

    def wait(self, *, ms_max: int, relayed: bool, deferred_ticks: int = 0) -> int:
        """Wait until a message arrives, the edge has events, the next tick is due, or `ms_max` have passed. With
        `relayed`, calls that need no handling in Python, and their responses, are forwarded in C without ending the
        wait (native/src/edge/relay.h).
        Returns the number of calls that were forwarded to apply.

        deferred_ticks: the number of ticks that do not end the wait. `receive` yields them afterwards, so none is lost.
        """
        self._ticker.deferred = deferred_ticks
        if not relayed:
            self._sockets.wait(idle=True, ms_max=ms_max)
            return 0
        self._sockets.wait(idle=True, ms_max=ms_max, wait=self._relay.wait)
        return self._relay.newly_forwarded()

    def receive(self) -> Iterator[Tick | ResponseFrame | WatchFrame | Disconnected]:
        """Yield the ticks, frames and disconnections that have arrived.

        Frames from watch come before those from apply. So even if the gateway is behind, a write's events are not
        delayed by the responses to later writes.
        """
        for _ in range(self._ticker.overdue()):
            yield Tick()
        # The frames that the relay has read but not forwarded come before those still in the sockets.
        responses = self._relay.pending_frames(self._apply)
        events = self._relay.pending_frames(self._watch)
        # After a disconnect, all remaining frames are yielded before it is reported.
        apply_lost = self._sockets.disconnected(self._apply)
        watch_lost = self._sockets.disconnected(self._watch)
        events += [frame for (frame,) in self._take(self._watch, everything=watch_lost)]
        if len(events) > 1 and sum([len(frame) for frame in events]) <= JOINED_FRAME_BYTES:
            events = [b"".join(events)]
        for frame in events:
            yield WatchFrame(frame)
        for frame in responses:
            yield ResponseFrame(frame)
        for (frame,) in self._take(self._apply, everything=apply_lost):
            yield ResponseFrame(frame)
        if apply_lost:
            yield Disconnected("apply")
        if watch_lost:
            yield Disconnected("watch")
        if self._ticker.due():
            yield Tick()

    def _take(self, socket: int, *, everything: bool) -> list[list[bytes]]:
        """Receive waiting frames from `socket`.

        Unless `everything` is set, this takes half a megabyte or a single larger frame, so that a turn of the event
        loop ends however fast they arrive.
        """
        if everything:
            return self._sockets.receive(socket)
        return self._sockets.poller.take(socket)[0] if self._sockets.readable(socket) else []

    def reports(self) -> tuple[Status, int]:
        return self._shared_status.status(), self._shared_status.apply_trouble()

    def watch_ticks(self) -> int:
        return self._shared_status.watch_ticks()

    def crashing(self) -> list[str]:
        return crash_loops.read(self._node.run_dir)

    def to_apply(self, frame: bytes) -> bool:
        return self._sockets.send(self._apply, frame)

    def to_watch(self, frame: bytes) -> bool:
        return self._sockets.send(self._watch, frame)
