"""Membership changes: MemberAdd, MemberRemove, MemberUpdate and MemberPromote.

    client ──▶ linearizable read ──▶ check against the membership that this store has ──▶ ChangeMembership, to raft
                     ▲                                                                          │
                     └── another change was committed first ◀──────────────── leader ◀──────────┘
    client ◀── response ◀── an entry with our number is applied ◀── committed ◀─┘

A change names the membership that it is based on, by the index of that entry. The leader accepts it only while that
membership is in effect and no other change is pending (cluster/ipc/change_request.py). So of two concurrent
changes, one is checked again against the outcome of the other, and a change that is sent twice is made only once. A
member has one change in flight; further requests of its clients wait.

The rules and the order of the checks are etcd's (--strict-reconfig-check). Two checks are made elsewhere: the raft
process checks which members are reachable, and the leader checks whether a learner has caught up. Pure.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from cluster import version
from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.reads.reader import Reader
from cluster.config.urls import peer_address
from cluster.ipc.change_request import ChangeRequest, Refusal, check_urls
from cluster.raft.membership import ChangeKind
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Commit, Result
from storage.log.configuration import MEMBERS_MAX
from storage.state.membership import Membership, after

_REFUSALS: dict[int, type[errors.KvorumError]] = {
    Refusal.UNHEALTHY: errors.Unhealthy,
    Refusal.LEARNER_NOT_READY: errors.LearnerNotReady,
    Refusal.NO_SPACE: errors.NoSpace,
}


class Plan(NamedTuple):
    """The effect of a request: `roster` is the new membership, and `member` is the member that changes. `kind` is None
    if only its peer URLs change."""

    kind: ChangeKind | None
    member: pb.Member
    roster: pb.Membership


class _InFlight(NamedTuple):
    caller: Caller
    payload: bytes
    arrived: int
    number: int
    member: pb.Member
    request: bytes


class MembershipChanges:
    """Carries out the membership changes that clients of this member request, one at a time.

    Args:
      strict: refuse a change after which too few members would have started (--strict-reconfig-check).
      learners_max: the maximum number of learners.
    """

    def __init__(self, session: Session, reader: Reader, replies: Replies, *, strict: bool, learners_max: int) -> None:
        self._keyspace = session.keyspace
        self._raft = session.raft
        self._reader = reader
        self._replies = replies
        self._strict = strict
        self._learners_max = learners_max
        self._rng = session.rng
        self._own = session.node.publication
        self._number = 0
        self._in_flight: _InFlight | None = None
        self._sent = 0  # the tick in which the change in flight was last sent
        self._open_attempts = 0  # attempts to send that change that have not been refused
        self._waiting: deque[tuple[Caller, bytes, int]] = deque()

    def request(self, caller: Caller, payload: bytes) -> None:
        """Validate a request when it arrives. Raises the errors that do not depend on the current membership."""
        request = parse(caller.method, payload)
        if isinstance(request, pb.MemberAddRequest | pb.MemberUpdateRequest):
            check_urls(request.peerURLs)
        self._reader.add(caller, payload)

    def begin(self, caller: Caller, payload: bytes) -> None:
        """Check the change and send it to the leader, or queue it behind the change in flight.

        Call it when the store has applied everything that was committed when the request arrived. Raises the client's
        error if the check fails.
        """
        self._begin(caller, payload, self._raft.ticks)

    def _begin(self, caller: Caller, payload: bytes, arrived: int) -> None:
        """Plan a change and send it to raft, or queue it if another is in flight. `arrived` is the request's tick."""
        if self._in_flight is not None:
            self._waiting.append((caller, payload, arrived))
            return
        raft = self._raft
        before = self._keyspace.membership
        published = [*self._keyspace.members, self._own]
        started = {each.member.ID for each in published if each.member.name}
        plan = self._plan(before, started, parse(caller.method, payload))
        self._number += 1
        # By these three fields, `on_commit` recognizes the entry of this change.
        plan.roster.proposer = raft.member_id
        plan.roster.incarnation = raft.epoch
        plan.roster.number = raft.nonce + self._number
        # Keep the record of the members that --force-new-cluster removed.
        plan.roster.forced.extend(before.roster.forced)
        request = ChangeRequest(before.index, plan.kind, plan.member.ID, plan.roster.SerializeToString())
        self._in_flight = _InFlight(caller, payload, arrived, self._number, plan.member, request.pack())
        self._open_attempts = 0
        self._send()

    def refused(self, number: int, refusal: int) -> None:
        """Handle the refusal of one attempt to send the change. If the leader is busy, `tick` sends the change again.
        If another change was committed first, this one is checked again when that one is applied.

        Any other refusal goes to the client only if no earlier attempt can have been accepted. Otherwise a change that
        succeeds could get the response "unhealthy cluster": a leader accepts it and dies, and the next attempt is
        refused because that leader is unreachable.
        """
        change = self._in_flight
        if change is None or change.number != number:
            return
        self._open_attempts -= 1
        if refusal in _REFUSALS and not self._open_attempts:
            self._replies.fail(change.caller, _REFUSALS[refusal]())
            self._next()

    def on_commit(self, commit: Commit) -> None:
        """If the commit changes the membership, tell raft, and finish or retry the change in flight.

        If one of the commit's configuration entries is that change, its client gets the response. Otherwise the change
        is checked against the new membership and sent again.
        """
        if not commit.memberships:
            return
        self._raft.membership_changed()
        change = self._in_flight
        if change is None:
            return
        for index, data in commit.memberships:
            outcome = after(self._keyspace.membership, index, data)
            roster = outcome.roster
            if (roster.proposer, roster.incarnation, roster.number) == (
                self._raft.member_id,
                self._raft.epoch,
                self._raft.nonce + change.number,
            ):
                self._respond(change, outcome)
                return
        self._retry()  # the leader accepts only changes that are based on the newest membership

    def _respond(self, change: _InFlight, outcome: Membership) -> None:
        members = list_members(outcome, [*self._keyspace.members, self._own])
        reply: pb.MemberAddResponse | pb.MemberRemoveResponse
        if change.caller.method == Method.MEMBER_ADD:
            reply = pb.MemberAddResponse(member=change.member, members=members)
        else:
            reply = pb.MemberRemoveResponse(members=members)  # Update and Promote have the same fields
        self._replies.reply(change.caller, Result(0, 0, reply.SerializeToString()))
        self._next()

    def tick(self, limit: int) -> None:
        """Fail the calls that arrived at or before tick `limit`, and repeat a change that may have been lost."""
        change = self._in_flight
        if change is not None and change.arrived <= limit:
            self._replies.fail(change.caller, errors.TimedOut())
            self._next()
        elif change is not None and self._raft.ticks - self._sent >= self._raft.election_ticks:
            self._send()
        while self._waiting and self._waiting[0][2] <= limit:
            self._replies.fail(self._waiting.popleft()[0], errors.TimedOut())

    def resend(self) -> None:
        """Repeat the change in flight, if there is one."""
        if self._in_flight is not None:
            self._send()

    def _send(self) -> None:
        assert self._in_flight is not None
        self._sent = self._raft.ticks
        if self._raft.session:  # 0 while there is no session with the raft process
            self._open_attempts += 1
            self._raft.change_members(self._in_flight.number, self._in_flight.request)

    def _retry(self) -> None:
        """Check the change in flight against the new membership and send it again, as another was committed first."""
        change = self._in_flight
        assert change is not None
        self._waiting.appendleft((change.caller, change.payload, change.arrived))
        self._next()

    def _next(self) -> None:
        """End the change in flight, and begin the next one."""
        self._in_flight = None
        self._begin_waiting()

    def _begin_waiting(self) -> None:
        while self._waiting and self._in_flight is None:
            caller, payload, arrived = self._waiting.popleft()
            try:
                self._begin(caller, payload, arrived)
            except errors.KvorumError as error:
                self._replies.fail(caller, error)

    def _plan(self, before: Membership, started: Iterable[int], request: object) -> Plan:
        if isinstance(request, pb.MemberAddRequest):
            return add(before, request, {*started}, self._rng, strict=self._strict, learners_max=self._learners_max)
        if isinstance(request, pb.MemberRemoveRequest):
            return remove(before, request, {*started}, strict=self._strict)
        if isinstance(request, pb.MemberUpdateRequest):
            return update(before, request)
        assert isinstance(request, pb.MemberPromoteRequest)
        return promote(before, request, {*started}, strict=self._strict)


# ---- the rules of each change


def add(
    before: Membership,
    request: pb.MemberAddRequest,
    started: set[int],
    rng: random.Random,
    *,
    strict: bool,
    learners_max: int,
) -> Plan:
    """Plan the addition of a member with a new random ID. `started` has the IDs of the members that have started.

    With `strict`, adding a voter raises NotEnoughStarted unless the started voters would still be a majority. It can
    also raise PeerURLExists, TooManyLearners or TooManyMembers.
    """
    voters = [member.ID for member in before.roster.members if not member.isLearner]
    if strict and not request.isLearner:
        count = len(started.intersection(voters))
        # The new voter has not started, so the others must be a majority. A single member is exempt, or it could never
        # add a second voter.
        if count < _majority(len(voters) + 1) and not (count == len(voters) == 1):
            raise errors.NotEnoughStarted
    _check_unused(before, 0, request.peerURLs)
    if request.isLearner and sum(member.isLearner for member in before.roster.members) >= learners_max:
        raise errors.TooManyLearners
    if len(before.roster.members) >= MEMBERS_MAX:
        raise errors.TooManyMembers
    id = 0
    while not id or id in before.members or id in before.removed:
        id = rng.getrandbits(64)
    member = pb.Member(ID=id, peerURLs=sorted(request.peerURLs), isLearner=request.isLearner)
    members = [*before.roster.members, member]
    return Plan(
        ChangeKind.LEARNER if request.isLearner else ChangeKind.VOTER,
        member,
        _membership_of(members, before.roster.removed),
    )


def remove(before: Membership, request: pb.MemberRemoveRequest, started: set[int], *, strict: bool) -> Plan:
    """Plan the removal of a member. `started` has the IDs of the members that have started.

    Raises MemberNotFound, or NotEnoughStarted if no voter would remain. With `strict`, removing a voter also raises
    NotEnoughStarted unless a majority of the remaining voters has started.
    """
    member = _find(before, request.ID)
    others = [other for other in before.roster.members if other.ID != member.ID]
    voters = [other.ID for other in others if not other.isLearner]
    if not voters:
        raise errors.NotEnoughStarted  # not even with strict=False
    if strict and not member.isLearner and len(started.intersection(voters)) < _majority(len(voters)):
        raise errors.NotEnoughStarted
    return Plan(ChangeKind.REMOVED, member, _membership_of(others, [*before.roster.removed, member]))


def update(before: Membership, request: pb.MemberUpdateRequest) -> Plan:
    """Plan the change of a member's peer URLs. Raises MemberNotFound or PeerURLExists."""
    member = _find(before, request.ID)
    _check_unused(before, member.ID, request.peerURLs)
    changed = pb.Member(ID=member.ID, peerURLs=sorted(request.peerURLs), isLearner=member.isLearner)
    return Plan(None, changed, _membership_of(_replaced(before, changed), before.roster.removed))


def promote(before: Membership, request: pb.MemberPromoteRequest, started: set[int], *, strict: bool) -> Plan:
    """Plan the promotion of a learner to a voter. `started` has the IDs of the members that have started.

    Raises MemberNotFound or MemberNotLearner. With `strict`, it raises NotEnoughStarted unless a majority of the voters
    after the promotion has started.
    """
    member = _find(before, request.ID)
    if not member.isLearner:
        raise errors.MemberNotLearner
    voters = [other.ID for other in before.roster.members if not other.isLearner]
    # The learner itself counts as started.
    if strict and len(started.intersection(voters)) + 1 < _majority(len(voters) + 1):
        raise errors.NotEnoughStarted
    changed = pb.Member(ID=member.ID, peerURLs=member.peerURLs)
    return Plan(ChangeKind.VOTER, changed, _membership_of(_replaced(before, changed), before.roster.removed))


def list_members(membership: Membership, published: Iterable[pb.MemberPublish]) -> list[pb.Member]:
    """All members in the order of their IDs, with their published names and client URLs.

    Both are empty for a member that has not started. If `published` has a member twice, the later item counts.
    """
    known = {each.member.ID: each.member for each in published}
    return [
        pb.Member(
            ID=member.ID,
            peerURLs=member.peerURLs,
            isLearner=member.isLearner,
            name=known[member.ID].name if member.ID in known else "",
            clientURLs=known[member.ID].clientURLs if member.ID in known else [],
        )
        for member in membership.roster.members
    ]


def lowest_version(membership: Membership, published: Iterable[pb.MemberPublish]) -> str:
    """The cluster version: the lowest version of any member, without the patch number, as in etcd. Members that have
    never started are ignored. Returns "" if none has started."""
    versions = [each.etcd_version or version.ETCD_FIRST for each in published if each.member.ID in membership.members]
    if not versions:
        return ""
    major, minor = min([int(number) for number in text.split(".")[:2]] for text in versions)
    return f"{major}.{minor}.0"


def parse(method: int, payload: bytes) -> object:
    """Parse the request of a membership change. Raises Malformed."""
    return parsed(wire.METHODS[Method(method)].request, payload)


def _check_unused(before: Membership, but: int, urls: Iterable[str]) -> None:
    """Raise PeerURLExists if a member other than the one with the ID `but` has the address of one of `urls`."""
    taken = {peer_address(url) for member in before.roster.members if but != member.ID for url in member.peerURLs}
    if taken.intersection(map(peer_address, urls)):
        raise errors.PeerURLExists


def _find(before: Membership, id: int) -> pb.Member:
    member = before.members.get(id)
    if member is None:
        raise errors.MemberNotFound
    return member


def _replaced(before: Membership, changed: pb.Member) -> list[pb.Member]:
    return [changed if member.ID == changed.ID else member for member in before.roster.members]


def _membership_of(members: Iterable[pb.Member], removed: Iterable[pb.Member]) -> pb.Membership:
    return pb.Membership(members=_by_id(members), removed=_by_id(removed))


def _by_id(members: Iterable[pb.Member]) -> list[pb.Member]:
    by_id = {member.ID: member for member in members}
    return [by_id[id] for id in sorted(by_id)]


def _majority(voters: int) -> int:
    return voters // 2 + 1
