"""Catches up from another member's snapshot: chooses the source, and replaces the store when raft requests it.

    Fetch ──▶ a process fetches it (cluster/apply/snapshots/fetcher.py) ──▶ store.ready ──SnapshotReady──▶ raft
                 from the first source; if that fails, the next                                   │
    the apply process ends, and its successor opens the new store ◀── Replaced ◀────Install───────┘

store.ready is the directory of a complete snapshot beside the store. A *source* is a member that can send one, with one
of its peer URLs.

The current store keeps serving meanwhile. Requests in flight when the process exits get the same errors as in any other
restart of it, and watches resume from their last revision.

On the leader, this module also lists the sources of a snapshot, because the members' addresses are in the store. Pure.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from cluster.apply.proposer.raft_client import RaftClient
from cluster.apply.proposer.store_health import DAMAGED, StoreHealth
from cluster.config.identity import Node
from cluster.config.urls import peer_address
from cluster.ipc.message_types import Discard, Fetch, Install, SnapshotOffer, SnapshotReady, SnapshotWanted
from cluster.ipc.snapshot_sources import Source, decode_sources, encode_sources
from storage.keyspace import Keyspace
from storage.state.membership import Contents, unpack

REPEAT_TICKS = 10
UNNEEDED_TICKS = 10 * REPEAT_TICKS
"""The number of ticks without a Fetch message after which the files of an interrupted transfer are removed.

A leader repeats every REPEAT_TICKS that a member needs a snapshot. Without that message, the member is catching up from
a log.
"""
PAUSE_TICKS_MAX = 30 * REPEAT_TICKS
"""The longest pause before the same sources are asked again to repair a damaged store.

When all sources fail, they may be damaged too, and every attempt costs each of them a process and the transfer of a
file. So the pause doubles with each round, up to this limit.
"""
STALLED_PAUSE_TICKS_MAX = 3 * REPEAT_TICKS
"""The longest pause before the same sources are asked again, if the damaged store can no longer apply entries."""


class Progress(NamedTuple):
    """The received and the total bytes of a snapshot. `total` is 0 until the transfer has begun."""

    done: int
    total: int


class Fetcher(Protocol):
    """Fetches a snapshot, one at a time."""

    progress: Progress

    def start(self, source: Source, index: int) -> None:
        """Begin to fetch a snapshot that contains entry `index`, from `source`."""
        ...

    def running(self) -> bool: ...

    def ready(self) -> Contents | None:
        """The contents of the complete snapshot that is on disk beside the store, or None if there is none."""
        ...

    def discard(self) -> None:
        """Remove the ready snapshot."""
        ...

    def abandon(self) -> None:
        """Remove the files of an interrupted transfer, if there are any. Call it only while no transfer runs."""
        ...


class Replaced(Exception):
    """Raised when a snapshot must replace the store.

    This process must close the store, install the snapshot, and exit.
    """


class Replayed(Exception):
    """Raised when replaying the whole log must replace a damaged store.

    This process must close the store, set it aside, and exit.
    """


class CatchUp:
    def __init__(self, keyspace: Keyspace, node: Node, raft: RaftClient, fetcher: Fetcher, health: StoreHealth) -> None:
        self._keyspace = keyspace
        self._node = node
        self._raft = raft
        self._fetcher = fetcher
        self.health = health
        self._tried: set[Source] = set()  # the sources of the last attempt
        self._pause_ticks = 0
        self._paused_until = 0
        self._sources: list[Source] = []  # those not tried yet
        self._index = 0
        self._fetching = False
        self._ready = fetcher.ready()
        self._ticks = 0
        self._unneeded_ticks = 0

    def handle(self, message: SnapshotWanted | Fetch | Install | Discard) -> None:
        """Handle a message from raft: list the sources for another member, fetch a snapshot, install it, or discard it.

        To install, it raises Replaced or Replayed, and cluster/apply/main.py replaces the store.
        """
        if message.session != self._raft.session:
            return
        match message:
            case SnapshotWanted(session, member, index, source):
                sources = encode_sources(self._sources_for(member, source))
                self._raft.send(SnapshotOffer(session, member, index, sources))
            case Fetch(_, index, sources):
                self._unneeded_ticks = 0
                if not self._fetching and self._ready is None:
                    self._fetch(index, decode_sources(sources))
            case Install(_, index):
                if not index and self.health.damage:  # index 0 stands for an empty store
                    raise Replayed("the log begins at entry 1: it is replayed into a new store")
                # The snapshot must be the ready one, and newer than the store unless the store is damaged.
                if self.ready == index > (0 if self.health.damage else self._keyspace.applied[0]):
                    raise Replaced(f"the snapshot at entry {index} replaces the store")
            case Discard(_, index):
                if self._ready is not None and self._ready.index == index:
                    self._fetcher.discard()
                    self._ready = None

    @property
    def ready(self) -> int:
        """The index of the last entry in the snapshot that is ready beside the store; 0 if there is none."""
        return 0 if self._ready is None else self._ready.index

    @property
    def receiving(self) -> bool:
        """Whether a snapshot is being received, or waits for its installation."""
        return self._fetching or self._ready is not None

    def tick(self) -> None:
        """Follow the transfer: report a ready snapshot to raft, or try the next source after a failure.

        Remove the files of an interrupted transfer once no snapshot has been needed for UNNEEDED_TICKS.
        """
        self._ticks += 1
        self._unneeded_ticks = self._unneeded_ticks + 1 if self._raft.status.leader and not self._fetching else 0
        if self._unneeded_ticks == UNNEEDED_TICKS:
            self._fetcher.abandon()
        if self._fetching and not self._fetcher.running():
            self._fetching = False
            self._ready = self._fetcher.ready()
            if self._ready is None:
                self._start()
            else:
                self._report_ready()
        elif self._ticks % REPEAT_TICKS == 0:
            self._report_ready()

    def status(self) -> list[str]:
        """The damage of the store and the progress of a running transfer, as messages for Maintenance.Status."""
        damage = [f"{DAMAGED}: {self.health.damage}"] if self.health.damage else []
        if not self._fetching:
            return damage
        done, total = self._fetcher.progress
        how_far = f"{100 * done // total} % of {total} bytes" if total else "waiting for its source"
        return [*damage, f"kvorum: this member is behind and is receiving a snapshot of the store: {how_far}"]

    def _fetch(self, index: int, sources: list[Source]) -> None:
        if not self._tried.issuperset(sources):  # a new source is tried at once, even during a pause
            self._pause_ticks = 0
        elif self._ticks < self._paused_until:
            return
        self._index = index
        self._sources = sources
        self._tried = set(sources)
        self._start()

    def _start(self) -> None:
        """Fetch from the next untried source.

        If all have failed and the store is damaged, begin a pause in which the same sources are not tried again.
        """
        if self._sources:
            self._fetching = True
            self._fetcher.start(self._sources.pop(0), self._index)
        elif self.health.damage:
            limit = STALLED_PAUSE_TICKS_MAX if self.health.stalled else PAUSE_TICKS_MAX
            self._pause_ticks = min(2 * self._pause_ticks or REPEAT_TICKS, limit)
            self._paused_until = self._ticks + self._pause_ticks

    def _report_ready(self) -> None:
        if self._ready is not None and self._raft.session:
            index, term, row = self._ready
            members = unpack(row) if row else self._keyspace.membership  # no row: still the initial members
            self._raft.send(SnapshotReady(self._raft.session, index, term, members.data))

    def _sources_for(self, member: int, best: int) -> list[Source]:
        """The snapshot sources for `member`: the peer URLs of the member `best`, which raft has chosen, then those of
        this member."""
        members = self._keyspace.membership.members
        wanted = dict.fromkeys((best, self._node.member_id))
        others = [id for id in wanted if id in members and id != member]
        return [Source(id, peer_address(url)) for id in others for url in members[id].peerURLs]
