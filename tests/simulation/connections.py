"""What raft processes notice of their connections, as cluster/replica/links/raft_link.py reports it.

    open ──reset, or the other process dies──▶ lost ──5, 15, 35 ... ms──▶ an attempt ──▶ open, refused, or no response

Each member dials each other one. A connection that was reset loses frames until it is open again. A machine without
power closes and refuses nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING

from tests.simulation.world import MILLISECOND, World

if TYPE_CHECKING:
    from tests.simulation.node import Node

PAUSE_MIN, PAUSE_MAX = 5 * MILLISECOND, 500 * MILLISECOND
"""Between attempts, as in cluster/ipc/sockets.py."""
Pair = tuple[int, int]


class Proxy(Enum):
    """What a failing proxy does with new connections."""

    REFUSES = auto()
    DROPS = auto()


class Connections:
    """`blocked`: the network's partitions, which pass neither attempts nor their refusals."""

    def __init__(self, world: World, blocked: set[Pair]) -> None:
        self._world, self._blocked = world, blocked
        self.nodes: dict[int, Node] = {}
        self.node_at: Callable[[int], Node] = lambda member: self.nodes[member]
        """The node that runs at a member's URL. It may have another disk (hosts.py)."""
        self.proxies: dict[Pair, Proxy] = {}
        self.interrupted: set[Pair] = set()
        """The connections that were reset and are not open yet."""
        self.reports_reconnections = False
        """Whether both members learn of a new connection. Otherwise only their timers repeat what was lost."""
        self._dialing: set[Pair] = set()

    def reset(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self.interrupted.add(pair)
            self._lose(pair)

    def fail(self, pairs: Iterable[Pair], proxy: Proxy, duration: int) -> None:
        """Reset these connections, and let no new ones through for a while."""
        for pair in pairs:
            self.proxies[pair] = proxy
            self.reset([pair])
            self._world.after(duration, partial(self._repair, pair))

    def died(self, member: int) -> None:
        """The kernel closes the sockets of this member's raft process."""
        for other in self.nodes:
            if other != member:
                self._lose((other, member))

    def _repair(self, pair: Pair) -> None:
        self.proxies.pop(pair, None)

    def _lose(self, pair: Pair) -> None:
        if pair not in self._dialing:
            self._dialing.add(pair)
            self._world.after(self._world.between(50, 2 * MILLISECOND), partial(self._failed, pair, 0, PAUSE_MIN))

    def _failed(self, pair: Pair, refusals: int, pause: int) -> None:
        caller, called = pair
        back = (called, caller)
        if pair not in self._blocked and back not in self._blocked and called in self.nodes[caller].members:
            is_heard = self.nodes[called].raft.alive and back not in self.interrupted
            self._world.seen["port closed while its member is heard"] += bool(refusals and is_heard)
            self.nodes[caller].raft.receive("lost", b"%d" % called, b"%d" % (0 if is_heard else refusals))
        self._dial(pair, pause)

    def _opened(self, pair: Pair) -> None:
        ends = (pair, (pair[1], pair[0]))
        if self.reports_reconnections and self._blocked.isdisjoint(ends):
            for member, other in ends:
                if other in self.nodes[member].members:
                    self.nodes[member].raft.receive("reconnected", b"%d" % other, b"")

    def _dial(self, pair: Pair, pause: int) -> None:
        self._world.after(pause, partial(self._attempt, pair, min(2 * pause, PAUSE_MAX)))

    def _attempt(self, pair: Pair, pause: int) -> None:
        proxy = self.proxies.get(pair)
        if proxy is None and self.node_at(pair[1]).raft.alive:
            self._dialing.discard(pair)
            self.interrupted.discard(pair)
            self._opened(pair)
        elif proxy is Proxy.DROPS:  # a connection that ends in its handshake is not reported
            self._dial(pair, pause)
        else:
            self._failed(pair, 1, pause)
