"""Mutants of the process loops around the core and the store (see mutants.py)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import astuple, replace
from typing import Any

from cluster.apply.applyd import Applyd, Link, Options
from cluster.apply.calls.replies import Replies
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.high_water import HighWater
from cluster.apply.proposer.proposals import Pending, Proposals
from cluster.apply.proposer.raft_client import RaftClient
from cluster.apply.reads.read_index import PendingReads, _Request
from cluster.apply.writes.write_queue import WriteQueue
from cluster.config.identity import Node
from cluster.ipc.message_types import Applied, Attach, Committed, Install, SnapshotReady, Status
from cluster.ipc.peer_messages import Introduced
from cluster.raft.membership import NEVER
from cluster.raft.ready import SnapshotMetadata
from cluster.replica.identity.decision import Decision
from cluster.replica.identity.participation import Participation
from cluster.replica.loop.apply_session import ApplySession
from cluster.replica.loop.raftd import Raftd
from cluster.replica.loop.snapshots import Snapshots
from cluster.runtime.metrics import ApplyMetrics
from kvorum import wire
from storage import proposal_format
from storage.keyspace import Keyspace
from storage.mvcc.history import Change
from storage.state.results import Result


class FeedsAnySession(Applyd):
    """Applies committed entries of an earlier session with raft."""

    def _apply(self, committed: list[Committed]) -> list[Change]:
        return super()._apply([replace(message, session=self.raft.session) for message in committed])


class TakesEveryAnswerToItsAttach(Applyd):
    """Accepts a second answer to its attach request, which brings the same entries again."""

    def _attached(self, session: int) -> None:
        self.raft.session = 0
        super()._attached(session)


class _AnswersAtOnce(WriteQueue):
    def propose(self) -> None:
        for caller in self._entries._callers:
            if caller.method == wire.Method.PUT:
                self._replies.reply(caller, Result(0, self._keyspace.revision + 1, b""))
        super().propose()


class AnswersBeforeTheCommit(Applyd):
    """A put is answered as soon as it is proposed."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._reception.queue.__class__ = _AnswersAtOnce


class _NeverAsks(PendingReads):
    def start_request(self, now: int) -> int | None:
        self._confirmed.append((0, _Request(0, self._arrived, now)))
        self._arrived = []
        return None


class _DoesNotWait(PendingReads):
    def confirmed(self, context: int, upto: int) -> None:
        super().confirmed(context, 0)


class _Joins(PendingReads):
    def start_request(self, now: int) -> int | None:
        if self._in_flight is not None:
            self._in_flight.reads.extend(self._arrived)
            self._arrived = []
        return super().start_request(now)


class ReadsWithoutAsking(Applyd):
    """Answers a linearizable read from the local state."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._reads.pending.__class__ = _NeverAsks


class _StaysAlone(RaftClient):
    def change_members(self, number: int, request: bytes) -> None:
        since = self._alone_since
        super().change_members(number, request)
        self._alone_since = since

    def update(self, status: Status) -> None:
        super().update(status._replace(alone=int(status.alone or self._alone_since != NEVER)))


class StaysAlone(Applyd):
    """Answers reads as if it were the only member when there are others."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.raft.__class__ = _StaysAlone


class AnswersReadsTooEarly(Applyd):
    """Asks for a read index and does not wait until it has applied that far."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._reads.pending.__class__ = _DoesNotWait


class JoinsARunningRound(Applyd):
    """Answers a read with a read index that was requested before the read arrived (T6)."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._reads.pending.__class__ = _Joins


class ShowsWhatItOpens(Applyd):
    """A restarted process answers serializable reads from a state older than what it has shown before."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._reads.pending.end_recovery()


class HasNoHighWaterMark(Applyd):
    """A restarted process does not know what its member has shown, and answers Status from the store that it opens."""

    def __init__(self, keyspace: Keyspace, link: Link, node: Node, metrics: ApplyMetrics, options: Options) -> None:
        session = options.session._replace(high_water=HighWater())
        super().__init__(keyspace, link, node, metrics, options._replace(session=session))


class FoundsWithoutListening(Raftd):
    """A founder with an empty log begins a new cluster at once."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        participation = self.identity._participation
        participation.settings = participation.settings._replace(listen_ticks_min=0)


class _CountsLearners(Participation):
    def _decide(self) -> Decision:
        self._evidence.voters = self._evidence.peers
        return super()._decide()


class WaitsForLearners(Raftd):
    """A new member waits for a majority of all its peers, so a learner that is down blocks the second voter."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.identity._participation.__class__ = _CountsLearners


class PassesOnLateReplies(Raftd):
    """Passes replies to the requests of an earlier apply process on to its successor."""

    def _attach(self, attach: Attach) -> None:
        ids = self._apply._ids
        super()._attach(attach)
        self._apply._ids = ids


class _RefusesWhatItSent(Proposals):
    def expire(self, limit: int) -> Iterable[Pending]:
        for pending in super().expire(limit):
            pending.attempts = 0
            yield pending


class _TakesEveryNoForFinal(Proposals):
    def rejected(self, number: int, now: int, *, final: bool) -> list[Caller]:
        pending = self._pending.get(number)
        if pending is None:
            return []
        self._remove(pending)
        return pending.callers


class _MixesUp(Proposals):
    def complete(self, *args: Any) -> list[Caller]:
        callers = super().complete(*args)
        alike = len({caller.method for caller in callers}) == 1
        return callers[1:] + callers[:1] if alike else callers


class _ProposesAnew(Proposals):
    def _send(self, pending: Pending, now: int) -> None:
        if pending.attempts:
            self._number += 1
            origin, incarnation, _, batch = astuple(proposal_format.unpack_proposal(pending.data))
            pending.data = proposal_format.pack_proposal(origin, incarnation, self._number, batch)
        super()._send(pending, now)


class _OtherProposals(Applyd):
    """Replaces the bookkeeping of proposals."""

    kind: type[Proposals]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.raft.proposals.__class__ = self.kind


class RefusesWhatItSent(_OtherProposals):
    """Answers "not done" after a timeout although the proposal may still be committed."""

    kind = _RefusesWhatItSent


class TakesEveryNoForFinal(_OtherProposals):
    """Believes the refusal of one attempt although another is under way."""

    kind = _TakesEveryNoForFinal


class MixesUpAnswers(_OtherProposals):
    """In a batch, each caller gets the answer of the next one (T5)."""

    kind = _MixesUp


class ProposesAnewUnderANewNumber(_OtherProposals):
    """Proposes a batch again under a new number although it may be committed (K9)."""

    kind = _ProposesAnew


class _TellsTheRevisionOfNow(Replies):
    def reply(self, caller: Caller, result: Result) -> None:
        super().reply(caller, replace(result, revision=self._raft._keyspace.revision))


class TellsTheRevisionOfNow(Applyd):
    """The header of an answer names the newest revision instead of that of the answer (K7)."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._calls.replies.__class__ = _TellsTheRevisionOfNow


class GivesUpTheLogTooEarly(Raftd):
    """Releases log entries that its own store has not on disk yet."""

    def _on_applied(self, report: Applied) -> None:
        super()._on_applied(report._replace(durable=report.upto))


class _InstallsTooEarly(Snapshots):
    def on_ready(self, message: SnapshotReady, snapshot: SnapshotMetadata) -> None:
        super().on_ready(message, snapshot)
        if self._restoring:
            self._link.to_apply(Install(message.session, snapshot.index))


class InstallsBeforeTheLogBeginsThere(Raftd):
    """Replaces the store while the log's new beginning is still on its way to the disk."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._snapshots = _InstallsTooEarly(self, self.link, self._peers)


class _WaitsForALeader(Snapshots):
    def _find_store(self) -> None:
        if self._host.core.leader:
            super()._find_store()


class RepairsOnlyUnderALeader(Raftd):
    """Waits for a leader before it replaces its store, although none can be elected until then."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._snapshots = _WaitsForALeader(self, self.link, self._peers)


class _GivesUp(Snapshots):
    def _find_store(self) -> None:
        if self.damaged:
            self._install(0)
        else:
            super()._find_store()


class GivesUpItsDamagedStore(Raftd):
    """Begins with an empty store as soon as damage is found, in the hope of a snapshot."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._snapshots = _GivesUp(self, self.link, self._peers)


class _Careless(Participation):
    def _admit_if(self, decision: Decision) -> None:
        self._evidence.is_admitted = True

    def on_introduced(self, message: Introduced) -> None:
        pass


class TakesPartWithoutItsLog(Raftd):
    """A member with an empty log votes at once, without asking its peers whether it has lost its log."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.identity._participation.__class__ = _Careless


class _AcceptsAnySession(ApplySession):
    def check(self, session: int) -> bool:
        return self.is_attached


class AnswersOldSessions(Raftd):
    """Accepts messages from an apply process that is not attached."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._apply.__class__ = _AcceptsAnySession
