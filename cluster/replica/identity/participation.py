"""Decides when a member that has opened its log starts to participate in Raft.

    apply attaches ──▶ check_log: does the log continue the store?
                  ──▶ a log with content: the member participates at once, because its vote may be needed
                  └─▶ an empty log: it introduces itself, and waits for its peers (bootstrap.py)

Until then the core gets no peer messages: a member that has lost its log would vote and acknowledge as if it had never
done so before. A member introduces itself until all peers have responded, even after it was admitted: they may know of
a later log of this member.

Founding members that have lost their disks may have bootstrapped again before any later member could reach them. So a
member trusts a peer that is not in its store's membership only after that peer has responded to its introduction, and
stops if the response is REPLACED. Otherwise it could acknowledge that peer's entries on the basis of its own, different
ones.

An empty founder also has a lookout, which keeps it from founding a cluster beside a running one (lookout.py).

With --auto-join, a refusal does not stop a provisional member: its applicant has it replaced (auto_join/). Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from cluster.ipc.peer_messages import Verdict
from cluster.ipc.sighting import Sighting
from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.bootstrap import Bootstrap
from cluster.replica.identity.listening import Listening
from cluster.replica.identity.lookout import Lookout
from cluster.replica.links.interface import Link, Logger
from cluster.replica.peers import Peers
from storage.log.entry import RESTORED

PATIENCE_ELECTIONS = 3
"""How many election timeouts a new cluster waits for missing members."""
REMEDY = (
    "Start this member with the --data-dir and --wal-dir that it had last, and check that they are mounted. If they "
    "are lost, leave the member stopped: the others continue without it. Remove it with `kvorumctl member remove` "
    "and add a new one"
)


class LogLost(Exception):
    """This is not the log that this member had before: it doesn't fit the store, or a peer knows another one.

    `by_peers`: only a peer could detect it, so the refusal must be recorded for later starts
    (cluster/datadir/own_log.py). `blames_settings`: --initial-cluster lists the members of a cluster that exists.
    """

    def __init__(self, reason: str, by_peers: bool = False, *, blames_settings: bool = False) -> None:
        super().__init__(reason)
        self.by_peers = by_peers
        self.blames_settings = blames_settings


def already_bootstrapped(own: int, evidence: str, *, has_served: bool) -> LogLost:
    """The error for a member that its peers have known with another log."""
    if has_served:
        harm = "This member has begun a second history: the cluster lacks the writes that it has acknowledged since"
    else:
        harm = "Without that log this member could help to undo acknowledged writes"
    return LogLost(
        f"member {own:x} has already been bootstrapped: {evidence}. {harm}. {REMEDY}. To begin again with an empty "
        "cluster, stop all members and remove their data directories",
        True,
    )


def check_log(first: int, last: int, applied: int, snapshot: int, *, alone: bool) -> None:
    """Raises LogLost if the log, which holds entries `first` to `last`, does not continue the store. A gap between the
    store and the log is accepted if a snapshot can close it (cluster/replica/loop/snapshots.py): either the local one
    that ends at entry `snapshot` or, unless this member is `alone`, another member's."""
    if applied > last or (alone and max(applied, snapshot) < first - 1):
        raise LogLost(
            f"the store has applied up to entry {applied}, the log holds {first} to {last}: "
            f"one of the two was lost or replaced. {REMEDY}"
        )


class PeerLogIds(Protocol):
    """The part of cluster.datadir.peer_logs.PeerLogs that is used here."""

    def record(self, peer: int, log_id: int) -> int | None: ...


class Participation:
    """`log_id`: the id of this member's log. `listening`: None if a new cluster may begin without listening.
    `applicant`: None unless the member is provisional and has --auto-join. `may_found`: it may help to begin a
    cluster, which --initial-cluster-state existing forbids. `lookout`: None unless it is a founder without a history of
    its own."""

    def __init__(
        self,
        core: Raft,
        link: Link,
        peer_logs: PeerLogIds,
        logger: Logger,
        *,
        log_id: int,
        peers: Peers,
        election_ticks: int,
        listening: Listening | None,
        applicant: Applicant | None = None,
        may_found: bool = True,
        lookout: Lookout | None = None,
    ) -> None:
        self._core, self._link, self._peer_logs, self._logger = core, link, peer_logs, logger
        self._log_id, self._election_ticks = log_id, election_ticks
        self._peers, self._listening, self._may_found = peers, listening, may_found
        self._lookout = lookout
        self.unconfirmed: set[int] = set()
        """Peers that the store does not know and that have not responded. The core must not get their messages."""
        self._log_checked = False
        self._greeted: set[int] = set()  # peers that were sent an introduction in return since the last tick
        # An empty log, to which nothing was written, begins at 0 or after RESTORED. Every write raises the term.
        log = core.log
        empty = log.last_index < log.first_index and log.last_index in (0, RESTORED[0]) and not core.vote
        self._empty_term = core.term if empty and core.term == log.last_term else -1
        self._applicant = applicant if self._is_empty else None
        needs_all = self._applicant is not None and self._applicant.is_founder
        self._bootstrap = Bootstrap(core.id, peers.present, PATIENCE_ELECTIONS * election_ticks, needs_all=needs_all)
        self.participates = False
        """Whether this member participates. Until it does, the core neither gets nor sends messages."""
        self.campaigns = False
        """Whether to campaign at the next tick, because a new cluster has no leader to wait for."""

    @property
    def applicant(self) -> Applicant | None:
        """The applicant, as long as this member has no place in the cluster."""
        return None if self.participates else self._applicant

    @property
    def has_begun(self) -> bool:
        """Whether this member participates, other than as a founder that waits for the first election."""
        return self.participates and (self._bootstrap.cluster_exists or not self._is_empty)

    def members_changed(self) -> None:
        peers, bootstrap = self._peers, self._bootstrap
        bootstrap.use_members(peers.present, peers.newest.voters, changed=peers.newest.base > 0)
        self.unconfirmed = set(bootstrap.silent) - peers.store.ids

    def on_outsider(self, sender: int) -> None:
        """Handle a message from an unknown member that has this one in its cluster. It matters only if the log is
        empty, for a single founder also between its admission and its first campaign. Raises LogLost."""
        if not self._is_empty or self._bootstrap.cluster_exists:
            return
        if not self._bootstrap.peers and self.applicant is None:
            evidence = f"member {sender:x}, which is not in --initial-cluster, has this peer address in its cluster"
            raise already_bootstrapped(self._core.id, evidence, has_served=False)
        self.on_contact()

    def on_contact(self) -> None:
        """Handle a sign that this member's cluster has begun. It may still admit this member."""
        if self.participates:
            return
        self._may_found = False
        if self._lookout is not None:
            self._lookout.on_contact(self._log_id)

    def on_early_message(self, message: Message) -> None:
        """Handle a message for the core that arrives before the admission. A peer's verdict says more, if it has given
        one. An empty founder sends only pre-votes, which have the next term."""
        is_pre_vote = message.type in (MessageType.PRE_VOTE, MessageType.PRE_VOTE_REPLY)
        term = message.term - 1 if is_pre_vote else message.term
        if self._lookout is not None and term > self._core.term and message.sender in self._bootstrap.silent:
            self._lookout.on_contact(self._log_id)

    def on_sighting(self, sighting: Sighting) -> None:
        """Handle a sign of a running cluster that may not know this member's identity. It matters as long as a message
        of an outsider does. Raises LogLost."""
        lookout, applicant = self._lookout, self.applicant
        if lookout is None or not self._is_empty or (self.participates and self._bootstrap.peers):
            return
        if lookout.has_place(sighting) or not lookout.recognizes(sighting):
            return
        if applicant is None:
            raise LogLost(lookout.refusal(sighting), True, blames_settings=bool(self._bootstrap.peers))
        applicant.on_cluster(sighting)

    def on_log_checked(self) -> None:
        """Start the admission, now that the log is known to continue the store."""
        self._log_checked = True
        if not self.participates:
            self.introduce()
            self._begin()

    @property
    def waits(self) -> bool:
        """Whether this member has waited an election timeout for its peers to admit it."""
        return not self.participates and self._bootstrap.ticks >= self._election_ticks

    def tick(self) -> None:
        self._greeted.clear()
        if self._log_checked and not self.participates:
            self._wait_for_peers()
        elif self.participates:
            for peer in sorted(self.unconfirmed):
                self._link.send_introduction(peer, self._log_id)

    def _wait_for_peers(self) -> None:
        self.introduce()
        self._bootstrap.tick()
        if self._lookout is not None:
            for sighting in self._lookout.tick(self._bootstrap.silent, has_waited=self.waits):
                self.on_sighting(sighting)
            if self._applicant is None or self._applicant.may_be_admitted:  # otherwise the applicant knows better
                self._lookout.report()
        self._begin()
        applicant = self.applicant
        if applicant is not None:
            applicant.tick(is_refused=self._bootstrap.is_refused, silent=self._bootstrap.silent)
        elif self._bootstrap.ticks == self._election_ticks and not self.participates and self._bootstrap.silent:
            silent = _names(self._bootstrap.silent)
            self._logger.info(f"the log is empty: waiting for {silent}, to learn whether it was lost")

    def introduce(self) -> None:
        """Introduce this member to the peers that have not responded. Until it participates, introduce it to all peers,
        because their verdicts may have changed."""
        recipients = self._bootstrap.silent if self.participates else self._bootstrap.peers
        for peer in recipients:
            self._link.send_introduction(peer, self._log_id)

    def on_introduction(self, sender: int, log_id: int, held: int) -> None:
        """Respond to a peer's introduction. `held` is the last known durable index of its store."""
        if not self._log_checked:  # this member's log may be the wrong one, so its verdict would be worthless
            return
        recorded = self._peer_logs.record(sender, log_id)
        if recorded is None:
            return
        if recorded != log_id:
            verdict = Verdict.REPLACED
        elif self._is_empty:
            verdict = Verdict.EMPTY
        else:
            verdict = Verdict.STARTED
        self._link.send_introduced(sender, log_id, verdict, held)
        if sender in self._bootstrap.silent and sender not in self._greeted:
            # The peer has just started: introduce this member without waiting for the next tick. Do it once per tick.
            # Otherwise two members whose responses get lost would send each other introductions without a pause.
            self._greeted.add(sender)
            self._link.send_introduction(sender, self._log_id)

    def on_introduced(self, sender: int, verdict: Verdict, held: int) -> None:
        """Handle a peer's response to an introduction. Raises LogLost."""
        self._bootstrap.record_verdict(sender, verdict)
        if self.applicant is not None and (verdict is Verdict.REPLACED or held > self._core.log.last_index):
            self._bootstrap.record_verdict(sender, Verdict.REPLACED)
            return
        self.unconfirmed.discard(sender)
        own, last = self._core.config.id, self._core.log.last_index
        if verdict is Verdict.REPLACED:
            evidence = f"member {sender:x} knows another log of it"
            if self._is_empty or sender not in self._peers.store.ids:
                raise already_bootstrapped(own, evidence, has_served=not self._is_empty)
            self._logger.error(
                f"member {own:x} has already been bootstrapped: {evidence}. Writes that were acknowledged with that "
                "log may be lost"
            )
        elif held > last:
            raise LogLost(
                f"the log ends at entry {last}, and member {sender:x} knows that this member had entry {held}: this is "
                f"an old copy of its data. {REMEDY}"
            )
        self._begin()
        if verdict is Verdict.STARTED and not self.participates and self._lookout is not None:
            self._lookout.on_contact(self._log_id)

    @property
    def _is_empty(self) -> bool:
        """Whether the log shows that this member has never voted or acknowledged anything."""
        return self._core.term == self._empty_term

    def _may_bootstrap(self) -> bool:
        """Whether this member has finished listening without a sign of an existing cluster."""
        bootstrap, listening = self._bootstrap, self._listening
        responded = len(bootstrap.peers) - len(bootstrap.silent)
        has_listened = listening is None or listening.is_over(bootstrap.ticks, responded)
        return self._may_found and has_listened and (self._lookout is None or self._lookout.may_found)

    def _begin(self) -> None:
        """Start to participate, unless this member's log may have been lost."""
        bootstrap, applicant = self._bootstrap, self.applicant
        if applicant is not None and (bootstrap.is_refused or not applicant.may_be_admitted):
            return
        if self.participates or (self._is_empty and not bootstrap.admitted(may_bootstrap=self._may_bootstrap())):
            return
        self.participates = True
        self._close_connections()
        self.campaigns = self._is_empty and bootstrap.first_of_new_cluster()
        if self._is_empty and bootstrap.ticks >= self._election_ticks:
            missing = f", without an answer from {_names(bootstrap.silent)}" if bootstrap.silent else ""
            self._logger.info(
                f"the log is empty, and no peer knows an earlier log of this member: it participates{missing}"
            )

    def _close_connections(self) -> None:
        """The other founders would listen longer for these connections, and so delay the first election."""
        if self._lookout is not None:
            self._lookout.close()
        if self._applicant is not None:
            self._applicant.close()


def _names(members: Sequence[int]) -> str:
    return ("member " if len(members) == 1 else "members ") + ", ".join(f"{id:x}" for id in members)
