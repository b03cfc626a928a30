"""Mutants: cores, process loops, stores and clients with a known bug, and the check that must find each bug.

Each mutant breaks one rule by overriding the code that keeps it: wrong_cores.py, wrong_shells.py, wrong_stores.py,
wrong_leases.py, wrong_sessions.py, wrong_watches.py, wrong_broadcasts.py. They prove that the simulator can find bugs.
test_mutants.py runs each mutant until its check fails. If that no longer happens, the simulator has lost the check,
other code keeps the rule now, or the mutant no longer fits the code that it overrides.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

from cluster.apply.applyd import Applyd
from cluster.raft.core import Raft
from cluster.raft.log import Log
from cluster.replica.loop.raftd import Raftd
from cluster.watch.watchd import Watchd
from kvorum.core.watch_channel import WatchChannel
from storage.keyspace import Keyspace
from tests.raft import wrong_memberships, wrong_reads
from tests.simulation import (
    wrong_broadcasts,
    wrong_cores,
    wrong_leases,
    wrong_sessions,
    wrong_shells,
    wrong_stores,
    wrong_watches,
)
from tests.simulation.checks import Check
from tests.simulation.disk import SimWal
from tests.simulation.faults import FaultPlan
from tests.simulation.node import Shells
from tests.simulation.plan import Plan, SessionEnds
from tests.simulation.world import MILLISECOND, SECOND


def _figure_8(plan: Plan) -> None:
    """Leaders are cut off or killed at their election, and entries travel one by one."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.members, plan.sizes.append_bytes, plan.usual_conditions.delay_max = 3, 1, MILLISECOND
    plan.fault_plan = FaultPlan(4 * SECOND, {"depose": 1}, at_election=0.9)


def _replaced_writes(plan: Plan) -> None:
    """Slow disks, and frequent changes of leader."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.members, plan.habits.clients = 5, 8
    plan.fault_plan = FaultPlan(SECOND, {"slow_disk": 4, "depose": 3, "isolate": 2, "bad_network": 2}, at_election=0.5)


def _cut_off_leaders(plan: Plan) -> None:
    """Leaders that do not know that they were replaced, with clients that keep asking them."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.fault_plan = FaultPlan(2 * SECOND, {"stale_leader": 3, "depose": 1}, at_election=0.0)
    plan.habits.clients, plan.habits.roam = 8, 0.0
    plan.habits.weights |= {"get": 20, "group": 10}


def _cut_off_minorities(plan: Plan) -> None:
    """The same with five distant voters, of which one still follows the old leader."""
    _cut_off_leaders(plan)
    plan.members, plan.spares = 5, 0
    plan.usual_conditions.delay_min, plan.usual_conditions.delay_max = MILLISECOND, 5 * MILLISECOND
    plan.fault_plan = FaultPlan(3 * SECOND, {"stale_minority": 1}, at_election=0.0)


def _slow_network(plan: Plan) -> None:
    """A slow network, and all clients use the same few keys."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.usual_conditions.delay_max, plan.usual_conditions.loss = 150 * MILLISECOND, 0.0
    plan.habits.clients, plan.habits.groups, plan.habits.keys, plan.habits.batch_max = 8, 1, 2, 1
    plan.habits.think_max = 300 * MILLISECOND
    plan.fault_plan.kinds = {}


def _new_leaders(plan: Plan) -> None:
    """New leaders that get many requests before their first commit."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.usual_conditions.delay_max, plan.members = 30 * MILLISECOND, 3
    plan.habits.clients, plan.habits.groups, plan.habits.batch_max, plan.habits.roam = 8, 1, 1, 0.5
    plan.habits.think_max = 400 * MILLISECOND
    plan.fault_plan = FaultPlan(SECOND, {"transfer": 4, "depose": 2, "slow_disk": 1}, at_election=0.0)


def _restarting_processes(plan: Plan) -> None:
    """Processes die and pause while the others of their node continue."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.members = 3
    plan.fault_plan = FaultPlan(200 * MILLISECOND, {"kill": 4, "pause": 4, "failpoint": 2}, at_election=0.0)
    plan.knobs.flush_ticks, plan.knobs.floor_ticks = 3, 2


def _short_logs(plan: Plan) -> None:
    """Members are behind, and the others' logs keep little."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.members, plan.sizes.catch_up_entries, plan.log_entries = 3, 0, 20
    plan.fault_plan = FaultPlan(SECOND, {"isolate": 3, "node": 2, "kill": 2}, at_election=0.2)
    plan.knobs.flush_ticks, plan.knobs.floor_ticks = 3, 2


def _short_logs_on_slow_disks(plan: Plan) -> None:
    """The same, and raft processes die while they write."""
    _short_logs(plan)
    plan.fault_plan = FaultPlan(500 * MILLISECOND, {"isolate": 3, "slow_disk": 4, "kill": 4}, at_election=0.2)


def _damaged_stores(plan: Plan) -> None:
    """Stores are damaged while a member of three is down, and the logs are short."""
    plan.focus_on_damage(random.Random(0))
    plan.members, plan.sizes.catch_up_entries = 3, 0


def _lone_member(plan: Plan) -> None:
    """No other member has what it loses."""
    _restarting_processes(plan)
    plan.members, plan.sizes.catch_up_entries = 1, 0


def _slow_watchers(plan: Plan) -> None:
    """Many stream watchers, while processes die and pause."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.stream_watchers, plan.members = 3, 3
    plan.fault_plan = FaultPlan(SECOND, {"kill": 2, "pause": 2}, at_election=0.0)


def _busy_leases(plan: Plan) -> None:
    """Many lease requests, and changes of leader."""
    plan.members, plan.lease_clients, plan.habits.clients = 3, 3, 2
    plan.lease_habits.think_max = 400 * MILLISECOND
    plan.knobs.checkpoint_seconds, plan.knobs.lessor_patience = 1.0, 10.0
    plan.fault_plan = FaultPlan(3 * SECOND, {"transfer": 2, "depose": 2, "kill": 1}, at_election=0.0)


def _lasting_leases(plan: Plan) -> None:
    """Leases are renewed during the whole run, under many leaders."""
    _busy_leases(plan)
    plan.knobs.checkpoint_seconds = 300.0
    plan.lease_habits.weights |= {"keep": 20, "revoke": 0}
    plan.fault_plan = FaultPlan(2 * SECOND, {"transfer": 1}, at_election=0.0)


def _drifting_clocks(plan: Plan) -> None:
    """The same, with members' clocks that run fast or slow."""
    _lasting_leases(plan)
    plan.drift = 0.05


def _alarms(plan: Plan) -> None:
    """Alarms are raised and disarmed while stores are restarted."""
    _busy_leases(plan)
    plan.alarms = True
    plan.fault_plan = FaultPlan(SECOND, {"kill": 2, "node": 1}, at_election=0.0)


def _cut_off_lessors(plan: Plan) -> None:
    """Lease clients keep asking leaders that do not know that they were replaced."""
    _busy_leases(plan)
    plan.lease_habits.roam = 0.0
    plan.lease_habits.weights |= {"keep": 30, "left": 0, "revoke": 3}
    plan.fault_plan = FaultPlan(1500 * MILLISECOND, {"stale_leader": 1}, at_election=0.0)


def _slow_lessors(plan: Plan) -> None:
    """A slow network: the lessor's entries are committed late."""
    _busy_leases(plan)
    plan.usual_conditions.delay_max, plan.usual_conditions.loss = 150 * MILLISECOND, 0.0
    plan.lease_habits.weights |= {"keep": 20, "left": 0, "revoke": 3}
    plan.fault_plan = FaultPlan(2 * SECOND, {"slow_disk": 2, "transfer": 1}, at_election=0.0)


def _reused_lease_ids(plan: Plan) -> None:
    """The same few ids are granted, revoked and granted again, and the lessor learns it late."""
    _busy_leases(plan)
    plan.lease_habits.shared = 1.0
    plan.lease_habits.weights |= {"grant": 12, "revoke": 8, "keep": 1, "left": 1, "list": 0, "put": 2}
    plan.fault_plan = FaultPlan(SECOND, {"slow_disk": 1}, at_election=0.0)


def _lossy_broadcasts(plan: Plan) -> None:
    """Many broadcast watchers, and many lost publications."""
    plan.members, plan.broadcast_watchers, plan.stream_watchers, plan.broadcast_loss, plan.broadcast_breaks = (
        3,
        3,
        0,
        0.2,
        0.3,
    )
    plan.knobs.history_bytes, plan.knobs.grace_ticks, plan.sizes.share_from = 2_000, 5, 1
    plan.fault_plan = FaultPlan(SECOND, {"kill": 2, "pause": 1, "cut_clients": 1}, at_election=0.0)


def _restarting_stores(plan: Plan) -> None:
    """Many broadcast watchers on one member whose processes restart often."""
    _lossy_broadcasts(plan)
    plan.members, plan.broadcast_loss, plan.broadcast_breaks, plan.knobs.grace_ticks = 1, 0.0, 0.0, 100
    plan.fault_plan = FaultPlan(300 * MILLISECOND, {"kill": 3, "pause": 1}, at_election=0.0)


def _forgotten_subscribers(plan: Plan) -> None:
    """Only the broadcast connections break, and the watch process soon forgets their topics."""
    _lossy_broadcasts(plan)
    plan.members, plan.broadcast_loss, plan.broadcast_breaks, plan.knobs.grace_ticks = 1, 0.0, 1.0, 1
    plan.fault_plan = FaultPlan(SECOND, {}, at_election=0.0)


def _remembered_subscribers(plan: Plan) -> None:
    """Only the broadcast connections break, and the watch process keeps their topics."""
    _forgotten_subscribers(plan)
    plan.knobs.grace_ticks = 100


def _lost_proposals(plan: Plan) -> None:
    """Members that are cut off with their proposals, and clients that wait long for an answer."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.members, plan.sizes.timeout_ticks, plan.habits.patience_max = 3, 15, 20 * SECOND
    plan.usual_conditions.delay_max, plan.usual_conditions.loss = 150 * MILLISECOND, 0.01
    plan.fault_plan = FaultPlan(
        SECOND, {"depose": 3, "transfer": 3, "clog": 2, "slow_disk": 2, "pause": 2}, at_election=0.2
    )


def _lost_disks(plan: Plan) -> None:
    """A member loses its disk while another one is behind and the leader is cut off."""
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.members = 3
    plan.fault_plan = FaultPlan(2 * SECOND, {"lost_disk": 1}, at_election=0.0)


def _changing_members(plan: Plan) -> None:
    """Members come and go, and leaders are cut off."""
    plan.lease_clients = plan.broadcast_watchers = plan.stream_watchers = 0
    plan.members, plan.spares = 3, 4
    plan.fault_plan = FaultPlan(1500 * MILLISECOND, {"depose": 2, "split": 2, "stale_leader": 1}, at_election=0.3)


def _growing_cluster(plan: Plan) -> None:
    """A lone member gets others. Then it is often cut off from them, and its clients stay with it."""
    _cut_off_leaders(plan)
    plan.members, plan.spares = 1, 2


def _grown_cluster(plan: Plan) -> None:
    """A cluster grows from one member without faults, and its founder is wiped."""
    plan.focus_on_growth(random.Random(plan.wake_max))
    plan.lease_clients = plan.broadcast_watchers = 0
    plan.fault_plan.kinds = {}


def _slow_sweeps(plan: Plan) -> None:
    """Large lease ends, reused lease ids and compactions, while background work is unfinished."""
    plan.lease_habits.weights |= {"clear": 1}
    plan.focus_on_store(random.Random(plan.wake_max + plan.habits.think_max))


def _polled_restarts(plan: Plan) -> None:
    """Restarted processes are asked for their status at once."""
    _restarting_processes(plan)
    plan.polls = True


def _late_replies(plan: Plan) -> None:
    """Apply processes restart while the leader's replies, often refusals, are held back."""
    plan.lease_clients = plan.broadcast_watchers = plan.stream_watchers = 0
    plan.members, plan.sizes.uncommitted_bytes, plan.usual_conditions.delay_max = 3, 1, 30 * MILLISECOND
    plan.habits.clients, plan.habits.batch_max, plan.habits.roam = 8, 1, 1.0
    plan.habits.think_max = 400 * MILLISECOND
    plan.fault_plan = FaultPlan(700 * MILLISECOND, {"late_replies": 1}, at_election=0.0)


def _resent_writes(plan: Plan, ends: SessionEnds = SessionEnds.NOTHING) -> None:
    """Clients resend each write in a session until it has a result."""
    plan.focus_on_sessions(random.Random(plan.wake_max + plan.habits.think_max), ends)


def _expiring_sessions(plan: Plan) -> None:
    """The same, but sessions expire. No lease client has one, so the checks do without the model of sessions."""
    _resent_writes(plan, SessionEnds.TIME)
    plan.session_lease_clients = 0


def _evicted_sessions(plan: Plan) -> None:
    """The same, and sessions and results are evicted."""
    _resent_writes(plan, SessionEnds.SPACE)


def _split_entries(plan: Plan) -> None:
    """Each entry ends after its first write."""
    _evicted_sessions(plan)
    plan.knobs.entry_cost = 1


def _cut_off_proposers(plan: Plan) -> None:
    """Members lose touch with the leader while their proposals are on the way, and clients wait for their verdict."""
    _expiring_sessions(plan)
    plan.session_habits.patience_max, plan.session_habits.gives_up, plan.session_habits.naps = 20 * SECOND, 1.0, 0.0
    plan.usual_conditions.delay_max, plan.sizes.timeout_ticks = 150 * MILLISECOND, 70
    plan.fault_plan = FaultPlan(SECOND, {"isolate": 2, "depose": 1, "split": 1}, at_election=0.0)


def _shared_entries(plan: Plan) -> None:
    """Writes with and without a session often arrive in the same turn."""
    _resent_writes(plan)
    plan.members, plan.wake_max, plan.habits.clients, plan.knobs.entry_bytes = 1, 50 * MILLISECOND, 4, 1 << 20


@dataclass(frozen=True, slots=True)
class Mutant:
    """`check` must find the bug with one of `seeds`. `plan` changes a run so that the bug shows sooner. Without it,
    normal runs find the bug."""

    name: str
    shells: Callable[[], Shells]
    check: Check
    seeds: tuple[int, ...]
    plan: Callable[[Plan], None] | None


def _of(
    cls: type, check: Check, plan: Callable[[Plan], None] | None = None, seeds: int = 120, first: int = 0
) -> Mutant:
    """`first` is a seed that is known to find the bug. An outdated one only makes the search slower."""
    kinds = {
        Raft: "raft",
        Log: "log",
        SimWal: "wal",
        Raftd: "raftd",
        Applyd: "applyd",
        Watchd: "watchd",
        Keyspace: "keyspace",
        WatchChannel: "watch_channel",
    }
    part = next(name for base, name in kinds.items() if issubclass(cls, base))
    return Mutant(
        cls.__name__, lambda: Shells(**{part: cls}), check, tuple(dict.fromkeys((first, *range(seeds)))), plan
    )


MUTANTS = [
    _of(wrong_cores.CountsItsVoteTwice, Check.ONE_LEADER, first=1),
    _of(wrong_cores.VotesForAnybody, Check.ONE_VOTE, first=2),
    _of(wrong_cores.SkipsTheLogCheck, Check.LEADER_COMPLETE, _figure_8, first=4),
    _of(wrong_cores.CommitsOldTermsByCounting, Check.COMMIT_SURVIVES, _figure_8, first=7),
    _of(wrong_cores.SpeaksBeforeTheSync, Check.VOTE_ON_DISK, first=1),
    _of(wrong_cores.CountsItselfBeforeTheSync, Check.COMMIT_ON_A_QUORUM),
    _of(wrong_cores.ForgetsItsVote, Check.VOTE_ON_DISK, first=1),
    _of(wrong_cores.TakesAnyCompletion, Check.APPLIED_ON_DISK, _replaced_writes, first=2),
    _of(wrong_cores.ReadsBeforeItsFirstCommit, Check.FRESH_READ, _new_leaders),
    _of(wrong_cores.ReadsUnconfirmed, Check.FRESH_READ, _cut_off_leaders, first=1),
    _of(wrong_cores.CommitsBeyondTheMatch, Check.SAME_ENTRY, _figure_8, first=1),
    _of(wrong_cores.AppliesWhatIsNotOnItsDisk, Check.APPLIED_ON_DISK, first=1),
    _of(wrong_cores.RestoresOldSnapshots, Check.PLAUSIBLE_MESSAGES, _short_logs),
    _of(wrong_cores.CutsOnEveryAppend, Check.PLAUSIBLE_MESSAGES, first=1),
    _of(wrong_cores.SaysDurableTooEarly, Check.COMMIT_ON_A_QUORUM),
    _of(wrong_memberships.CountsByTheOldConfiguration, Check.COMMIT_ON_A_QUORUM, _changing_members),
    _of(wrong_memberships.ChangesAtAppend, Check.COMMIT_ON_A_QUORUM, _changing_members),
    _of(wrong_memberships.LetsLearnersVote, Check.COMMIT_ON_A_QUORUM, _changing_members, first=1),
    _of(wrong_reads.NeedsNoConfirmation, Check.FRESH_READ, _cut_off_minorities),
    _of(wrong_reads.TakesOldConfirmations, Check.FRESH_READ, _cut_off_minorities),
    _of(wrong_shells.FeedsAnySession, Check.ENTRIES_IN_ORDER, _restarting_processes, first=16),
    _of(wrong_shells.TakesEveryAnswerToItsAttach, Check.ENTRIES_IN_ORDER, _restarting_processes, first=15),
    _of(wrong_shells.AnswersBeforeTheCommit, Check.RISING_HEADER),
    _of(wrong_shells.ReadsWithoutAsking, Check.RISING_REVISION),
    _of(wrong_shells.StaysAlone, Check.FRESH_READ, _growing_cluster, first=8),
    _of(wrong_shells.AnswersReadsTooEarly, Check.RISING_REVISION),
    _of(wrong_shells.JoinsARunningRound, Check.FRESH_READ, _slow_network, first=1),
    _of(wrong_shells.ShowsWhatItOpens, Check.RISING_REVISION, _restarting_processes),
    _of(wrong_shells.HasNoHighWaterMark, Check.RISING_HEADER, _polled_restarts, seeds=5),
    _of(wrong_shells.FoundsWithoutListening, Check.ONE_HISTORY, _grown_cluster, seeds=10, first=1),
    _of(wrong_shells.WaitsForLearners, Check.WRITES_RESUME, _grown_cluster, seeds=20, first=3),
    _of(wrong_shells.PassesOnLateReplies, Check.FRESH_READ, _late_replies, seeds=20),
    _of(wrong_shells.RefusesWhatItSent, Check.REFUSAL_IS_FINAL, _lost_proposals),
    _of(wrong_shells.TakesEveryNoForFinal, Check.REFUSAL_IS_FINAL, _lost_proposals, first=12),
    _of(wrong_shells.MixesUpAnswers, Check.RESPONSE_REVISION),
    _of(wrong_shells.ProposesAnewUnderANewNumber, Check.APPLIED_ONCE, first=1),
    _of(wrong_shells.TellsTheRevisionOfNow, Check.RESPONSE_REVISION),
    _of(wrong_watches.DropsWhenFull, Check.WATCH_EVENTS, _slow_watchers, first=1),
    _of(wrong_watches.BelievesItIsSynced, Check.WATCH_EVENTS, _slow_watchers),
    _of(wrong_watches.TellsOfProgressTooEarly, Check.WATCH_PROGRESS, _slow_watchers),
    _of(wrong_watches.CutsWithinARevision, Check.WATCH_EVENTS, _slow_watchers),
    _of(wrong_shells.GivesUpTheLogTooEarly, Check.LOG_COVERS_STORE, _lone_member),
    _of(wrong_shells.InstallsBeforeTheLogBeginsThere, Check.RELEASE_ON_DISK, _short_logs_on_slow_disks, first=38),
    _of(wrong_shells.RepairsOnlyUnderALeader, Check.STORES_REPAIRED, _damaged_stores, seeds=30, first=6),
    _of(wrong_shells.GivesUpItsDamagedStore, Check.STORE_KEPT, _damaged_stores, seeds=5),
    _of(wrong_shells.AnswersOldSessions, Check.WRITES_RESUME, first=1),
    _of(wrong_shells.TakesPartWithoutItsLog, Check.LEADER_COMPLETE, _lost_disks, seeds=20, first=5),
    _of(wrong_stores.AppliesCopies, Check.LEASES_AS_MODEL, first=1),
    _of(wrong_stores.WritesTheIndexApart, Check.READS_AS_MODEL, _restarting_processes, first=12),
    _of(wrong_stores.DependsOnTheMember, Check.EVENTS_AS_MODEL),
    _of(wrong_stores.SweepsTooMuch, Check.HISTORY_READABLE),
    _of(wrong_stores.SweepsTheNewestFirst, Check.SAME_HASH, _slow_sweeps, seeds=5),
    _of(wrong_stores.DropsTheIndexOfAnEarlierLease, Check.READS_AS_MODEL, _slow_sweeps, seeds=10, first=3),
    _of(wrong_stores.ForgetsItsAlarms, Check.ALARMS_AS_MODEL, _alarms),
    _of(wrong_stores.DoesNotHeedAlarms, Check.LEASES_AS_MODEL, _alarms),
    _of(wrong_leases.DoesNotExtend, Check.LEASE_LASTS, _busy_leases, first=1),
    _of(wrong_leases.EndsTooEarly, Check.LEASE_LASTS, _busy_leases),
    _of(wrong_leases.CountsOnlyItsOwn, Check.LEASE_ENDS, _busy_leases),
    _of(wrong_leases.BelievesTheClockOnTheWall, Check.LEASE_LASTS, _drifting_clocks, first=1),
    _of(wrong_leases.RenewsWhatItIsEnding, Check.LEASE_LASTS, _slow_lessors, first=7),
    _of(wrong_leases.LeavesTheCheckpoint, Check.LEASE_LASTS, _busy_leases, first=3),
    _of(wrong_leases.RenewsUnconfirmed, Check.RENEWED_LEASE_EXISTS, _cut_off_lessors),
    _of(wrong_leases.TellsBeforeItHasApplied, Check.LEASE_END_APPLIED, _slow_lessors),
    _of(wrong_leases.MixesUpRenewals, Check.UNKNOWN_LEASE_IS_GONE, _busy_leases),
    _of(wrong_leases.HeedsDeposedLessors, Check.LEASES_AS_MODEL, _busy_leases, first=1),
    _of(wrong_leases.EndsTheLifeAfter, Check.LEASES_AS_MODEL, _reused_lease_ids, first=5),
    _of(wrong_leases.EndsKeyByKey, Check.LEASE_REVISIONS, _busy_leases, first=1),
    _of(wrong_leases.EndsInAnyOrder, Check.EVENTS_AS_MODEL, _busy_leases, first=1),
    _of(wrong_leases.DoesNotDetach, Check.LEASE_KEYS),
    _of(wrong_leases.PutsOnTheDead, Check.LEASE_KEYS),
    _of(wrong_leases.GrantsOverTheLiving, Check.LEASES_AS_MODEL, _reused_lease_ids),
    _of(wrong_leases.RenewsAheadOfARevocation, Check.UNKNOWN_LEASE_IS_GONE, _slow_lessors, first=1),
    _of(wrong_leases.ForgetsItsLeases, Check.LEASES_AS_MODEL, _busy_leases, first=1),
    _of(wrong_sessions.DoesNotDeduplicate, Check.LEASES_AS_MODEL, _resent_writes, first=12),
    _of(wrong_sessions.AppliesAcknowledgedIds, Check.FIRST_RESULT, _resent_writes, seeds=5),
    _of(wrong_sessions.RepeatsWithTheCurrentRevision, Check.FIRST_RESULT, _resent_writes, seeds=5),
    _of(wrong_sessions.RecreatesEndedSessions, Check.FIRST_RESULT, _expiring_sessions, seeds=10),
    _of(wrong_sessions.DoesNotRecordErrors, Check.LEASES_AS_MODEL, _resent_writes, seeds=10, first=17),
    _of(wrong_sessions.DoesNotRecordTheFastPath, Check.FIRST_RESULT, _resent_writes, seeds=5),
    _of(wrong_sessions.ProposesTheRestWithoutItsSession, Check.FIRST_RESULT, _split_entries, seeds=5),
    _of(wrong_sessions.ForgetsOneTooMany, Check.LEASES_AS_MODEL, _resent_writes, seeds=5),
    _of(wrong_sessions.EvictsWithoutATrace, Check.FIRST_RESULT, _evicted_sessions, seeds=10),
    _of(wrong_sessions.KeepsResultsInMemory, Check.LEASES_AS_MODEL, _resent_writes, first=37),
    _of(wrong_sessions.LosesResultsInASnapshot, Check.SAME_DATA, _resent_writes, seeds=20),
    _of(wrong_sessions.LeaksASessionToTheNextClient, Check.REPLY_KIND, _shared_entries, seeds=10),
    _of(wrong_sessions.DeniesWhatItProposed, Check.REFUSAL_IS_FINAL, _cut_off_proposers, seeds=20, first=6),
    _of(wrong_broadcasts.NamesAFirstThatIsTooLow, Check.WATCH_PROGRESS, _remembered_subscribers),
    _of(wrong_broadcasts.DoesNotRestartItsGroups, Check.WATCH_EVENTS, _restarting_stores),
    _of(wrong_broadcasts.ConnectsTooFar, Check.WATCH_PROGRESS, _lossy_broadcasts),
    _of(wrong_broadcasts.TearsRevisions, Check.WATCH_EVENTS, _lossy_broadcasts),
    _of(wrong_broadcasts.PublishesWhatNobodyWants, Check.WATCH_EVENTS, _lossy_broadcasts),
    _of(wrong_broadcasts.PublishesTooFar, Check.WATCH_PROGRESS, _lossy_broadcasts),
    _of(wrong_broadcasts.LosesTheEndOfASlice, Check.WATCH_EVENTS, _lossy_broadcasts),
    _of(wrong_broadcasts.ForgetsWhatWasBefore, Check.WATCH_PREVIOUS_VALUE, _lossy_broadcasts, first=1),
    _of(wrong_broadcasts.TakesAnyPublication, Check.WATCH_EVENTS, _lossy_broadcasts),
    _of(wrong_broadcasts.ResumesTooLate, Check.WATCH_EVENTS, _lossy_broadcasts),
    _of(wrong_broadcasts.ResumesTooEarly, Check.WATCH_ONCE, _lossy_broadcasts),
    _of(wrong_broadcasts.HearsTwice, Check.WATCH_ONCE, _lossy_broadcasts),
    _of(wrong_broadcasts.StaysWithTheSilent, Check.WATCH_CATCHES_UP, _forgotten_subscribers),
    _of(wrong_broadcasts.StaysSubscribed, Check.WATCH_CATCHES_UP, _lossy_broadcasts),
]
