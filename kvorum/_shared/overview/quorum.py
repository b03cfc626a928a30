"""Decides whether a member can stop now without costing the quorum, and how many can fail.

A voter can stop if the other *healthy* voters are a majority of all voters. A voter is healthy if it has just served a
linearizable read, which shows that it follows the leader and has caught up, and if it could lead. Pure.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import IntEnum
from typing import NamedTuple

from kvorum._shared.overview.survey import Seen, Survey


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
    return member.waits and member.metrics.get("kvorum_raft_takes_part") == 0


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
    needed = len(voters) // 2 + 1
    unfit = [
        one for one in others if _unfit_reason(one) and not (serves and one.status is None and one.id in in_contact)
    ]
    remaining = len(others) - len(unfit)
    reasons = [f"{one.name} {_unfit_reason(one)}" for one in unfit]
    count = f"the quorum is {needed} of {len(voters)} voters, and {remaining} would remain"
    if remaining >= needed:
        return Verdict(Answer.YES, f"{member.name} can stop: {count}.")
    # Too few healthy voters would remain. But stopping a member that is already down changes nothing.
    if member.status is None:
        # It was not reached, but may be running if the cluster serves, or if another node responded at its address.
        if serves or member.misdirected:
            return _unknown(member, [f"it {_unfit_reason(member)}", *reasons])
        return Verdict(Answer.YES, f"{member.name} can stop: it is down already.")
    # The voters whose address leads to another node may be healthy, and would complete the quorum.
    if serves and remaining + sum(one.misdirected for one in unfit) >= needed:
        return _unknown(member, reasons)
    return Verdict(Answer.NO, f"{member.name} cannot stop: {'; '.join([count, *reasons])}.")


def spare_voters(survey: Survey) -> int:
    """How many voters can fail: the number of healthy ones beyond the quorum. Negative if they are too few."""
    voters = [one for one in survey.members if not one.is_learner]
    return sum(not _unfit_reason(one) for one in voters) - (len(voters) // 2 + 1)


def _unknown(member: Seen, reasons: list[str]) -> Verdict:
    return Verdict(Answer.UNKNOWN, f"It is unknown whether {member.name} can stop: {'; '.join(reasons)}.")


def _unfit_reason(voter: Seen) -> str:
    """Why the quorum cannot rely on this voter; "" if it can."""
    if not voter.has_started:
        return "has not joined the cluster yet" if voter.is_founder else "has never started"
    if voter.status is None:
        return f"was not reached ({voter.error})"
    if not voter.status.leader:
        return "has no leader"
    if voter.status.isLearner:
        return "has not learned of its promotion yet"
    if voter.read_error:
        return f"serves no reads ({voter.read_error})"
    if not voter.metrics.get("kvorum_raft_can_lead", 1):
        return "cannot lead (its log has the reason)"
    return ""
