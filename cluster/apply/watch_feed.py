"""Sends changes to the watch process: each one once and in order, and older ones on request.

A session starts at a revision. The watch process receives all later changes, numbered by `sequence`, and requests
earlier ones as history. It acknowledges the changes that it has received. If too many are unacknowledged, because the
watch process is stuck or dead, the session ends, so no queue grows without bound. The next session starts at the then
current revision, and the watch process requests the missed changes as history. So any message can be lost without harm.
While there are no watchers there is no session, and writes cost nothing here.

No session starts before a restarted process has recovered (cluster/apply/reads/recovery.py). Until then its store can
have an older revision and older permissions than the watchers have seen. Nor is there a session while the member waits
for authentication to be enabled (cluster/apply/auth/root_password.py).

If auth is enabled, the watch process receives the users and roles as the first message of a session, and then each
change of them. These messages are numbered like changes, so a lost one is detected.

A deletion of very many keys is one change (storage/mvcc/range_tombstones.py). If a watcher needs the individual
deletions, the watch process requests the revision and receives it in slices.

So even a watcher that keeps up can need the history, and a compaction must not take it away. Compacted events are
therefore served until the *sweep*, which deletes them in the background, reaches them, and the sweep stops before the
oldest revision that the watch process needs for such watchers. The watch process reports that revision when it learns
of a compaction, and at every tick while it delays the sweep. If it is silent for HOLD_TICKS, the sweep continues.

A member with a slow disk sends its watchers to the others, which may have compacted more. So the watch process also
learns of a compaction that waits for that disk. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from cluster.apply.leases.lookahead import records_of
from cluster.ipc.message_types import (
    Changes,
    History,
    HistoryRequest,
    Message,
    Progress,
    RevisionPart,
    RevisionRequest,
    Rules,
    WatchAck,
    WatchAttach,
    WatchAttached,
    WatchDetach,
    WatchLost,
)
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Change, Commit, Keyspace
from storage.log.entry import Entry
from storage.mvcc.history import ROW_BYTES
from storage.mvcc.selected_history import SelectedHistory, unpack
from storage.requests.normalizer import normalize
from storage.sizes.memory import SIZES
from storage.state import auth

HOLD_TICKS: Final = 50
SELECTED_READS_MAX = 8
"""The most unfinished reads of the history of selected key ranges that are kept between two requests.

Dropping one loses only its progress in searching: the next request begins a new read at the same revision.
"""
_READER: Final = "watch"


class WatchFeed:
    """Sends changes and history to the watch process.

    It has at most one session, with the process that attached last.
    """

    def __init__(self, keyspace: Keyspace, send: Callable[[Message], None], first_session: int) -> None:
        self._keyspace = keyspace
        self._send = send
        self._session = first_session
        self._open = False
        self._prev = False
        self._recovering = True
        self._deferred: WatchAttach | None = None  # until the recovery has ended
        self._term = 0  # the highest term sent to the watch process
        self._rules = auth.Auth()  # the users and roles that the watch process has received in this session
        self._epoch = 0
        self._silent_ticks = 0  # how long the sweep has waited without a report from the watch process
        self._sequence = 0
        self._unacknowledged: deque[tuple[int, int]] = deque()  # (sequence, bytes)
        self._unacknowledged_bytes = 0
        self._revision: tuple[int, Iterator[list[Change]]] | None = None  # request ID and the remaining slices
        self._selected: dict[tuple[bytes, int], SelectedHistory] = {}  # by selection and next revision
        self._upcoming = (0, 0)  # the index and the revision of the last compaction that was announced

    def handle(
        self, message: WatchAttach | WatchAck | WatchDetach | HistoryRequest | RevisionRequest, term: int
    ) -> None:
        """Handle a message of the watch process: begin or end a session, note an acknowledgement, or send history.

        A message of a session that has ended is answered with WatchLost.
        """
        if isinstance(message, WatchAttach):
            if message.epoch >= self._epoch:  # ignore a watch process that has been replaced
                self._attach(message, term)
        elif not self._open or message.session != self._session:
            if not isinstance(message, WatchDetach):
                self._send(WatchLost(message.session))
        elif isinstance(message, WatchDetach):
            self._open = False
            self._revision = None
            self._selected.clear()
            self._keyspace.sweep_limits.pop(_READER, None)
        elif isinstance(message, RevisionRequest):
            self._send(self._part(message))
        elif isinstance(message, WatchAck):
            if message.needed:  # the oldest revision that the sweep must leave for the watchers
                self._keyspace.sweep_limits[_READER] = message.needed
                self._silent_ticks = 0
            while self._unacknowledged and self._unacknowledged[0][0] <= message.sequence:
                self._unacknowledged_bytes -= self._unacknowledged.popleft()[1]
        else:
            self._send(self._history(message))

    def _attach(self, message: WatchAttach, term: int) -> None:
        """Begin a new session at the current revision or, during the recovery, keep the request for `recovered`."""
        self._epoch = message.epoch
        if self._recovering:
            self._deferred = message
            return
        self._open = True
        self._prev = bool(message.prev)
        self._term = term
        self._session += 1
        self._sequence = 0
        self._revision = None
        self._unacknowledged.clear()
        self._unacknowledged_bytes = 0
        keyspace = self._keyspace
        # Keep the sweep from the new session's changes. A limit that an earlier session has left stays.
        keyspace.sweep_limits.setdefault(_READER, keyspace.revision + 1)
        self._rules = auth.Auth()
        state = (keyspace.revision, keyspace.compacted, term)
        self._send(WatchAttached(self._session, *state, keyspace.auth.on, self._prev))
        self._send_rules()

    def recovered(self, term: int) -> None:
        """Allow sessions, and begin the deferred one if there is one.

        Call it when the store is at least as recent as anything that this node revealed before its restart.
        """
        if self._recovering:
            self._recovering = False
            if self._deferred is not None:
                deferred = self._deferred
                self._deferred = None
                self._attach(deferred, term)

    def suspend(self) -> None:
        """End the session, and begin none before the next `recovered`."""
        self._recovering = True
        self.end_session()

    def term_changed(self, term: int) -> None:
        """Send a higher term to the watch process, before any response of this process reveals it."""
        if term > self._term:
            self.tick(term)

    @property
    def wants_prev(self) -> bool:
        """Whether a watcher wants the previous values of changed keys."""
        return self._open and self._prev

    def on_upcoming(self, entries: Sequence[Entry]) -> None:
        """Remember the last compaction among entries that wait for a slow disk, so that `tick` can announce it."""
        for entry in entries:
            for method, start, end in records_of(entry):
                if method == Method.COMPACT:
                    with suppress(errors.Malformed):  # the store refuses it too
                        request = pb.CompactionRequest.FromString(
                            normalize(pb.CompactionRequest, entry.data[start:end])
                        )
                        self._upcoming = (entry.index, request.revision)

    def on_commit(self, commit: Commit, term: int) -> None:
        """Tell the watch process what it must know before any client learns of this commit.

        That is a compaction, or new permissions. The session ends if the commit has dropped previous values that
        watchers want. The changes themselves are sent later, by `changed`.
        """
        if commit.compacted:
            self.tick(term)  # a client that has just compacted must not be able to watch the compacted history
        if commit.prev_dropped:
            self.end_session()  # the watch process reads these changes from the history, in slices
        if commit.auth_changed:
            self._send_rules()

    def _send_rules(self) -> None:
        """Send the changed users and roles, if there is a session and auth is on or has just been disabled."""
        current = self._keyspace.auth
        if self._open and (current.on or self._rules.on):
            rules = auth.packed(self._rules, current)
            self._rules = current
            if self._count(len(rules)):
                self._send(Rules(self._session, self._sequence, rules))

    def changed(self, changes: list[Change]) -> None:
        """Send all changes of a committed store batch, in order."""
        if not changes or not self._open:
            return
        size = sum(len(change.event) + len(change.prev) for change in changes)
        if self._count(size):
            self._send(Changes(self._session, self._sequence, self._keyspace.revision, changes))

    def _count(self, size: int) -> bool:
        """Give the next message, of `size` bytes, its sequence number, and count it as unacknowledged.

        If too many bytes would then be unacknowledged, end the session instead, and return False.
        """
        if self._unacknowledged_bytes + size > SIZES.change_window and self._unacknowledged:
            self.end_session()
            return False
        self._sequence += 1
        self._unacknowledged.append((self._sequence, size))
        self._unacknowledged_bytes += size
        return True

    def end_session(self) -> None:
        """Send no more changes. The watch process begins another session, and requests what it has missed."""
        if self._open:
            self._open = False
            self._send(WatchLost(self._session))

    def tick(self, term: int) -> None:
        """Send the store's revisions and the term to the watch process.

        If the sweep has waited for a report of that process for more than HOLD_TICKS, let it continue.
        """
        keyspace = self._keyspace
        if keyspace.sweep_limits.get(_READER, keyspace.compacted) < keyspace.compacted:
            self._silent_ticks += 1
            if self._silent_ticks > HOLD_TICKS:
                del keyspace.sweep_limits[_READER]
                self._silent_ticks = 0
        if self._open:
            self._term = term
            index, revision = self._upcoming
            upcoming = revision if index > keyspace.applied[0] else 0
            self._send(Progress(self._session, self._sequence, keyspace.revision, keyspace.compacted, term, upcoming))

    def _history(self, request: HistoryRequest) -> History:
        """Read the changes from revision `request.first` on, in whole revisions, up to about `request.bytes_max`.

        That limit covers the whole response, and each row counts ROW_BYTES toward it, in addition to its size.

        With a `selection` of key ranges, only their changes are read, and an unfinished read is kept for the next
        request. Compacted revisions that the sweep has not reached are read without the selection.
        """
        keyspace = self._keyspace
        first = request.first
        head = keyspace.revision
        changes: list[Change] = []
        covered = min(first - 1, head)  # the last revision that has been read completely
        size = 0
        rows = 0  # the changes that were read, plus the cost in rows of searching for the selected ones
        selected = self._selected.pop((request.selection, first), None)
        while covered < head and (cost_left := request.bytes_max - size - ROW_BYTES * rows) > 0:
            if request.selection and covered >= keyspace.compacted:
                # Begin a new read, unless the kept one continues exactly here and has revisions left.
                if selected is None or selected.covered != covered or selected.last == covered:
                    selection = unpack(request.selection)
                    selected = SelectedHistory(keyspace.engine, keyspace.tombstones, selection, covered + 1, head)
                step_changes = selected.step(cost_left)
                covered = selected.covered
                rows = rows + selected.overhead
            else:
                last = keyspace.compacted if request.selection else head
                try:
                    step_changes = keyspace.history(covered + 1, last, cost_left, unswept=True, prev=self._prev)
                except errors.Compacted:
                    # Only the first read can fail: the others begin at later revisions, and no sweep runs meanwhile.
                    break
                covered = step_changes[-1].revision if step_changes else last
            changes += step_changes
            rows += len(step_changes)
            size += sum([len(change.event) + len(change.prev) for change in step_changes])
        if selected is not None and covered < selected.last:
            self._selected[request.selection, covered + 1] = selected
            if len(self._selected) > SELECTED_READS_MAX:
                del self._selected[next(iter(self._selected))]
        return History(request.session, request.id, first, covered, keyspace.compacted, changes)

    def _part(self, request: RevisionRequest) -> RevisionPart:
        """Read the next slice of the large revision that the watch process has requested."""
        keyspace = self._keyspace
        if self._revision is None or self._revision[0] != request.id:
            try:
                slices = keyspace.revision_changes(request.revision, prev=self._prev, unswept=True)
            except errors.Compacted:
                return RevisionPart(*request, 0, keyspace.compacted, [])
            self._revision = (request.id, slices)
        changes = next(self._revision[1], None)  # None for every request after the last slice
        return RevisionPart(*request, int(changes is not None), 0, changes or [])
