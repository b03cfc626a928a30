"""A cluster in one thread for the tests of the core: members, their disks, the messages between them, and a trace.

Nothing happens by itself. A message waits in `network` until the test delivers or drops it, a write waits until the
test syncs the disk, and time passes by `tick`. In a turn a member does what the raft process does: it takes its inputs,
then calls `ready` once. `trace` has a line for each event. The golden scripts show these lines.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from hypothesis import settings

from cluster.raft.core import Append, Config, Raft, Role, SnapshotMetadata
from cluster.raft.log import Log, entry_bytes
from cluster.raft.message import Message, MessageType, decode, encode
from cluster.raft.ready import Ready
from storage.log.configuration import Configuration
from storage.log.entry import Entry, EntryKind, HardState

PROPERTY = settings(derandomize=True, max_examples=300, deadline=None)
"""For property tests: the same examples every time, and no deadline, so that a busy machine causes no failure."""


class FixedRandom(random.Random):
    """Fixed values instead of random ones: member n waits n - 1 ticks longer, and read requests have round numbers."""

    def __init__(self, id: int, life: int) -> None:
        super().__init__(0)
        self._id, self._life = id, life

    def randrange(self, start: int, stop: int | None = None, step: int = 1) -> int:
        assert stop is not None
        return start + (self._id - 1) % (stop - start)

    def getrandbits(self, k: int, /) -> int:
        return 1000 * self._id + 100 * self._life


_NEW = HardState()
_EMPTY = Configuration()


class Disk:
    """A member's disk: the durable data and the pending writes. It is also the core's LogStore.

    `configuration` is the one at `prev`; the default is the first configuration of the cluster.
    """

    def __init__(
        self,
        terms: Sequence[int] = (),
        hard_state: HardState = _NEW,
        prev: tuple[int, int] = (0, 0),
        configuration: Configuration | None = None,
    ) -> None:
        self.prev = prev
        self.configuration = configuration
        first = prev[0] + 1
        self.entries = [Entry(term, first + at, 0, b"%d@%d" % (first + at, term)) for at, term in enumerate(terms)]
        self.hard_state = hard_state
        self.pending: deque[Append] = deque()

    def read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        at = first - self.prev[0] - 1
        assert 0 <= at <= last - self.prev[0] - 1 < len(self.entries), "read of an entry that is not on disk"
        found: list[Entry] = []
        size = 0
        for entry in self.entries[at : last - self.prev[0]]:
            size += entry_bytes(entry)
            if found and size > max_bytes:
                break
            found.append(entry)
        return found

    def sync(self) -> Append:
        """Complete the oldest pending write."""
        append = self.pending.popleft()
        if append.snapshot is not None:
            self.release(append.snapshot)
        if append.entries:
            del self.entries[append.entries[0].index - self.prev[0] - 1 :]
            self.entries += append.entries
        if append.hard_state is not None:
            self.hard_state = append.hard_state
        return append

    def log(self, memory_bytes_max: int = 16 << 20) -> Log:
        """The log as a restarted process opens it."""
        runs: list[tuple[int, int]] = []
        for entry in self.entries:
            if not runs or runs[-1][1] != entry.term:
                runs.append((entry.index, entry.term))
        last = self.entries[-1].index if self.entries else self.prev[0]
        return Log(
            self,
            prev=self.prev,
            terms=runs,
            last_index=last,
            configuration=self.configuration or _EMPTY,
            changes=[entry for entry in self.entries if entry.kind == EntryKind.CONFIG],
            memory_bytes_max=memory_bytes_max,
        )

    def release(self, snapshot: SnapshotMetadata) -> None:
        """Let the log begin after `snapshot`. Entries after it stay if the log has its last entry."""
        at = snapshot.index - self.prev[0]
        kept = at == 0 or (0 < at <= len(self.entries) and self.entries[at - 1].term == snapshot.term)
        self.entries = self.entries[at:] if kept else []
        self.prev, self.configuration = (snapshot.index, snapshot.term), snapshot.configuration


class Cluster:
    """Members 1 to `nodes`; the last `learners` of them do not vote. `options` go into every Config. `rng` makes a
    member's random generator from its id and the number of its start."""

    def __init__(
        self,
        nodes: int = 3,
        *,
        learners: int = 0,
        raft: type[Raft] = Raft,
        rng: Callable[[int, int], random.Random] = FixedRandom,
        memory_bytes_max: int = 16 << 20,
        **options: int,
    ) -> None:
        ids = tuple(range(1, nodes + 1))
        self.voters = ids[: nodes - learners]
        self.configuration = Configuration(self.voters, learners=ids[nodes - learners :])
        """The first configuration of the cluster."""
        self.options, self._raft, self._rng, self._memory_bytes_max = options, raft, rng, memory_bytes_max
        self.network: list[Message] = []
        self.cuts: set[tuple[int, int]] = set()
        self.trace: list[str] = []
        self.reads: dict[int, dict[int, int | None]] = {}
        """The result of each read of a member: its index, or None if it failed."""
        self.rejected: dict[int, list[tuple[int, str]]] = {}
        self.wanted: list[tuple[int, int, int]] = []
        """(leader, member, index): requested snapshots that have not arrived yet."""
        self._lives: dict[int, int] = {}
        self.disks: dict[int, Disk] = {}
        self.members: dict[int, Raft] = {}
        self._seen: dict[int, tuple[Role, int, int, int, Configuration]] = {}
        for id in ids:
            self.boot(id, Disk())

    def __getitem__(self, id: int) -> Raft:
        return self.members[id]

    @property
    def ids(self) -> list[int]:
        """All present and former members, ascending."""
        return sorted(self.members)

    # Events of members

    def boot(self, id: int, disk: Disk) -> None:
        """Start member `id` with this disk, also if it was running."""
        self._lives[id] = self._lives.get(id, 0) + 1
        self.reads.setdefault(id, {})
        self.rejected.setdefault(id, [])
        self.disks[id] = disk
        if disk.configuration is None:
            disk.configuration = self.configuration
        config = Config(id, **self.options)
        rng = self._rng(id, self._lives[id])
        raft = self._raft(config, disk.log(self._memory_bytes_max), disk.hard_state, rng)
        self.members[id] = raft
        self._seen[id] = (raft.role, raft.term, raft.leader, raft.commit, raft.configuration)

    def join(self, id: int) -> None:
        """Start a new member with an empty disk. It does not know the configuration yet."""
        self.boot(id, Disk(configuration=_EMPTY))

    def crash(self, id: int, down: int = 0) -> None:
        """Kill and restart a member. Of its pending writes only the `down` oldest are on disk."""
        disk = self.disks[id]
        for _ in range(down):
            disk.sync()
        disk.pending.clear()
        self.boot(id, disk)

    def turn(self, id: int) -> None:
        """One turn of a member: take its `ready` and carry it out."""
        raft = self.members[id]
        assert raft.has_ready or is_nothing(raft.ready()), "has_ready missed something"
        ready = raft.ready()
        assert not raft.has_ready
        self._note_state(id)
        for context, index in ready.reads:
            self.trace.append(f"n{id} may answer read {context} at {index}")
            assert context not in self.reads[id], "a read has two results"
            self.reads[id][context] = index
        for context in ready.failed_reads:
            self.trace.append(f"n{id} fails read {context}")
            assert context not in self.reads[id], "a read has two results"
            self.reads[id][context] = None
        for context, reason in ready.rejected:
            self.trace.append(f"n{id} refuses proposal {context}: {reason}")
            self.rejected[id].append((context, reason))
        for member, index in ready.snapshots:
            self.trace.append(f"n{id} wants a snapshot at {index} or later for n{member}")
            self.wanted.append((id, member, index))
        for m in ready.messages:
            self._post(m)
        if ready.append is not None:
            self.disks[id].pending.append(ready.append)
            self.trace.append(f"n{id} writes {describe_append(ready.append)}")
            for m in ready.append.messages:
                self.trace.append(f"n{id}@{m.term} holds {describe(m)} to n{m.to} until sync")

    def sync(self, id: int, count: int | None = None) -> None:
        """Complete pending writes one after the other, report each to the member, then take a turn."""
        disk = self.disks[id]
        for _ in range(len(disk.pending) if count is None else count):
            self.members[id].appended(disk.sync())
        self.turn(id)

    def take_snapshot(self, id: int, index: int = 0) -> SnapshotMetadata:
        """A snapshot of a member's store with all entries up to `index`; 0: all applicable entries."""
        log = self.members[id].log
        index = index or self.members[id].applicable
        return SnapshotMetadata(index, log.term(index), log.configurations.at(index))

    def release(self, id: int, index: int) -> None:
        """A member's store is durable up to `index`, and its log releases these entries."""
        snapshot = self.take_snapshot(id, index)
        self.members[id].release(index)
        self.disks[id].release(snapshot)

    def tick(self, id: int, count: int = 1) -> None:
        for _ in range(count):
            self.members[id].tick()
            self.turn(id)

    def deliver(self, to: int, wanted: Callable[[Message], bool] = lambda m: True, *, keep: bool = False) -> int:
        """Deliver the waiting messages to a member that are `wanted`, then take a turn. `keep`: deliver them again
        later."""
        messages = [m for m in self.network if m.to == to and wanted(m)]
        if not keep:
            self.network = [m for m in self.network if m.to != to or not wanted(m)]
        for m in messages:
            self.members[to].step(decode(*encode(m)))
        self.turn(to)
        return len(messages)

    def drop(self, to: int, wanted: Callable[[Message], bool] = lambda m: True) -> None:
        self.network = [m for m in self.network if m.to != to or not wanted(m)]

    def stabilize(self, ids: Iterable[int] = ()) -> None:
        """Turns, deliveries and syncs of these members (default: all) until nothing changes. No time passes."""
        ids = sorted(ids) or self.ids
        for _ in range(10_000):
            moved = False
            for id in ids:
                if self.members[id].has_ready:
                    self.turn(id)
                    moved = True
            for id in ids:
                if any(m.to == id for m in self.network):
                    self.deliver(id)
                    moved = True
            for id in ids:
                if self.disks[id].pending:
                    self.sync(id)
                    moved = True
            if not moved:
                return
        raise AssertionError("the cluster does not become stable")

    # Shortcuts for tests

    def elect(self, id: int) -> None:
        """Make this member the leader, by an election among the members that it can reach."""
        self.members[id].campaign()
        self.stabilize()
        assert self.members[id].role is Role.LEADER, self.members[id].role

    def make_candidate(self, id: int) -> Raft:
        """Make this member a candidate by faked answers. Its vote for itself is on disk."""
        raft = self.members[id]
        raft.campaign()
        for voter in self.voters:
            if raft.role is Role.PRE_CANDIDATE and voter != id:
                raft.step(Message(MessageType.PRE_VOTE_REPLY, id, voter, raft.term + 1))
        assert raft.role is Role.CANDIDATE, raft.role
        self.turn(id)
        self.sync(id)
        return raft

    def make_leader(self, id: int) -> Raft:
        """Make this member the leader by faked answers. Its first entry is not on disk yet."""
        raft = self.make_candidate(id)
        for voter in self.voters:
            if raft.role is Role.CANDIDATE and voter != id:
                raft.step(Message(MessageType.VOTE_REPLY, id, voter, raft.term))
        assert raft.role is Role.LEADER, raft.role
        self.turn(id)
        return raft

    def propose(self, id: int, data: bytes = b"x", context: int = 0) -> None:
        self.members[id].propose(data, context)
        self.turn(id)

    def send(self, m: Message) -> list[Message]:
        """Deliver this message to a member, sync its disk, and return its answers. Nothing stays in the network."""
        before, self.network = self.network, []
        self.members[m.to].step(decode(*encode(m)))
        self.turn(m.to)
        self.sync(m.to)
        answers, self.network = self.network, before
        return answers

    def waiting(self, type: MessageType | None = None, to: int | None = None) -> list[Message]:
        return [m for m in self.network if type in (None, m.type) and to in (None, m.to)]

    def cut(self, a: int, b: int) -> None:
        """Lose all messages between the two members from now on, in both directions."""
        self.cuts |= {(a, b), (b, a)}

    def isolate(self, id: int) -> None:
        for other in self.ids:
            if other != id:
                self.cut(id, other)

    def heal(self) -> None:
        self.cuts.clear()

    def terms(self, id: int) -> list[int]:
        """The terms of a member's whole log, in order."""
        log = self.members[id].log
        return [log.term(index) for index in range(log.first_index, log.last_index + 1)]

    def data(self, id: int) -> list[bytes]:
        """The data of a member's committed entries, without the empty ones at the beginnings of terms."""
        log = self.members[id].log
        found = log.slice(log.first_index, log.committed, 1 << 40)
        return [entry.data for entry in found if entry.data]

    # The trace

    def _post(self, m: Message) -> None:
        lost = (m.sender, m.to) in self.cuts
        self.trace.append(f"n{m.sender}@{m.term} {'✗' if lost else '→'} n{m.to} {describe(m)}")
        if not lost:
            self.network.append(m)

    def _note_state(self, id: int) -> None:
        raft = self.members[id]
        role, term, leader, commit, configuration = self._seen[id]
        if (role, term, leader) != (raft.role, raft.term, raft.leader):
            self.trace.append(f"n{id}@{raft.term} {describe_role(raft)}")
        if commit != raft.commit:
            self.trace.append(f"n{id}@{raft.term} commits {raft.commit}")
        if configuration != raft.configuration:
            self.trace.append(f"n{id}@{raft.term} adopts {describe_configuration(raft.configuration)}")
        self._seen[id] = (raft.role, raft.term, raft.leader, raft.commit, raft.configuration)


def is_nothing(ready: Ready) -> bool:
    fields = ("append", "failed_reads", "messages", "reads", "rejected", "snapshots")  # a compiled class has no slots
    return not any(getattr(ready, name) for name in fields)


def describe_role(raft: Raft) -> str:
    if raft.role is Role.FOLLOWER:
        return f"follows n{raft.leader}" if raft.leader else "has no leader"
    return {Role.PRE_CANDIDATE: "is pre-candidate", Role.CANDIDATE: "is candidate", Role.LEADER: "is leader"}[raft.role]


def describe_configuration(configuration: Configuration) -> str:
    """The non-empty parts: voters=1,2,3 learners=4."""
    *lists, auto_leave = configuration
    names = ("voters", "outgoing", "learners", "learners_next")
    parts = [f"{name}={','.join(map(str, ids))}" for name, ids in zip(names, lists, strict=True) if ids]
    return " ".join([*parts, *["auto_leave"] * auto_leave]) or "no members"


def describe_places(places: Iterable[tuple[int, int]]) -> str:
    """(index, term) pairs as runs: 1..3@1 4@2."""
    runs: list[list[int]] = []
    for index, term in places:
        if runs and runs[-1][2] == term and runs[-1][1] == index - 1:
            runs[-1][1] = index
        else:
            runs.append([index, index, term])
    return " ".join(f"{a}@{t}" if a == b else f"{a}..{b}@{t}" for a, b, t in runs)


def describe_entries(entries: Iterable[Entry]) -> str:
    return describe_places((entry.index, entry.term) for entry in entries)


def describe_append(append: Append) -> str:
    parts = []
    if append.snapshot is not None:
        parts.append(f"a log that begins after {append.snapshot.index}@{append.snapshot.term}")
    if append.hard_state is not None:
        state = append.hard_state
        parts.append(f"term={state.term} vote={state.vote} commit={state.commit}")
    if append.entries:
        parts.append(describe_entries(append.entries))
    return " ".join(parts)


def describe(m: Message) -> str:
    """A message without its sender, receiver and term."""
    name = "".join(word.title() for word in m.type.name.split("_"))
    granted = f"granted={'no' if m.reject else 'yes'}"
    match m.type:
        case MessageType.PRE_VOTE | MessageType.VOTE:
            return f"{name} last={m.index}@{m.log_term}{' forced' if m.force else ''}"
        case MessageType.PRE_VOTE_REPLY | MessageType.VOTE_REPLY:
            return f"{name} {granted}"
        case MessageType.APPEND:
            entries = f" {describe_entries(m.entries)}" if m.entries else ""
            return f"{name} after={m.index}@{m.log_term}{entries} commit={m.commit}"
        case MessageType.APPEND_REPLY if m.reject:
            return f"{name} misses={m.index} hint={m.hint}@{m.log_term}"
        case MessageType.APPEND_REPLY:
            return f"{name} holds={m.index}"
        case MessageType.HEARTBEAT:
            return f"{name} commit={m.commit} round={m.context}"
        case MessageType.HEARTBEAT_REPLY:
            return f"{name} round={m.context}"
        case MessageType.COMMIT:
            return f"{name} commit={m.commit}"
        case MessageType.PROPOSE:
            return f"{name} {m.context} {m.data.decode()}"
        case MessageType.PROPOSE_REPLY:
            return f"{name} {m.context} refused: {m.reason}"
        case MessageType.COMMITTED:
            return f"{name} {m.index}@{m.log_term}"
        case MessageType.READ_INDEX | MessageType.CONFIRM_TERM | MessageType.CONFIRM_TERM_REPLY:
            return f"{name} context={m.context}"
        case MessageType.UNCONFIRMED_BOUND:
            return f"{name} context={m.context} index={m.index}"
        case MessageType.READ_INDEX_REPLY:
            return f"{name} context={m.context} {'refused' if m.reject else f'index={m.index}'}"
        case _:
            return name
