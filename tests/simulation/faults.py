"""Injects faults at random times.

Each run has only some kinds of faults, with their own frequencies ("swarm testing": Groce et al., 2012). If everything
failed all the time, a run would never get far enough to reach interesting states. Every fault ends after a while, and
`heal` ends all of them at once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from cluster.raft.core import Role
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.simulation.clients import Hub
from tests.simulation.connections import Proxy
from tests.simulation.network import Conditions, Network
from tests.simulation.node import Node
from tests.simulation.pipes import TICK, Actor
from tests.simulation.world import MILLISECOND, SECOND, World

FAILPOINTS = {
    "raft": ("raftBeforeSend", "raftBeforeSave", "raftAfterSave", "raftBeforeAcknowledge"),
    "apply": ("applyBeforeCommit", "applyAfterCommit", "applyBeforeSweep"),
    "watch": ("watchBeforeSend",),
}


@dataclass(slots=True)
class FaultPlan:
    """The faults of a run: the mean time between them, their kinds with weights, and the probability that a new leader
    is cut off or killed right after its election."""

    pause_mean: int
    kinds: dict[str, int]
    at_election: float


class Faults:
    """Injects faults from `start` until `heal`."""

    def __init__(
        self,
        world: World,
        network: Network,
        nodes: dict[int, Node],
        hub: Hub,
        fault_plan: FaultPlan,
        revive: Callable[[], None],
        can_lose_a_disk: Callable[[], bool],
    ) -> None:
        self.world, self.network, self.nodes, self.hub, self.fault_plan = world, network, nodes, hub, fault_plan
        self._revive, self._can_lose_a_disk = revive, can_lose_a_disk
        self.ended = False
        self.counts: dict[str, int] = {}
        self._kinds: dict[str, Callable[[], None]] = {
            "kill": self._kill,
            "node": self._node,
            "power": self._power,
            "lost_disk": self._lost_disk,
            "failpoint": self._failpoint,
            "pause": self._pause,
            "split": self._split,
            "isolate": self._isolate,
            "one_way": self._one_way,
            "ring": self._ring,
            "clog": self._clog,
            "bad_network": self._bad_network,
            "slow_disk": self._slow_disk,
            "bad_sync": self._bad_sync,
            "full_disk": self._full_disk,
            "skew": self._skew,
            "cut_clients": self._cut_clients,
            "stale_leader": self._stale_leader,
            "stale_minority": self._stale_minority,
            "depose": self._depose,
            "transfer": self._transfer,
            "late_replies": self._late_replies,
        }

    @staticmethod
    def kinds() -> tuple[str, ...]:
        return (
            "kill", "node", "power", "lost_disk", "failpoint", "pause", "split", "isolate", "one_way", "ring", "clog",
            "bad_network", "slow_disk", "bad_sync", "full_disk", "skew", "cut_clients", "stale_leader", "depose",
            "transfer", "late_replies",
        )  # fmt: skip

    def start(self) -> None:
        self._next()

    def _next(self) -> None:
        if self.fault_plan.kinds:
            self.world.after(int(self.world.rng.expovariate(1 / self.fault_plan.pause_mean)), self._strike)

    def _strike(self) -> None:
        if self.ended:
            return
        kinds = self.fault_plan.kinds
        kind = self.world.rng.choices(list(kinds), list(kinds.values()))[0]
        self.counts[kind] = self.counts.get(kind, 0) + 1
        self.world.tell(lambda: f"-- {kind}")
        self._kinds[kind]()
        self._next()

    def heal(self) -> None:
        """End all faults. There are no more from now on."""
        self.ended = True
        self.network.heal()
        self.hub.cut.clear()
        for node in self.nodes.values():
            node.strike.clear()
            node.disk.breaking = node.disk.full = False
            node.disk.sync_min, node.disk.sync_max = MILLISECOND // 2, 3 * MILLISECOND
            for actor in node.actors:
                actor.tick_us = TICK
                if actor.paused:
                    actor.resume()
        self._revive()

    # ---- which member, and for how long

    def _pick(self) -> Node:
        """A member. Half of the time this is the leader, where faults have the most effect."""
        rng = self.world.rng
        if rng.random() < 0.5:
            for node in self.nodes.values():
                if node.raftd is not None and node.raftd.core.role is Role.LEADER:
                    return node
        return self.nodes[rng.choice(list(self.nodes))]

    def _actor(self, node: Node) -> Actor:
        return self.world.rng.choices(node.actors, (4, 4, 1))[0]

    def _for_a_while(self, low: int, high: int, end: Callable[[], None]) -> None:
        def ended() -> None:
            if not self.ended:
                end()

        self.world.after(self.world.between(low, high), ended)

    # ---- processes

    def _kill(self) -> None:
        node = self._pick()
        node.kill(self._actor(node))

    def _node(self) -> None:
        self._strike_down([self._pick()], power=self.world.happens(0.5))

    def _power(self) -> None:
        self._strike_down(list(self.nodes.values()), power=True)

    def _lost_disk(self) -> None:
        """Cut off one member, so that only the leader and another one hold the newest entries. Then the other one loses
        its disk, and the leader is cut off. This happens to one disk in a run, and only when all members have voted:
        before that, a lost disk looks like a new cluster (cluster/replica/identity/decision.py)."""
        leader = self._leader()
        others = [node for node in self.nodes.values() if node is not leader and not node.refused]
        if len(others) < 2:
            return
        loser, behind = self.world.rng.sample(others, 2)
        self._block(self._between([behind.id]), SECOND)
        nodes = self.nodes.values()

        def lose() -> None:
            if self.ended or loser.refused or not self._can_lose_a_disk():
                return
            if any(node.disk.lost or not (node.refused or node.disk.synced.hard_state.term) for node in nodes):
                return
            loser.lose_disk()
            self._block(self._between([leader.id]), self.world.rng.randint(SECOND, 6 * SECOND))

        self.world.after(SECOND, lose)

    def _strike_down(self, nodes: list[Node], *, power: bool) -> None:
        """Kill whole nodes at once. Half of the time slow down their disks first, so that many writes are under way."""

        def strike() -> None:
            for node in nodes if not self.ended else []:
                if power:
                    node.lose_power()
                for actor in node.actors:
                    node.kill(actor)
                node.disk.sync_min, node.disk.sync_max = MILLISECOND // 2, 3 * MILLISECOND

        if self.world.happens(0.5):
            strike()
            return
        for node in nodes:
            node.disk.sync_min = node.disk.sync_max = SECOND
        self.world.after(self.world.between(50 * MILLISECOND, SECOND), strike)

    def _failpoint(self) -> None:
        node = self._pick()
        rng = self.world.rng
        name = rng.choice([point for points in FAILPOINTS.values() for point in points])
        node.strike[name] = rng.randrange(8)

    def _pause(self) -> None:
        node = self._pick()
        actors = node.actors if self.world.happens(0.3) else (self._actor(node),)
        for actor in actors:
            if actor.alive and not actor.paused:
                self.world.tell(lambda actor=actor: f"{actor.name} is paused")
                actor.pause()
                run = actor.runs

                def resume(actor: Actor = actor, run: int = run) -> None:
                    if actor.runs == run and actor.paused:
                        self.world.tell(lambda: f"{actor.name} goes on")
                        actor.resume()

                self._for_a_while(20 * MILLISECOND, 4 * SECOND, resume)

    # ---- network

    def _block(self, pairs: list[tuple[int, int]], duration: int | None = None) -> None:
        self.network.blocked.update(pairs)
        low, high = (200 * MILLISECOND, 6 * SECOND) if duration is None else (duration, duration)
        self._for_a_while(low, high, lambda: self.network.blocked.difference_update(pairs))

    def _between(self, some: list[int]) -> list[tuple[int, int]]:
        others = [id for id in self.nodes if id not in some]
        return [pair for a in some for b in others for pair in ((a, b), (b, a))]

    def _leader(self) -> Node:
        """The newest leader, or any member if there is none."""
        leaders = [
            (node.raftd.core.term, node.id)
            for node in self.nodes.values()
            if node.raftd is not None and node.raftd.core.role is Role.LEADER
        ]
        return self.nodes[max(leaders)[1]] if leaders else self._pick()

    def _stale_minority(self) -> None:
        """The same as `_stale_leader`, but one follower stays with the leader. Only plans that name it have it."""
        self._stale_leader(self._pick().id)

    def _stale_leader(self, *followers: int) -> None:
        """Cut off a leader with a slow clock. It takes a long time until it steps down."""
        node = self._leader()
        node.raft.tick_us = TICK * self.world.rng.choice((3, 10))

        def right() -> None:
            node.raft.tick_us = TICK

        self._for_a_while(2 * SECOND, 6 * SECOND, right)
        self._block(self._between([node.id, *followers]))

    def _depose(self) -> None:
        """Cut off the leader just long enough for the election of another one. Its log may have uncommitted entries."""
        self._block(self._between([self._leader().id]), self.world.rng.randint(SECOND, 3 * SECOND))

    def _transfer(self) -> None:
        """Move leadership to a random member."""
        self.move_leader(self._leader().id, self.world.rng.choice(list(self.nodes)))

    def move_leader(self, member: int, target: int) -> None:
        request = pb.MoveLeaderRequest(targetID=target)
        frame = wire.encode(Method.MOVE_LEADER, Kind.CALL, 0, 1 << 60, request.SerializeToString())
        self.hub.to_member(member, b"admin", frame)

    def elected(self, node: Node) -> None:
        """Cut off or kill a new leader, which may be the only member with the newest entries."""
        if self.ended or not self.world.happens(self.fault_plan.at_election):
            return
        self.counts["at_election"] = self.counts.get("at_election", 0) + 1
        self.world.tell(lambda: f"-- fault at the election of member {node.id}")
        if self.world.happens(0.7):
            self._block(self._between([node.id]), self.world.rng.randint(300 * MILLISECOND, 3 * SECOND))
        else:
            self.world.after(self.world.between(0, 20 * MILLISECOND), lambda: node.kill(node.raft))

    def _split(self) -> None:
        ids = list(self.nodes)
        self._block(self._between(self.world.rng.sample(ids, self.world.rng.randrange(len(ids)))))

    def _isolate(self) -> None:
        """Cut one member off: silently, or by a proxy that fails."""
        if self.world.happens(0.25):
            self._proxy()
        else:
            self._block(self._between([self._pick().id]))

    def _one_way(self) -> None:
        """Cut one member's links in one direction each, or only one of its links."""
        me, rng = self._pick().id, self.world.rng
        others = [id for id in self.nodes if id != me]
        others = others if rng.random() < 0.6 else others[:1]
        self._block([(me, other) if rng.random() < 0.5 else (other, me) for other in others])

    def _ring(self) -> None:
        """Every member is connected to a majority, but no two to the same one."""
        ids = list(self.nodes)
        count = len(ids)
        far = [
            (a, b)
            for at, a in enumerate(ids)
            for to, b in enumerate(ids)
            if min((at - to) % count, (to - at) % count) > max(1, count // 4)
        ]
        self._block(far or [(ids[0], ids[-1]), (ids[-1], ids[0])])

    def _clog(self) -> None:
        """Hold back the traffic of some members one after the other, and release it in another order (FoundationDB's
        swizzle)."""
        ids, rng, world = list(self.nodes), self.world.rng, self.world
        some = rng.sample(ids, rng.randint(1, len(ids)))
        for at, id in enumerate(some):
            pairs = [pair for pair in self._between([id]) if rng.random() < 0.8]

            def clog(pairs: list[tuple[int, int]] = pairs) -> None:
                if not self.ended:
                    for pair in pairs:
                        self.network.clog(*pair)

            def unclog(pairs: list[tuple[int, int]] = pairs) -> None:
                for pair in pairs:
                    self.network.unclog(*pair)

            begin = at * world.between(10 * MILLISECOND, 300 * MILLISECOND)
            world.after(begin, clog)
            self._for_a_while(begin + 300 * MILLISECOND, begin + 3 * SECOND, unclog)

    def _late_replies(self) -> None:
        """Restart a follower's apply process twice, and hold back the leader's messages from the first restart until
        after the second. The second process then gets the replies to the requests of the first."""
        leader, world = self._leader(), self.world
        node = world.rng.choice([node for node in self.nodes.values() if node is not leader] or [leader])

        def restart() -> None:
            if not self.ended:
                node.kill(node.apply)
                node.start(node.apply)

        self.network.clog(leader.id, node.id)
        restart()
        world.after(world.rng.randint(2 * TICK, 3 * TICK), restart)
        world.after(world.rng.randint(4 * TICK, 8 * TICK), lambda: self.network.unclog(leader.id, node.id))

    def _proxy(self) -> None:
        """A proxy before some or all connections of a member fails. A live leader may then look crashed."""
        world, share = self.world, self.world.rng.choice((0.5, 1.0))
        pairs = [pair for pair in self._between([self._pick().id]) if world.happens(share)]
        self.network.connections.fail(pairs, world.rng.choice(list(Proxy)), world.between(0, 2 * SECOND))

    def _bad_network(self) -> None:
        rng = self.world.rng
        slow = rng.choice((2, 20, 200)) * MILLISECOND
        self.network.conditions = Conditions(
            loss=rng.choice((0.0, 0.02, 0.1, 0.3)),
            twice=rng.choice((0.0, 0.1, 0.5)),
            reorder=rng.random() < 0.6,
            delay_min=rng.choice((100, MILLISECOND, slow // 2)),
            delay_max=slow,
        )
        self._for_a_while(500 * MILLISECOND, 5 * SECOND, self._restore_conditions)

    def _restore_conditions(self) -> None:
        self.network.conditions = self.network.usual_conditions

    def _cut_clients(self) -> None:
        id = self._pick().id
        self.hub.cut.add(id)
        self._for_a_while(100 * MILLISECOND, 3 * SECOND, lambda: self.hub.cut.discard(id))

    # ---- disks and clocks

    def _slow_disk(self) -> None:
        disk = self._pick().disk
        disk.sync_max = self.world.rng.choice((30, 300, 1500)) * MILLISECOND
        disk.sync_min = disk.sync_max // 4

        def fast() -> None:
            disk.sync_min, disk.sync_max = MILLISECOND // 2, 3 * MILLISECOND

        self._for_a_while(500 * MILLISECOND, 5 * SECOND, fast)

    def _bad_sync(self) -> None:
        self._pick().disk.breaking = True

    def _full_disk(self) -> None:
        disk = self._pick().disk
        disk.full = True

        def emptied() -> None:
            disk.full = False

        self._for_a_while(200 * MILLISECOND, 3 * SECOND, emptied)

    def _skew(self) -> None:
        """Make the ticks of one process shorter or longer than those of the others."""
        actor = self._actor(self._pick())
        actor.tick_us = int(TICK * self.world.rng.choice((0.3, 0.7, 1.4, 3.0)))

        def right() -> None:
            actor.tick_us = TICK

        self._for_a_while(SECOND, 8 * SECOND, right)
