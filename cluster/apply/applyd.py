"""The apply process: receives client requests and committed entries, and sends responses and changes.

    clients ──▶ ┐  the writes of a turn, few proposals      ┌─▶ raft
    raft    ──▶ ┤  the reads of a turn, one read index      ├─▶ clients   responses, one frame per client
    watch   ──▶ ┘  committed entries, one store batch       └─▶ watch     changes, one message

The path of a write: Reception checks the request, WriteQueue sends it to raft, `_apply` applies the committed entry,
and `_respond_to_writes` sends the result. cluster/apply/methods.py has the permissions and handler of each method.
cluster/apply/main.py opens the store and the sockets, and runs the loop.

Why responses are correct. The response to a write is the result of applying its own entry. That entry is committed, and
its store batch is visible here before the response is sent, so a client that then reads from this member sees its
write. A linearizable read is served once the store has applied an index that the leader confirmed after the read
arrived.

Why a crash loses nothing. All state outside the store concerns requests in flight, and the store is rebuilt from the
Raft log: after a restart, raft sends every entry after the store's applied index, and the store checks that none is
missing. Clients of the dead process see their connection break.

The folders of cluster/apply/. In those with several components, a builder.py constructs and bundles them:

    proposer/   the session with raft, proposals     calls/      clients, responses
    auth/       tokens, passwords, permissions       reads/      read indexes, long reads, recovery after a restart
    leases/     expiry and keep-alives               space/      quota, compaction, flushes
    snapshots/  sending and receiving snapshots      writes/     reception, the queue of writes, client sessions
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from cluster.apply.activity import Activity
from cluster.apply.auth.builder import AuthOptions, build_auth
from cluster.apply.auth_sharing import AuthSharing
from cluster.apply.calls.builder import CallOptions, build_calls
from cluster.apply.change_feed import ChangeFeedCalls
from cluster.apply.corruption import CorruptionCheck
from cluster.apply.damaged_history import DamagedHistory
from cluster.apply.leases.lessor import Lessor
from cluster.apply.maintenance import Maintenance
from cluster.apply.membership import MembershipChanges
from cluster.apply.methods import method_table
from cluster.apply.proposer.builder import SessionOptions, build_session
from cluster.apply.proposer.callers import RANGED, AfterSweep, Caller, Confirmation, Write
from cluster.apply.reads.builder import build_reads
from cluster.apply.reporter import Reporter
from cluster.apply.shutdown import Shutdown
from cluster.apply.snapshots.builder import SnapshotOptions, build_snapshots
from cluster.apply.space.builder import SpaceOptions, build_space
from cluster.apply.watch_feed import WatchFeed
from cluster.apply.writes.client_sessions import ClientSessions
from cluster.apply.writes.entries import COST_SECONDS
from cluster.apply.writes.reception import Reception
from cluster.config.identity import Node
from cluster.ipc.message_types import (
    Attached,
    AuditLines,
    ChangeRefused,
    Committed,
    Damaged,
    Discard,
    Fenced,
    Fetch,
    ForwardedRequest,
    ForwardedResponse,
    HistoryRequest,
    Identify,
    Install,
    Message,
    ReadDelayed,
    ReadFailed,
    ReadIndex,
    ReadReady,
    Rejected,
    Resend,
    RevisionRequest,
    SnapshotWanted,
    Status,
    Tick,
    Upcoming,
    WatchAck,
    WatchAttach,
    WatchDetach,
    Withheld,
)
from cluster.ipc.transport import ClientFrame
from cluster.raft.message import DropReason
from cluster.runtime.metrics import ApplyMetrics
from cluster.serving.connection import Sockets
from cluster.serving.intake import Intake, is_long, slices
from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.engine.rocks_errors import StoreDamaged
from storage.failpoint import hit
from storage.keyspace import Change, Commit, Keyspace, Outcome
from storage.log.entry import Entry
from storage.state.requests import Limits

REPORT_BYTES: Final = 1 << 20
"""The size of applied entries after which raft gets a progress report without waiting for the next tick."""
APPLY_SECONDS = 0.008
"""The approximate time for which a turn applies entries. The limit keeps many writes from starving reads and watches.

A turn always applies a quarter of the waiting entries, however long that takes, to keep up with the other members.
"""
_FINAL_REFUSALS: Final[dict[str, type[errors.KvorumError]]] = {
    DropReason.NO_SPACE.value: errors.NoSpace,
    DropReason.TOO_MANY_REQUESTS.value: errors.TooManyRequests,
}
"""The reasons for raft's rejection of a proposal after which it is not sent again, and the error for its callers."""


class Link(Sockets, Protocol):
    """The apply process's connections."""

    def receive(self) -> Iterable[Tick | ClientFrame | Message]:
        """The input that has arrived, limited to what one turn can handle. Ends with a Tick if one is due."""
        ...

    def to_raft(self, message: Message) -> None: ...
    def to_watch(self, message: Message) -> None: ...

    def share_trouble(self, trouble: int) -> None:
        """Tell all processes of this node what keeps apply from serving, if anything (cluster/ipc/shared_status.py).

        `trouble` is a code such as BEHIND or DISK_FULL (cluster/ipc/message_types.py).
        """
        ...

    def set_visible_revision(self, revision: int) -> None:
        """Tell the node's processes that clients may now see this revision (cluster/ipc/visible_revision.py)."""
        ...


class MemberOptions(NamedTuple):
    """Options of the lessor, which renews and expires leases, and of the modules directly in cluster/apply/."""

    limits: Limits
    lease_seconds_min: int
    tick_seconds: float
    strict_reconfig: bool
    learners_max: int
    promotes_itself: bool
    """Whether this member, as a learner, asks to become a voter (--auto-join)."""
    corruption_check: tuple[int, bool]
    """The interval of the corruption check in seconds, and whether to check at start-up."""
    measure: Callable[[], Sequence[pb.Metric]]
    """Returns the node's metrics for Status."""


class Options(NamedTuple):
    """Settings and dependencies, by folder. There are no defaults, so a test value cannot reach a real node."""

    session: SessionOptions
    calls: CallOptions
    auth: AuthOptions
    space: SpaceOptions
    snapshots: SnapshotOptions
    member: MemberOptions


class Superseded(Exception):
    """Raised when a newer apply process of this node has attached to raft, so that this one must end."""


class Applyd:
    """The components of the apply process, and the order in which they run."""

    def __init__(self, keyspace: Keyspace, link: Link, node: Node, metrics: ApplyMetrics, options: Options) -> None:
        self.keyspace = keyspace
        self.link = link
        self.node = node
        self.metrics = metrics
        member = options.member
        clock = options.session.clock
        self._timeout_ticks = options.session.timeout_ticks
        self._clock = clock
        self._audit = options.calls.audit
        self._cost_clock = options.session.cost_clock
        self._must_resend = False
        self._unreported = 0  # bytes applied since the last report to raft
        self._backlog: list[Committed] = []  # entries that did not fit into the last turn
        self._apply_until = 0.0  # the time that ends this turn's applying
        self._apply_through = 0  # the index that this turn applies however late it is
        self.health = health = options.snapshots.health
        link.set_visible_revision(keyspace.revision)

        session = build_session(options.session, keyspace, node, metrics, link.to_raft)
        calls = build_calls(options.calls, session, link, self._on_stream_failure)
        auth = build_auth(options.auth, session, calls, self._propose_prepared)
        reads = build_reads(session, calls, auth.guard.check_read, health)
        space = build_space(options.space, session, calls, health, self._on_sweep_step)
        snapshots, catch_up = build_snapshots(options.snapshots, session, calls, space.flushes)
        lessor = Lessor(session, reads, calls.replies, member.lease_seconds_min, member.tick_seconds)

        self.raft = raft = session.raft
        raft.update_epoch()
        self._calls = calls
        self._auth = auth
        self._reads = reads
        self.space = space
        self._snapshots = snapshots
        self._catch_up = catch_up
        self._lessor = lessor

        self.feed = WatchFeed(keyspace, link.to_watch, first_session=raft.epoch << 32)
        self._history = DamagedHistory(self.feed, health, link.to_watch, raft.election_ticks)
        self.shutdown = Shutdown(keyspace, raft, self._has_requests, calls.outbox)
        self._corruption = CorruptionCheck(keyspace, raft, health, *member.corruption_check, clock)
        self._auth_sharing = AuthSharing(keyspace, raft, auth.logins, link.to_watch, options.auth.publish_secret, clock)
        self._client_sessions = sessions = ClientSessions(session, calls.replies, self._propose_prepared)
        self._change_feed = ChangeFeedCalls(session, reads.reader, calls.replies, calls.origins)
        audited = self._audit is not None
        self._reception = Reception(session, calls, auth, reads, space.quota, sessions, member.limits, audited)
        self._intake = Intake(link, calls.scheduler)
        self._batch_bytes_max = member.limits.batch_bytes_max
        request_bytes_max = member.limits.max_request_bytes
        self.maintenance = maintenance = Maintenance(
            session,
            calls,
            reads,
            space,
            catch_up,
            auth.root,
            request_bytes_max,
            member.measure,
            link.share_trouble,
            member.promotes_itself,
        )
        self._readiness = maintenance.readiness
        self._membership = changes = MembershipChanges(
            session, reads.reader, calls.replies, strict=member.strict_reconfig, learners_max=member.learners_max
        )
        self.activity = Activity(session, calls, auth.logins)
        self._reporter = Reporter(metrics, keyspace, raft, space.flushes, maintenance, reads.ranges, self._open_reads)
        calls.routes.update(
            method_table(
                auth, reads, space, lessor, maintenance, changes, snapshots, sessions, self._change_feed, self.activity
            )
        )

    # ---- callbacks from components to those that are built after them

    def _on_stream_failure(self, caller: Caller) -> None:
        self._reads.ranges.drop(caller)

    def _on_sweep_step(self, began: float, ended: float) -> None:
        self._reporter.swept(began, ended)

    def _propose_prepared(self, caller: Caller, payload: bytes, method: int = 0) -> None:
        self._reception.propose(caller, payload, method)

    def _open_reads(self) -> int:
        return self._reads.reader.long.count + len(self._reads.ranges) + len(self._snapshots)

    def _has_requests(self) -> bool:
        reads = self._reads
        waiting = reads.pending.waiting + reads.reader.queued + reads.reader.long.count + self._reception.queue.waiting
        return waiting > 0 or bool(self._intake.inputs or self._reception.transactions.queues)

    # ---- the turn

    def turn(self) -> None:
        """Run one pass of the loop.

        In this order: handle messages, apply committed entries, accept new requests, propose their writes, request a
        read index, run the scheduler's jobs (such as reads), send the responses, and free disk space.
        """
        committed: list[Committed] = []
        frames: list[ClientFrame] = []
        for item in self.link.receive():
            if isinstance(item, ClientFrame):
                frames.append(item)
            elif isinstance(item, Committed):
                committed.append(item)
            else:
                self._handle(item)
        applies = bool(committed or self._backlog)
        if applies:
            changes = self._apply(committed)
            if not frames:
                self._calls.outbox.flush()  # no other responses will join these
            self.feed.changed(changes)
        if self._must_resend:  # once in a turn, and before new batches could overtake the lost ones
            self._resend()
        if self._reads.recovery.active:
            frames = self._reads.recovery.accept(frames)
        self._reception.now = self._reads.reader.now = self._clock()
        for client in frames:
            self._accept(client)
        if frames:
            self.metrics.batch_requests.observe(len(frames))
            if self.shutdown.begun:
                self.shutdown.notify(client.identity for client in frames)
        self._reception.turn(self.keyspace.applied[0])
        self._auth_sharing.turn()
        self._auth.passwords.turn()
        self._reception.queue.propose()  # before the lessor's proposals, for which no client waits
        self._lessor.turn()
        self._reads.reader.drop_cancelled()
        self._request_read_index()
        self._serve_reads()
        if self._calls.scheduler.busy:
            self._calls.scheduler.turn()
            self._reception.queue.propose()  # what the jobs have accepted
            self._lessor.turn()
            self._request_read_index()
        self._snapshots.turn()
        self._corruption.turn()
        self._calls.outbox.flush()
        self._calls.budget.turn()
        if self.space.sweeper.turn(served=applies or bool(frames)):
            self._calls.outbox.flush()
        if self.space.reclaimer.enabled:
            self.space.reclaimer.turn(recovering=self._reads.pending.recovering)
        self._calls.request_metrics.flush()

    def _accept(self, client: ClientFrame) -> None:
        """Accept a short frame of requests at once, and queue a long one as a job that accepts it in slices.

        A gateway's frames always count as short: they mix many clients, and the gateway bounds them.
        """
        identity = client.identity
        frame = client.frame
        calls = self._calls
        is_whole = len(frame) > self._batch_bytes_max or not is_long(frame) or calls.origins.is_local(identity)
        frames = [frame] if is_whole else slices(frame)
        # A short frame is queued too if earlier ones of its connection wait, to keep their order.
        if len(frames) == 1 and identity not in self._intake.inputs:
            self._reception.accept_frame(client)
        else:
            connection = calls.connections.get(identity)
            share = calls.clients.get(identity, 0, "").share
            accept = self._reception.accept_frame
            self._intake.add(connection, share, frames, lambda part: accept(ClientFrame(identity, part)))

    def report_full_disk(self) -> bool:
        """Tell the callers that wait for space to be freed what the disk lacks. Call it when a full disk has stopped
        the store, before the process ends. Returns whether there were any."""
        has_callers = self.space.defragmenter.has_callers or self.space.sweeper.has_callers
        shortage = self.space.defragmenter.shortage()
        self.space.defragmenter.abandon(shortage)
        self.space.sweeper.fail_physical(shortage)
        self._calls.outbox.flush()
        return has_callers

    @property
    def idle(self) -> bool:
        """Whether the next turn can wait until something arrives."""
        has_client_work = self._auth.logins.exhausted or self._calls.scheduler.busy or self._calls.outbox.busy
        has_own_work = (
            self._lessor.busy or self._corruption.busy or self.space.sweeper.busy or self._reads.recovery.busy
        )
        return not (has_client_work or has_own_work or self._backlog or self.space.reclaimer.busy)

    @property
    def retry(self) -> bool:
        """Whether the loop must poll instead of sleeping until an event.

        That is so while lease expiry or the sweep of compacted history is pausing, because no event ends such a pause.
        """
        return self._lessor.throttled or self.space.sweeper.paused

    def _handle(self, item: Tick | Message) -> None:
        """Pass a tick, or a message from the raft or the watch process, to the component that it concerns."""
        session = self.raft.session
        match item:
            case Tick():
                self._tick()
            case Status():
                if item.term != self.raft.status.term:
                    self._lessor.lookahead.clear()
                self.raft.update(item)
                self.feed.term_changed(self.raft.high_water.term)
            case ReadReady():
                if item.session == session:
                    self._reads.pending.confirmed(item.context, item.upto)
            case ReadDelayed():
                if item.session == session:
                    self._reads.pending.delayed(item.context, item.bound)
            case ReadFailed():
                if item.session == session:
                    self._reads.pending.failed(item.context)
            case Rejected():
                if item.session == session:
                    self._rejected(item.number, item.reason)
            case ChangeRefused():
                if item.session == session:
                    self._membership.refused(item.number, item.refusal)
            case ForwardedRequest():
                if item.session == session:
                    self._lessor.calls.on_request(item.member, item.number, item.body)
            case ForwardedResponse():
                if item.session == session:
                    self._lessor.calls.on_response(item.number, item.body)
            case Resend():
                if item.session == session:
                    self._must_resend = True
            case Withheld():
                if item.session == session:
                    self.raft.proposals.follow_up(self.raft.ticks)
            case Upcoming():
                self._lessor.lookahead.add(item.entries)
                self.feed.on_upcoming(item.entries)
            case Attached():
                self._attached(item.session)
            case Fenced(epoch):  # raft knows no session of this process: exit if replaced, else attach again
                if epoch > self.raft.epoch:
                    raise Superseded(f"apply process {self.raft.epoch} was replaced by {epoch}")
                if session:
                    self.raft.attach(self._catch_up.ready)
            case WatchAttach() | WatchAck() | WatchDetach():
                self.feed.handle(item, self.raft.high_water.term)
            case HistoryRequest() | RevisionRequest():
                self._history.handle(item, self.raft.high_water.term)
            case Identify():
                self._auth_sharing.identify(item)
            case AuditLines():
                if self._audit is not None:
                    self._audit.write(item.lines.decode())
            case SnapshotWanted() | Fetch() | Install() | Discard():
                self._catch_up.handle(item)
            case _:
                raise AssertionError(f"unexpected message for the apply process: {item!r}")

    def _attached(self, session: int) -> None:
        """Begin a new session with raft, and send the previous session's requests again, because they may be lost."""
        if self.raft.session:
            return  # a duplicate: its session starts at an older applied index, and raft will fence this process
        self.raft.attached(session)
        self._reads.pending.retry_request()
        self._lessor.calls.tick(None)

    def _resend(self) -> None:
        """Resend the proposals, lease calls and membership change, which a broken link to the leader may have lost.

        Raft repeats the read indexes itself.
        """
        self._must_resend = False
        self.raft.proposals.resend_lost(self.raft.ticks)
        self._lessor.calls.tick(self.raft.ticks)
        self._membership.resend()

    def _rejected(self, number: int, reason: str) -> None:
        """Handle raft's rejection of proposal `number`: fail its callers, unless the proposal will be sent again."""
        refusal = _FINAL_REFUSALS.get(reason)
        callers = self.raft.proposals.rejected(number, self.raft.ticks, final=refusal is not None)
        for caller in callers:
            self._calls.replies.fail(caller, (refusal or errors.NoLeader)())
        if refusal is errors.NoSpace:
            self.space.quota.refused_by_leader()
        if callers:
            self.metrics.proposals_failed.add(len(callers))
            self._lessor.batch_refused(number)

    # ---- writes

    def _apply(self, committed: list[Committed]) -> list[Change]:
        """Apply committed entries and respond to this member's own callers. Returns the changes, for the watch process.

        After a full store batch or APPLY_SECONDS, the remaining entries wait for the next turn, so that responses and
        changes are sent before more are produced. If the store is too damaged to apply entries, they are dropped: the
        log keeps them for its replacement.
        """
        if self.health.stalled:
            self._backlog = []
            return []
        raft = self.raft
        applied_before = self.keyspace.state.applied
        waiting = self._backlog + committed
        entries = [entry for message in waiting if message.session == raft.session for entry in message.entries]
        self._apply_until = self._clock() + APPLY_SECONDS
        # A quarter of the entries, rounded up, is applied however long that takes.
        self._apply_through = applied_before + (len(entries) + 3) // 4
        commit = self._apply_batch(entries)
        changes = commit.changes
        applied_count = commit.state.applied - applied_before
        while applied_count < len(entries):
            if commit.full or self.health.stalled or self._is_late(entries[applied_count]):
                break
            commit = self._apply_batch(entries[applied_count:])
            changes += commit.changes
            applied_count = commit.state.applied - applied_before
        self.metrics.batch_entries.observe(applied_count)
        self._backlog = [Committed(raft.session, entries[applied_count:])] if applied_count < len(entries) else []
        size = sum(len(entry.data) for entry in entries[:applied_count])
        self.space.flushes.applied(size)
        self._unreported += size
        if self._unreported > REPORT_BYTES and raft.session:
            self._report()
        return changes

    def _is_late(self, entry: Entry) -> bool:
        """Whether the entry must wait for the next turn, because applying it would exceed this turn's time.

        The cost is known in advance only for this member's own entries.
        """
        if entry.index <= self._apply_through or entry.kind:  # a nonzero kind is a membership change
            return False
        proposals = self.raft.proposals
        cost = proposals.load_of(proposals.number_of(entry.data)).cost
        return self._clock() + cost * COST_SECONDS >= self._apply_until

    def _apply_batch(self, entries: list[Entry]) -> Commit:
        """Apply the first of these entries in one store batch, commit it, and respond to this member's callers.

        The batch ends when it is full, when the turn's time is up, before an entry that meets damage, or after a
        corruption check, which must see the store exactly as of its entry.
        """
        proposals = self.raft.proposals
        began = self._clock()
        txn = self.keyspace.begin(prev=self.feed.wants_prev)
        own_batches: list[tuple[int, Outcome, float, dict[int, int]]] = []
        for entry in entries:
            if entry is not entries[0] and self._is_late(entry):
                break
            if entry.kind:  # CONFIG is the only kind besides NORMAL, which is 0
                txn.configure(entry.index, entry.term, entry.data)
                continue
            number = proposals.number_of(entry.data)
            is_own = number != 0
            cost_began = self._cost_clock() if is_own else 0.0
            try:
                outcome = txn.apply(entry.index, entry.term, entry.data, needs_results=is_own)
            except StoreDamaged as damage:  # the transaction has a part of this entry, so it is discarded
                self.health.found(damage)
                self.health.stalled = True
                return self._apply_batch(entries[: entry.index - entries[0].index])
            if is_own and not outcome.skipped:
                own_batches.append((number, outcome, self._cost_clock() - cost_began, txn.costs))
            if txn.checks or txn.full:
                break
        hit("applyBeforeCommit")
        commit = self.keyspace.commit(txn)
        last_own = own_batches[-1][0] if own_batches else 0
        self._publish(commit, last_own, began)
        for number, outcome, seconds, costs in own_batches:
            self._respond_to_writes(number, outcome, seconds, costs)
        self.raft.update_epoch()
        return commit

    def _publish(self, commit: Commit, last_own: int, began: float) -> None:
        """Pass a commit to the components that follow the store, before any response reveals it. `last_own` is the
        number of this process's last batch in it, or 0."""
        state = commit.state
        high_water = self.raft.high_water
        recovering = self._reads.pending.recovering
        high_water.advance(state.applied, state.term, state.revision)
        self.link.set_visible_revision(state.revision)
        seconds = self._clock() - began
        if commit.damage is not None:
            self.health.found(commit.damage)
        self._lessor.on_commit(commit, last_own, seconds)
        self._reporter.on_commit(commit, seconds)
        self.space.quota.on_commit(commit, recovering=recovering)
        self._corruption.on_commit(commit, recovering=recovering)
        hit("applyAfterCommit")
        self._auth.logins.on_commit(commit)
        self._membership.on_commit(commit)
        self.space.sweeper.on_commit(commit)
        # With --root-password-file, the member is closed to clients until authentication is enabled.
        if self._auth.root.is_closed:
            self.feed.suspend()  # before it would tell the watch process that auth is off
        self.feed.on_commit(commit, high_water.term)

    def _respond_to_writes(self, number: int, outcome: Outcome, seconds: float, costs: dict[int, int]) -> None:
        """Respond to the callers of this process's batch `number`, which was applied in whole or in part.

        Writes that the store did not reach are proposed again. `seconds` is the time that applying the batch took, and
        `costs` has the store's work for its expensive writes (WriteTxn.costs). Both are charged to the clients.
        """
        results = outcome.results
        queue = self._reception.queue
        load = self.raft.proposals.load_of(number)
        # If the store ended the entry early, `outcome.rest` has the records that it did not reach. Those of the RANGED
        # lane (writes that touch a key range) return to the write queue. Any others are proposed again at once.
        rest = b"" if load.lane == RANGED else outcome.rest
        callers = self.raft.proposals.complete(number, self.raft.ticks, rest, len(results))
        returned: list[Write] = []
        if outcome.rest and load.lane == RANGED:
            for position, write in load.writes.items():
                # Skip a write whose client was told to resend it: its caller has been replaced in `callers`.
                if position >= len(results) and write.caller is callers[position]:
                    returned.append(write)
            callers = callers[: len(results)]
        if callers and len(callers) != len(results):  # not our batch: another process has used the number
            for caller in callers:
                self._calls.replies.fail(caller, errors.TimedOut())
            return
        queue.charge(callers, load.writes, seconds, costs)
        queue.put_back(returned)
        for position, caller in enumerate(callers):
            result = results[position]
            if result.status == 0 and isinstance(caller, AfterSweep):
                self.space.sweeper.respond_when_swept(caller, result.revision)
            else:
                self._reads.reader.respond_to_write(caller, result)

    def _report(self) -> None:
        """Report progress to raft, which can then send more entries. This wakes raft, so not every batch does it."""
        self._unreported = 0
        self.raft.report(self.space.flushes.durable, self._readiness.is_impaired)

    # ---- reads

    def _request_read_index(self) -> None:
        """Request one read index for all linearizable reads that have arrived. Without a leader they wait."""
        raft = self.raft
        if raft.session and raft.status.leader:
            context = self._reads.pending.start_request(raft.ticks)
            if context is not None:
                raft.send(ReadIndex(raft.session, context))

    def _serve_reads(self) -> None:
        """Queue the reads, and serve the lease calls, for which the store is now recent enough.

        Then advance what else waits for a read index after a start: watches, readiness, and enabling auth.
        """
        ready = self._reads.pending.pop_ready(self.keyspace.applied[0])
        for read in ready:
            if isinstance(read.caller, Confirmation):  # lease calls that waited for proof that this member leads
                self._lessor.confirmed(read.caller)
            else:
                self._reads.reader.confirmed(read)
        root = self._auth.root
        if not (self._reads.pending.recovering or root.is_closed):
            self.feed.recovered(self.raft.high_water.term)
        if self._reads.pending.wants_index:
            self._update_readiness()
        if root.is_required and not self._reads.pending.wants_index:
            root.advance()

    # ---- time

    def _tick(self) -> None:
        """Advance the tick count, report to raft or attach to it, and let each component do its periodic work."""
        raft = self.raft
        raft.ticks += 1
        if raft.session:
            self._report()
            if self.health.damage:
                raft.send(Damaged(raft.session, int(self.health.stalled)))
        else:
            raft.attach(self._catch_up.ready)
        self._auth.logins.tick()
        self._auth.passwords.tick()
        if not self._auth.root.is_required:
            self._auth.file_check.tick()
            self.metrics.password_mismatch.set(self._auth.file_check.has_problem)
        self._calls.origins.tick()
        self._auth_sharing.tick()
        self.space.quota.tick()
        self._update_readiness()
        self._expire()
        self._client_sessions.tick(self._readiness.refuses)
        self._reception.queue.tick(cut_off=self._client_sessions.cut_off)
        self._tend_clients()
        self._change_feed.tick()
        self._lessor.tick(raft.ticks - self._timeout_ticks)
        raft.upgrade_format()
        raft.proposals.resend(raft.ticks, all=False)
        self.maintenance.tick()
        self._reporter.tick()
        self._membership.tick(raft.ticks - self._timeout_ticks)
        self.space.auto_compaction.tick()
        self.space.reclaimer.tick()
        self._corruption.tick(recovering=self._reads.pending.recovering)
        self.space.defragmenter.tick()
        self.space.flushes.tick(raft.ticks)
        self._snapshots.tick(raft.ticks)
        self._catch_up.tick()
        self._history.tick(replacing=self._catch_up.receiving)
        self.feed.tick(raft.high_water.term)

    def _update_readiness(self) -> None:
        readiness = self._readiness
        readiness.update()
        self._reception.refusal = readiness.refusal if readiness.turns_away else ""

    def _tend_clients(self) -> None:
        calls = self._calls
        calls.connections.tick()
        calls.clients.tick()
        calls.outbox.tick()
        calls.budget.tick()
        self.metrics.held_bytes.set(calls.budget.total.held)

    def _expire(self) -> None:
        """Fail the proposals and reads that have timed out, and all waiting reads if this member refuses calls.

        Also stop waiting for a read index that was requested an election timeout ago, so that another is requested.
        """
        raft = self.raft
        limit = raft.ticks - self._timeout_ticks
        for pending in raft.proposals.expire(limit):
            error = errors.TimedOut if pending.attempts else errors.NoLeader  # never sent, so never applied
            self.metrics.proposals_failed.add(len(pending.callers))
            for caller in pending.callers:
                self._calls.replies.fail(caller, error())
        self._reads.pending.retry_request(raft.ticks - raft.election_ticks)
        refuses = self._readiness.refuses
        read_limit = raft.ticks if refuses else limit
        for read in self._reads.pending.expire(read_limit):
            self.metrics.slow_read_indexes.add(not refuses)  # count only the reads that have timed out
            if isinstance(read.caller, Confirmation):
                self._lessor.unconfirmed(read.caller)
            else:
                self._reads.reader.release(read)
                self._calls.replies.fail(read.caller, self._read_error())

    def _read_error(self) -> errors.KvorumError:
        if self._readiness.refuses:
            return errors.Unavailable(self._readiness.refusal)
        return errors.TimedOut() if self.raft.status.leader else errors.NoLeader()
