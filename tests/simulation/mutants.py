"""Mutants: cores, process loops, stores and clients with a known bug, and the number of seeds that must find each bug.

Each mutant breaks one rule by overriding the code that keeps it: wrong_cores.py, wrong_shells.py, wrong_stores.py,
wrong_leases.py, wrong_sessions.py, wrong_watches.py, wrong_broadcasts.py. They prove that the simulator can find bugs.
test_mutants.py runs each mutant until a seed fails. If none fails any more, the simulator has lost a check, or other
code keeps the rule now.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

from cluster.applyd import Applyd
from cluster.raft.core import Raft
from cluster.raft.log import Log
from cluster.raftd import Raftd
from cluster.watchd import Watchd
from kvorum.core.watch_channel import WatchChannel
from storage.keyspace import Keyspace
from tests.raft import wrong_memberships
from tests.simulation import (
    wrong_broadcasts,
    wrong_cores,
    wrong_leases,
    wrong_sessions,
    wrong_shells,
    wrong_stores,
    wrong_watches,
)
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
    """`seeds`: one of this many seeds must find the bug. `plan` changes a run so that the bug shows sooner. Without it,
    normal runs find the bug."""

    name: str
    shells: Callable[[], Shells]
    seeds: int
    plan: Callable[[Plan], None] | None


def _of(cls: type, plan: Callable[[Plan], None] | None = None, seeds: int = 120) -> Mutant:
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
    return Mutant(cls.__name__, lambda: Shells(**{part: cls}), seeds, plan)


MUTANTS = [
    _of(wrong_cores.CountsItsVoteTwice),
    _of(wrong_cores.VotesForAnybody),
    _of(wrong_cores.SkipsTheLogCheck, _figure_8),
    _of(wrong_cores.CommitsOldTermsByCounting, _figure_8),
    _of(wrong_cores.SpeaksBeforeTheSync),
    _of(wrong_cores.CountsItselfBeforeTheSync),
    _of(wrong_cores.ForgetsItsVote),
    _of(wrong_cores.TakesAnyCompletion, _replaced_writes),
    _of(wrong_cores.ReadsBeforeItsFirstCommit, _new_leaders),
    _of(wrong_cores.ReadsUnconfirmed, _cut_off_leaders),
    _of(wrong_cores.CommitsBeyondTheMatch, _figure_8),
    _of(wrong_cores.AppliesWhatIsNotOnItsDisk),
    _of(wrong_cores.RestoresOldSnapshots, _short_logs),
    _of(wrong_cores.CutsOnEveryAppend),
    _of(wrong_cores.SaysDurableTooEarly),
    _of(wrong_memberships.CountsByTheOldConfiguration, _changing_members),
    _of(wrong_memberships.ChangesAtAppend, _changing_members),
    _of(wrong_memberships.LetsLearnersVote, _changing_members),
    _of(wrong_shells.FeedsAnySession, _restarting_processes),
    _of(wrong_shells.TakesEveryAnswerToItsAttach, _restarting_processes),
    _of(wrong_shells.AnswersBeforeTheCommit),
    _of(wrong_shells.ReadsWithoutAsking),
    _of(wrong_shells.StaysAlone, _growing_cluster),
    _of(wrong_shells.AnswersReadsTooEarly),
    _of(wrong_shells.JoinsARunningRound, _slow_network),
    _of(wrong_shells.ShowsWhatItOpens, _restarting_processes),
    _of(wrong_shells.HasNoHighWaterMark, _polled_restarts, seeds=5),
    _of(wrong_shells.FoundsWithoutListening, _grown_cluster, seeds=10),
    _of(wrong_shells.WaitsForLearners, _grown_cluster, seeds=20),
    _of(wrong_shells.PassesOnLateReplies, _late_replies, seeds=20),
    _of(wrong_shells.RefusesWhatItSent, _lost_proposals),
    _of(wrong_shells.TakesEveryNoForFinal, _lost_proposals),
    _of(wrong_shells.MixesUpAnswers),
    _of(wrong_shells.ProposesAnewUnderANewNumber),
    _of(wrong_shells.TellsTheRevisionOfNow),
    _of(wrong_watches.DropsWhenFull, _slow_watchers),
    _of(wrong_watches.BelievesItIsSynced, _slow_watchers),
    _of(wrong_watches.TellsOfProgressTooEarly, _slow_watchers),
    _of(wrong_watches.CutsWithinARevision, _slow_watchers),
    _of(wrong_shells.GivesUpTheLogTooEarly, _lone_member),
    _of(wrong_shells.InstallsBeforeTheLogBeginsThere, _short_logs_on_slow_disks),
    _of(wrong_shells.RepairsOnlyUnderALeader, _damaged_stores, seeds=10),
    _of(wrong_shells.GivesUpItsDamagedStore, _damaged_stores, seeds=5),
    _of(wrong_shells.AnswersOldSessions),
    _of(wrong_shells.TakesPartWithoutItsLog, _lost_disks, seeds=5),
    _of(wrong_stores.AppliesCopies),
    _of(wrong_stores.WritesTheIndexApart, _restarting_processes),
    _of(wrong_stores.DependsOnTheMember),
    _of(wrong_stores.SweepsTooMuch),
    _of(wrong_stores.SweepsTheNewestFirst, _slow_sweeps, seeds=5),
    _of(wrong_stores.DropsTheIndexOfAnEarlierLease, _slow_sweeps, seeds=10),
    _of(wrong_stores.ForgetsItsAlarms, _alarms),
    _of(wrong_stores.DoesNotHeedAlarms, _alarms),
    _of(wrong_leases.DoesNotExtend, _busy_leases),
    _of(wrong_leases.EndsTooEarly, _busy_leases),
    _of(wrong_leases.CountsOnlyItsOwn, _busy_leases),
    _of(wrong_leases.BelievesTheClockOnTheWall, _drifting_clocks),
    _of(wrong_leases.RenewsWhatItIsEnding, _slow_lessors),
    _of(wrong_leases.LeavesTheCheckpoint, _busy_leases),
    _of(wrong_leases.RenewsUnconfirmed, _cut_off_lessors),
    _of(wrong_leases.TellsBeforeItHasApplied, _slow_lessors),
    _of(wrong_leases.MixesUpRenewals, _busy_leases),
    _of(wrong_leases.HeedsDeposedLessors, _busy_leases),
    _of(wrong_leases.EndsTheLifeAfter, _reused_lease_ids),
    _of(wrong_leases.EndsKeyByKey, _busy_leases),
    _of(wrong_leases.EndsInAnyOrder, _busy_leases),
    _of(wrong_leases.DoesNotDetach),
    _of(wrong_leases.PutsOnTheDead),
    _of(wrong_leases.GrantsOverTheLiving, _reused_lease_ids),
    _of(wrong_leases.RenewsAheadOfARevocation, _slow_lessors),
    _of(wrong_leases.ForgetsItsLeases, _busy_leases),
    _of(wrong_sessions.DoesNotDeduplicate, _resent_writes, seeds=5),
    _of(wrong_sessions.AppliesAcknowledgedIds, _resent_writes, seeds=5),
    _of(wrong_sessions.RepeatsWithTheCurrentRevision, _resent_writes, seeds=5),
    _of(wrong_sessions.RecreatesEndedSessions, _expiring_sessions, seeds=10),
    _of(wrong_sessions.DoesNotRecordErrors, _resent_writes, seeds=10),
    _of(wrong_sessions.DoesNotRecordTheFastPath, _resent_writes, seeds=5),
    _of(wrong_sessions.ProposesTheRestWithoutItsSession, _split_entries, seeds=5),
    _of(wrong_sessions.ForgetsOneTooMany, _resent_writes, seeds=5),
    _of(wrong_sessions.EvictsWithoutATrace, _evicted_sessions, seeds=10),
    _of(wrong_sessions.KeepsResultsInMemory, _resent_writes, seeds=10),
    _of(wrong_sessions.LosesResultsInASnapshot, _resent_writes, seeds=20),
    _of(wrong_sessions.LeaksASessionToTheNextClient, _shared_entries, seeds=10),
    _of(wrong_sessions.DeniesWhatItProposed, _cut_off_proposers, seeds=20),
    _of(wrong_broadcasts.NamesAFirstThatIsTooLow, _remembered_subscribers),
    _of(wrong_broadcasts.DoesNotRestartItsGroups, _restarting_stores),
    _of(wrong_broadcasts.ConnectsTooFar, _lossy_broadcasts),
    _of(wrong_broadcasts.TearsRevisions, _lossy_broadcasts),
    _of(wrong_broadcasts.PublishesWhatNobodyWants, _lossy_broadcasts),
    _of(wrong_broadcasts.PublishesTooFar, _lossy_broadcasts),
    _of(wrong_broadcasts.LosesTheEndOfASlice, _lossy_broadcasts),
    _of(wrong_broadcasts.ForgetsWhatWasBefore, _lossy_broadcasts),
    _of(wrong_broadcasts.TakesAnyPublication, _lossy_broadcasts),
    _of(wrong_broadcasts.ResumesTooLate, _lossy_broadcasts),
    _of(wrong_broadcasts.ResumesTooEarly, _lossy_broadcasts),
    _of(wrong_broadcasts.HearsTwice, _lossy_broadcasts),
    _of(wrong_broadcasts.StaysWithTheSilent, _forgotten_subscribers),
    _of(wrong_broadcasts.StaysSubscribed, _lossy_broadcasts),
]
