"""Random walks: random events in a small cluster, with checks of Raft's promises after every step.

A seed decides every event: losses, repetitions, delays, crashes, torn writes, cut links, changes of the membership,
released logs, and new and old snapshots. The walk can read the state of the whole cluster, which no member can, and
checks:

    election safety      a term has one leader (Raft paper, figure 3)
    log matching         an index and a term name one entry, with one entry before it
    leader completeness  a new leader has the votes of a majority, and all that was committed in earlier terms
    state machine        all members commit the same entry at an index, and never another one later
    durability           an entry is on the disks of a majority when a member first commits it
    membership           majorities are those of the committed configuration; a member without a vote neither leads nor
                         requests votes
    acknowledgement      no message claims more than what is on its sender's disk; no write counts before it is complete
    reads                a read index, or its bound, covers all that any member had ever committed when the read arrived
    progress             after the end of all faults (`finish`), the members agree, commit and answer reads

The members run the shipped core. To test the walk itself, test_walk.py runs members with a known bug, which it must
find.
"""

from __future__ import annotations

import random
from contextlib import suppress

from cluster.raft.core import (
    Change,
    ChangeKind,
    ChangeRefused,
    ProposalDropped,
    Raft,
    Role,
    SnapshotMetadata,
    TransferRefused,
)
from cluster.raft.log import Log
from cluster.raft.message import Message, MessageType
from storage.log.configuration import Configuration, decode, members
from storage.log.entry import EntryKind
from tests.raft.harness import Cluster, Disk


class Violation(AssertionError):
    """A promise is broken."""


WEIGHTS = {
    "arrive": 40,
    "sync": 15,
    "tick": 14,
    "propose": 8,
    "read": 8,
    "settle": 6,
    "move": 2,
    "crash": 2,
    "part": 2,
    "heal": 2,
    "eligible": 1,
    "change": 2,
    "release": 2,
    "snapshot": 4,
}
IDS = range(1, 7)
"""All possible members. A removed member may come back with its old disk."""


class Walk(Cluster):
    """`habits` replace random choices: nodes, learners, late, twice, lost, offers, or the weight of an event."""

    def __init__(self, seed: int, raft: type[Raft] = Raft, **habits: float) -> None:
        self.dice = random.Random(seed)
        self.leaders: dict[int, int] = {}
        self.entries: dict[tuple[int, int], tuple[int, bytes]] = {}
        self.committed: list[int] = [0]
        """The term of each committed entry, by index; index 0 is the place before the first one."""
        self.committed_in: list[int] = [0]
        """The term in which each entry was committed."""
        self.configurations: dict[int, Configuration] = {}
        """The committed configurations by index, ascending, beginning with the first one of the cluster."""
        self.snapshots: list[SnapshotMetadata] = []
        """Earlier snapshots. These may arrive late and repeatedly."""
        self.changes = 0
        self.restores = 0
        self.ballots: dict[tuple[int, int], int] = {}
        self.asked: dict[int, int] = {}
        self.answered = 0
        self._applied: dict[int, int] = {}
        # Each walk has its own weights. Equal ones would rarely reach states that need many slow disks, or many
        # elections.
        drawn = {thing: weight * self.dice.choice([0.1, 1, 1, 4]) for thing, weight in WEIGHTS.items()}
        drawn |= {chance: self.dice.choice([0, 0.05, 0.4]) for chance in ("late", "twice", "lost")}
        drawn["nodes"] = self.dice.choice([1, 3, 3, 3, 5, 5])
        drawn["learners"] = self.dice.choice([0, 0, 1]) if drawn["nodes"] > 1 else 0
        drawn |= habits
        self.weights = {thing: drawn[thing] for thing in WEIGHTS}
        self.has_offers = bool(drawn.get("offers", seed % 3))
        self.offers_taken = 0
        self.late, self.twice, self.lost = drawn["late"], drawn["twice"], drawn["lost"]
        super().__init__(
            int(drawn["nodes"]),
            learners=int(drawn["learners"]),
            raft=raft,
            rng=lambda id, life: random.Random(f"{seed}/{id}/{life}"),
            memory_bytes_max=self.dice.choice([0, 200, 1 << 20]),
            append_bytes_max=self.dice.choice([1, 100, 1 << 20]),
            inflight_max=self.dice.choice([1, 3, 256]),
            uncommitted_bytes_max=self.dice.choice([100, 1 << 20]),
        )

    def boot(self, id: int, disk: Disk) -> None:
        self.configurations.setdefault(0, self.configuration)
        super().boot(id, disk)
        raft = self.members[id]
        self._applied[id] = raft.commit
        if raft.commit >= len(self.committed):
            raise Violation(f"member {id} restarts with the commit index {raft.commit}, which is too high")
        self.check_terms(raft, 0, raft.commit)

    def walk(self, steps: int) -> None:
        for number in range(steps):
            id = self.dice.choice(self.ids)
            self.step(id, number)
            self.check(id)
            self.trace.clear()

    def step(self, id: int, number: int) -> None:
        dice, raft, disk = self.dice, self.members[id], self.disks[id]
        match dice.choices(list(self.weights), self.weights.values())[0]:
            case "arrive":
                self.arrive()
            case "sync" if disk.pending:
                self.sync(id, dice.randint(1, len(disk.pending)))
            case "tick":
                self.tick(id, dice.choice([1, 2, 12]))
            case "propose":
                for _ in range(dice.randint(1, 3)):
                    try:
                        raft.propose(b"%d/%d" % (number, id), number)
                    except ProposalDropped:
                        break
                self.turn(id)
            case "read":
                self.asked[number] = len(self.committed) - 1
                raft.read_index(number)
                self.turn(id)
            case "move" if raft.role is Role.LEADER:
                with suppress(TransferRefused):
                    raft.transfer_leadership(dice.choice(self.ids))
                self.turn(id)
            case "crash":
                self.crash(id, dice.randint(0, len(disk.pending)))
            case "part":
                side = dice.sample(self.ids, dice.randint(0, len(self.ids)))
                self.cuts = {(a, b) for a in self.ids for b in self.ids if (a in side) != (b in side)}
                if dice.random() < 0.3:
                    self.cuts = {(a, b) for a, b in self.cuts if a in side}  # one way only
            case "heal":
                self.heal()
            case "eligible":
                raft.eligible = dice.random() < 0.8
            case "settle":
                side = dice.sample(self.ids, dice.randint(1, len(self.ids)))
                if dice.random() < 0.5:
                    self.tick(id, 12)
                self.stabilize(side)
                for other in side:
                    self.check(other)
            case "change":
                self.change()
            case "release" if raft.applicable > raft.log.first_index:
                self.release(id, dice.randint(raft.log.first_index, raft.applicable))
            case "snapshot":
                self.snapshot(id)

    def change(self) -> None:
        """Ask every leader for a change of the membership, mostly of one member."""
        dice = self.dice
        kinds = [dice.choice([*ChangeKind, ChangeKind.VOTER]) for _ in range(dice.choice([1, 1, 1, 2, 3]))]
        changes = [Change(kind, dice.choice(IDS)) for kind in kinds]
        for id in self.ids:
            if self.members[id].role is Role.LEADER:
                with suppress(ChangeRefused):
                    self.members[id].change(changes)
                    self.changes += 1
                    for change in changes:
                        if change.id not in self.members:
                            self.join(change.id)
                self.turn(id)

    def snapshot(self, id: int) -> None:
        """Take a snapshot of a member's store and give it to the member that needs it, or give an old one to any
        member."""
        dice = self.dice
        self.snapshots.append(
            self.take_snapshot(id, dice.randint(self.members[id].log.first_index - 1, self.members[id].applicable))
        )
        if self.wanted and dice.random() < 0.7:
            leader, taker, index = self.wanted.pop(dice.randrange(len(self.wanted)))
            self.members[leader].snapshot_ended(taker)
            snapshot = self.take_snapshot(id)
            if snapshot.index < index:
                return
        else:
            taker, snapshot = dice.choice(self.ids), dice.choice(self.snapshots)
        self.restore(taker, snapshot)

    def restore(self, id: int, snapshot: SnapshotMetadata) -> None:
        if snapshot.index and self.members[id].restore(snapshot):
            self.restores += 1
            if self.dice.random() < 0.5:
                self.turn(id)
        self.check(id)

    def arrive(self) -> None:
        """Deliver some messages, mostly the oldest. Some arrive twice, and some are lost."""
        dice = self.dice
        for _ in range(dice.randint(1, 6)):
            if not self.network:
                return
            at = dice.randrange(len(self.network)) if dice.random() < self.late else 0
            m = self.network[at]
            if dice.random() >= self.twice:
                del self.network[at]
            if dice.random() >= self.lost:
                self.members[m.to].step(m)
                if dice.random() < 0.5:
                    self.turn(m.to)
                self.check(m.to)

    def finish(self) -> None:
        """End all faults. The members must agree, accept proposals and answer reads."""
        self.heal()
        for raft in self.members.values():
            raft.eligible = True
        for _ in range(100):
            for id in self.ids:
                self.tick(id)
            self.stabilize()
            for leader, taker, _ in self.wanted:
                self.restore(taker, self.take_snapshot(leader))
                self.members[leader].snapshot_ended(taker)
            self.wanted.clear()
            leaders = [id for id in self.ids if self.members[id].role is Role.LEADER]
            if len(leaders) == 1 and self.settled(leaders[0]):
                break
        else:
            raise Violation("no leader that all follow in ten election timeouts")
        leader = self.members[leaders[0]]
        ids = members(leader.configuration)
        for id in ids:
            self.members[id].propose(b"from %d" % id)
            self.asked[-id] = max(raft.commit for raft in self.members.values())
            self.members[id].read_index(-id)
        self.tick(leader.id)
        self.stabilize()
        if not self.settled(leader.id) or leader.log.last_index != leader.applicable:
            raise Violation(f"no agreement: {[self.terms(id) for id in ids]}")
        answered = [self.reads[id].get(-id) for id in ids]
        if None in answered:
            raise Violation(f"reads of a healthy cluster fail: {answered}")
        for id in ids:
            self.check(id)

    def settled(self, leader: int) -> bool:
        """Whether all members follow this leader, with the same log, and no change is under way."""
        lead = self.members[leader]
        last = (lead.log.last_index, lead.log.last_term, lead.commit, lead.configuration)
        return not (lead.transferee or lead.configuration.outgoing) and all(
            (raft.log.last_index, raft.log.last_term, raft.commit, raft.configuration) == last and raft.leader == leader
            for raft in map(self.members.__getitem__, members(lead.configuration))
        )

    # Checks

    def check(self, id: int) -> None:
        raft, disk, log = self.members[id], self.disks[id], self.members[id].log
        self.check_leader(raft)
        self.check_commits(raft)
        last = log.stable_index
        if log.first_index - 1 == disk.prev[0] and last and self.on_disk(id, last) != log.term(last):
            raise Violation(f"member {id} believes that {last} is on its disk")
        if disk.hard_state.commit > disk.prev[0] + len(disk.entries):
            raise Violation(f"the disk of {id} has a commit index and not the entry")
        since = max((at for at in self.configurations if at <= raft.applicable), default=0)
        if log.first_index - 1 == disk.prev[0] and max(disk.hard_state.commit, disk.prev[0]) < since:
            raise Violation(f"member {id} uses the change {since}, but its disk does not have this commit index")
        for context, index in [*self.reads[id].items(), *raft.delayed_reads()]:
            if index is not None and index < self.asked[context]:
                raise Violation(f"read {context} of {id} at {index}, when {self.asked[context]} was committed")
        self.answered += sum(index is not None for index in self.reads[id].values())
        self.reads[id].clear()

    def on_disk(self, id: int, index: int) -> int | None:
        """The term of an entry on a member's disk. Entries before its log are committed."""
        disk = self.disks[id]
        at = index - disk.prev[0] - 1
        if at < 0:
            return self.committed[index]
        return disk.entries[at].term if at < len(disk.entries) else None

    def check_leader(self, raft: Raft) -> None:
        if raft.role is not Role.LEADER:
            return
        id = raft.id
        if not self.has_vote(raft):
            raise Violation(f"member {id} leads and has no vote")
        if raft.term in self.leaders:
            if self.leaders[raft.term] != id:
                raise Violation(f"two leaders in term {raft.term}")
            return
        self.leaders[raft.term] = id
        electors = {voter for (voter, term), candidate in self.ballots.items() if (term, candidate) == (raft.term, id)}
        if not all(2 * len({id, *electors} & {*half}) > len(half) for half in self.halves(raft.commit)):
            raise Violation(f"member {id} leads by the votes of {electors}")
        # It may have won late, after a later term had already committed entries.
        self.check_terms(raft, 0, sum(term < raft.term for term in self.committed_in) - 1)

    def in_force(self, index: int) -> Configuration:
        """The configuration of the entries committed up to `index`."""
        return next(one for at, one in reversed(self.configurations.items()) if at <= index)

    def halves(self, index: int) -> list[tuple[int, ...]]:
        """The groups of voters at `index`. A decision needs a majority of each."""
        return [half for half in self.in_force(index)[:2] if half]

    def has_vote(self, raft: Raft) -> bool:
        return any(raft.id in half for half in self.halves(min(raft.commit, len(self.committed) - 1)))

    def check_commits(self, raft: Raft) -> None:
        """Check the entries that this member has committed since the last check."""
        log, before, index = raft.log, self._applied[raft.id], raft.commit
        if index < before:
            raise Violation(f"member {raft.id} had committed {before} and goes back to {index}")
        self._applied[raft.id] = index
        self.check_terms(raft, before, min(index, len(self.committed) - 1))
        self.offers_taken += len(self.committed) <= index and raft.leader not in (0, raft.id)
        while len(self.committed) <= index:
            agreed = self.agreed(log, before, index)
            if agreed == before:
                raise Violation(f"member {raft.id} commits {index}; a majority of {self.halves(before)} has {before}")
            for entry in log.slice(len(self.committed), agreed, 1 << 40):
                self.committed.append(entry.term)
                self.committed_in.append(raft.term)
                if entry.kind == EntryKind.CONFIG:
                    self.configurations[entry.index] = decode(entry.data)[0]
            before = agreed

    def check_terms(self, raft: Raft, first: int, last: int) -> None:
        """Check that a member's log has the committed entries from `first` to `last`."""
        for index in range(max(first, raft.log.first_index - 1), last + 1):
            if index > raft.log.last_index or self.committed[index] != raft.log.term(index):
                raise Violation(f"entry {index} is committed as of term {self.committed[index]}, not for {raft.id}")

    def agreed(self, log: Log, before: int, last: int) -> int:
        """The highest index up to `last` that a majority of the configuration at `before` has on disk."""
        for index in range(last, before, -1):
            holders = {id for id in self.ids if self.on_disk(id, index) == log.term(index)}
            if all(2 * len(holders & {*half}) > len(half) for half in self.halves(before)):
                return index
        return before

    def turn(self, id: int) -> None:
        disk = self.disks[id]
        before = len(disk.pending)
        self.check_leader(self.members[id])
        self.check_commits(self.members[id])
        if self.has_offers:
            self.members[id].set_distances({other: 1.0 for other in self.ids if other != id})
        super().turn(id)
        if len(disk.pending) == before:
            return
        log = self.members[id].log
        for entry in disk.pending[-1].entries:
            known = (log.term(entry.index - 1), entry.data)
            if self.entries.setdefault((entry.index, entry.term), known) != known:
                raise Violation(f"{entry.index}@{entry.term} names two entries")

    def _post(self, m: Message) -> None:
        super()._post(m)
        disk = self.disks[m.sender]
        state = disk.hard_state
        if m.type is MessageType.VOTE_REPLY and not m.reject:
            if self.ballots.setdefault((m.sender, m.term), m.to) != m.to:
                raise Violation(f"member {m.sender} votes twice in term {m.term}")
            if (state.term, state.vote) < (m.term, 0) or (state.term == m.term and state.vote != m.to):
                raise Violation(f"member {m.sender} sends a vote that is not on its disk: {state}")
        elif m.type in (MessageType.VOTE, MessageType.PRE_VOTE) and not self.has_vote(self.members[m.sender]):
            raise Violation(f"member {m.sender} requests votes without having one")
        elif m.type is MessageType.VOTE and state.term < m.term:
            raise Violation(f"member {m.sender} requests votes in a term that is not on its disk")
        elif m.type in (MessageType.APPEND_REPLY, MessageType.REPORT) and not m.reject and state.term == m.term:
            last = disk.prev[0] + len(disk.entries)
            if last < m.index:
                raise Violation(f"member {m.sender} acknowledges {m.index} and has {last} on its disk")
