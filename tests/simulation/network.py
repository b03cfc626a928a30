"""The network between raft processes. It loses, delays, duplicates, reorders and holds back frames.

    send ──▶ blocked? lost? ──▶ [clogged: waits here] ──▶ delay ──▶ deliver (perhaps twice)

A real ZeroMQ connection keeps the order and never duplicates, so the core is tested harder than necessary. Only
messages that forward or refuse a proposal are never duplicated, because the core relies on this
(cluster.raft.core.Ready). Each direction has its own state, so a partition may be one-way.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from cluster.ipc.peer_protocol import HEAD, RAFT_WITH_SESSIONS, VERSION
from cluster.raft.message import MessageType, decode
from tests.simulation.connections import Connections
from tests.simulation.pipes import parted
from tests.simulation.world import MILLISECOND, World

_ONCE = (MessageType.PROPOSE, MessageType.PROPOSE_REPLY)


def raft_type(frame: bytes) -> MessageType | None:
    """The type of the core's message in a frame. None for other frames."""
    if len(frame) < HEAD.size or HEAD.unpack_from(frame)[:2] != (VERSION, RAFT_WITH_SESSIONS):
        return None
    head, body = parted(frame)
    return decode(head[HEAD.size :], body).type


@dataclass(slots=True)
class Conditions:
    """Loss, duplicates, order and delay, the same for all pairs of members."""

    loss: float = 0.0
    twice: float = 0.0
    reorder: bool = False
    delay_min: int = MILLISECOND // 5
    delay_max: int = MILLISECOND


class Network:
    """`deliver(to, sender, frame)` is called for each frame that arrives."""

    def __init__(self, world: World, deliver: Callable[[int, int, bytes], None]) -> None:
        self.world, self.deliver = world, deliver
        self.usual_conditions = Conditions()
        """The conditions when no fault changes them."""
        self.conditions = self.usual_conditions
        self.blocked: set[tuple[int, int]] = set()
        self.connections = Connections(world, self.blocked)
        self.clogged: dict[tuple[int, int], list[bytes]] = {}
        self._last: dict[tuple[int, int], int] = {}

    def send(self, sender: int, to: int, frame: bytes) -> None:
        world, conditions = self.world, self.conditions
        if (
            (sender, to) in self.blocked
            or (sender, to) in self.connections.interrupted
            or world.happens(conditions.loss)
        ):
            return
        waiting = self.clogged.get((sender, to))
        if waiting is not None:
            waiting.append(frame)
            return
        self._carry(sender, to, frame)
        if world.happens(conditions.twice) and raft_type(frame) not in _ONCE:
            self._carry(sender, to, frame)

    def _carry(self, sender: int, to: int, frame: bytes) -> None:
        world, conditions = self.world, self.conditions
        arrival = world.now + world.between(conditions.delay_min, conditions.delay_max)
        if not conditions.reorder:
            arrival = self._last[sender, to] = max(arrival, self._last.get((sender, to), 0))
        world.after(arrival - world.now, lambda: self._arrive(sender, to, frame))

    def _arrive(self, sender: int, to: int, frame: bytes) -> None:
        if (sender, to) not in self.blocked:
            self.deliver(to, sender, frame)

    # ---- faults

    def clog(self, sender: int, to: int) -> None:
        """Hold back all frames from now on, like a connection that is open but stalled."""
        self.clogged.setdefault((sender, to), [])

    def unclog(self, sender: int, to: int) -> None:
        for frame in self.clogged.pop((sender, to), []):
            self._carry(sender, to, frame)

    def heal(self) -> None:
        self.usual_conditions = self.conditions = Conditions()
        self.blocked.clear()
        self.connections.proxies.clear()
        for sender, to in list(self.clogged):
            self.unclog(sender, to)
