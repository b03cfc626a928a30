"""Exchanges introductions with the peers, adds their messages to the evidence, and carries out the decision.

    empty member ── "my log is L" ──▶ peer   records L durably, unless it has recorded another ID before
                 ◀── EMPTY        recorded, and the peer's log is empty, too
                 ◀── STARTED      recorded, and the peer has voted or holds entries
                 ◀── REPLACED     this member had another log

Every member introduces itself until all peers have responded, even after its admission: they may know of a later log
of this member. A refusal takes effect with the message that causes it. An admission takes effect when the log has been
checked, with a response, or at a tick.

Founders that have lost their disks may have founded a cluster again before any later member could reach them. So a
member trusts a peer that is not in its store's membership only after that peer has responded to its introduction.
Otherwise it could acknowledge that peer's entries on the basis of its own, different ones.

The *decision* (decision.py) is whether this member founds a cluster, joins one, waits or refuses to run. Each log has a
random ID. A member is *empty* if it has never voted or stored an entry, and a *founder* if its ID comes from
--initial-cluster. A founder without data has a *lookout*, which collects *sightings*: signs of a running cluster. With
--auto-join, an *applicant* asks that cluster for a new member ID. A peer is *silent* until it has responded to the
introduction, and *objects* if it has known this member with data that the member no longer has. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from cluster.ipc.peer_messages import Introduced, Introduction, Verdict
from cluster.ipc.sighting import Sighting
from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.decision import (
    Action,
    Decision,
    Reason,
    campaigns_first,
    cluster_in_the_way,
    decide,
    needs_new_id,
)
from cluster.replica.identity.evidence import Evidence, Response, Settings
from cluster.replica.identity.lookout import Lookout
from cluster.replica.identity.refusals import REMEDY, LogLost, already_bootstrapped
from cluster.replica.links.interface import Link, Logger
from cluster.replica.peers import Peers
from storage.log.entry import RESTORED


class PeerLogIds(Protocol):
    """The part of cluster.datadir.peer_logs.PeerLogs that is used here."""

    def record(self, peer: int, log_id: int) -> int | None: ...


class Candidacy(NamedTuple):
    """What a member brings to its admission. The lookout and the applicant add to the same `evidence`.

    Attributes:
      log_id: the ID of its log.
      lookout: None unless it is a founder without data of its own.
      applicant: None without `settings.auto_join`.
    """

    log_id: int
    peer_logs: PeerLogIds
    settings: Settings
    evidence: Evidence
    lookout: Lookout | None = None
    applicant: Applicant | None = None


class Participation:
    """Gathers the evidence for this member's admission, and carries out the decision. The methods that handle a message
    raise LogLost if the decision is to refuse."""

    def __init__(self, core: Raft, link: Link, peers: Peers, logger: Logger, candidacy: Candidacy) -> None:
        self._core = core
        self._link = link
        self._peers = peers
        self._logger = logger
        self._log_id = candidacy.log_id
        self._peer_logs = candidacy.peer_logs
        self._lookout = candidacy.lookout
        self._evidence = candidacy.evidence
        self._evidence.use_members(peers.present, [core.id, *peers.present], has_changed=False)
        self._empty_term = _empty_term(core)
        self._applicant = candidacy.applicant if self._is_empty else None
        self.settings = candidacy.settings._replace(auto_join=self._applicant is not None)
        self._is_log_checked = False
        self._greeted: set[int] = set()  # peers that were sent an introduction in return since the last tick
        self._campaigns = False
        self.unconfirmed: set[int] = set()
        """The peers that the store's membership does not list, and that have not responded to this member's
        introduction. The core must not get their messages."""

    @property
    def participates(self) -> bool:
        """Whether this member has been admitted. Until then, the core neither gets nor sends messages."""
        return self._evidence.is_admitted

    @property
    def has_begun(self) -> bool:
        """Whether this member participates in a cluster that has begun. False for the founder of a new cluster until
        the first election starts."""
        return self.participates and (self._evidence.cluster_exists or not self._is_empty)

    @property
    def waits(self) -> bool:
        """Whether this member is still not admitted, after waiting for at least an election timeout."""
        return not self.participates and self._evidence.ticks >= self._core.config.election_ticks

    @property
    def needs_new_id(self) -> bool:
        return needs_new_id(self._evidence, self.settings)

    @property
    def applicant(self) -> Applicant | None:
        """The applicant for a new ID (--auto-join); None if there is none, or once this member participates."""
        return None if self.participates else self._applicant

    @property
    def _is_empty(self) -> bool:
        return self._core.term == self._empty_term

    # ---- carrying out the decision

    def _decide(self) -> Decision:
        """Decide on the present evidence. Raises LogLost in place of a refusal."""
        self._evidence.is_empty = self._is_empty
        self._evidence.connections = self._link.connections()
        decision = decide(self._evidence, self.settings)
        if decision.action is Action.REFUSE:
            raise self._error(decision)
        return decision

    def _error(self, refusal: Decision) -> LogLost:
        """The error that explains a refusal to the operator. Its reason is OTHER_LOG, HAS_GROWN, OLD_COPY or, last,
        DISPLACED."""
        evidence = self._evidence
        witness = refusal.witness
        if refusal.reason is Reason.OTHER_LOG:
            proof = f"member {witness:x} knows another log of it"
            return already_bootstrapped(self._core.id, proof, has_served=not evidence.is_empty)
        if refusal.reason is Reason.HAS_GROWN:
            proof = f"member {witness:x}, which is not in --initial-cluster, has this peer address in its cluster"
            return already_bootstrapped(self._core.id, proof, has_served=False)
        if refusal.reason is Reason.OLD_COPY:
            return LogLost(
                f"the log ends at entry {self._core.log.last_index}, and member {witness:x} knows that this member had "
                f"entry {evidence.responses[witness].lost_entry}: this is an old copy of its data. {REMEDY}"
            )
        assert self._lookout is not None
        assert evidence.displaced_by is not None
        return LogLost(self._lookout.refusal(evidence.displaced_by), True, blames_settings=bool(evidence.peers))

    def _admit_if(self, decision: Decision) -> None:
        """Begin to participate, if the decision says so."""
        evidence = self._evidence
        if evidence.is_admitted or decision.action not in (Action.CONTINUE, Action.JOIN, Action.FOUND):
            return
        evidence.is_admitted = True
        # Close these connections: other founders would take them for a running cluster's, and delay the first election.
        if self._lookout is not None:
            self._lookout.close()
        if self._applicant is not None:
            self._applicant.close()
        self._campaigns = campaigns_first(decision, evidence, self._core.id)
        if evidence.is_empty and evidence.ticks >= self._core.config.election_ticks:
            missing = f", without an answer from {_names(evidence.silent)}" if evidence.silent else ""
            self._logger.info(
                f"the log is empty, and no peer knows an earlier log of this member: it participates{missing}"
            )

    def campaign_if_first(self) -> None:
        """Campaign once, if this member has just founded a cluster and has the lowest ID (`campaigns_first`)."""
        if self._campaigns:
            self._campaigns = False
            self._core.campaign()

    # ---- time

    def on_log_checked(self) -> None:
        """Seek the admission, now that the log is known to continue the store."""
        self._is_log_checked = True
        if not self.participates:
            self.introduce()
            self._admit_if(self._decide())

    def tick(self) -> None:
        self._greeted.clear()
        if self.participates:
            for peer in sorted(self.unconfirmed):
                self._link.send_introduction(peer, self._log_id)
        elif self._is_log_checked:
            self._wait()

    def _wait(self) -> None:
        """Gather evidence for another tick, and decide."""
        evidence = self._evidence
        self.introduce()
        evidence.tick()
        if self._lookout is not None:
            for sighting in self._lookout.tick(has_waited=self.waits):
                self.on_sighting(sighting)
            if not self.needs_new_id:  # otherwise the applicant logs why the member waits
                self._lookout.report(cluster_in_the_way(evidence, self.settings))
        decision = self._decide()
        self._admit_if(decision)
        if self.participates:
            return
        if self._applicant is not None:
            self._applicant.tick(must_apply=decision.action is Action.APPLY)
        elif evidence.ticks == self._core.config.election_ticks and evidence.silent:
            self._logger.info(f"the log is empty: waiting for {_names(evidence.silent)}, to learn whether it was lost")

    # ---- introductions

    def introduce(self) -> None:
        """Introduce this member to the peers that have not responded. Until it participates, introduce it to all peers,
        because their verdicts may have changed."""
        recipients = self._evidence.silent if self.participates else self._evidence.peers
        for peer in recipients:
            self._link.send_introduction(peer, self._log_id)

    def on_introduction(self, introduction: Introduction, held: int) -> None:
        """Record the log ID in a peer's introduction, unless one is known for that peer, and respond with the verdict.
        The response includes `held`, the last known durable index of the peer's store, by which the peer can detect
        that it runs on an old copy of its data."""
        sender, log_id = introduction
        if not self._is_log_checked:  # this member's log may be the wrong one, so its verdict would be worthless
            return
        # A response would let the other founders begin with a wrong list, and they would ignore its correction.
        if self._applicant is not None and self._applicant.is_unlisted:
            return
        recorded = self._peer_logs.record(sender, log_id)
        # The disk is full, so the ID is not recorded. The peer will repeat its introduction.
        if recorded is None:
            return
        if recorded != log_id:
            verdict = Verdict.REPLACED
        elif self._is_empty:
            verdict = Verdict.EMPTY
        else:
            verdict = Verdict.STARTED
        self._link.send_introduced(sender, log_id, verdict, held)
        if sender in self._evidence.silent and sender not in self._greeted:
            # The peer has just started: introduce this member without waiting for the next tick. Do it once per tick.
            # Otherwise two members whose responses get lost would send each other introductions without a pause.
            self._greeted.add(sender)
            self._link.send_introduction(sender, self._log_id)

    def on_introduced(self, message: Introduced) -> None:
        """Add a peer's response to this member's introduction to the evidence, and decide again. That can admit this
        member, or raise LogLost."""
        sender, log_id, verdict, held = message
        if log_id != self._log_id:  # it is about an earlier log of this member
            return
        lost_entry = held if held > self._core.log.last_index else 0
        response = Response(verdict, lost_entry, is_from_unknown_peer=sender not in self._peers.store.ids)
        self._evidence.responses[sender] = response
        decision = self._decide()
        # With --auto-join, the applicant handles the objection at the next tick, by asking for a new ID.
        if response.objects and decision.action is Action.APPLY:
            return
        self.unconfirmed.discard(sender)
        # A member that has data can keep running despite an objection, because stopping would not bring the lost log
        # back (decision.py).
        if response.objects:
            self._logger.error(
                f"member {self._core.id:x} has already been bootstrapped: member {sender:x} knows another log of it. "
                "Writes that were acknowledged with that log may be lost"
            )
        self._admit_if(decision)
        if verdict is Verdict.STARTED:
            self._record_contact()

    # ---- other signs of a cluster

    def on_members_changed(self) -> None:
        peers = self._peers
        self._evidence.use_members(peers.present, peers.newest.voters, has_changed=peers.newest.base > 0)
        self.unconfirmed = set(self._evidence.silent) - peers.store.ids

    def on_sign_of_change(self) -> None:
        """Handle a message which shows that this member's cluster has changed its members."""
        self._evidence.has_heard_of_change = True
        self._record_contact()

    def on_outsider(self, sender: int) -> None:
        """Handle a message to this member's ID from a sender that it does not know, which shows that its cluster has
        grown. It matters only while the log is empty: before the admission, and for a single founder until its first
        campaign. Raises LogLost if the member lists only itself."""
        if self._is_empty and not self._evidence.cluster_exists:
            self._evidence.outsider = sender
            self._decide()
            self.on_sign_of_change()

    def on_early_message(self, message: Message) -> None:
        """Handle a Raft message that arrives before the admission, and that the core does not get.

        A higher term shows that the sender has data, so this member must not found a cluster. A pre-vote counts with
        the term before its own, because an empty founder sends those too. A sender that has responded to the
        introduction is judged by that response instead.
        """
        is_pre_vote = message.type in (MessageType.PRE_VOTE, MessageType.PRE_VOTE_REPLY)
        term = message.term - 1 if is_pre_vote else message.term
        if term > self._core.term and message.sender in self._evidence.silent:
            self._record_contact()

    def on_sighting(self, sighting: Sighting) -> None:
        """Handle a sign of a running cluster that may not know this member's ID. It matters only while the log is
        empty: until the admission, and for a single founder until its first campaign."""
        if self._lookout is None or not self._is_empty or (self.participates and self._evidence.peers):
            return
        # Only this node's own cluster displaces the member, and only if it has no member with the present ID.
        if self._lookout.has_place(sighting) or not self._lookout.recognizes(sighting):
            return
        self._evidence.displaced_by = sighting
        if self._decide().action is Action.APPLY and self._applicant is not None:
            self._applicant.on_cluster(sighting)

    def _record_contact(self) -> None:
        if self._lookout is not None and not self.participates:
            self._lookout.on_contact(self._log_id)


def _empty_term(core: Raft) -> int:
    """The core's present term if the member has never voted or stored an entry; otherwise -1. Its first vote or entry
    raises the term, so the member is empty for as long as the core has the returned term. A log that was just restored
    from a snapshot counts as empty, although it begins after the entry RESTORED."""
    log = core.log
    has_no_entry = log.last_index < log.first_index and log.last_index in (0, RESTORED[0])
    return core.term if has_no_entry and not core.vote and core.term == log.last_term else -1


def _names(members: Sequence[int]) -> str:
    return ("member " if len(members) == 1 else "members ") + ", ".join(f"{id:x}" for id in members)
