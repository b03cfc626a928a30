"""Checks after every turn, whatever faults there are: Raft's five properties (paper, figure 3), and those of the store.

    election safety      at most one leader in a term; at most one vote of a member in a term, also after restarts
    log matching         index and term identify one entry and all entries before it; checked when entries are written
    leader completeness  a leader's log holds every entry that was committed in an earlier term
    commitment           an index is committed once, with one content, and then a majority has it on synced disk
    state machine        every store applies the committed entries in order, none twice; at one index all stores have
                         the same state; the events of a revision are the same at every member and every time
    leases               every store holds the leases that the log says (lease_model.py)
    readers              every state of a store shows exactly the committed events (store_checks.py)
    headers              the revision and the term in a member's responses never fall (headers.py)
    sessions             every attempt of a write gets its first result (session_checks.py)
    acknowledgement      votes and append replies never claim more than what is on the sender's disk

The checks can read all disks at once, which no member can. They remember earlier states, so that a member that forgets
something is found as soon as it contradicts itself. A violation is an AssertionError with the simulated time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import groupby
from zlib import crc32

from cluster.raft import message as peer
from cluster.raft.core import Role
from cluster.raft.message import MessageType
from cluster.raft.quorum import VoteResult, Voters
from kvorum import etcd_pb2 as pb
from storage import row_keys
from storage.keyspace import Change, WriteTxn
from storage.log.configuration import Configuration
from storage.log.entry import Entry
from storage.state import journal, times
from tests.simulation.disk import Platter
from tests.simulation.headers import Headers
from tests.simulation.lease_model import LeaseModel
from tests.simulation.node import Node, Observer
from tests.simulation.session_checks import Results
from tests.simulation.store_checks import StoreChecks, unfinished
from tests.simulation.world import World

_COMPARED = (
    (row_keys.LATEST, row_keys.LATEST_END),
    (b"l", row_keys.STATE),  # leases, and what there is beside the data; sizes depend on the sweep
    (row_keys.SWEEP + b"\0", b"n"),
    (row_keys.SESSIONS, row_keys.SESSIONS_END),
    (journal.row_key(0), journal.ROWS_END),
    (times.ROWS, times.ROWS_END),
)


class Violation(AssertionError):
    """A property does not hold."""


class Safety(Observer):
    def __init__(self, world: World) -> None:
        self.world = world
        self.nodes: dict[int, Node] = {}
        self.lease_model = LeaseModel(world, self.check)
        self.stores = StoreChecks(world, self.check, self.events_of)
        self.headers = Headers(world, self.check)
        self.results = Results(world, self.check)
        self.leaders: dict[int, int] = {}
        self._votes: dict[tuple[int, int], int] = {}
        self._known: dict[tuple[int, int], tuple[int, int]] = {}  # (index, term) -> (term before, content)
        self.committed: list[tuple[int, int]] = [(0, 0)]  # by index: (term, content)
        self._commits: dict[int, int] = {}  # by member: how far its commit index was looked at
        self._roles: dict[int, tuple[Role, int]] = {}
        self._applied: dict[int, int] = {}
        self._states: dict[int, tuple[int, int]] = {}  # by applied index: revision, compacted
        self._digests: dict[int, int] = {}  # by applied index: all keys
        self.truth: dict[int, list[bytes]] = {}  # by revision: encoded events
        self._parsed: dict[int, list[pb.Event]] = {}
        self._reported: dict[int, int] = {}  # by member: newest revision whose events it has reported
        self._fed = 0
        self._batches: set[bytes] = set()
        self._versions: dict[bytes, tuple[list[int], list[pb.KeyValue | None]]] = {}
        self._parsed_to = 1
        self.compacted = -1
        """The newest compaction point of any store."""
        self.elections = 0
        self.on_election: Callable[[Node], None] = lambda node: None
        self.on_open: Callable[[Node], None] = lambda node: None
        self.on_raft_turn: Callable[[Node], None] = lambda node: None

    def check(self, holds: bool, what: str) -> None:
        if not holds:
            raise Violation(f"at {self.world.now / 1e6:.6f} s: {what}")

    # ---- raft

    def sent(self, node: Node, message: peer.Message) -> None:
        """Check a message that a member sends. It must not claim more than what is on the sender's disk."""
        kind = message.type
        if kind is MessageType.APPEND or kind is MessageType.HEARTBEAT:
            self._leads(node, message.term)
        elif kind in (MessageType.APPEND_REPLY, MessageType.REPORT, MessageType.OFFER) and not message.reject:
            self._acknowledges(node, message)
        elif kind is MessageType.VOTE or (kind is MessageType.VOTE_REPLY and not message.reject):
            self._votes_for(node, message.to if kind is MessageType.VOTE_REPLY else node.id, message)

    def _acknowledges(self, node: Node, message: peer.Message) -> None:
        index, disk = message.index, node.disk.synced
        self.check(index <= disk.last_index, f"{message}, but on its sender's disk the log ends at {disk.last_index}")
        leader = self.nodes[message.to].raftd
        if leader is not None and leader.core.role is Role.LEADER and leader.core.term == message.term:
            log = leader.core.log
            if log.first_index <= index <= log.last_index:
                held = self._durable(node, index)
                self.check(held == log.term(index), f"{message}, but on its sender's disk that entry is of term {held}")

    def _votes_for(self, node: Node, candidate: int, message: peer.Message) -> None:
        state = node.disk.synced.hard_state
        self.check(state.term >= message.term, f"{message}, but its sender's disk says {state}")
        if state.term == message.term:
            self.check(state.vote == candidate, f"{message}, but its sender's disk says {state}")
        before = self._votes.setdefault((node.id, message.term), candidate)
        self.check(before == candidate, f"{message}, but in that term its sender has voted for {before}")

    def raft_turned(self, node: Node) -> None:
        assert node.raftd is not None
        core = node.raftd.core
        role = (core.role, core.term)
        if role != self._roles.get(node.id):
            self._roles[node.id] = role
            self.world.tell(lambda: f"raft {node.id} is {core.role.name} in term {core.term}")
            if core.role is Role.LEADER:
                self._elected(node)
        if core.commit > self._commits.get(node.id, 0):
            self._advanced(node)
        self.on_raft_turn(node)

    def _elected(self, node: Node) -> None:
        assert node.raftd is not None
        core = node.raftd.core
        self._leads(node, core.term)
        self.elections += 1
        self._holds(node, len(self.committed) - 1)
        self.on_election(node)

    def _leads(self, node: Node, term: int) -> None:
        other = self.leaders.setdefault(term, node.id)
        self.check(other == node.id, f"members {other} and {node.id} both lead term {term}")

    def _holds(self, node: Node, index: int) -> None:
        """Check leader completeness. The last committed entry is enough, because log matching covers those before
        it."""
        assert node.raftd is not None
        log = node.raftd.core.log
        term = self.committed[index][0]
        self.check(
            log.last_index >= index and (index < log.first_index or log.term(index) == term),
            f"member {node.id} leads term {node.raftd.core.term} without entry {index}@{term}, which is committed",
        )

    def _advanced(self, node: Node) -> None:
        assert node.raftd is not None
        core = node.raftd.core
        log, commit = core.log, core.commit
        first = max(self._commits.get(node.id, 0) + 1, log.first_index)
        known = len(self.committed)
        before = self._commits.get(node.id, 0)  # until the leader knew of a commit, it counted by the voters of then
        self._commits[node.id] = commit
        for index in range(first, commit + 1):
            term = log.term(index)
            content = self._known.get((index, term), (0, 0))[1]
            if index < len(self.committed):
                self.check(
                    (term, content) == self.committed[index],
                    f"member {node.id} commits {index}@{term}, committed was {self.committed[index]}",
                )
                continue
            self.check(index == len(self.committed), f"member {node.id} commits {index} with a hole before it")
            self.check((index, term) in self._known, f"member {node.id} commits {index}@{term}, which no member wrote")
            self.committed.append((term, content))
            holders = [
                id for id, each in self.nodes.items() if term in (self._durable(each, index), self._lost(each, index))
            ]
            self.check(
                any(_are_majority(holders, log.configurations.at(at)) for at in range(before, index)),
                f"member {node.id} commits {index}@{term}, which is on disk at {holders} only",
            )
            for other in self.nodes.values():
                peer_core = other.raftd.core if other.raftd is not None else None
                if peer_core is not None and peer_core.role is Role.LEADER and peer_core.term > core.term:
                    self._holds(other, index)
        if len(self.committed) > known:
            self._secure(node, commit)

    def _secure(self, node: Node, index: int) -> None:
        """Check, from all disks, that no member without the committed entry could be elected now (Raft paper 5.4.2)."""
        term = self.committed[index][0]
        assert node.raftd is not None
        configuration = node.raftd.core.configuration
        nodes = {id: self.nodes[id] for id in configuration.voters if self.nodes[id].disk.lost is None}
        ends = {id: (each.disk.synced.last_term, each.disk.synced.last_index) for id, each in nodes.items()}
        for id, each in nodes.items():
            voters = [other for other, end in ends.items() if ends[id] >= end]
            self.check(
                not _are_majority(voters, configuration) or self._durable(each, index) == term,
                f"member {node.id} commits {index}@{term}, without which member {id} could be elected by {voters}",
            )

    def _durable(self, node: Node, index: int) -> int:
        """The term of entry `index` on the node's synced disk; 0 if it is missing. A released entry was committed."""
        return self._held(node.disk.synced, index)

    def _lost(self, node: Node, index: int) -> int:
        """The same for the disk that the node has lost. Its entries were there when they were acknowledged."""
        return self._held(node.disk.lost, index) if node.disk.lost is not None else 0

    def _held(self, platter: Platter, index: int) -> int:
        if index <= platter.prev[0]:
            return self.committed[index][0]
        entry = platter.entry(index)
        return entry.term if entry is not None else 0

    def written(self, node: Node, entries: Sequence[Entry], before: int) -> None:
        """Check entries that a member writes. `before` is the term of the entry before them."""
        for entry in entries:
            self._matches(node, entry, before)
            before = entry.term

    def _matches(self, node: Node, entry: Entry, before: int) -> None:
        this = (before, crc32(entry.data, entry.kind))
        known = self._known.setdefault((entry.index, entry.term), this)
        self.check(
            known == this,
            f"member {node.id} writes {entry.index}@{entry.term} with (term before, content) {this}, known was {known}",
        )
        if entry.index < len(self.committed) and self._durable(node, entry.index) == self.committed[entry.index][0]:
            self.check(
                entry.term == self.committed[entry.index][0],
                f"member {node.id} overwrites entry {entry.index} in term {entry.term}, holding it committed",
            )

    # ---- stores

    def fed(self, node: Node, entries: Sequence[Entry]) -> None:
        """Check entries that a member's raft process passes to its apply process."""
        self._advanced(node)
        for entry in entries:
            if entry.index > self.lease_model.index:
                self.lease_model.entry(entry.index, entry.data)
            if entry.data and entry.index > self._fed:
                self._fed = entry.index
                batch = entry.data[:24]  # origin, incarnation, number
                self.world.seen["batch committed again"] += batch in self._batches
                self._batches.add(batch)
            self.check(
                entry.index < len(self.committed)
                and (entry.term, crc32(entry.data, entry.kind)) == self.committed[entry.index],
                f"member {node.id} is to apply {entry.index}@{entry.term}, which is not what is committed",
            )
            self.check(
                self._durable(node, entry.index) == entry.term,
                f"member {node.id} is to apply {entry.index}@{entry.term}, which is not on its own disk",
            )

    def apply_turned(self, node: Node) -> None:
        assert node.applyd is not None
        keyspace = node.applyd.keyspace
        applied, term = keyspace.applied
        self.headers.apply_turned(node)
        if applied == self._applied.get(node.id):
            return
        self._applied[node.id] = applied
        self.check(applied < len(self.committed), f"member {node.id} has applied {applied}, which is not committed")
        self.check(term == self.committed[applied][0], f"member {node.id} has applied {applied}@{term}")
        here = (keyspace.revision, keyspace.compacted)
        there = self._states.setdefault(applied, here)
        self.check(
            here == there,
            f"at entry {applied} member {node.id} is at (revision, compacted) {here}, another was at {there}",
        )
        self.compacted = max(self.compacted, keyspace.compacted)
        self.lease_model.agrees(keyspace, node.id)
        if unfinished(keyspace):
            self.stores.sample(node.id, keyspace)

    def wiped(self, node: Node) -> None:
        self.headers.forget(node.id)

    def rebooted(self, node: Node) -> None:
        self.headers.rebooted(node)

    def swept(self, node: Node) -> None:
        """The store has done a step of its background work."""
        assert node.applyd is not None
        self.stores.sample(node.id, node.applyd.keyspace)

    def committing(self, node: Node, turn: WriteTxn) -> None:
        assert node.applyd is not None
        self.stores.count_commit(node.applyd.keyspace, turn)

    def compare_stores(self) -> None:
        """Check that stores with the same applied index hold the same data, except for data that a sweep will
        delete."""
        self.stores.check_all({id: node.applyd.keyspace for id, node in self.nodes.items() if node.applyd is not None})
        for node in self.nodes.values():
            if node.applyd is None or node.applyd.keyspace.tombstones.unclean:
                continue
            digest = 0
            for start, end in _COMPARED:
                for key, value in node.engine.scan(start, end):
                    digest = crc32(value, crc32(key, digest))
            applied = node.applyd.keyspace.applied[0]
            known = self._digests.setdefault(applied, digest)
            self.check(digest == known, f"at entry {applied} member {node.id} holds other data than another held there")
            self.lease_model.agrees_on_keys(node.applyd.keyspace, node.id)

    def changed(self, node: Node, changes: Sequence[Change], revision: int) -> None:
        """Check the events that a member reports. They must be those of whole revisions."""
        reported = self._reported.get(node.id, 1)
        for number, group in groupby(changes, key=lambda change: change.revision):
            events = [change.event for change in group]
            self.check(number == reported + 1, f"member {node.id} reports revision {number} after {reported}")
            reported = number
            known = self.truth.setdefault(number, events)
            self.check(
                known == events, f"member {node.id} reports other events of revision {number} than were reported before"
            )
        self._reported[node.id] = reported
        self.check(
            reported == revision, f"member {node.id} has reported up to revision {reported} and claims {revision}"
        )

    def opened(self, node: Node) -> None:
        """An apply process has opened its store. It will report the revisions after this."""
        assert node.applyd is not None
        self._reported[node.id] = node.applyd.keyspace.revision
        self._applied.pop(node.id, None)
        self.stores.opened(node.id, node.applyd.keyspace)
        self.results.opened(node)
        self.on_open(node)

    @property
    def revision(self) -> int:
        """The newest revision that any store has committed."""
        return len(self.truth) + 1

    def events_of(self, revision: int) -> list[pb.Event]:
        found = self._parsed.get(revision)
        if found is None:
            found = self._parsed[revision] = [pb.Event.FromString(event) for event in self.truth.get(revision, [])]
        return found

    def before(self, key: bytes, revision: int) -> pb.KeyValue | None:
        """The state of a key just before a known revision."""
        for number in range(self._parsed_to + 1, revision):
            for event in self.events_of(number):
                moments, states = self._versions.setdefault(event.kv.key, ([], []))
                moments.append(number)
                states.append(event.kv if event.type == pb.Event.PUT else None)
        self._parsed_to = max(self._parsed_to, revision - 1)
        moments, states = self._versions.get(key, ([], []))
        at = bisect_left(moments, revision) - 1
        return states[at] if at >= 0 else None

    def events(self) -> dict[int, list[pb.Event]]:
        """All events by revision, for the checkers of histories."""
        return {revision: self.events_of(revision) for revision in self.truth}


def _are_majority(members: Sequence[int], configuration: Configuration) -> bool:
    voters = Voters(configuration.voters, configuration.outgoing)
    return voters.vote_result({id: id in members for id in voters}) is VoteResult.WON
