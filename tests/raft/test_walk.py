"""Random walks find no bug in the core, and find every known bug. walk.py describes the checks."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.raft.core import Append, Raft
from cluster.raft.leadership import Leadership
from cluster.raft.message import Message
from tests.raft import wrong_memberships as wrong
from tests.raft import wrong_reads
from tests.raft.script import Runner, ScriptError
from tests.raft.walk import Walk

SCRIPTS = Path(__file__).parent / "scripts"

SEEDS = 400
STEPS = 500


@pytest.mark.soak(except_for=["0"])
@pytest.mark.parametrize("chunk", range(5))
def test_random_walks_break_no_promise(chunk: int) -> None:
    """Raft paper, figure 3, and the promises about disks and reads. A failure names its seed."""
    for seed in range(chunk * SEEDS // 5, (chunk + 1) * SEEDS // 5):
        walk = Walk(seed)
        try:
            walk.walk(STEPS)
            walk.finish()
        except AssertionError as failure:
            raise AssertionError(f"Walk({seed}), {STEPS} steps: {failure}") from failure


@pytest.mark.soak
@pytest.mark.parametrize(("nodes", "learners"), [(4, 1), (5, 0), (6, 1), (7, 0)])
def test_random_walks_with_many_reads_break_no_promise(nodes: int, learners: int) -> None:
    """In these clusters, a member needs further voters for its reads."""
    for seed in range(100):
        walk = Walk(seed, nodes=nodes, learners=learners, read=30, part=4)
        try:
            walk.walk(STEPS)
            walk.finish()
        except AssertionError as failure:
            raise AssertionError(f"seed {seed}: {failure}") from failure


def test_random_walks_reach_elections_commits_and_reads() -> None:
    """Without these, a walk would pass without a check."""
    walks = [Walk(seed) for seed in range(50)]
    for walk in walks:
        walk.walk(STEPS)
    assert sum(len(walk.committed) for walk in walks) > 50 * 15
    assert sum(len(walk.leaders) for walk in walks) > 50 * 2
    assert sum(walk.answered for walk in walks) > 50 * 3
    assert sum(len(walk.configurations) - 1 for walk in walks) > 50
    assert sum(walk.restores for walk in walks) > 20


class CountsRepeatedVotes(Raft):
    def _record_vote(self, voter: int, granted: bool) -> None:
        strangers = [id for id in self.voters if id not in self._votes]
        super()._record_vote(voter if voter not in self._votes or not strangers else strangers[0], granted)


class VotesTwice(Raft):
    def _may_vote(self, m: Message) -> bool:
        return True


class VotesForAnyLog(Raft):
    def _is_up_to_date(self, m: Message) -> bool:
        return True


class SpeaksBeforeItsDisk(Raft):
    def _hold(self, m: Message) -> None:
        self._send(m)


class CountsItselfAtOnce(Raft):
    def _durable_at_majority(self, leading: Leadership) -> int:
        leading.set_own_match(self.log.last_index)
        return super()._durable_at_majority(leading)


class CommitsOldTermsByCounting(Raft):
    def _may_commit_by_counting(self, index: int) -> bool:
        return True


class TakesWritesByIndexAlone(Raft):
    def _is_current(self, append: Append) -> bool:
        return append.last_index <= self.log.last_index


class TakesWritesByEntryAlone(Raft):
    def _is_current(self, append: Append) -> bool:
        return self.log.matches(append.last_index, append.last_term)


class ReadsBeforeItsFirstCommit(Raft):
    def _committed_in_term(self) -> bool:
        return True


class ReadsWithoutAsking(Raft):
    def _confirm_reads(self, leading: Leadership) -> None:
        for id in self.voters:
            leading._progress[id].read_round = self._reads.round
        super()._confirm_reads(leading)


class TakesAnyRequestForAMajority(Raft):
    """Answers a follower's read without asking more members, however many there are."""

    def _confirms_alone(self, follower: int) -> bool:
        return True


SLOW_DISKS = {"nodes": 3, "arrive": 80, "sync": 4, "propose": 3, "move": 6, "crash": 1, "part": 1}
SLOW_DISKS |= dict.fromkeys(("read", "settle", "lost", "late", "learners", "change", "release", "snapshot"), 0)
STALE_LEADERS = {"nodes": 5, "learners": 0, "read": 12, "part": 4, "crash": 1, "change": 0, "snapshot": 0}


@pytest.mark.soak(
    except_for=[
        "CountsRepeatedVotes-habits0",
        "CountsItselfAtOnce-habits4",
        "ReadsWithoutAsking-habits7",
        "LetsLearnersVote-habits12",
        "CutsItsLogTooEarly-habits14",
    ]
)
@pytest.mark.parametrize(
    ("mutant", "habits"),
    [
        (CountsRepeatedVotes, {"nodes": 5, "twice": 0.4}),
        (VotesTwice, {}),
        (VotesForAnyLog, {}),
        (SpeaksBeforeItsDisk, {}),
        (CountsItselfAtOnce, {}),
        (TakesWritesByIndexAlone, SLOW_DISKS),
        (ReadsBeforeItsFirstCommit, {}),
        (ReadsWithoutAsking, STALE_LEADERS),
        (TakesAnyRequestForAMajority, STALE_LEADERS),
        (wrong.CountsByTheOldConfiguration, {}),
        (wrong.ChangesAtAppend, {}),
        (wrong.ChangesTwiceAtOnce, {}),
        (wrong.LetsLearnersVote, {}),
        (wrong.LeadsAfterItsRemoval, {}),
        (wrong.CutsItsLogTooEarly, {}),
        (wrong.TakesOldSnapshots, {}),
        (wrong.ForgetsWhatFollowsASnapshot, {"change": 0, "snapshot": 10}),
        (wrong_reads.NeedsNoConfirmation, STALE_LEADERS),
        (wrong_reads.NamesABoundBeforeItsFirstCommit, STALE_LEADERS),
    ],
)
def test_random_walks_find_a_known_bug(mutant: type[Raft], habits: dict[str, float]) -> None:
    """Each member breaks one rule that safety needs."""
    for seed in range(3000):
        try:
            Walk(seed, raft=mutant, **habits).walk(STEPS)
        except AssertionError:
            return
    pytest.fail("no walk found the bug")


@pytest.mark.parametrize(
    ("mutant", "script"),
    [
        (CommitsOldTermsByCounting, "commit_figure_8"),
        (TakesWritesByIndexAlone, "async_self_ack_after_term_change"),
        (TakesWritesByEntryAlone, "async_append_aba_race"),
        (SpeaksBeforeItsDisk, "async_vote_is_not_cast_twice"),
        (CountsItselfAtOnce, "async_slow_disk_of_a_lone_voter"),
        (ReadsBeforeItsFirstCommit, "read_new_leader"),
        (ReadsWithoutAsking, "read_old_leader"),
        (TakesAnyRequestForAMajority, "read_old_leader"),
        (VotesForAnyLog, "election_dueling_pre_candidates"),
        (VotesTwice, "election_split_vote"),
        (wrong.CountsByTheOldConfiguration, "change_add_voter"),
        (wrong.ChangesAtAppend, "change_lost"),
        (wrong.ChangesTwiceAtOnce, "change_inherited"),
        (wrong.LetsLearnersVote, "change_learner"),
        (wrong.LeadsAfterItsRemoval, "change_removes_leader"),
        (wrong.CutsItsLogTooEarly, "snapshot_crash"),
        (wrong.TakesOldSnapshots, "snapshot_old"),
        (wrong.ForgetsWhatFollowsASnapshot, "snapshot_old"),
    ],
)
def test_a_golden_script_finds_a_known_bug(mutant: type[Raft], script: str) -> None:
    """Without a rule, its golden script has another output, or ends with an assertion."""
    text = (SCRIPTS / f"{script}.txt").read_text()
    assert Runner().run(text) == text
    try:
        output = Runner(mutant).run(text)
    except AssertionError, ScriptError:
        return
    assert output != text
