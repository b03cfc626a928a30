"""Decides whether a member can stop now without costing the quorum, and how many can fail.

A voter can stop if the others can elect a leader among themselves. They can if one of them, a *candidate*, has working
links to enough *electors* to make a majority of all voters.

    it has just served a linearizable read, and could lead ──▶ an elector and a candidate
    the same, but its link to the leader is broken         ──▶ only an elector: it misses every write, so the others
                                                               would refuse it their votes
    anything else                                          ──▶ neither

Pre-votes and priorities decide which candidate wins, but not whether one does. The candidates' logs count as equal,
because a leader sends each entry to all of its followers at once. A link counts as working unless one of its ends
reports otherwise. A stop is also refused if a leader could stay in office without being able to commit.
tests/simulation/test_can_stop.py compares these rules with what happens. Pure.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import IntEnum
from itertools import combinations
from math import comb
from typing import NamedTuple

from kvorum._shared.overview import thresholds
from kvorum._shared.overview.survey import Seen, Survey, is_cut

_CASES_MAX = 1000
"""The most combinations of failed voters that are tried for one number of failures. That covers 12 voters."""


class Answer(IntEnum):
    """Whether a member can stop, as an exit code. NO and ONLY_VOTER differ from the exit codes of all errors."""

    YES = 0
    UNKNOWN = 1
    NO = 10
    ONLY_VOTER = 11
    """The member cannot stop because it is the only voter. Waiting does not change that."""


class Verdict(NamedTuple):
    answer: Answer
    text: str


def is_unadmitted(member: Seen) -> bool:
    """Whether the member still waits to be admitted to the cluster, and so does not take part in Raft yet."""
    return member.waits and not member.takes_part


def can_stop(survey: Survey, member_id: int, in_contact: Collection[int] = ()) -> Verdict:
    """Whether this member can stop without costing the quorum, with a sentence that gives the reason.

    `in_contact` has the IDs of voters that cannot be surveyed from here, but are known to take part in Raft. They count
    as healthy as long as some voter serves reads.
    """
    member = next((one for one in survey.members if one.id == member_id), None)
    if member is None:
        return Verdict(Answer.UNKNOWN, f"Cluster {survey.cluster_id:x} has no member {member_id:x}.")
    if is_unadmitted(member):
        return Verdict(Answer.YES, f"{member.name} can stop: it is not admitted, so no quorum includes it.")
    if survey.conflicts:
        return _unknown(member, survey.conflicts)
    if member.is_learner:
        return Verdict(Answer.YES, f"{member.name} can stop: it is a learner.")
    voters = [one for one in survey.members if not one.is_learner]
    if len(voters) == 1 and member.status is not None:
        return Verdict(Answer.ONLY_VOTER, f"{member.name} is the only voter: the cluster stops with it.")

    # `serves`: the cluster has a quorum now. `unfit`: the other voters that the quorum could not rely on.
    serves = any(one.status is not None and one.status.leader and not one.read_error for one in voters)
    others = [one for one in voters if one is not member]
    trusted = [one for one in others if serves and one.status is None and one.id in in_contact]
    unfit = [one for one in others if _unfit_reason(survey, one) and one not in trusted]
    electors = [one for one in others if one not in unfit]
    count = f"the quorum is {_quorum(survey)} of {len(voters)} voters, and {len(electors)} would remain"
    reasons = [f"{one.name} {_unfit_reason(survey, one)}" for one in unfit] + _link_reasons(survey, electors)
    if _can_elect(survey, electors):
        if stuck := _stuck_leader(survey, member, electors, unfit):
            risk = f"{count}, but {stuck.name} could lead without being able to commit"
            return Verdict(Answer.NO, f"{member.name} cannot stop: {'; '.join([risk, *reasons])}.")
        return Verdict(Answer.YES, f"{member.name} can stop: {count}.{_unchecked(electors)}")
    # No leader could be elected. But stopping a member that is already down changes nothing.
    if member.status is None:
        # It was not reached, but may be running if the cluster serves, or if another node responded at its address.
        if serves or member.misdirected:
            return _unknown(member, [f"it {_unfit_reason(survey, member)}", *reasons])
        return Verdict(Answer.YES, f"{member.name} can stop: it is down already.")
    # The voters whose address leads to another node may be healthy, and would complete the quorum.
    if serves and _can_elect(survey, electors + [one for one in unfit if one.misdirected]):
        return _unknown(member, reasons)
    if len(electors) >= _quorum(survey):
        count += ", but they could not elect a leader"
    return Verdict(Answer.NO, f"{member.name} cannot stop: {'; '.join([count, *reasons])}.")


def _stuck_leader(survey: Survey, member: Seen, electors: list[Seen], unfit: list[Seen]) -> Seen | None:
    """An elector that may lead after `member` has stopped, and stay the leader although it reaches too few electors.

    A voter whose disk hangs still answers heartbeats. So it keeps such a leader in office, and a better candidate is
    never elected. That disk may also keep the voter from responding to the survey. A leader that stops can hand over to
    any of its followers.
    """
    hanging = [one for one in unfit if one.status is None or not one.metrics.get("kvorum_raft_can_lead", 1)]
    for one in electors:
        if survey.leader is one or (survey.leader is member and not is_cut(one, member)):
            reached = sum(not is_cut(one, other) for other in electors)
            if reached < _quorum(survey) <= reached + sum(not is_cut(one, other) for other in hanging):
                return one
    return None


def spare_voters(survey: Survey) -> int:
    """How many voters can fail, whichever they are, so that the others still elect a leader. -1 if not even all do."""
    electors = [one for one in survey.members if not one.is_learner and not _unfit_reason(survey, one)]
    spare = -1
    while _tolerates(survey, electors, spare + 1):
        spare += 1
    return spare


def _tolerates(survey: Survey, electors: list[Seen], failures: int) -> bool:
    """Whether a leader is elected after any `failures` electors have failed. False if there are too many cases."""
    # If more candidates than that have as many votes to spare, one of them remains, and keeps enough votes.
    if sum(votes - failures >= _quorum(survey) for votes in _votes(survey, electors)) > failures:
        return True
    remaining = len(electors) - failures
    if remaining < _quorum(survey) or comb(len(electors), remaining) > _CASES_MAX:
        return False
    return all(_can_elect(survey, rest) for rest in combinations(electors, remaining))


def _can_elect(survey: Survey, electors: Collection[Seen]) -> bool:
    return max(_votes(survey, electors), default=0) >= _quorum(survey)


def _votes(survey: Survey, electors: Collection[Seen]) -> list[int]:
    """How many votes each candidate among `electors` can get from them, including its own."""
    candidates = [one for one in electors if not _is_cut_off(survey, one)]
    return [sum(not is_cut(candidate, one) for one in electors) for candidate in candidates]


def _quorum(survey: Survey) -> int:
    return sum(not one.is_learner for one in survey.members) // 2 + 1


def _is_cut_off(survey: Survey, voter: Seen) -> bool:
    """Whether the link between this voter and the leader is broken."""
    leader = survey.leader
    return leader is not None and is_cut(voter, leader)


def _unfit_reason(survey: Survey, voter: Seen) -> str:
    """Why the quorum cannot rely on this voter; "" if it can."""
    if not voter.has_started:
        return "has not joined the cluster yet" if voter.is_founder else "has never started"
    if voter.status is None:
        return f"was not reached ({voter.error})"
    if voter.status.isLearner:
        return "has not learned of its promotion yet"
    if voter.takes_part and _is_cut_off(survey, voter):
        # Writes would wait until it has caught up with the next leader.
        if (behind := survey.committed - voter.status.raftAppliedIndex) > thresholds.LAG_ENTRIES:
            return f"cannot reach the leader, and is {behind:,} log entries behind"
    elif not voter.status.leader:
        return "has no leader"
    elif voter.read_error:
        return f"serves no reads ({voter.read_error})"
    if not voter.metrics.get("kvorum_raft_can_lead", 1):
        return "cannot lead (its log has the reason)"
    return ""


def _link_reasons(survey: Survey, electors: list[Seen]) -> list[str]:
    """A phrase for each broken link that weakens these electors: those among them, and those to the leader."""
    leader = survey.leader
    ends = [one for one in survey.members if one in electors or one is leader]
    cut = [(one, other) for one, other in combinations(ends, 2) if is_cut(one, other)]
    return [f"{one.name} and {other.name} cannot reach each other" for one, other in cut]


def _unchecked(electors: list[Seen]) -> str:
    """A sentence, after a space, that names the electors between which no link was reported. "" if there are none."""
    names = [one.name for one in electors if one.unreachable is None]
    return f" The links between {', '.join(names[:-1])} and {names[-1]} are unknown." if len(names) > 1 else ""


def _unknown(member: Seen, reasons: list[str]) -> Verdict:
    return Verdict(Answer.UNKNOWN, f"It is unknown whether {member.name} can stop: {'; '.join(reasons)}.")
