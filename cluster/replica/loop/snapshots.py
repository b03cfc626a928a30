"""Snapshots in the raft process: which member needs one, and when a received one can replace the store.

    leader   Ready.snapshots ──SnapshotWanted──▶ apply ──SnapshotOffer, with sources──▶ to the member that needs it
    member   SnapshotNeeded ──Fetch──▶ apply ──▶ downloads it ──SnapshotReady──▶ `on_ready`
                                                 log restarts after it, durably ──Install──▶ apply replaces its store

Any of these messages can get lost. The leader repeats its request after REPEAT_TICKS if the member still lacks the
beginning of the log, and apply (cluster/apply/snapshots/catch_up.py) repeats SnapshotReady until it gets Install or
Discard. So no other state has to survive the restart of a process.

A member also needs a new store if its own is damaged, or if there is a gap between the store and its own log: after a
crash between the last two steps, or if the store was lost. It then needs no leader, which may not exist until it has
recovered. Any member's store holds only committed entries, so it fetches from all active peers in turn, and installs a
snapshot that its log continues, even one that is older than its store. A log that begins at entry 1 continues the empty
store. The log loses nothing by this, so the member keeps every promise that it has made in Raft.

A *session* is the time for which one apply process is *attached* to raft with its store.

The old store stays until Install. From then until the new store attaches, the log releases nothing that it needs. Pure.
"""

from __future__ import annotations

from typing import Protocol

from cluster.config.urls import peer_address
from cluster.ipc.message_types import Discard, Fetch, Install, Message, SnapshotReady, SnapshotWanted
from cluster.ipc.peer_messages import SnapshotNeeded
from cluster.ipc.snapshot_sources import Source, encode_sources
from cluster.raft.core import Append, Raft, SnapshotMetadata
from cluster.raft.membership import NEVER
from cluster.replica.peers import Peers

REPEAT_TICKS = 10


class Link(Protocol):
    def to_apply(self, message: Message) -> None: ...


class Host(Protocol):
    """What `Snapshots` needs from the raft process (`Raftd`)."""

    core: Raft

    @property
    def session(self) -> int:
        """The number of the session with apply; 0 while no apply process is attached."""
        ...

    @property
    def store_has_gap(self) -> bool:
        """Whether there is a gap between the store's applied index and the first entry of the log."""
        ...

    def active_peers(self) -> list[int]:
        """The other members that were recently active, those with the highest durable index first."""
        ...


class Snapshots:
    def __init__(self, host: Host, link: Link, peers: Peers) -> None:
        self._host = host
        self._link = link
        self._peers = peers
        self.damaged = False
        self._stalled = False  # the damaged store applies no more entries
        self.installing = NEVER
        """The index of the snapshot that apply was told to install in this session; NEVER if there is none. The log
        must keep the entries after it."""
        self._requested: dict[int, int] = {}  # members that need a snapshot, and the tick of the request
        self._restoring = False  # the restart of the log is being written
        self._ticks = 0

    def tick(self) -> None:
        """Let the core repeat the snapshot requests that are REPEAT_TICKS old. At the same interval, look for a new
        store if this member needs one."""
        self._ticks += 1
        core = self._host.core
        for member, tick in list(self._requested.items()):
            if self._ticks - tick >= REPEAT_TICKS:
                del self._requested[member]
                core.snapshot_ended(member)
        if self._needs_store and not self._restoring and self._ticks % REPEAT_TICKS == 0:
            self._find_store()

    # ---- this member's store

    def attached(self) -> None:
        """Forget the state of the previous store, because a new session with apply has begun,
        perhaps with another store."""
        self.damaged = False
        self._stalled = False
        self.installing = NEVER

    def on_damaged(self, *, stalled: bool) -> None:
        self.damaged = True
        self._stalled = stalled

    @property
    def store_applies(self) -> bool:
        """Whether the store can apply the entries of the log."""
        return not (self._stalled or self._host.store_has_gap)

    @property
    def _needs_store(self) -> bool:
        return self.damaged or self._host.store_has_gap

    def _find_store(self) -> None:
        """Have apply replace a store that is damaged, or that ends before the log begins. If the log still begins at
        entry 1, and the member has peers, apply starts again from an empty store. Otherwise it fetches a snapshot from
        the active peers, trying the leader last."""
        core = self._host.core
        peers = self._peers
        index = core.log.first_index - 1
        if not index and core.log.last_index and peers.urls:
            self._install(0)
            return
        members = sorted(self._host.active_peers(), key=lambda member: member == core.leader)
        if not core.leader:
            # Without a leader, a source may not know that the entries which the snapshot needs are committed.
            for member in members:
                core.announce_log_start(member)
        # A snapshot that restarts the log must have the current membership, whose entry has the index `base`.
        if peers.newest.base > core.log.last_index:
            index = peers.newest.base
        sources = [Source(id, peer_address(url)) for id in members for url in peers.urls[id].split(",")]
        if sources:
            self._link.to_apply(Fetch(self._host.session, index, encode_sources(sources)))

    def _install(self, index: int) -> None:
        self.installing = min(self.installing, index)
        self._link.to_apply(Install(self._host.session, index))

    # ---- the leader

    def on_wanted(self, member: int, index: int) -> None:
        """Arrange a snapshot that contains entry `index` for `member`.
        The preferred source is the nearest healthy follower."""
        core = self._host.core
        session = self._host.session
        index = max(index, core.log.configurations.since)  # it must have the current membership, with `member`
        self._requested[member] = self._ticks
        source = core.succession.nearest(core.other_voters())
        if session:
            self._link.to_apply(SnapshotWanted(session, member, index, core.id if source in (0, member) else source))

    def resend(self, member: int) -> None:
        """Let the core request another snapshot for `member`, because the message that told it where to fetch the last
        one may be lost."""
        if self._requested.pop(member, None) is not None:
            self._host.core.snapshot_ended(member)

    # ---- the member that needs it

    def on_needed(self, message: SnapshotNeeded) -> None:
        """Have apply fetch the snapshot that the leader has arranged, unless this member no longer needs it."""
        core = self._host.core
        session = self._host.session
        if session and (message.index > core.commit or self._host.store_has_gap):
            self._link.to_apply(Fetch(session, message.index, message.sources))

    def on_ready(self, message: SnapshotReady, snapshot: SnapshotMetadata) -> None:
        """Decide what to do with a snapshot that apply has downloaded.

        If the log lacks its last entry, restart the log after it; `durable` then installs it. If the log has that entry
        and the store needs a replacement, install it once the entry is committed and durable here. Otherwise discard
        it. Apply repeats its report until it gets a response, so this method may leave one unanswered.
        """
        core = self._host.core
        if self._restoring:
            return
        if core.restore(snapshot):
            self._restoring = True
            core.eligible = False  # until the snapshot has replaced the store
        elif not self._needs_store or not core.log.matches(snapshot.index, snapshot.term):
            self._link.to_apply(Discard(message.session, snapshot.index))
        elif snapshot.index <= core.log.durably_committed:  # the store must not be ahead of the log on disk
            self._install(snapshot.index)

    def durable(self, append: Append) -> None:
        """Install the snapshot, if this completed WAL write has restarted the log after one."""
        if append.snapshot is None:
            return
        self._restoring = False
        if self._host.session:
            self._install(append.snapshot.index)
