"""Everything that a seed decides before its run begins: the cluster, the limits, the operations and the faults.

Each seed draws its own mix, and leaves some operations and faults out entirely ("swarm testing"). The limits at which
data is split, flushed, refused and swept are often small (`Knobs`), because a run of seconds would not reach the real
ones. Some states need several unlikely choices at once, so each seed also has a `Focus` that makes those choices.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import partial

import cluster.apply.applyd
import cluster.apply.leases.lease_timer
import cluster.apply.leases.lessor
import cluster.apply.proposer.raft_client
import cluster.apply.space.flushes
import cluster.apply.space.sweeper
import cluster.apply.writes.client_sessions
import cluster.apply.writes.entries
import cluster.replica.identity.auto_join.applicant
import cluster.replica.identity.auto_join.sponsor
import cluster.replica.loop.apply_feed
import cluster.replica.loop.raftd
import cluster.watch.broadcast
import cluster.watch.catch_up
import cluster.watch.delivery
import cluster.watch.session
import kvorum.core.watch
import storage.keyspace
import storage.mvcc.compaction
import storage.mvcc.history
import storage.mvcc.limits
import storage.mvcc.range_tombstones
import storage.mvcc.reads
import storage.state.changes
import storage.state.cleaning
import storage.state.client_sessions
import storage.state.result_blocks
import storage.state.times
from storage.mvcc.key_counts import KeyCounts
from storage.sizes.memory import SIZES
from tests.simulation.clients import Habits
from tests.simulation.faults import FaultPlan, Faults
from tests.simulation.lease_clients import WEIGHTS
from tests.simulation.network import Conditions
from tests.simulation.node import Sizes
from tests.simulation.world import MILLISECOND, SECOND


class Focus(Enum):
    """What a run concentrates on."""

    GENERAL = "general"
    STORE = "store"
    """Range tombstones, reused lease ids and compactions near the newest revision, with slow background work."""
    GROWTH = "growth"
    """A cluster that begins with one member (growth.py)."""
    LEASES = "leases"
    """Leases that expire and have checkpoints while the lessor changes."""
    SESSIONS = "sessions"
    """Clients that resend their writes in sessions (session_clients.py)."""
    DAMAGE = "damage"
    """Damaged stores while other members are down or lost (damage.py)."""

    @staticmethod
    def of(seed: int) -> Focus:
        if seed % 10 == 6:
            return Focus.SESSIONS
        if seed % 10 == 9:
            return Focus.DAMAGE
        return (Focus.GENERAL, Focus.GENERAL, Focus.STORE, Focus.GROWTH, Focus.LEASES)[seed % 5]


class SessionEnds(Enum):
    """What can leave a write of a session without a result."""

    NOTHING = "nothing"
    TIME = "time"
    """Deadlines and expiry."""
    SPACE = "space"
    """Also eviction of sessions and results."""


@dataclass(slots=True)
class SessionLimits:
    """The limits of client sessions in this run."""

    period_seconds: float = cluster.apply.writes.client_sessions.PERIOD_SECONDS
    idle_periods: int = storage.state.client_sessions.IDLE_PERIODS
    sessions: int = storage.state.client_sessions.SESSIONS_MAX
    result_bytes: int = storage.state.client_sessions.RESULT_BYTES_MAX
    session_bytes: int = storage.state.client_sessions.SESSION_BYTES_MAX
    total_bytes: int = storage.state.client_sessions.TOTAL_BYTES_MAX
    inline_bytes: int = storage.state.client_sessions.INLINE_BYTES_MAX
    block_results: int = storage.state.result_blocks.RESULTS_MAX


@dataclass(slots=True)
class Knobs:
    """Limits of the shipped modules in this run."""

    flush_ticks: int
    flush_entries: int
    floor_ticks: int
    window_bytes: int
    slice_bytes: int
    entry_bytes: int
    backlog_entries: int
    sweep_changes: int
    read_slice_bytes: int
    history_bytes: int
    expire_leases: int
    lessor_slice: int
    lessor_patience: float
    checkpoint_seconds: float
    grace_ticks: int
    backlog_bytes: int
    ring_bytes: int
    delivery_bytes: int
    tombstone_keys: int = 5_000
    """A request that deletes more keys writes a range tombstone (storage/mvcc/range_tombstones.py)."""
    tombstone_bytes: int = storage.mvcc.limits.DELETION_BYTES
    """So does one that deletes more bytes."""
    prev_bytes: int = SIZES.previous_values
    cleaning_rows: int = 200
    history_rows: int = 500
    count_leaf_keys: int = 4096
    count_step_keys: int = 2_000
    pause_changes: int = 250
    """So many applied changes end a pause of the sweep."""
    entry_cost: int = storage.mvcc.limits.ENTRY_BYTES
    """An entry ends at this cost, and its rest is proposed again. lease_model.py cannot follow that."""
    proposal_cost: int = cluster.apply.writes.entries.ENTRY_COST
    write_window: int = cluster.apply.writes.entries.WINDOW
    ranged_entries: int = cluster.apply.writes.entries.RANGED_ENTRIES
    apply_seconds: float = cluster.apply.applyd.APPLY_SECONDS
    """No time passes during a turn, so only 0 ends it before the entries of other members."""
    marks_steps_back: bool = False
    """Whether the stores record that time goes back, as it often does between the members' clocks. These rows change
    the course of a run, so the fixed seeds go without them."""
    sessions: SessionLimits = field(default_factory=SessionLimits)

    @classmethod
    def draw(cls, rng: random.Random) -> Knobs:
        knobs = cls(
            flush_ticks=rng.choice((3, 10, 50)),
            flush_entries=rng.choice((5, 50, 1000)),
            floor_ticks=rng.choice((2, 10)),
            window_bytes=rng.choice((300, 5_000, 16 << 20)),
            slice_bytes=rng.choice((100, 1_000, 1 << 20)),
            entry_bytes=rng.choice((100, 1_000, 1 << 20)),
            backlog_entries=rng.choice((20, 200, 5_000)),
            sweep_changes=rng.choice((3, 20, 1_000)),
            read_slice_bytes=rng.choice((600, 2_000, 1 << 20)),
            history_bytes=rng.choice((200, 2_000, 1 << 20)),
            expire_leases=rng.choice((1, 3, 1_000)),
            lessor_slice=rng.choice((2, 20_000)),
            lessor_patience=rng.choice((1.0, 10.0)),
            checkpoint_seconds=rng.choice((1.0, 5.0, 300.0)),
            grace_ticks=rng.choice((5, 100)),
            backlog_bytes=rng.choice((300, 3_000, 32 << 20)),
            ring_bytes=rng.choice((0, 1_000, 1 << 20)),
            delivery_bytes=rng.choice((100, 1 << 20)),
        )
        knobs.tombstone_keys = {3: 0, 20: 1}.get(knobs.sweep_changes, knobs.tombstone_keys)
        knobs.cleaning_rows = knobs.sweep_changes
        return knobs

    @contextmanager
    def applied(self, hit: Callable[[str], None]) -> Iterator[None]:
        """Set these limits in the shipped modules, and let their failpoints call `hit`."""
        key_counts = partial(KeyCounts, leaf_max=self.count_leaf_keys, step_keys=self.count_step_keys)
        back_level = storage.state.times.BACK_LEVEL if self.marks_steps_back else 255
        wanted = [
            (storage.state.times, "BACK_LEVEL", back_level),
            (cluster.apply.space.flushes, "FLUSH_TICKS", self.flush_ticks),
            (cluster.apply.space.flushes, "FLUSH_ENTRIES", self.flush_entries),
            (cluster.apply.writes.entries, "ENTRY_BYTES", self.entry_bytes),
            (cluster.apply.writes.entries, "ENTRY_COST", self.proposal_cost),
            (cluster.apply.writes.entries, "WINDOW", self.write_window),
            (cluster.apply.writes.entries, "RANGED_ENTRIES", self.ranged_entries),
            (cluster.apply.applyd, "APPLY_SECONDS", self.apply_seconds),
            (cluster.apply.proposer.raft_client, "BACKLOG_ENTRIES_MAX", self.backlog_entries),
            (cluster.apply.applyd, "REPORT_BYTES", self.window_bytes // 8),
            (cluster.apply.applyd, "hit", hit),
            (cluster.replica.loop.raftd, "DURABLE_INDEX_TICKS", self.floor_ticks),
            (SIZES, "entry_window", self.window_bytes),
            (cluster.replica.loop.apply_feed, "SLICE_BYTES", self.slice_bytes),
            (cluster.replica.loop.raftd, "hit", hit),
            (cluster.replica.identity.auto_join.applicant, "hit", hit),
            (cluster.replica.identity.auto_join.sponsor, "hit", hit),
            (cluster.apply.leases.lease_timer, "EXPIRE_WORK", self.expire_leases),
            (cluster.apply.leases.lease_timer, "SLICE", self.lessor_slice),
            (cluster.apply.leases.lease_timer, "CHECKPOINT_SECONDS", self.checkpoint_seconds),
            (cluster.apply.leases.lessor, "PATIENCE_SECONDS", self.lessor_patience),
            (cluster.watch.broadcast, "GRACE_TICKS", self.grace_ticks),
            (kvorum.core.watch, "BACKLOG_BYTES_MAX", self.backlog_bytes),
            (cluster.watch.catch_up, "SLICE_BYTES", self.history_bytes),
            (cluster.watch.delivery, "DIRECT_WORK", self.delivery_bytes // 1024),
            (cluster.watch.delivery, "BUNDLE_BYTES", self.delivery_bytes),
            (SIZES, "event_ring", self.ring_bytes),
            (cluster.watch.session, "DELIVERY_BYTES", self.delivery_bytes),
            (cluster.watch.delivery, "hit", hit),
            (storage.mvcc.compaction, "STEP_CHANGES", self.sweep_changes),
            (storage.state.cleaning, "STEP_ROWS", self.cleaning_rows),
            (storage.mvcc.range_tombstones, "KEYS_MAX", self.tombstone_keys),
            (storage.mvcc.limits, "DELETION_BYTES", self.tombstone_bytes),
            (SIZES, "previous_values", self.prev_bytes),
            (storage.mvcc.history, "STEP_ROWS", self.history_rows),
            (storage.keyspace, "KeyCounts", key_counts),
            (cluster.apply.space.sweeper, "CHANGES_MAX", self.pause_changes),
            (storage.mvcc.reads, "SLICE_BYTES", self.read_slice_bytes),
            (storage.mvcc.limits, "ENTRY_BYTES", self.entry_cost),
            (cluster.apply.writes.client_sessions, "PERIOD_SECONDS", self.sessions.period_seconds),
            (storage.state.client_sessions, "IDLE_PERIODS", self.sessions.idle_periods),
            (storage.state.client_sessions, "SESSIONS_MAX", self.sessions.sessions),
            (storage.state.client_sessions, "RESULT_BYTES_MAX", self.sessions.result_bytes),
            (storage.state.client_sessions, "SESSION_BYTES_MAX", self.sessions.session_bytes),
            (storage.state.client_sessions, "TOTAL_BYTES_MAX", self.sessions.total_bytes),
            (storage.state.client_sessions, "INLINE_BYTES_MAX", self.sessions.inline_bytes),
            (storage.state.result_blocks, "RESULTS_MAX", self.sessions.block_results),
        ]
        before = [(module, name, getattr(module, name)) for module, name, _ in wanted]
        try:
            for module, name, value in wanted:
                setattr(module, name, value)
            yield
        finally:
            for module, name, value in before:
                setattr(module, name, value)


@dataclass(slots=True)
class Plan:
    """Everything that a seed decides before the run begins."""

    members: int
    chaos: int
    fault_plan: FaultPlan
    habits: Habits
    knobs: Knobs
    usual_conditions: Conditions
    wake_max: int
    sizes: Sizes
    stream_watchers: int
    lease_clients: int
    lease_habits: Habits
    broadcast_watchers: int
    broadcast_loss: float
    broadcast_breaks: float
    alarms: bool | None = None
    """Whether an operator raises alarms; None: the seed decides."""
    log_entries: int = 1 << 62
    """With more, logs release entries that other members need."""
    spares: int = 0
    """How many nodes can be added to the cluster. With any, members are also removed."""
    drift: float = 0.0
    """How much the members' clocks may be fast or slow: 0.05 is 3 s in a minute."""
    polls: bool = False
    """Each apply process gets all maintenance requests at its start, as from a script that waits for the member."""
    grows: bool = False
    """The spares are added as in growth.py."""
    sweep_pauses: tuple[int, ...] = (0,)
    """The longest pause between two steps of background work. The members take these values in turn."""
    session_clients: int = 0
    session_lease_clients: int = 0
    session_habits: Habits = field(default_factory=Habits)
    session_ends: SessionEnds = SessionEnds.NOTHING
    damage_rounds: int = 0
    """These rounds (damage.py) take the place of the random faults."""

    @classmethod
    def draw(cls, rng: random.Random, seconds: int) -> Plan:
        kinds = Faults.kinds()
        faults = rng.sample(kinds, rng.randrange(len(kinds))) if rng.random() < 0.9 else []
        clients, batch_max, rate = rng.choice((2, 4, 6, 8)), rng.choice((1, 3, 8)), rng.choice((10, 30, 80))
        habits = Habits(
            clients=clients,
            groups=rng.choice((1, 3, 5)),
            keys=rng.choice((1, 2, 3)),
            batch_max=batch_max,
            think_max=2 * clients * (batch_max + 1) * SECOND // rate,  # the mean is a quarter: World.between
            patience_max=rng.choice((1, 4, 9)) * SECOND,
            roam=rng.choice((0.0, 0.3, 1.0)),
            wander=0.2 if rng.random() < 0.1 else 0.0,
        )
        for name in rng.sample(list(habits.weights), 3):
            habits.weights[name] *= rng.choice((0, 3))
        at_election = rng.choice((0.0, 0.0, 0.3, 0.8)) if faults else 0.0
        return cls(
            members=rng.choice((1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5)),
            chaos=seconds * SECOND,
            fault_plan=FaultPlan(
                rng.choice((300, 1000, 3000)) * MILLISECOND, {kind: rng.randint(1, 4) for kind in faults}, at_election
            ),
            habits=habits,
            knobs=Knobs.draw(rng),
            usual_conditions=Conditions(
                loss=rng.choice((0.0, 0.0, 0.01)),
                twice=rng.choice((0.0, 0.0, 0.05)),
                reorder=rng.random() < 0.3,
                delay_max=rng.choice((1, 1, 5, 30, 150)) * MILLISECOND,
            ),
            wake_max=rng.choice((100, 1_000, 5_000)),
            sizes=Sizes(
                memory_bytes=rng.choice((0, 2_000, 16 << 20)),
                append_bytes=rng.choice((1, 300, 1 << 20)),
                uncommitted_bytes=rng.choice((500, 5_000, 64 << 20)),
                timeout_ticks=rng.choice((15, 30, 70)),  # 70 with etcd's default settings
                share_from=rng.choice((1, 1, 2)),
            ),
            stream_watchers=rng.choice((0, 1, 3)),
            lease_clients=rng.choice((0, 0, 1, 2)),
            lease_habits=replace(
                habits, weights=dict(WEIGHTS), batch_max=3, think_max=rng.choice((400, 2_000)) * MILLISECOND
            ),
            broadcast_watchers=rng.choice((0, 1, 2)),
            broadcast_loss=rng.choice((0.0, 0.0, 0.05, 0.5)),
            broadcast_breaks=rng.choice((0.0, 0.3)),
        )

    def vary(self, focus: Focus, rng: random.Random) -> None:
        """Draw the rest of the plan. Scenarios and mutants set what they need instead."""
        self.drift = rng.choice((0.0, 0.0, 0.005, 0.02, 0.05))
        self.spares = rng.choice((0, 0, 0, 1, 3))
        self.sizes.catch_up_entries = rng.choice((0, 10, 100, 5_000))
        self.log_entries = rng.choice((20, 1 << 62, 1 << 62))
        self._vary_operations(rng)
        self._vary_background_work(rng)
        if focus is Focus.STORE:
            self.focus_on_store(rng)
        elif focus is Focus.GROWTH:
            self.focus_on_growth(rng)
        elif focus is Focus.LEASES:
            self.focus_on_leases(rng)
        elif focus is Focus.SESSIONS:
            self.focus_on_sessions(rng, rng.choice(list(SessionEnds)))
        elif focus is Focus.DAMAGE:
            self.focus_on_damage(rng)
        self._vary_write_queue(rng)

    def _vary_write_queue(self, rng: random.Random) -> None:
        knobs = self.knobs
        knobs.proposal_cost = rng.choice((1, 4, knobs.proposal_cost))
        knobs.write_window = rng.choice((4, 16, knobs.write_window))
        knobs.ranged_entries = rng.choice((1, knobs.ranged_entries))
        knobs.apply_seconds = rng.choice((0.0, knobs.apply_seconds))

    def _vary_operations(self, rng: random.Random) -> None:
        habits, leases = self.habits, self.lease_habits
        self.polls = True
        habits.compaction_lag = rng.choice((1, 3, 30))
        habits.weights |= {"replace": rng.choice((0, 1, 3)), "maintenance": rng.choice((1, 4))}
        leases.leased_keys, leases.lease_ids = rng.choice((2, 4, 9)), rng.choice((1, 2, 3))
        leases.shared = rng.choice((0.1, 0.4, 1.0))
        leases.weights |= {"fill": 2, "clear": 1, "reuse": 1}
        for name in rng.sample([name for name in leases.weights if name != "grant"], 4):
            leases.weights[name] *= rng.choice((0, 3))

    def _vary_background_work(self, rng: random.Random) -> None:
        knobs = self.knobs
        knobs.tombstone_keys = rng.choice((0, 1, 2, 5_000))
        knobs.cleaning_rows, knobs.history_rows = rng.choice((1, 3, 200)), rng.choice((1, 3, 500))
        knobs.count_leaf_keys, knobs.count_step_keys = rng.choice((8, 4096)), rng.choice((2, 2_000))
        knobs.tombstone_bytes = rng.choice((5, 50, knobs.tombstone_bytes, knobs.tombstone_bytes))
        knobs.prev_bytes = rng.choice((30, knobs.prev_bytes))
        knobs.pause_changes = rng.choice((10, 250))
        self.sweep_pauses = tuple(rng.choice((0, 0, 20, 500)) * MILLISECOND for _ in range(5))

    def focus_on_store(self, rng: random.Random) -> None:
        """Most puts have a lease, there are at most two lease ids, and each member sweeps at another pace. Faults are
        rare enough that most requests succeed."""
        habits, leases, knobs = self.habits, self.lease_habits, self.knobs
        self.members, self.spares, self.alarms = 3, 0, False
        self.fault_plan.pause_mean = max(self.fault_plan.pause_mean, 2 * SECOND)
        self.fault_plan.at_election = 0.0
        self.fault_plan.kinds |= {"kill": 3}
        # A member that was cut off gets a snapshot of another one's unfinished background work.
        self.fault_plan.kinds["isolate"] = sum(self.fault_plan.kinds.values())
        self.sizes.catch_up_entries, self.log_entries, knobs.flush_ticks, knobs.floor_ticks = 0, 5, 3, 2
        self.usual_conditions.delay_max = min(self.usual_conditions.delay_max, 5 * MILLISECOND)
        self.lease_clients = 2
        habits.clients, habits.batch_max, habits.think_max = 2, 2, SECOND
        habits.compaction_lag = rng.choice((1, 2, 5))
        habits.weights["compact"] = sum(habits.weights.values()) // rng.choice((3, 10))
        leases.think_max, leases.patience_max = rng.choice((800, 1_500)) * MILLISECOND, 2 * SECOND
        leases.shared, leases.lease_ids, leases.leased_keys = 1.0, rng.choice((1, 2)), rng.choice((6, 9))
        leases.weights |= {"keep": 1, "list": 0, "detach": 4, "fill": 5, "revoke": 2, "reuse": rng.choice((3, 9))}
        knobs.tombstone_keys = rng.choice((1, 2, 3, 4))
        knobs.cleaning_rows, knobs.sweep_changes = rng.choice((1, 2)), rng.choice((2, 5, 20))
        self.sweep_pauses = tuple(pause * MILLISECOND for pause in rng.sample((0, 100, 400), 3))

    def focus_on_growth(self, rng: random.Random) -> None:
        """The founder adds a member only while it reaches all others, so faults leave it time for that."""
        self.members, self.spares, self.grows = 1, rng.choice((3, 4)), True
        self.fault_plan.pause_mean = max(self.fault_plan.pause_mean, rng.choice((1, 3)) * SECOND)
        self.habits.clients = min(self.habits.clients, 4)

    def focus_on_leases(self, rng: random.Random) -> None:
        """Lessors are cut off with their proposals, and repeat them under the next leader."""
        self.members, self.lease_clients, self.habits.clients, self.habits.batch_max = 3, 3, 1, 1
        self.lease_habits.think_max, self.lease_habits.patience_max = 500 * MILLISECOND, 2 * SECOND
        self.lease_habits.shared = rng.choice((0.1, 0.4))
        self.lease_habits.weights |= {"grant": 10, "keep": 8}
        self.knobs.checkpoint_seconds, self.knobs.lessor_patience = 1.0, 10.0
        self.usual_conditions.delay_max = rng.choice((30, 150)) * MILLISECOND
        self.spares, self.sizes.timeout_ticks = 0, 70
        self.fault_plan.pause_mean, self.fault_plan.at_election = 2 * SECOND, 0.0
        self.fault_plan.kinds = dict.fromkeys(self.fault_plan.kinds, 1) | {"transfer": 6, "depose": 12, "slow_disk": 3}

    def focus_on_damage(self, rng: random.Random) -> None:
        """Most logs are short, so that only a snapshot can replace a store. Watchers are left out: damaged history
        ends a watch as if it were compacted, which their checks would not accept."""
        self.damage_rounds, self.members, self.spares, self.alarms = 4, rng.choice((3, 3, 3, 5)), 0, False
        self.fault_plan = FaultPlan(SECOND, {}, 0.0)
        self.lease_clients = self.stream_watchers = self.broadcast_watchers = 0
        self.habits.clients, self.habits.batch_max, self.habits.think_max = 2, 2, 600 * MILLISECOND
        self.habits.patience_max, self.usual_conditions = 2 * SECOND, Conditions()
        self.sizes.catch_up_entries, self.log_entries = rng.choice((0, 0, 10, 100)), 1 << 62
        self.knobs.flush_ticks, self.knobs.floor_ticks = 3, 2

    def focus_on_sessions(self, rng: random.Random, ends: SessionEnds) -> None:
        """Writes are resent to members that restart, are cut off, or have received a snapshot."""
        habits, knobs, limits = self.habits, self.knobs, self.knobs.sessions
        self.members, self.stream_watchers, self.broadcast_watchers, self.lease_clients = 3, 0, 0, 0
        self.fault_plan.pause_mean, self.fault_plan.at_election = 1500 * MILLISECOND, 0.0
        self.fault_plan.kinds = dict.fromkeys(self.fault_plan.kinds, 1) | {"kill": 8, "isolate": 8, "depose": 3}
        self.sizes.catch_up_entries, self.log_entries, knobs.flush_ticks, knobs.floor_ticks = 0, 5, 3, 2
        self.usual_conditions.delay_max = min(self.usual_conditions.delay_max, 30 * MILLISECOND)
        habits.clients, habits.batch_max, habits.think_max = 1, 2, SECOND
        self.session_ends, self.session_clients = ends, 3
        self.session_lease_clients = 0 if ends is SessionEnds.SPACE else 2
        writes = {"increment": 8, "put": 2, "delete": 2, "swap": 2, "create": 1, "both": 1, "fail": 1, "get": 1}
        self.session_habits = replace(habits, weights=writes, batch_max=3, patience_max=2 * SECOND, roam=0.8)
        self.lease_habits = replace(self.session_habits, batch_max=2, shared=0.7, lease_ids=2)
        self.lease_habits.weights = {"grant": 4, "revoke": 3, "put": 3, "lock": 1, "keep": 1}
        limits.inline_bytes, limits.block_results = rng.choice((0, 40, limits.inline_bytes)), rng.choice((2, 256))
        if ends is SessionEnds.NOTHING:  # no write may be refused either
            self.alarms = False
            self.fault_plan.kinds.pop("full_disk", None)
        else:
            limits.period_seconds, limits.idle_periods = 1.0, 2
            for each in (self.session_habits, self.lease_habits):
                each.deadline, each.gives_up, each.naps = rng.choice((4, 10)) * SECOND, 0.5, 0.15
        if ends is SessionEnds.SPACE:
            self.alarms, knobs.entry_cost = False, rng.choice((1, knobs.entry_cost))
            limits.sessions, limits.result_bytes = rng.choice((3, 4)), rng.choice((40, limits.result_bytes))
            limits.session_bytes, limits.total_bytes = rng.choice(((600, 5_000), (5_000, 1_200)))
