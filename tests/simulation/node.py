"""A node: the shipped raft, apply and watch processes, running their `turn()` on simulated links.

              frames            internal frames              internal frames
    network ─────────▶ raft ◀───────────────────▶ apply ◀───────────────────▶ watch ◀──▶ watching clients
                    core, Disk                  Keyspace, Store ◀──▶ clients    Publisher ──▶ subscribers

Each process dies, pauses and restarts separately (pipes.py). A restarted raft process reads its disk (disk.py), a
restarted apply process its store. The store is a LossyEngine: a crash keeps only the first of its unflushed batches,
perhaps none or all. An Observer checks raft and apply after every turn, and gets every change of a store at its commit.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count

from cluster.apply.applyd import Applyd
from cluster.apply.proposer.high_water import HighWater
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.snapshots.catch_up import Replaced, Replayed
from cluster.config.identity import Node as Identity
from cluster.config.identity import first_members
from cluster.config.node import NodeConfig
from cluster.ipc.message_types import Status
from cluster.raft import message as peer
from cluster.raft.core import Config, Raft
from cluster.raft.log import Log
from cluster.replica.health.monitor import Health
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.auto_join.sponsor import policy_of
from cluster.replica.identity.evidence import PATIENCE_ELECTIONS, Evidence, Settings
from cluster.replica.identity.guard import GuardOptions, IdentityGuard
from cluster.replica.identity.log_check import MembersFound, StoreAtStart
from cluster.replica.identity.lookout import Lookout
from cluster.replica.identity.member_changes import MemberRemoved
from cluster.replica.identity.participation import Candidacy
from cluster.replica.identity.refusals import LogLost
from cluster.replica.identity.second_cluster import SecondCluster
from cluster.replica.loop.apply_session import ApplySession
from cluster.replica.loop.log_retention import LogRetention
from cluster.replica.loop.raftd import REACH_TICKS, Parts, Raftd
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from cluster.runtime.metrics import ApplyMetrics, RaftMetrics, WatchMetrics
from cluster.scheduler import TURN_SECONDS
from cluster.watch.broadcast import TOPIC_BYTES
from cluster.watch.watchd import Watchd
from kvorum.core.watch_channel import WatchChannel
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Change, Commit, Keyspace, WriteTxn
from storage.log.entry import Entry, EntryKind
from storage.state.membership import Membership, unpack
from storage.state.requests import Limits
from tests.apply.options import apply_options
from tests.simulation.disk import Disk, SimWal
from tests.simulation.links import ApplyLink, RaftLink, WatchLink
from tests.simulation.network import Network
from tests.simulation.pace import Pace
from tests.simulation.pipes import Actor, Conversation, Killed
from tests.simulation.pubsub import Publisher
from tests.simulation.snapshots import Fetcher, applied
from tests.simulation.world import MILLISECOND, SECOND, World
from tests.support.memory_engine import LossyEngine
from tests.support.stores import singles

ELECTION_TICKS = 10
PATIENCE_TICKS = PATIENCE_ELECTIONS * ELECTION_TICKS
RESPONSE_BYTES_MAX = 500
"""The size at which watch responses are split. It is small, so that this happens often."""
REDIAL = 500 * MILLISECOND
"""The longest time until a peer connects again to a member that was away (cluster/ipc/sockets.py)."""
EMPTY_MARK = bytes(64)


class Observer:
    """The interface for checks; tests.simulation.safety has the real ones. This class checks nothing."""

    def sent(self, node: Node, message: peer.Message) -> None: ...
    def written(self, node: Node, entries: Sequence[Entry], before: int) -> None: ...
    def fed(self, node: Node, entries: Sequence[Entry]) -> None: ...
    def opened(self, node: Node) -> None: ...
    def raft_turned(self, node: Node) -> None: ...
    def apply_turned(self, node: Node) -> None: ...
    def rebooted(self, node: Node) -> None: ...
    def wiped(self, node: Node) -> None: ...
    def swept(self, node: Node) -> None: ...
    def committing(self, node: Node, turn: WriteTxn) -> None: ...
    def changed(self, node: Node, changes: Sequence[Change], revision: int) -> None: ...


@dataclass(slots=True)
class Clock:
    """A member's monotonic clock. It begins at a random time in each process. `rate` is how many seconds it counts in
    one second, and may differ from member to member."""

    world: World
    rate: float
    since: float

    def __call__(self) -> float:
        return self.since + self.now

    @property
    def now(self) -> float:
        """The time of a wall clock that was right at the beginning of the run."""
        return self.world.now / SECOND * self.rate


@dataclass(slots=True)
class Shells:
    """The classes that run: the shipped ones, or mutants of them."""

    raft: type[Raft] = Raft
    log: type[Log] = Log
    wal: type[SimWal] = SimWal
    raftd: type[Raftd] = Raftd
    applyd: type[Applyd] = Applyd
    watchd: type[Watchd] = Watchd
    keyspace: type[Keyspace] = Keyspace
    watch_channel: type[WatchChannel] = WatchChannel
    """The core of clients that use broadcasts."""


@dataclass(slots=True)
class Sizes:
    """Limits that the shipped classes take as arguments."""

    memory_bytes: int
    append_bytes: int
    uncommitted_bytes: int
    timeout_ticks: int
    share_from: int
    catch_up_entries: int = 5_000


class Store(LossyEngine):
    """Computes its size from the number of keys, because this is needed at every tick."""

    unreadable: tuple[bytes, bytes] | None = None
    """A range of rows that is damaged (damage.py). It fails only while `in_turn`, so that the checks can read it."""
    in_turn = False
    report = ""
    """The file DAMAGED (storage/snapshot/damage.py)."""

    def _check(self, start: bytes, end: bytes) -> None:
        if self.unreadable and self.in_turn and start < self.unreadable[1] and self.unreadable[0] < end:
            raise StoreDamaged("checksum mismatch")

    def get(self, key: bytes) -> bytes | None:
        self._check(key, key + b"\0")
        return super().get(key)

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        return [self.get(key) for key in keys]

    def _keys(self, start: bytes, end: bytes, reverse: bool = False) -> Iterator[bytes]:
        self._check(start, end)
        return super()._keys(start, end, reverse)

    def size_bytes(self) -> int:
        return 100 * len(self._map)

    def copy(self) -> Store:
        """A store with the same data, all of it on disk."""
        copy = Store()
        copy._map, copy._disk = self._map.copy(), self._map.copy()
        return copy


class Node:
    """One member.

    Args:
      died: called for each process that has ended. It decides whether the process is restarted.
      reply: sends a frame from apply to the client with that name.
      publish: sends a frame from watch to a client; False if its queue is full, None if it is gone.
    """

    def __init__(
        self,
        world: World,
        config: NodeConfig,
        network: Network,
        observer: Observer,
        shells: Shells,
        sizes: Sizes,
        *,
        died: Callable[[Node, Actor], None],
        reply: Callable[[bytes, bytes], None],
        publish: Callable[[bytes, bytes], bool | None],
    ) -> None:
        self.world, self.config, self.network, self.observer = world, config, network, observer
        self._shells, self._sizes, self._died, self.reply, self.publish = shells, sizes, died, reply, publish
        self.id = config.member_id
        self.members = [member.id for member in config.members]
        self._rate = 1.0
        self.disk = Disk(world, shells.wal)
        self.engine = Store()
        self.snapshot: Store | None = None
        """On disk, beside the store (snapshots.py)."""
        self.kept: Store | None = None
        """A store that does not open. `engine` is then its stand-in (cluster/apply/snapshots/store_repair.py)."""
        self.others: dict[int, Node] = {}
        self.flush_min, self.flush_max = 5 * MILLISECOND, 200 * MILLISECOND
        self._flushing = False
        self.raft = Actor(world, f"raft {self.id}", 3 * self.id, self._raft_turn)
        self.apply = Actor(world, f"apply {self.id}", 3 * self.id + 1, self._apply_turn)
        self.watch = Actor(world, f"watch {self.id}", 3 * self.id + 2, self._watch_turn)
        self.actors = (self.raft, self.apply, self.watch)
        self.pace = Pace(world, self.apply)
        self.publisher = Publisher(world, lambda connection, frame: self.watch.receive("broadcast", connection, frame))
        self.with_raft = Conversation(world, self.apply, "apply", self.raft, "raft")
        self.with_watch = Conversation(world, self.watch, "watch", self.apply, "apply")
        self.raftd: Raftd | None = None
        self.applyd: Applyd | None = None
        self.watchd: Watchd | None = None
        self.status, self.apply_trouble = Status(0, 0, 0, 0), 0
        """cluster/ipc/shared_status.py"""
        self.shown = 0
        """cluster/ipc/visible_revision.py"""
        self.mark = bytearray(EMPTY_MARK)
        """The file of cluster/apply/proposer/high_water.py, in the page cache."""
        self._mark_on_disk = EMPTY_MARK
        self.boot = 1
        self.strike: dict[str, int] = {}
        """Armed failpoints, with the number of hits that are still allowed before the process is killed."""
        self._replacement_crashed = False
        self.refused = False
        """The node does not run: it was removed, has lost its disk, or does not belong to the cluster yet."""
        self.heard = False
        """A frame of a peer has reached the running raft process."""
        self._reachable_at = 0
        self.new_ids: random.Random | None = None
        """Draws the ids of new members (admin.py)."""
        self.new_applicant: Callable[[Evidence], Applicant | None] = lambda evidence: None
        self.new_lookout: Callable[[Evidence], Lookout | None] = lambda evidence: None
        """Both are called at each start of the raft process (hosts.py)."""
        self.refusal = ""
        """Why its raft process has refused to run."""

    @property
    def term(self) -> int:
        """The term of its raft process; 0 while that is dead."""
        return self.raftd.core.term if self.raftd is not None else 0

    @property
    def rate(self) -> float:
        """The speed of its clock."""
        return self._rate

    @rate.setter
    def rate(self, rate: float) -> None:
        self._rate = rate
        for actor in self.actors:
            actor.rate = rate

    @property
    def is_damaged(self) -> bool:
        return self.kept is not None or self.engine.unreadable is not None

    def report(self, found: StoreDamaged) -> None:
        """An export has found damage."""
        self.engine.report = str(found)
        if self.applyd is not None:
            self.applyd.health.found(found)

    def _record(self, found: StoreDamaged) -> str:
        self.world.seen["damage found in a turn"] += self.engine.in_turn
        self.engine.report = str(found)
        return self.engine.report

    # ---- starting

    def start(self, actor: Actor) -> None:
        """Start a process as the supervisor does. Does nothing if it is running, or if the node was refused."""
        if actor.alive or self.refused:
            return
        if actor is self.raft:
            self._start_raft(actor)
        elif actor is self.apply:
            self._start_apply(actor)
        else:
            self._start_watch(actor)

    def _start_raft(self, actor: Actor) -> None:
        """Like `_build` in cluster/replica/main.py. The simulated process knows the store without waiting for apply."""
        wal, found = self.disk.open(self._disk_said, self._writes)
        self.heard = False
        if self.disk.lost is not None:
            self._reachable_at = self.world.now + self.world.rng.randint(0, REDIAL)
        epoch, sizes = actor.runs + 1, self._sizes
        membership, applied = self._known_members()
        changes = [e for e in self.disk.synced.entries if e.kind == EntryKind.CONFIG and e.index > applied]
        log = self._shells.log(
            wal,
            prev=found.prev,
            terms=found.terms,
            last_index=found.last_index,
            configuration=membership.configuration,
            configured_at=membership.index,
            changes=changes,
            memory_bytes_max=sizes.memory_bytes,
        )
        config = Config(
            id=self.id,
            election_ticks=ELECTION_TICKS,
            append_bytes_max=sizes.append_bytes,
            uncommitted_bytes_max=sizes.uncommitted_bytes,
        )
        chance = random.Random(f"{self.world.seed}/{self.id}/{epoch}")
        core = self._shells.raft(config, log, found.hard_state, chance)
        metrics = RaftMetrics()
        metrics.open(None)
        link = RaftLink(self)
        peers = Peers(self.id, membership.index, membership.data, reach_ticks=REACH_TICKS)
        store = StoreAtStart(has_gap=applied < found.prev[0])
        options = GuardOptions(store, policy_of(self.config), SecondCluster(logger))
        identity = IdentityGuard(core, link, metrics, peers, self._candidacy(), options)
        health = Health(core, wal, metrics, peers, identity, clock=lambda: self.world.now / 1e6)
        session = ApplySession(core, link, metrics, first=epoch << 32)
        parts = Parts(peers, identity, health, session, LogRetention(self.id, sizes.catch_up_entries))
        self.raftd = self._shells.raftd(core, wal, link, metrics, parts)
        actor.start()
        self.world.tell(lambda: f"{actor.name} starts at {found.hard_state} log {found.prev}..{found.last_index}")
        self.with_raft.server_started()

    def _candidacy(self) -> Candidacy:
        evidence = Evidence()
        lookout = self.new_lookout(evidence)
        applicant = self.new_applicant(evidence)
        settings = Settings(
            patience_ticks=PATIENCE_TICKS,
            silence_ticks=PATIENCE_TICKS,
            listen_ticks_min=ELECTION_TICKS,
            is_founder=not self.config.joined,
            expects_cluster=self.config.initial_cluster_state == "existing",
            auto_join=applicant is not None,
        )
        return Candidacy(self.disk.log_id, self.disk, settings, evidence, lookout, applicant)

    def _known_members(self) -> tuple[Membership, int]:
        """Who belongs to the cluster by this node's store, and what that has applied."""
        if self.applyd is not None:
            return self.applyd.keyspace.membership, self.applyd.keyspace.applied[0]
        contents = applied(self.engine)
        row = contents.membership
        return unpack(row) if row else first_members(self.config), contents.index

    def _start_apply(self, actor: Actor) -> None:
        metrics = ApplyMetrics()
        metrics.open(None)
        since = self.world.rng.randrange(1 << 20)
        keyspace = self._shells.keyspace(self.engine, first_members(self.config))
        self._report_commits(keyspace)
        self.pace.follow(keyspace)
        health = StoreHealth(self._record)
        health.damage, health.stalled = (self.engine.report, False) if self.kept is None else ("truncated", True)
        options = apply_options(
            keyspace,
            metrics,
            epoch=actor.runs + 1,
            limits=Limits(self.config.max_txn_ops, self.config.max_request_bytes),
            quota_bytes=self.config.quota_backend_bytes,
            election_ticks=ELECTION_TICKS,
            timeout_ticks=self._sizes.timeout_ticks,
            clock=Clock(self.world, self.rate, since),
            rng=random.Random(f"{self.world.seed}/{self.id}/{actor.runs}"),
            promotes_itself=self.config.auto_join,
            fetcher=Fetcher(self),
            health=health,
            high_water=HighWater(memoryview(self.mark), self.boot),
        )
        identity = Identity(self.config)
        identity.instance_id = f"{actor.runs:016x}"  # a random one would change the digest
        self.applyd = self._shells.applyd(keyspace, ApplyLink(self), identity, metrics, options)
        if self.new_ids is not None:
            self.applyd._membership._rng = self.new_ids
        self._flushing = False
        self.observer.opened(self)
        actor.start()
        self.world.tell(lambda: f"{actor.name} starts at applied {keyspace.applied} revision {keyspace.revision}")
        self.with_watch.server_started()

    def _start_watch(self, actor: Actor) -> None:
        metrics = WatchMetrics()
        metrics.open(None)
        self.watchd = self._shells.watchd(
            WatchLink(self),
            Identity(self.config),
            metrics,
            epoch=actor.runs + 1,
            response_bytes_max=RESPONSE_BYTES_MAX,
            progress_ticks=20,
            work_clock=partial(next, count(0, TURN_SECONDS / (1 + actor.runs % 2 * 7))),  # a turn has 1 or 8 steps
            election_ticks=ELECTION_TICKS,
            broadcast=self.config.advertise_broadcast,
            share_from=self._sizes.share_from,
            new_topic=lambda: self.world.rng.randbytes(TOPIC_BYTES),
        )
        actor.start()
        self.publisher.started()

    def _report_commits(self, keyspace: Keyspace) -> None:
        commit = keyspace.commit

        def commit_and_report(txn: WriteTxn) -> Commit:
            self.engine.in_turn = False
            self.observer.committing(self, txn)
            done = commit(txn)
            self.observer.changed(self, singles(keyspace, done.changes), keyspace.revision)
            self.engine.in_turn = True
            return done

        keyspace.commit = commit_and_report  # type: ignore[method-assign]

    def _writes(self, entries: Sequence[Entry]) -> None:
        assert self.raftd is not None
        before = entries[0].index - 1
        self.observer.written(self, entries, self.raftd.core.log.term(before))

    # ---- dying

    def kill(self, actor: Actor, *, power: bool = False) -> None:
        """End a process by SIGKILL or a power loss. Does nothing if it is dead."""
        if not actor.alive:
            return
        self.world.tell(lambda: f"{actor.name} is killed{' by power loss' * power}")
        actor.stop()
        if actor is self.raft:
            self.raftd = None
            self.disk.crash(power=power)
            if not power:
                self.network.connections.died(self.id)
            self.with_raft.server_died()
        elif actor is self.apply:
            self.applyd = None
            keep = self._surviving_batches()
            self.world.seen["store lost batches"] += keep < self.engine.unflushed
            self.engine.crash(keep)
            self.with_raft.caller_died()
            self.with_watch.server_died()
        else:
            self.watchd = None
            self.with_watch.caller_died()
            self.publisher.died()
        self._died(self, actor)

    def lose_power(self) -> None:
        """Kill all processes, and lose the page cache and the shared memory."""
        for actor in self.actors:
            self.kill(actor, power=True)
        self._mark_on_disk = self.world.rng.choice((self._mark_on_disk, bytes(self.mark)))
        self.mark, self.shown = bytearray(self._mark_on_disk), 0
        self.status, self.apply_trouble = Status(0, 0, 0, 0), 0
        self.boot += 1
        self.observer.rebooted(self)

    def lose_disk(self) -> None:
        """Kill all processes, and delete everything that the node has stored."""
        self.lose_power()
        self.disk.replace()
        self.engine, self.snapshot, self.kept = Store(), None, None
        self.mark, self._mark_on_disk = bytearray(EMPTY_MARK), EMPTY_MARK
        self.observer.wiped(self)

    def _refuse(self, why: LogLost) -> None:
        assert self.disk.lost is not None, f"member {self.id} has lost nothing: {why}"
        self.refusal = str(why)
        self.world.seen["member refused after its disk was lost"] += 1
        self.world.tell(lambda: f"node {self.id} stops: {why}")
        self.stop_for_good()

    def stop_for_good(self) -> None:
        """End all processes. They are not started again."""
        self.refused = True
        for actor in self.actors:
            self.kill(actor)

    def _surviving_batches(self) -> int:
        tail = self.engine.unflushed
        return self.world.rng.choice((0, 0, tail, self.world.rng.randint(0, tail)))

    def hit(self, name: str) -> None:
        """One of this node's processes passes a failpoint."""
        left = self.strike.get(name)
        if left is None:
            return
        if left:
            self.strike[name] = left - 1
            return
        del self.strike[name]
        raise Killed(name)

    def _ends(self, actor: Actor, why: str) -> None:
        self.world.seen["failpoint struck"] += 1
        self.world.tell(lambda: f"{actor.name} ends: {why}")
        self.kill(actor, power=self.world.happens(0.3))

    def from_peer(self, frame: bytes) -> None:
        if self.world.now >= self._reachable_at:
            self.heard = True
            self.raft.receive("peers", b"", frame)

    # ---- turns

    def _raft_turn(self) -> None:
        shell = self.raftd
        assert shell is not None
        self.world.turning = self
        try:
            shell.turn()
        except (Killed, OSError) as why:  # an OSError of the journal ends the process, and the supervisor restarts it
            self._ends(self.raft, str(why))
            return
        except LogLost as lost:
            self._refuse(lost)
            return
        except MemberRemoved:
            self.world.seen["removed member stopped"] += 1
            self.stop_for_good()
            return
        except MembersFound as why:
            self._ends(self.raft, str(why))
            return
        dropped = shell.metrics.implausible_messages
        assert not dropped._cells[dropped._at], "a member sent an implausible message"
        self.observer.raft_turned(self)
        if not shell.idle:
            self.raft.wake()
        self._disk_said()

    def _disk_said(self) -> None:
        """The disk has finished a sync. This wakes the process only if it waits for the disk, as in the loop of
        cluster.replica.loop.raftd."""
        wal, shell = self.disk.wal, self.raftd
        if wal is not None and wal.said and shell is not None and shell.core.waits_for_disk:
            self.raft.wake()

    def _apply_turn(self) -> None:
        shell = self.applyd
        assert shell is not None
        self.world.turning = self
        engine = self.engine
        engine.in_turn = True
        try:
            shell.turn()
        except Killed as why:
            self._ends(self.apply, str(why))
            return
        except StoreDamaged as found:
            self._record(found)
            self.kill(self.apply)
            return
        except Replaced:
            self._replace_store(self.snapshot)
            return
        except Replayed:
            self._replace_store(Store())
            return
        finally:
            engine.in_turn = False
        self.world.seen["store stalled by an entry"] += shell.health.stalled and self.kept is None
        self.observer.apply_turned(self)
        if self.pace.pause_after_step(shell):
            self.observer.swept(self)
        self._flush(self.apply.runs)
        if not shell.idle:
            self.apply.wake()

    def _replace_store(self, new: Store | None) -> None:
        """A crash may come before it, but not twice in a row, because the recovery has a deadline."""
        assert self.applyd is not None
        before, has_leader = self.applyd.keyspace.applied[0], self.applyd.raft.status.leader
        self.kill(self.apply)
        if new is None:
            return
        self._replacement_crashed = self.world.happens(0.3) and not self._replacement_crashed
        if self._replacement_crashed:
            return
        seen, index, start = self.world.seen, applied(new).index, max(self.disk.synced.prev[0], self.disk.released)
        assert index >= start, f"member {self.id} gives up its store for one at {index}; its log begins after {start}"
        seen["store replaced"] += 1
        if self.is_damaged:
            seen["damaged store replaced" if index else "damaged store rebuilt from the log"] += 1
            seen["damaged store replaced by an older one"] += 0 < index < before
            seen["damaged store replaced without a leader"] += index > 0 and not has_leader
        self.engine, self.kept = new, None
        if new is self.snapshot:
            self.snapshot = None

    def _watch_turn(self) -> None:
        assert self.watchd is not None
        self.world.turning = self
        try:
            self.watchd.turn()
        except Killed as why:
            self._ends(self.watch, str(why))
            return
        if self.watchd.busy:
            self.watch.wake()

    def _flush(self, run: int) -> None:
        """If a flush has begun, finish it some time later."""
        if self.engine.flushing and not self._flushing:
            self._flushing = True
            self.world.after(self.world.between(self.flush_min, self.flush_max), lambda: self._flushed(run))

    def _flushed(self, run: int) -> None:
        if run == self.apply.runs and self.apply.alive:
            self.engine.finish_flush()
            self._flushing = False
            self._flush(run)
