"""The free space that backups leave to a member whose disk they share. Daily snapshots and the agent both use it.

    free on the disk    below it
    ------------------  ---------------------------------------------------------------------------------
    Need.wanted         the oldest backups are removed, so that they cause no warning of a full disk
    Need.least          no backup is written: the member's store can still double, or reach its quota
    the member's own    it refuses writes (storage/sizes/disk.py)

A directory shares a member's disk if both have the same free space at the same moment. Unlike paths and device numbers,
that also holds across containers, and for subvolumes of one pool, and every release reports it. Another disk that
happens to match is only treated with more care. A member that does not respond cannot be compared, so it is assumed to
share the disk if its peer address is one of this machine's.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.filesystem import free_bytes
from kvorum._shared.overview.diagnosis import size
from kvorum._shared.overview.roster import Ask, RollCall
from kvorum._shared.overview.thresholds import DISK_SPARE_BYTES
from kvorum.wire import Method

RESERVE_BYTES = 64 << 20
"""The least disk space that a member keeps free, and also the size of a WAL segment."""
MATCH_BYTES = 16 << 20
"""How far the free space that a member reports may differ from this disk's, for the two to count as the same disk. They
are not measured at the same instant, and other programs write and delete too."""
MATCH_ATTEMPTS = 3
"""How often the free space is compared before a member counts as being on another disk."""

_STATUS = pb.StatusRequest(metrics=True).SerializeToString()
_FREE = 'kvorum_disk_free_bytes{{directory="{}"}}'


class Need(NamedTuple):
    """The free bytes that members need on a disk (see the module's docstring). All are 0 on a disk without a member."""

    least: int = 0
    wanted: int = 0
    snapshot: int = 0
    """About the size of a snapshot file, which holds the data without compression and without garbage."""


def need_of(status: pb.StatusResponse) -> Need:
    """The free space that the member with this status needs on its disk.

    A member that cannot read its own file of metrics reports neither the size of its files nor its headroom.
    """
    metrics = {metric.name: metric.value for metric in status.metrics}
    data = max(status.dbSizeInUse, 1)
    store = int(metrics.get("kvorum_store_size_bytes") or status.dbSize)
    # `growth` lets the store double, or grow in proportion until its data reaches the quota, whichever is less.
    growth = min(store, store * (status.dbSizeQuota - data) // data) if status.dbSizeQuota > 0 else store
    growth = max(growth, RESERVE_BYTES)
    reserved = RESERVE_BYTES + store
    if (headroom := metrics.get("kvorum_disk_headroom_bytes")) is not None:
        # With much free space, a member reports the reserve of the largest store instead of its own.
        reported = int(metrics[_FREE.format("data")] - headroom)
        reserved = min(max(reported, RESERVE_BYTES), RESERVE_BYTES + 2 * store)
    # `wanted` avoids a warning of a full disk even after the store has grown. The grown store needs a larger reserve,
    # or space to receive a peer's snapshot, whichever is more.
    return Need(reserved + growth, growth + max(reserved, store) + growth + 2 * DISK_SPARE_BYTES, data)


class MemberSpace:
    """Tracks the space that members need on the disk of `directory`.
    One thread at a time may measure, and any may check."""

    def __init__(
        self, directory: Path, endpoints: Sequence[str], connect: Callable[[], AbstractContextManager[Ask]]
    ) -> None:
        self.directory = directory
        self._connect = connect
        self._given = list(endpoints)
        self._endpoints = list(endpoints)
        self.need = Need()

    def measure(self) -> None:
        """Ask every member for its status, and set `need` to the total need of those that share this disk.

        A member on this machine that does not respond is assumed to need as much as the neediest one that does. Raises
        KvorumError if no member responds, and OSError.
        """
        needs: list[Need] = []
        sharing: list[Need] = []
        silent = 0
        failure = errors.KvorumError("kvorum: no member reports its disk")
        with self._connect() as ask:
            entries = RollCall(ask, self._endpoints).take().entries
            for entry in (each for each in entries if each.endpoint):
                try:
                    if entry.error:
                        raise errors.Unreachable(entry.error)
                    status, is_shared = self._compare(ask, entry.endpoint)
                except errors.KvorumError as error:
                    failure = error
                    if any(map(_is_local, entry.member.peerURLs)):
                        silent += 1
                else:
                    needs.append(need_of(status))
                    if is_shared:
                        sharing.append(needs[-1])
        if not needs:
            raise failure
        # Remember the members' endpoints, in case the given ones are down next time.
        self._endpoints = self._given + [each.endpoint for each in entries if each.endpoint]
        sharing += [max(needs)] * silent
        self.need = Need(
            least=sum(need.least for need in sharing),
            wanted=sum(need.wanted for need in sharing),
            snapshot=max((need.snapshot for need in sharing), default=0),
        )

    def _compare(self, ask: Ask, endpoint: str) -> tuple[pb.StatusResponse, bool]:
        """A member's status, and whether its data or its WAL is on this disk."""
        for _ in range(MATCH_ATTEMPTS):
            before = self.free_bytes()
            status = pb.StatusResponse.FromString(ask(endpoint, Method.STATUS, _STATUS))
            low, high = sorted((before, self.free_bytes()))
            theirs = [metric.value for metric in status.metrics if metric.name in map(_FREE.format, ("data", "wal"))]
            if any(low - MATCH_BYTES <= free <= high + MATCH_BYTES for free in theirs):
                return status, True
        return status, False

    def free_bytes(self) -> int:
        return free_bytes(self.directory)

    def is_short(self) -> bool:
        """Whether one more snapshot would leave less free space than the members on this disk want (Need.wanted)."""
        return self.free_bytes() < self.need.wanted + self.need.snapshot

    def check(self, count: int) -> None:
        """Raise OSError unless `count` more bytes fit, and leave the members what they need."""
        free = self.free_bytes()
        least = self.need.least
        if free - count < least:
            kept = f", of which a member on this disk needs {size(least)}" if least else ""
            raise OSError(errno.ENOSPC, f"no space for {size(count)}: {size(free)} are free{kept}")


def _is_local(url: str) -> bool:
    """Whether the URL's host is an address of this machine, which it is if a socket can be bound to it."""
    with suppress(OSError, ValueError):
        for family, kind, _, _, address in socket.getaddrinfo(urlsplit(url).hostname, 0, type=socket.SOCK_DGRAM):
            with suppress(OSError), socket.socket(family, kind) as probe:
                probe.bind(address)
                return True
    return False
