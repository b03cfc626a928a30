"""A running member's side of --auto-join: it judges applications and, as the leader, makes the changes. As a learner,
it asks for its own promotion.

An *application* is the request of an empty member, the *applicant*, to be added to the cluster. It may replace a
*silent* member at its own peer URL, one that this member no longer hears from. `peers.newest` is the newest membership
that this member knows, and a membership's `base` is the index of its log entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cluster.config.node import NodeConfig
from cluster.config.urls import peer_address, without_scheme
from cluster.ipc.change_request import ChangeRequest, check_urls
from cluster.raft.core import Raft
from cluster.raft.membership import ChangeKind
from cluster.replica.identity.auto_join.messages import Application, Consent, Response, token_digest
from cluster.replica.identity.member_changes import MemberChanges
from cluster.replica.links.interface import Logger
from cluster.replica.peers import Peers
from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.failpoint import hit
from storage.log.configuration import MEMBERS_MAX, decode

NO_REQUEST = 0
"""The request ID of a change that no client waits for, so that its refusal is ignored."""


class Policy(NamedTuple):
    """The settings and cluster IDs by which this member judges applications.
    `token` is a hash of --initial-cluster-token, or 0 if that is not set."""

    is_enabled: bool = False
    learners_max: int = 1
    token: int = 0
    cluster_id: int = 0
    snapshot_id: int = 0


def policy_of(node: NodeConfig) -> Policy:
    token = token_digest(node.initial_cluster_token)
    return Policy(node.auto_join, node.max_learners, token, node.cluster_id, node.snapshot_id)


class Sponsor:
    def __init__(self, policy: Policy, core: Raft, peers: Peers, changes: MemberChanges, logger: Logger) -> None:
        self.policy = policy
        self._core = core
        self._peers = peers
        self._changes = changes
        self._logger = logger

    def on_application(self, application: Application, tick: int) -> Response:
        """Return this member's response to an application, with its consent or objection. If this member leads and
        consents, and the applicant has a majority's consent for the present membership, also propose the next change:
        remove the silent member at the applicant's URL, or else add the applicant as a learner."""
        policy = self.policy
        core = self._core
        membership = self._peers.newest
        consent = self._judge(application, tick)
        is_leader = core.leader == core.id
        is_approved = application.approved == (policy.cluster_id, membership.base)
        if consent is Consent.GIVEN and is_leader and is_approved and application.applicant not in membership.ids:
            self._take_step(application)
        ids = (application.applicant, core.id, policy.cluster_id, policy.snapshot_id)
        return Response(*ids, consent, is_leader, membership)

    def promote_self(self) -> None:
        """Ask the leader to make this member a voter, if it has --auto-join, and is a learner whose store has the
        newest membership. The leader checks that its log has caught up."""
        core = self._core
        peers = self._peers
        if self.policy.is_enabled and core.leader and peers.up_to_date and core.id in peers.store.learners:
            hit("autoJoinBeforePromote")
            member = pb.Member(ID=core.id, peerURLs=peers.store.urls[core.id].split(","))
            self._changes.submit(NO_REQUEST, self._request(ChangeKind.VOTER, member))

    def _judge(self, application: Application, tick: int) -> Consent:
        """This member's consent to the application, or its first objection. The members at the applicant's peer URLs
        would be replaced, so they must be silent, and do not count toward the limits on learners and members."""
        policy = self.policy
        peers = self._peers
        if not policy.is_enabled:
            return Consent.SETTING_IS_OFF
        if policy.token not in (0, application.token):  # a member that was added by hand often has none
            return Consent.OTHER_TOKEN
        try:
            check_urls(application.urls)
        except errors.MemberBadURLs:
            return Consent.BAD_URLS
        replaced = _members_at(peers.newest.urls, application.urls)
        if not all(peers.is_silent(member, tick) for member in replaced):
            return Consent.NOT_SILENT
        is_new = not replaced and not _members_at(peers.newest.removed, application.urls)
        # A URL that no member has ever had may be another spelling of an unreachable voter's, which would then never be
        # removed.
        if is_new and not all(peers.reachable(voter, tick) for voter in peers.newest.voters):
            return Consent.VOTER_IS_MISSING
        if len(peers.newest.learners.difference(replaced)) >= policy.learners_max:
            return Consent.TOO_MANY_LEARNERS
        if len(peers.newest.urls) - len(replaced) >= MEMBERS_MAX:
            return Consent.TOO_MANY_MEMBERS
        return Consent.GIVEN

    def _take_step(self, application: Application) -> None:
        """Propose the next change for an approved application: the removal of a member at the applicant's peer URLs or,
        if there is none, the addition of the applicant as a learner."""
        if replaced := _members_at(self._peers.newest.urls, application.urls):
            hit("autoJoinBeforeRemove")
            member = pb.Member(ID=replaced[0], peerURLs=self._peers.newest.urls[replaced[0]].split(","))
            request = self._request(ChangeKind.REMOVED, member)
            step = "removing the silent member"
        else:
            hit("autoJoinBeforeAdd")
            member = pb.Member(ID=application.applicant, peerURLs=sorted(application.urls), isLearner=True)
            request = self._request(ChangeKind.LEARNER, member)
            step = "adding it as the learner"
        if self._changes.propose(request) is None:
            urls = ",".join(application.urls)
            self._logger.warn(f"an empty member at {urls} asks to join (--auto-join): {step} {member.ID:x}")

    def _request(self, kind: ChangeKind, member: pb.Member) -> ChangeRequest:
        """The request that gives `member` the role `kind`, or removes it. It is based on the newest membership, and
        carries the resulting list of members."""
        membership = self._peers.newest
        before = pb.Membership.FromString(decode(membership.data)[1])
        members = [other for other in before.members if other.ID != member.ID]
        removed = [*before.removed]
        (removed if kind is ChangeKind.REMOVED else members).append(member)
        roster = pb.Membership(members=_by_id(members), removed=_by_id(removed), forced=before.forced)
        roster.proposer = self._core.id
        return ChangeRequest(membership.base, kind, member.ID, roster.SerializeToString())


def _members_at(members: Mapping[int, str], urls: Iterable[str]) -> list[int]:
    """The IDs of the members that share a host and port with one of `urls`. `members` has the peer URLs of each member,
    separated by commas."""
    wanted = set(map(_host_and_port, urls))
    return [id for id, own in members.items() if not wanted.isdisjoint(map(_host_and_port, own.split(",")))]


def _by_id(members: Iterable[pb.Member]) -> list[pb.Member]:
    return sorted(members, key=lambda member: member.ID)


def _host_and_port(url: str) -> str:
    return without_scheme(peer_address(url))
