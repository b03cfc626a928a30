"""The entry point of this package: all that the loop asks about this member's place in its cluster.

A member *participates* in Raft only after its *admission*: the decision that it has not lost an earlier log, with votes
or entries that others rely on. For that, it sends its peers an *introduction* with the random ID of its log, and they
respond whether they know another one. With --auto-join, an empty member can become an *applicant* for a new member ID.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.ipc.change_request import Refusal, unpack
from cluster.ipc.message_types import ADMITTED, AWAITS_NEW_ID, AWAITS_PEERS, Attach, FromOutsider, FromRemoved
from cluster.ipc.peer_messages import (
    ApplicationRequest,
    ForcedOut,
    Introduced,
    Introduction,
    JoinRequest,
    Members,
    PeerChange,
    Removed,
)
from cluster.ipc.sighting import Sighting
from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.raft.validation import validate_message
from cluster.replica.identity.auto_join.messages import unpack_application
from cluster.replica.identity.auto_join.sponsor import Policy, Sponsor
from cluster.replica.identity.cluster_tokens import ClusterTokens
from cluster.replica.identity.log_check import LogCheck, StoreAtStart
from cluster.replica.identity.lost_entries import LostEntries, sign_of_life
from cluster.replica.identity.member_changes import MemberChanges
from cluster.replica.identity.member_exchange import MemberExchange
from cluster.replica.identity.participation import Candidacy, Participation
from cluster.replica.identity.second_cluster import SecondCluster
from cluster.replica.links.interface import Input, Link
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from cluster.runtime.metrics import RaftMetrics


class GuardOptions(NamedTuple):
    """The inputs of `IdentityGuard` that do not concern the admission.

    Attributes:
      store: the state of the store when the process started.
      policy: how this member responds to applicants.
      strict_reconfig: --strict-reconfig-check.
      tokens: the fingerprints of the cluster's tokens, which this member sends with its membership; None to send none.
      record_members: stores the peer URLs of all members, by ID, for the next start.
    """

    store: StoreAtStart
    policy: Policy
    second_cluster: SecondCluster
    strict_reconfig: bool = True
    tokens: ClusterTokens | None = None
    record_members: Callable[[dict[int, str]], None] | None = None


class IdentityGuard:
    """Decides whether this member participates, and screens the peers' messages before the core gets them. Its methods
    raise LogLost, MemberRemoved or MembersFound if the process must end."""

    def __init__(
        self, core: Raft, link: Link, metrics: RaftMetrics, peers: Peers, candidacy: Candidacy, options: GuardOptions
    ) -> None:
        self._core = core
        self._link = link
        self._metrics = metrics
        self._peers = peers
        self._ticks = 0
        self._implausible = logger.RateLimited()
        self._log_check = LogCheck(core, link, peers, candidacy.settings, options.store)
        self._participation = Participation(core, link, peers, logger, candidacy)
        self._lost_entries = LostEntries(core)
        self._second_cluster = options.second_cluster
        self._changes = MemberChanges(
            core, link, peers, logger, strict=options.strict_reconfig, election_ticks=core.config.election_ticks
        )
        self._sponsor = Sponsor(options.policy, core, peers, self._changes, logger)
        self._exchange = MemberExchange(
            core,
            link,
            metrics,
            peers=peers,
            participation=self._participation,
            changes=self._changes,
            second_cluster=options.second_cluster,
            tokens=options.tokens,
            record_members=options.record_members,
            implausible=self._implausible,
            members_unknown=options.store.has_gap,
        )

    # ---- the member's state

    @property
    def participates(self) -> bool:
        """Whether this member has been admitted. Until then, the core neither gets nor sends messages."""
        return self._participation.participates

    @property
    def has_begun(self) -> bool:
        """Whether this member participates in a cluster that has begun. False for the founder of a new cluster until
        the first election starts."""
        return self._participation.has_begun

    @property
    def waits_for_peers(self) -> bool:
        """Whether this member is still not admitted, after waiting for at least an election timeout."""
        return self._participation.waits

    @property
    def admission(self) -> int:
        """This member's admission state for `Status.admission`: ADMITTED, AWAITS_PEERS or AWAITS_NEW_ID."""
        if self._participation.participates:
            return ADMITTED
        return AWAITS_NEW_ID if self._participation.needs_new_id else AWAITS_PEERS

    @property
    def accepts_applicants(self) -> bool:
        return self._sponsor.policy.is_enabled

    # ---- the store

    def check_store(self, attach: Attach) -> None:
        """Check that the log continues the store that asks to attach."""
        self._log_check.on_attach(attach.applied, attach.snapshot, self._ticks)

    def on_attached(self, attach: Attach) -> None:
        """Take the membership from a store that has passed `check_store`, and seek the admission."""
        self._changes.attached(attach.applied)
        self._lost_entries.attached(attach.applied)
        self._exchange.on_applied(attach.base, attach.data)
        self._participation.on_log_checked()

    def on_membership_applied(self, base: int, data: bytes) -> None:
        self._exchange.on_applied(base, data)

    def change_members(self, request_id: int, request: bytes) -> Refusal | None:
        """Submit a local client's packed ChangeRequest. Returns the reason if this member refuses it."""
        return self._changes.submit(request_id, unpack(request))

    # ---- the peers

    def screen(self, message: Message) -> Message | None:
        """The message that the core may get in place of a peer's `message`.

        It is None before this member's admission, for a sender that is not in the store's membership and has not
        responded to the introduction, and for a message that no correct peer could have sent. If this member may have
        lost entries, it is a harmless substitute (lost_entries.py). Otherwise it is `message` itself.
        """
        if not self._participation.participates:
            self._participation.on_early_message(message)
            return None
        if message.sender in self._participation.unconfirmed:
            return None
        problem = validate_message(self._core, message)
        if problem:
            self._metrics.implausible_messages.add()
            self._implausible.warn(f"dropped a {message.type.name} message of peer {message.sender:x}: {problem}")
            has_commit = message.type in (MessageType.HEARTBEAT, MessageType.COMMIT)
            if not has_commit or validate_message(self._core, sign_of_life(message)):
                return None
            # Only the commit index is impossible, so this member may have lost entries.
        return self._lost_entries.screen(message)

    def on_introduction(self, introduction: Introduction, held: int) -> None:
        """Respond to a peer's introduction. `held` is the last known durable index of that peer's store."""
        self._participation.on_introduction(introduction, held)

    def handle(self, item: Input) -> None:
        """Handle a message that concerns only this package."""
        match item:
            case Introduced():
                self._participation.on_introduced(item)
            case Members(sender, base, data):
                self._exchange.on_members(sender, base, data)
            case Sighting():
                self._participation.on_sighting(item)
            case FromOutsider(sender):
                self._participation.on_outsider(sender)
            case FromRemoved(sender):
                self._exchange.notify_removed(sender)
            case Removed(sender, base):
                self._participation.on_sign_of_change()
                if self._participation.applicant is None:
                    self._changes.on_removed(sender, base)
            case ForcedOut(sender, age_ms):
                self._changes.on_forced_out(sender)
                self._second_cluster.on_forced_out(self._peers, sender, age_ms)
            case JoinRequest(connection):
                if self.has_begun and self._peers.newest.voters:  # a new member may not know them yet
                    members = self._exchange.membership_to_send()
                    self._link.send_join_response(connection, members + self._second_cluster.times())
            case ApplicationRequest(connection, data):
                application = unpack_application(data)
                if application is not None and self.has_begun:
                    response = self._sponsor.on_application(application, self._ticks)
                    self._link.send_application_response(connection, response.pack())
            case PeerChange(sender, number, request):
                refusal = self._changes.propose(unpack(request))
                if refusal is not None:
                    self._link.send_refusal(sender, number, refusal)
            case _:
                raise AssertionError(f"not for raft: {item!r}")

    # ---- time, in the order of a tick

    def check(self, ticks: int) -> None:
        """Stop this member if it has lost entries or was removed. `ticks` counts from the start of the process."""
        self._ticks = ticks
        self._lost_entries.tick()
        self._log_check.tick(ticks)
        if self._participation.applicant is None:  # an applicant does not stop when it is removed, but applies again
            self._changes.tick(ticks)
        self._second_cluster.tick(self._peers, has_leader=self._core.leader != 0)

    def campaign_if_first(self) -> None:
        """Start the first election, if this member has just founded a cluster and has the lowest ID of the founders
        that have responded."""
        self._participation.campaign_if_first()

    def seek_admission(self) -> None:
        """Until this member is admitted, gather evidence for another tick and decide. After that, repeat the
        introduction to the peers that the store does not list and that have not responded."""
        self._participation.tick()

    def introduce(self) -> None:
        """Introduce this member to the peers that have not responded yet."""
        self._participation.introduce()

    def send_members(self) -> None:
        """Send the newest membership to all peers."""
        self._link.send_members(self._peers.newest.base, self._exchange.membership_to_send())

    def promote_self(self) -> None:
        """Ask the leader to make this member a voter, if it is a learner with --auto-join."""
        self._sponsor.promote_self()
