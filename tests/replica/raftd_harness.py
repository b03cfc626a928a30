"""Runs the raft process alone. The test plays its journal, its peers and its apply process.

`RaftdHarness.turn(...)` is one pass of the process with the given messages. `peer_messages` and `apply_messages` are
what it has sent since the test last took them. Nothing is durable before the test calls `sync()`.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence

from cluster.ipc.message_types import Attach, Attached, Message, Tick
from cluster.ipc.peer_messages import Introduced, Verdict
from cluster.raft import message as peer
from cluster.raft.core import Config, Raft
from cluster.raft.log import Log
from cluster.raft.message import MessageType
from cluster.replica.health.monitor import Health
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.auto_join.sponsor import Policy
from cluster.replica.identity.evidence import PATIENCE_ELECTIONS, Evidence, Settings
from cluster.replica.identity.guard import GuardOptions, IdentityGuard
from cluster.replica.identity.log_check import StoreAtStart
from cluster.replica.identity.lookout import Lookout
from cluster.replica.identity.participation import Candidacy
from cluster.replica.identity.second_cluster import SecondCluster
from cluster.replica.loop.apply_session import ApplySession
from cluster.replica.loop.log_retention import LogRetention
from cluster.replica.loop.raftd import REACH_TICKS, Parts, Raftd
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from cluster.runtime.metrics import RaftMetrics
from kvorum import etcd_pb2 as pb
from storage.log.entry import Entry, HardState
from storage.log.wal import WalFailed, WalStats
from storage.state.membership import first

ELECTION, CATCH_UP = 10, 2
LISTEN, LISTEN_MAX = 7, 30
PATIENCE = PATIENCE_ELECTIONS * ELECTION
ROOM, RESERVE = 1 << 30, 1000
LOG = 77
"""The id of the process's own log."""


class Wal:
    """cluster.replica.loop.raftd.Wal: a journal whose syncs end when the test calls `sync()`."""

    log_id = LOG
    newest = 0

    def __init__(self, terms: Sequence[int] = (), hard_state: HardState | None = None) -> None:
        self.hard_state = hard_state or HardState()
        self.entries = [Entry(term, index, 0, b"%d" % index) for index, term in enumerate(terms, 1)]
        self.position = self.synced = 0
        self.released = self.too_much = 0
        self.restored: list[tuple[int, int]] = []
        self.free = ROOM
        self.failed = False

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> int:
        self._check()
        self.hard_state = hard_state or self.hard_state
        if entries:
            self.entries[entries[0].index - 1 :] = entries
        self.position += 1
        return self.position

    def durable(self) -> int:
        self._check()
        return self.synced

    def read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        return self.entries[first - 1 : last]

    def release(self, index: int) -> None:
        self.released = index

    def restore(self, index: int, term: int) -> int:
        self.restored.append((index, term))
        self.entries = [Entry(0, at, 0, b"") for at in range(1, index + 1)]
        self.position += 1
        return self.position

    def excess(self, bytes_max: int) -> int:
        return self.too_much

    def free_bytes(self) -> int:
        return self.free

    def stats(self) -> WalStats:
        return WalStats(self.position, 0, 0, 100 * self.position, 0, 0, 0, 0, 0.0, [], 0.0, [])

    def _check(self) -> None:
        if self.failed:
            raise WalFailed(5, "Input/output error")


class RaftdHarness:
    """Member 1 of `members`. Its log begins with an entry for each of `terms`.

    `joins`: it was added to a running cluster. `listens`: it listens for LISTEN to LISTEN_MAX ticks before it begins a
    new cluster, by the number in `open_connections`. `evidence` is that of the `lookout` or the `applicant`.
    """

    def __init__(
        self,
        members: int = 3,
        terms: Sequence[int] = (),
        hard_state: HardState | None = None,
        *,
        joins: bool = False,
        listens: bool = False,
        auto_join: Policy | None = None,
        may_found: bool = True,
        evidence: Evidence | None = None,
        lookout: Lookout | None = None,
        applicant: Applicant | None = None,
        members_unknown: bool = False,
        has_damaged_store: bool = False,
        nonce: int = 0,
    ) -> None:
        self.open_connections = 0
        self.now = 0.0
        self.wal = Wal(terms, hard_state)
        self.wal_readable = False
        self.peer_messages: list[peer.Message] = []
        self.floors: list[int] = []
        self.quorum_silences: list[int] = []
        self.can_lead: bool | None = None
        """What it has told its peers."""
        self.aside: list[tuple[str, int, int, bytes]] = []
        self.apply_messages: list[Message] = []
        self.strangers: list[Message] = []
        self.introductions: list[tuple[int, int] | tuple[int, int, Verdict]] = []
        self.peer_logs: dict[int, int] = {}
        self.held = 0
        """What the last answer to an introduction said."""
        self.full = False
        self.connected: set[int] = set()
        self.joining: list[tuple[bytes, bytes]] = []
        self._incoming: list[object] = []
        runs = [(index, term) for index, term in enumerate(terms, 1) if index == 1 or terms[index - 2] != term]
        config = Config(id=1, election_ticks=ELECTION, reserve_bytes=RESERVE)
        named = [pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"]) for id in range(1, members + 1)]
        self.membership = first(named, joins=joins)
        log = Log(self.wal, terms=runs, last_index=len(terms), configuration=self.membership.configuration)
        self.core = Raft(config, log, self.wal.hard_state, random.Random(1))
        self.metrics = RaftMetrics()
        self.metrics.open(None)
        settings = Settings(PATIENCE, PATIENCE, may_found=may_found, auto_join=applicant is not None)
        if listens:
            settings = settings._replace(listen_ticks_min=LISTEN, listen_ticks_max=LISTEN_MAX)
        candidacy = Candidacy(LOG, self, settings, evidence or Evidence(), lookout, applicant)
        store = StoreAtStart(has_gap=members_unknown, is_damaged=has_damaged_store)
        options = GuardOptions(store, auto_join or Policy(), SecondCluster(logger))
        peers = Peers(1, 0, self.membership.data, reach_ticks=REACH_TICKS)
        self.identity = IdentityGuard(self.core, self, self.metrics, peers, candidacy, options)
        health = Health(self.core, self.wal, self.metrics, peers, self.identity, clock=lambda: self.now)
        session = ApplySession(self.core, self, self.metrics, first=7 << 32, nonce=nonce)
        parts = Parts(peers, self.identity, health, session, LogRetention(1, CATCH_UP))
        self.raft = Raftd(self.core, self.wal, self, self.metrics, parts)

    # cluster.replica.links.interface.Link

    def receive(self) -> list[object]:
        items, self._incoming = self._incoming, []
        return items

    def send(self, messages: Sequence[peer.Message]) -> None:
        self.peer_messages += messages

    def send_durable_index(self, index: int, can_lead: bool) -> None:
        self.floors.append(index)
        self.can_lead = can_lead

    def connections(self) -> int:
        return self.open_connections

    def stuck_peers(self) -> Sequence[int]:
        return ()

    def send_quorum_silence(self, ticks: int) -> None:
        self.quorum_silences.append(ticks)

    def send_request(self, to: int, number: int, body: bytes) -> None:
        self.aside.append(("ask", to, number, body))

    def send_response(self, to: int, number: int, body: bytes) -> None:
        self.aside.append(("answer", to, number, body))

    def send_snapshot_needed(self, to: int, index: int, sources: bytes) -> None:
        self.aside.append(("snapshot", to, index, sources))

    def send_introduction(self, to: int, log_id: int) -> None:
        self.introductions.append((to, log_id))

    def send_introduced(self, to: int, log_id: int, verdict: Verdict, held: int) -> None:
        self.introductions.append((to, log_id, verdict))
        self.held = held

    def send_members(self, base: int, data: bytes) -> None:
        self.members_sent = (base, data)

    def send_change(self, to: int, number: int, request: bytes) -> None:
        self.aside.append(("change", to, number, request))

    def send_refusal(self, to: int, number: int, refusal: int) -> None:
        self.aside.append(("refusal", to, number, bytes([refusal])))

    def send_forced_out(self, to: int, age_ms: int) -> None:
        self.aside.append(("forced out", to, age_ms, b""))

    def send_removed(self, to: int, base: int) -> None:
        self.aside.append(("removed", to, base, b""))

    def connect(self, urls: Mapping[int, str], removed: Mapping[int, str]) -> None:
        self.connected = {*urls}

    def send_join_response(self, identity: bytes, data: bytes) -> None:
        self.joining.append((identity, data))

    def send_application_response(self, identity: bytes, data: bytes) -> None:
        self.joining.append((identity, data))

    def share_status(self, status) -> None:
        self.shared_status = status

    def to_apply(self, message: Message) -> None:
        self.apply_messages.append(message)

    def reply(self, message: Message) -> None:
        self.strangers.append(message)

    # cluster.replica.identity.participation.PeerLogIds

    def record(self, peer: int, log_id: int) -> int | None:
        return None if self.full else self.peer_logs.setdefault(peer, log_id)

    # Events

    def turn(self, *items: object) -> None:
        self._incoming += items
        self.raft.turn()

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            self.turn(Tick())

    def sync(self) -> None:
        """Sync the journal, and take a turn with this news."""
        self.wal.synced = self.wal.position
        self.wal_readable = True
        self.turn()
        self.wal_readable = False

    def attach(self, applied: int = 0, epoch: int = 1, *, verdict: Verdict | None = Verdict.STARTED) -> int:
        """An apply process attaches, and all peers answer the introduction. Returns the session."""
        self.turn(Attach(epoch, applied, 0, self.membership.index, self.membership.data))
        answer = self.strangers.pop()
        assert isinstance(answer, Attached), answer
        self.session = answer.session
        if verdict is not None:
            self.introduced(*[member for member in self.membership.members if member != 1], verdict=verdict)
        return answer.session

    def introduced(self, *peers: int, verdict: Verdict, log_id: int = LOG) -> None:
        """These peers answer the introduction."""
        self.turn(*(Introduced(peer, log_id, verdict) for peer in peers))

    def make_leader(self) -> int:
        """An apply process attaches, and the member wins an election. Returns the session."""
        session = self.attach(self.core.log.last_index)
        self.tick()
        self.core.campaign()
        for kind in (MessageType.PRE_VOTE_REPLY, MessageType.VOTE_REPLY):
            self.sync()
            term = self.core.term + (kind is MessageType.PRE_VOTE_REPLY)
            for voter in self.core.voters:
                if voter != 1:
                    self.turn(peer.Message(kind, 1, voter, term))
        self.sync()
        self.peer_messages.clear()
        self.apply_messages.clear()
        return session

    def sent_to_apply(self, kind: type[Message]) -> list[Message]:
        """Take the messages of this kind that the process has sent to apply."""
        found = [message for message in self.apply_messages if isinstance(message, kind)]
        self.apply_messages = [message for message in self.apply_messages if not isinstance(message, kind)]
        return found

    def sent_to_peers(self, *kinds: MessageType) -> list[peer.Message]:
        """Take the messages that the process has sent to peers: all, or only these kinds."""
        found = [message for message in self.peer_messages if not kinds or message.type in kinds]
        self.peer_messages = [message for message in self.peer_messages if message not in found]
        return found


def vote(term: int, index: int = 0, log_term: int = 0, sender: int = 2) -> peer.Message:
    return peer.Message(MessageType.VOTE, 1, sender, term, index, log_term)


def append(term: int, *entries: Entry, index: int = 0, log_term: int = 0, commit: int = 0) -> peer.Message:
    return peer.Message(MessageType.APPEND, 1, 2, term, index=index, log_term=log_term, commit=commit, entries=entries)


def acknowledged(term: int, index: int, sender: int = 2) -> peer.Message:
    return peer.Message(MessageType.APPEND_REPLY, 1, sender, term, index=index)


def attach(harness: RaftdHarness, applied: int, *, epoch: int = 1) -> Attach:
    return Attach(epoch, applied, 0, harness.membership.index, harness.membership.data)
