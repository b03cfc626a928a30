"""Grows a cluster from one member, as kubeadm does, and replaces the disk of that founder.

    founder ──▶ add a learner ──▶ start it ──▶ promote it ──▶ ... ──▶ three voters ──▶ wipe the founder ──▶ remove it
                  └─▶ it is down for good, and the next member is added as a voter

The founder's settings name no other member. After a wipe, only the messages of its peers tell it that the cluster
exists. It must listen for them, and must not begin a second history if one arrives. If faults keep all of them away, no
member can detect the loss (cluster/replica/identity/decision.py). The operator then stops the founder before it
serves.
"""

from __future__ import annotations

from collections.abc import Callable

from storage.state.membership import Membership
from tests.simulation.admin import Admin, Change
from tests.simulation.clients import Hub
from tests.simulation.node import ELECTION_TICKS, Node
from tests.simulation.world import SECOND, World


class Growth(Admin):
    """The first of `nodes` is the founder. `check(condition, text)` raises an error if the condition is false."""

    PAUSE_MAX = SECOND

    def __init__(
        self, world: World, hub: Hub, nodes: dict[int, Node], spares: list[int], check: Callable[[bool, str], None]
    ) -> None:
        super().__init__(world, hub, nodes, spares)
        self._check = check
        self._founder = next(iter(nodes.values()))
        self.down = spares[self._rng.choice((0, 0, 1))] if self._rng.random() < 0.5 else 0
        """The spare node that is added as a learner and then stays down; 0: none."""
        self._down_from_start = self._rng.random() < 0.5
        self.wipes = self._rng.random() < 0.7

    def _next(self, now: Membership) -> Change | None:
        voters, learners = now.configuration.voters, now.configuration.learners
        if learners and self.down not in learners:
            return self._promotion(learners[0])
        if self._founder.disk.lost is not None and self._founder.id in voters:
            return self._removal(self._founder.id) if self._founder.refused else None
        if learners and not self.nodes[self.down].refused:
            self.nodes[self.down].stop_for_good()
        if learners and len(voters) > 1 and self._rng.random() < 0.3:
            return self._removal(self.down)
        if self.wipes and self._can_wipe(now):
            self.world.tell(lambda: "-- the founder is wiped")
            self.world.seen["founder wiped"] += 1
            self._founder.lose_disk()
            for actor in self._founder.actors:  # together, so that it could begin before its peers have redialed
                self._founder.start(actor)
            return None
        if not self.spares:
            return None
        self.world.seen["second voter added beside a learner that is down"] += bool(learners) and len(voters) == 1
        id = self.spares[0]
        return self._addition(id, learner=id == self.down or (not learners and self._rng.random() < 0.7))

    def _join(self, node: Node) -> None:
        if node.id != self.down or not self._down_from_start:
            super()._join(node)

    def _can_wipe(self, now: Membership) -> bool:
        """Whether the other voters are a majority, and have taken part."""
        voters = [self.nodes[id] for id in now.configuration.voters]
        return (
            self._founder in voters
            and self.can_lose_a_disk()
            and all(node.disk.lost is None for node in self.nodes.values())
            and all(node.disk.synced.last_index >= now.index for node in voters)
        )

    def raft_turned(self, node: Node) -> None:
        """A wiped founder that raises its term has decided that it founds a new cluster."""
        if node is not self._founder or node.disk.lost is None or not node.term:
            return
        self._check(not node.heard, "the wiped founder begins a second history although its peers have reached it")
        self._check(node.raft.ticks >= ELECTION_TICKS, "the wiped founder begins a second history without listening")
        self.world.seen["wiped founder heard no peer"] += 1
        node.stop_for_good()
