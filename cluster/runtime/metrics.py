"""Boards: the metrics of a process, in shared memory.

    raft  ──┐
    apply ──┼─ each writes its own board ──▶ <run dir>/metrics/NAME ──▶ supervisor ──▶ /metrics
    watch ──┘                                an mmapped array of float64        (cluster/monitoring/metrics_text.py)

A *board* is a file of doubles with one writer and any number of readers. To write a number is one store into shared
memory, about 50 ns, and needs no metrics library. So the processes that serve requests load none. The file outlives a
process that is killed, and the next one continues its counters; `reset_gauges` clears the numbers that were true only
while the process ran.

The layout follows from the declarations below alone, and the file begins with a checksum of it. If the layout differs,
the writer makes the board anew and a reader skips it. An aligned double is stored whole on the machines that kvorum
runs on. A reader can see one new number of a turn and not yet the next; that is harmless for metrics.

Names, types and buckets are etcd's where etcd has the metric, even the odd ones (gauges that end in _total); kvorum's
own begin with `kvorum_`. Processes write once per batch, never once per request.
"""

from __future__ import annotations

import errno
import mmap
import os
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeVar, cast
from zlib import crc32

from cluster.runtime.cells import Cells, Counter, Gauge, Histogram

Labels = tuple[tuple[str, str], ...]
"""Label names and values of one series."""


def _cells(memory: bytes | bytearray | mmap.mmap) -> Cells:
    return cast(Cells, memoryview(memory).cast("d"))


def doubling(start: float, count: int) -> tuple[float, ...]:
    """Bucket bounds start, 2 start, 4 start ..., as etcd has them."""
    return tuple(start * 2**i for i in range(count))


class Declared(NamedTuple):
    """One series, and the place of its cells on the board."""

    name: str
    kind: str  # counter | gauge | histogram
    help: str
    labels: Labels
    bounds: tuple[float, ...]
    at: int


OWN = "own"
"""The value of a label that /metrics replaces by the id of this member."""
LAST_TURN = "kvorum_process_last_turn_timestamp_seconds"
_HEAD_CELLS = 1
SLOTS = 40
"""How many members a board has metrics for at a time: storage.configuration.MEMBERS_MAX."""
_SLOT = "slot "


class Board:
    """The metrics of one process. Subclasses declare them in `__init__`, always in the same order."""

    def __init__(self) -> None:
        self.series: list[Declared] = []
        self._size = _HEAD_CELLS
        self._cells = _cells(bytearray())
        self._known_mark = b""

    def open(self, path: str | None) -> None:
        """Write to the file `path` from now on, and continue its numbers. None: write to private memory.

        Private memory is also used when the file system is full: a store into a mapped page without a disk block would
        kill the process (SIGBUS). So the blocks are reserved first, and without them the node runs without these
        metrics.
        """
        size = self._size * 8
        if path is None:
            self._bind(_cells(bytearray(size)))
            return
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            known = os.pread(fd, 8, 0) == self._mark() and os.fstat(fd).st_size == size
            if not known:
                os.ftruncate(fd, 0)
                os.ftruncate(fd, size)
                os.posix_fallocate(fd, 0, size)
                os.pwrite(fd, self._mark(), 0)
            self._bind(_cells(mmap.mmap(fd, size)))
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            self.open(None)
        finally:
            os.close(fd)

    def read(self, path: str) -> Cells | None:
        """A copy of the cells in the file `path`. None if the file doesn't exist yet or has another layout."""
        try:
            with open(path, "rb") as file:
                content = file.read()
        except FileNotFoundError:
            return None
        if len(content) != self._size * 8 or content[:8] != self._mark():
            return None
        return _cells(content)

    def value(self, path: str, name: str) -> float:
        """The metric `name` in the file `path`. 0 if the file doesn't exist yet."""
        cells = self.read(path)
        return sum(cells[series.at] for series in self.series if series.name == name) if cells else 0.0

    def reset_gauges(self, path: str) -> None:
        """Set all gauges to 0. The supervisor calls this when the process has ended."""
        if self.read(path) is None:
            return
        with open(path, "r+b") as file:
            for series in self.series:
                if series.kind == "gauge":
                    file.seek(series.at * 8)
                    file.write(bytes(8))

    def counter(self, name: str, help: str, labels: Labels = ()) -> Counter:
        return Counter(self._cells, self._declare(name, "counter", help, labels, (), 1))

    def gauge(self, name: str, help: str, labels: Labels = ()) -> Gauge:
        return Gauge(self._cells, self._declare(name, "gauge", help, labels, (), 1))

    def last_turn_of(self, process: str) -> Gauge:
        """Every loop turns at least once in a tick, so an old value shows a process that hangs."""
        help = "Unix time of the last turn of the process's loop, 0 before the first one."
        return self.gauge(LAST_TURN, help, (("process", process),))

    def histogram(self, name: str, help: str, bounds: tuple[float, ...], labels: Labels = ()) -> Histogram:
        at = self._declare(name, "histogram", help, labels, bounds, len(bounds) + 2)
        return Histogram(self._cells, at, bounds)

    def _declare(self, name: str, kind: str, help: str, labels: Labels, bounds: tuple[float, ...], cells: int) -> int:
        at, self._size = self._size, self._size + cells
        self.series.append(Declared(name, kind, help, labels, bounds, at))
        return at

    def labels(self, series: Declared, cells: Cells | None) -> Labels | None:
        """The labels of a series of this board. None: it belongs to no member at the moment."""
        return series.labels

    def _mark(self) -> bytes:
        if not self._known_mark:
            layout = repr([(s.name, s.kind, s.labels, s.bounds, s.at) for s in self.series]).encode()
            self._known_mark = crc32(layout).to_bytes(4, "little") + b"kvm1"
        return self._known_mark

    def _bind(self, cells: Cells) -> None:
        """Make every declared metric write to `cells`."""
        self._cells = cells
        for value in vars(self).values():
            for found in value.values() if type(value) is dict else (value,):
                for metric in found.all if isinstance(found, PerMember) else (found,):
                    if isinstance(metric, Counter | Gauge | Histogram):
                        metric._cells = cells
                    elif isinstance(metric, Slots):
                        metric.bind(cells)


M = TypeVar("M", Counter, Gauge, Histogram)


class PerMember(dict[int, M]):
    """One metric for each member, by its id. A member that is asked for the first time gets a free slot."""

    def __init__(self, slots: Slots, all: Sequence[M]) -> None:
        super().__init__()
        self._slots = slots
        self.all: Sequence[M] = all

    def __missing__(self, member: int) -> M:
        metric: M = self.all[self._slots.take(member)]
        self[member] = metric
        return metric


class Slots:
    """Which member each slot of a board belongs to. Members come and go while the process runs, but a board's layout
    is fixed: so it has SLOTS of each such metric, and cells with the ids of their members."""

    def __init__(self, at: int) -> None:
        self._cells, self._at = _cells(bytearray()), at
        self._taken: dict[int, int] = {}

    def bind(self, cells: Cells) -> None:
        """Use these cells, and the slots that an earlier process has given out in them."""
        self._cells = cells
        ids = [id_at(cells, self._at, slot) for slot in range(SLOTS)]
        self._taken = {member: slot for slot, member in enumerate(ids) if member}

    def take(self, member: int) -> int:
        """The slot of this member. The last one is shared by all members for whom there is no slot left."""
        slot = self._taken.get(member)
        if slot is None:
            slot = min(set(range(SLOTS)) - set(self._taken.values()), default=SLOTS - 1)
            self._taken[member] = slot
            self._cells[self._at + 2 * slot] = float(member >> 32)  # a double holds 53 bits
            self._cells[self._at + 2 * slot + 1] = float(member & 0xFFFFFFFF)
        return slot

    def keep(self, members: Iterable[int]) -> None:
        """Free the slots of all others."""
        for member in set(self._taken) - set(members):
            slot = self._taken.pop(member)
            self._cells[self._at + 2 * slot] = self._cells[self._at + 2 * slot + 1] = 0.0


def id_at(cells: Cells, at: int, slot: int) -> int:
    """The member that a slot belongs to, 0 if it is free."""
    return int(cells[at + 2 * slot]) << 32 | int(cells[at + 2 * slot + 1])


class MemberBoard(Board):
    """A board that also has metrics for each member of the cluster."""

    def __init__(self) -> None:
        super().__init__()
        self.slots = Slots(self._size)
        self._ids_at = self._size
        self._size += 2 * SLOTS

    def per_member(
        self, declare: Callable[[str, str, Labels], M], name: str, help: str, labels: Labels
    ) -> PerMember[M]:
        """Declare a metric for each member. Its id is the value of the first label."""
        (label, _), *others = labels
        return PerMember(self.slots, [declare(name, help, ((label, f"{_SLOT}{i}"), *others)) for i in range(SLOTS)])

    def keep(self, members: Iterable[int]) -> None:
        """Forget the metrics of all other members."""
        members = set(members)
        self.slots.keep(members)
        for value in vars(self).values():
            for metrics in value.values() if isinstance(value, dict) and not isinstance(value, PerMember) else (value,):
                if isinstance(metrics, PerMember):
                    for gone in set(metrics) - members:
                        metrics.pop(gone).clear()

    def labels(self, series: Declared, cells: Cells | None) -> Labels | None:
        if not series.labels or not series.labels[0][1].startswith(_SLOT):
            return series.labels
        slot = int(series.labels[0][1].removeprefix(_SLOT))
        member = id_at(cells, self._ids_at, slot) if cells else 0
        return ((series.labels[0][0], f"{member:x}"), *series.labels[1:]) if member else None


class RaftBoard(MemberBoard):
    """The raft process."""

    def __init__(self) -> None:
        super().__init__()
        self.last_turn = self.last_turn_of("raft")
        self.takes_part = self.gauge(
            "kvorum_raft_takes_part", "1 once this member votes: its log fits its store, and no peer knows another one."
        )
        self.has_leader = self.gauge("etcd_server_has_leader", "1 if a leader is known.")
        self.is_leader = self.gauge("etcd_server_is_leader", "1 if this member leads.")
        self.can_lead = self.gauge(
            "kvorum_raft_can_lead",
            "0 while this member should not lead: its disk is full or hangs, or it can't serve clients.",
        )
        self.is_learner = self.gauge("etcd_server_is_learner", "1 if this member does not vote.")
        self.leader_changes = self.counter("etcd_server_leader_changes_seen_total", "Leader changes seen.")
        self.proposals_committed = self.gauge(
            "etcd_server_proposals_committed_total", "Index of the last committed entry."
        )
        self.proposals_failed = self.counter(
            "etcd_server_proposals_failed_total", "Proposals that were rejected or lost."
        )
        self.read_indexes_failed = self.counter(
            "etcd_server_read_indexes_failed_total", "Read index rounds that failed."
        )
        self.wal_fsync_seconds = self.histogram(
            "etcd_disk_wal_fsync_duration_seconds", "Duration of an fsync of the WAL.", doubling(0.001, 14)
        )
        self.wal_write_bytes = self.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.")
        self.wal_room_bytes = self.gauge("kvorum_raft_wal_room_bytes", "What the WAL surely takes before it is full.")
        self.term = self.gauge("kvorum_raft_term", "The current term.")
        self.log_first_index = self.gauge(
            "kvorum_raft_log_first_index",
            "Index of the first entry in the log. A member that lacks it needs a snapshot.",
        )
        self.wal_batch_entries = self.histogram(
            "kvorum_raft_append_batch_entries", "Entries in one append to the WAL.", doubling(1, 10)
        )
        self.peer_sent_bytes = self.per_member(
            self.counter, "etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", (("To", ""),)
        )
        self.peer_send_failures = self.per_member(
            self.counter, "etcd_network_peer_sent_failures_total", "Sends that failed.", (("To", ""),)
        )
        self.peer_received_bytes = self.per_member(
            self.counter, "etcd_network_peer_received_bytes_total", "Bytes from a peer.", (("From", ""),)
        )
        self.peer_receive_failures = self.per_member(
            self.counter, "etcd_network_peer_received_failures_total", "Malformed messages of a peer.", (("From", ""),)
        )
        between = (("Remote", ""), ("Local", OWN))
        self.peer_active = self.per_member(
            self.gauge, "etcd_network_active_peers", "1 if the peer was heard in the last 3 seconds.", between
        )
        self.peer_disconnected = self.per_member(
            self.counter, "etcd_network_disconnected_peers_total", "How often a peer was no longer heard.", between
        )
        self.peer_round_trip_seconds = self.per_member(
            lambda name, help, labels: self.histogram(name, help, doubling(0.0001, 16), labels),
            "etcd_network_peer_round_trip_time_seconds",
            "How long a message takes to the raft process of a peer and back.",
            (("To", ""),),
        )
        self.heartbeat_send_failures = self.counter(
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats of this leader that left late by more than an interval, because the process was held up.",
        )
        self.malformed_frames = self.counter(
            "kvorum_raft_malformed_frames_total", "Malformed frames dropped at the peer port."
        )
        self.implausible_messages = self.counter(
            "kvorum_raft_implausible_messages_total", "Messages of peers dropped because they can't be true."
        )


_VERSION = "cluster_version"


class ApplyBoard(MemberBoard):
    """The apply process."""

    def __init__(self) -> None:
        super().__init__()
        self._version_at = self._size  # a cell with the cluster's version: 3006 means 3.6
        self._size += 1
        self._has_version = self.gauge(
            "etcd_cluster_version", "Always 1; the label holds the lowest version of a member.", ((_VERSION, ""),)
        )
        self.last_turn = self.last_turn_of("apply")
        self.alarms = {
            type: self.per_member(
                self.gauge,
                "etcd_debugging_server_alarms",
                "1 if this alarm of a member is active.",
                (("server_id", ""), ("alarm_type", name)),
            )
            for type, name in ((1, "NOSPACE"), (2, "CORRUPT"))
        }
        self.proposals_applied = self.gauge("etcd_server_proposals_applied_total", "Index of the last applied entry.")
        self.proposals_pending = self.gauge("etcd_server_proposals_pending", "Proposals that wait for their commit.")
        self.durable_index = self.gauge(
            "kvorum_apply_durable_index", "Index of the last applied entry that the store has flushed to disk."
        )
        self.store_damages = self.counter("kvorum_store_damages_total", "Times that the store was found damaged.")
        self.store_rebuilding = self.gauge("kvorum_store_rebuilding", "1 while a damaged store is being replaced.")
        self.revision = self.gauge("etcd_debugging_mvcc_current_revision", "Current revision of the store.")
        self.compact_revision = self.gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.")
        self.puts = self.counter("etcd_mvcc_put_total", "Puts applied.")
        self.deletes = self.counter("etcd_mvcc_delete_total", "Keys deleted.")
        self.ranges = self.counter("etcd_mvcc_range_total", "Ranges, linearizable ones and those in transactions.")
        self.leases_granted = self.counter("etcd_debugging_lease_granted_total", "Leases granted.")
        self.leases_revoked = self.counter("etcd_debugging_lease_revoked_total", "Leases revoked or expired.")
        self.leases_renewed = self.counter(
            "etcd_debugging_lease_renewed_total", "Keep-alives of this member's clients."
        )
        self.db_size_bytes = self.gauge(
            "etcd_mvcc_db_total_size_in_bytes", "Space that the data takes, with what a defragmentation gives back."
        )
        self.db_size_bytes_of_old_name = self.gauge(
            "etcd_debugging_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_bytes, as etcd 3.3 called it."
        )
        self.db_size_in_use_bytes = self.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the data, which the quota limits."
        )
        self.backend_commit_seconds = self.histogram(
            "etcd_disk_backend_commit_duration_seconds", "Duration of a batch write to the store.", doubling(0.001, 14)
        )
        self.slow_applies = self.counter("etcd_server_slow_apply_total", "Batches that took more than 100 ms to apply.")
        self.slow_read_indexes = self.counter(
            "etcd_server_slow_read_indexes_total", "Read index rounds that timed out."
        )
        self.range_streams = self.gauge("kvorum_apply_range_streams", "Open RangeStream calls.")
        for_member, from_member = (("To", ""),), (("From", ""),)
        self.snapshots_sent = self.per_member(
            self.counter, "etcd_network_snapshot_send_success", "Snapshots sent to a member.", for_member
        )
        self.snapshot_sends_failed = self.per_member(
            self.counter,
            "etcd_network_snapshot_send_failures",
            "Snapshots for a member that were interrupted.",
            for_member,
        )
        self.snapshots_sending = self.per_member(
            self.gauge, "etcd_network_snapshot_send_inflights_total", "Snapshots on their way to a member.", for_member
        )
        self.snapshot_send_seconds = self.per_member(
            self._transfer_seconds,
            "etcd_network_snapshot_send_total_duration_seconds",
            "Duration of sending a snapshot.",
            for_member,
        )
        self.snapshots_received = self.per_member(
            self.counter, "etcd_network_snapshot_receive_success", "Snapshots received from a member.", from_member
        )
        self.snapshot_receives_failed = self.per_member(
            self.counter,
            "etcd_network_snapshot_receive_failures",
            "Snapshots from a member that were interrupted.",
            from_member,
        )
        self.snapshots_receiving = self.per_member(
            self.gauge,
            "etcd_network_snapshot_receive_inflights_total",
            "Snapshots on their way from a member.",
            from_member,
        )
        self.snapshot_receive_seconds = self.per_member(
            self._transfer_seconds,
            "etcd_network_snapshot_receive_total_duration_seconds",
            "Duration of receiving a snapshot.",
            from_member,
        )
        self.received_bytes = self.counter(
            "kvorum_client_received_bytes_total", "Bytes of requests, those of the gateway included."
        )
        self.sent_bytes = self.counter(
            "kvorum_client_sent_bytes_total", "Bytes of answers, those to the gateway included."
        )
        self.replies_dropped = self.counter(
            "kvorum_client_replies_dropped_total", "Answers dropped because the client was gone or did not read."
        )
        self.refused = self.counter(
            "kvorum_apply_too_many_requests_total", "Writes refused because too many were in progress."
        )
        self.batch_entries = self.histogram(
            "kvorum_apply_batch_entries", "Entries applied in one turn.", doubling(1, 10)
        )
        self.batch_requests = self.histogram(
            "kvorum_apply_request_frames", "Frames of clients read in one turn.", doubling(1, 12)
        )
        self.malformed_frames = self.counter("kvorum_apply_malformed_frames_total", "Malformed frames of clients.")
        self.audit_lines_dropped = self.counter(
            "kvorum_audit_lines_dropped_total", "Lines that the audit log lacks, because the disk was full or too slow."
        )
        self.logins_failed = self.counter("kvorum_apply_logins_failed_total", "Logins with a wrong name or password.")
        self.logins_refused = self.counter(
            "kvorum_apply_logins_refused_total", "Logins refused without a check, after too many failures."
        )
        self.refused_connections = self.counter(
            "kvorum_apply_refused_connections_total", "Connections for calls that were refused, or too many."
        )

    def _transfer_seconds(self, name: str, help: str, labels: Labels) -> Histogram:
        return self.histogram(name, help, doubling(0.1, 10), labels)

    def set_cluster_version(self, version: str) -> None:
        """A text like 3.6.0; "" if it is not known."""
        major, minor = version.split(".")[:2] if version else ("0", "0")
        self._cells[self._version_at] = 1000.0 * int(major) + int(minor)
        self._has_version.set(float(version != ""))

    def cluster_version(self, path: str) -> str:
        """What was set on the board in the file `path`."""
        short = self._short_version(self.read(path))
        return f"{short}.0" if short else ""

    def _short_version(self, cells: Cells | None) -> str:
        """Such as 3.6."""
        number = int(cells[self._version_at]) if cells else 0
        return f"{number // 1000}.{number % 1000}" if number else ""

    def labels(self, series: Declared, cells: Cells | None) -> Labels | None:
        if (_VERSION, "") not in series.labels:
            return super().labels(series, cells)
        short = self._short_version(cells)
        return ((_VERSION, short),) if short else None


class WatchBoard(Board):
    """The watch process."""

    def __init__(self) -> None:
        super().__init__()
        self.last_turn = self.last_turn_of("watch")
        self.watchers = self.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.")
        self.streams = self.gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.")
        self.slow_watchers = self.gauge(
            "etcd_debugging_mvcc_slow_watcher_total", "Watchers that have not been sent all changes yet."
        )
        self.events = self.counter("etcd_debugging_mvcc_events_total", "Events sent.")
        self.malformed_frames = self.counter("kvorum_watch_malformed_frames_total", "Malformed frames of clients.")
        self.refused_connections = self.counter(
            "kvorum_watch_refused_connections_total",
            "Connections for watches and broadcasts that were refused, or too many.",
        )
        self.refused_subscriptions = self.counter(
            "kvorum_watch_refused_subscriptions_total", "Subscriptions to broadcasts that name no topic."
        )


class GatewayBoard(Board):
    """A gateway process."""

    def __init__(self, name: str = "gateway") -> None:
        super().__init__()
        which = (("process", name),)
        self.last_turn = self.last_turn_of(name)
        self.calls = self.counter("kvorum_gateway_calls_total", "Calls of etcd's API received.", which)
        self.streams = self.gauge("kvorum_gateway_streams", "Open watch, lease and range streams.", which)


def directory(run_dir: str) -> str:
    """The directory of a node's boards, each in a file named after its process. The supervisor makes it."""
    return os.path.join(run_dir, "metrics")


def socket_path(run_dir: str) -> str:
    """The Unix socket at which the supervisor serves /metrics to the gateways."""
    return os.path.join(run_dir, "metrics.sock")


def boards(gateways: Sequence[str] = ("gateway",)) -> dict[str, Board]:
    """A board for each process, by name, to read their files with."""
    others = {"raft": RaftBoard(), "apply": ApplyBoard(), "watch": WatchBoard()}
    return others | {name: GatewayBoard(name) for name in gateways}
