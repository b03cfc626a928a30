"""Snapshots in the raft process: which member needs one, and when a received one can replace the store.

    leader   Ready.snapshots ──SnapshotWanted──▶ apply ──SnapshotOffer, with sources──▶ to the member that needs it
    member   SnapshotNeeded ──Fetch──▶ apply ──▶ downloads it ──SnapshotReady──▶ `on_ready`
                                                 log restarts after it, durably ──Install──▶ apply replaces its store

Any of these messages can get lost. The leader repeats its request after REPEAT_TICKS if the member still lacks the
beginning of the log, and apply (cluster/apply/snapshots/catch_up.py) repeats SnapshotReady until it gets Install or
Discard. So no other state has to survive the restart of a process.

There can also be a gap between a member's store and its own log: after a crash between the last two steps, or if the
store was lost. Then raft sends apply no entries. If apply has a snapshot that the log continues, that snapshot replaces
the store at once. Otherwise this member requests one from the leader. Pure.
"""

from __future__ import annotations

from typing import Protocol

from cluster.ipc.message_types import Discard, Fetch, Install, Message, SnapshotNeeded, SnapshotReady, SnapshotWanted
from cluster.raft.core import Append, Raft, Role, SnapshotMetadata

REPEAT_TICKS = 10


class Link(Protocol):
    def to_apply(self, message: Message) -> None: ...

    def send_snapshot_needed(self, to: int, index: int, sources: bytes) -> None:
        """Notify `to` that it needs a snapshot that contains entry `index`. Without `sources`, request one for this
        member."""
        ...


class Host(Protocol):
    """The raft process."""

    core: Raft

    @property
    def session(self) -> int:
        """The number of the session with apply; 0 while no apply process is attached."""
        ...

    @property
    def store_has_gap(self) -> bool:
        """Whether there is a gap between the store's applied index and the first entry of the log."""
        ...


class Snapshots:
    def __init__(self, host: Host, link: Link) -> None:
        self._host, self._link = host, link
        self._requested: dict[int, int] = {}  # members that need a snapshot, and the tick of the request
        self._restoring = False  # the restart of the log is being written
        self._ticks = 0

    def tick(self) -> None:
        self._ticks += 1
        core = self._host.core
        for member, tick in list(self._requested.items()):
            if self._ticks - tick >= REPEAT_TICKS:
                del self._requested[member]
                core.snapshot_ended(member)
        lacks = self._host.store_has_gap and not self._restoring
        if lacks and self._ticks % REPEAT_TICKS == 0 and core.leader not in (0, core.id):
            self._link.send_snapshot_needed(core.leader, core.log.first_index - 1, b"")

    # ---- the leader

    def on_wanted(self, member: int, index: int) -> None:
        """Arrange a snapshot that contains entry `index` for `member`, preferably from a follower that has caught
        up."""
        core, session = self._host.core, self._host.session
        index = max(index, core.log.configurations.since)  # it must have the current membership, with `member`
        self._requested[member] = self._ticks
        source = core.best_successor()
        if session:
            self._link.to_apply(SnapshotWanted(session, member, index, core.id if source in (0, member) else source))

    # ---- the member that needs it

    def on_needed(self, message: SnapshotNeeded) -> None:
        core, session = self._host.core, self._host.session
        if not message.sources:
            if core.role is Role.LEADER:
                self.on_wanted(message.sender, message.index)
        elif session and (message.index > core.commit or self._host.store_has_gap):
            self._link.to_apply(Fetch(session, message.index, message.sources))

    def on_ready(self, message: SnapshotReady, snapshot: SnapshotMetadata) -> None:
        """Apply reports a complete snapshot, and repeats that until it gets a response."""
        core = self._host.core
        if self._restoring:
            return
        if core.restore(snapshot):
            self._restoring = True
            core.eligible = False  # until the snapshot has replaced the store
        elif not self._host.store_has_gap or not core.log.matches(snapshot.index, snapshot.term):
            self._link.to_apply(Discard(message.session, snapshot.index))
        elif snapshot.index <= core.log.stable_index:  # the store must not be ahead of the log on disk
            self._link.to_apply(Install(message.session, snapshot.index))

    def durable(self, append: Append) -> None:
        """Handle a completed WAL write."""
        if append.snapshot is None:
            return
        self._restoring = False
        if self._host.session:
            self._link.to_apply(Install(self._host.session, append.snapshot.index))
