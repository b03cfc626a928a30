"""Damages stores while other members are down or lost, and checks that the cluster recovers if it still has the data.

    one member falls behind ──▶ a minority goes down ──▶ any number of stores are damaged ──▶ checks ──▶ the next round

The rule is read from the members' state, not from their messages. A damaged store must be replaced if its own log is
whole, or if a running member with an intact store has the entry before that log. A leader is not required. A store that
cannot be replaced must stay, and the cluster must accept writes as long as no store is stalled and a majority needs
no snapshot, which a damaged store cannot give. node.py checks at each replacement that the log continues the new store.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from storage import row_keys
from storage.engine.rocks_errors import StoreDamaged
from tests.simulation.node import Node, Store
from tests.simulation.world import MILLISECOND, SECOND

if TYPE_CHECKING:
    from tests.simulation.run import Run

REPAIR = 60 * SECOND
"""Enough for a chain of repairs, each after the longest pause between two attempts."""
ROWS = (
    (row_keys.LATEST + b"g0", row_keys.LATEST + b"g1"),
    (row_keys.REVISIONS, bytes([row_keys.REVISIONS[0] + 1])),
    (b"\xfe", b"\xff"),
)
"""What can be unreadable: some current keys, the history, or dead rows that only a backup or a snapshot reads."""


class DamageRounds:
    """`expect_writes` checks that each of these members answers a write."""

    def __init__(self, run: Run, expect_writes: Callable[[list[int]], None]) -> None:
        self._run, self._world, self._rng, self._seen = run, run.world, run.world.rng, run.world.seen
        self._nodes, self._expect_writes = list(run.nodes.values()), expect_writes

    def go(self, rounds: int) -> None:
        for left in reversed(range(rounds)):
            self._expect_writes([node.id for node in self._nodes])
            down = self._stop_minority(for_good=not left)
            up = [node for node in self._nodes if node not in down]
            self._damage(up, down)
            self._check(up)
            for node in up:
                self._restore_files(node)
            for node in down:
                node.refused = False
                for actor in node.actors:
                    node.start(actor)

    def _stop_minority(self, *, for_good: bool) -> list[Node]:
        """A member that stays up misses the last entries, so it cannot be elected."""
        rng, most = self._rng, (len(self._nodes) - 1) // 2
        behind, *down = rng.sample(self._nodes, 1 + rng.choice((0, most, most, most)))
        cut = {pair for other in self._nodes for pair in ((behind.id, other.id), (other.id, behind.id))}
        self._run.network.blocked |= cut
        self._run.let(rng.choice((0, 300, 1000, 3000)) * MILLISECOND)
        self._run.network.blocked -= cut
        for node in down:
            if for_good and node is down[0]:
                node.lose_disk()
            node.stop_for_good()
        if rng.random() < 0.6:
            for node in self._nodes:
                node.lose_power()
        return down

    def _damage(self, up: list[Node], down: list[Node]) -> None:
        rng = self._rng
        only_dead_rows = rng.random() < 0.15  # of all stores, which must then stay in use
        victims = up if only_dead_rows else rng.sample(up, rng.choice((1, 1, 1, len(up) - 1, len(up))))
        self._seen["all running stores damaged"] += len(victims) == len(up)
        self._seen["damage while a member is down"] += bool(down)
        self._seen["damage while a member is lost"] += any(node.disk.lost for node in down)
        for node in victims:
            self._world.tell(lambda node=node: f"-- the store of member {node.id} is damaged")
            if only_dead_rows:
                node.engine.unreadable = ROWS[-1]
            elif rng.random() < 0.4:
                node.kill(node.apply)
                node.kept, node.engine = node.engine, Store()
            else:
                node.engine.unreadable = rng.choice(ROWS)

    def _check(self, up: list[Node]) -> None:
        run = self._run
        run.let(3 * SECOND)
        for node in up:
            if node.engine.unreadable:
                node.report(StoreDamaged("a backup has failed"))
        deadline = self._world.now + REPAIR
        while waiting := [node.id for node in up if not _is_running(node) or self._is_repairable(node, up)]:
            run.safety.check(self._world.now < deadline, f"the stores of {waiting} are not repaired")
            run.let(SECOND // 2)
        damaged = [node for node in up if node.is_damaged]
        if not damaged:
            self._expect_writes([node.id for node in up])
            return
        self._seen["damaged store kept"] += 1
        run.let(3 * SECOND)
        if not run.leader or not all(node.engine.unreadable in (None, ROWS[-1]) and node.kept is None for node in up):
            return
        if not run.leader.is_damaged or 2 * sum(_continues(run.leader, node) for node in up) > len(self._nodes):
            self._seen["writes on damaged stores"] += 1
            self._expect_writes([run.leader.id])

    def _is_repairable(self, node: Node, up: list[Node]) -> bool:
        assert node.raftd is not None
        log = node.raftd.core.log
        start = log.first_index - 1
        return node.is_damaged and (not start or any(_holds(other, start, log.term(start)) for other in up))

    def _restore_files(self, node: Node) -> None:
        """As an operator with a copy of the damaged file does, so that the run can continue."""
        if node.is_damaged:
            node.kill(node.apply)
            node.engine, node.kept = node.kept or node.engine, None
            node.engine.unreadable, node.engine.report = None, ""


def _is_running(node: Node) -> bool:
    return node.raftd is not None and node.applyd is not None


def _continues(leader: Node, node: Node) -> bool:
    """Whether the leader's log can bring this member up to date."""
    assert leader.raftd is not None
    assert node.raftd is not None
    log, own = leader.raftd.core.log, node.raftd.core.log
    start = log.first_index - 1
    return own.first_index > start or own.matches(start, log.term(start))


def _holds(node: Node, index: int, term: int) -> bool:
    """Whether this member's store is intact, and has this committed entry or can apply it from its own log."""
    if node.is_damaged or node.raftd is None or node.applyd is None:
        return False
    return node.applyd.keyspace.applied[0] >= index or node.raftd.core.log.matches(index, term)
