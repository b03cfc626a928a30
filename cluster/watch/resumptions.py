"""Remembers the watches of native connections, so that they can resume after their token has become invalid.

A native client closes the stream of a running watch while its reader is behind, or while it relies on a broadcast (one
publication of the events for all clients). Later it creates the watch again. After a change of the password it could
not get a token for that. So a connection may resume a watch with the same WatchSpec (its range and options), from no
earlier revision. That reveals nothing that an open stream would not have delivered. An entry ends with its connection,
and for good when its owner loses the permission.

A closed stream does not tell whether its watch is over. So when BYTES_MAX is exceeded, each connection keeps its newest
entries, up to an equal share of half that size. A watch without an entry needs a valid token to resume. Pure.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from cluster.ipc.owners import Owner
from cluster.watch.broadcast import WatchSpec

BYTES_MAX = 32 << 20
ENTRY_BYTES = 600
"""The approximate memory of the Python objects of one entry."""
FILTER_BYTES = 100


class Resumption(NamedTuple):
    """A watch that was authorized with `token`, for the revisions from `first` on."""

    owner: Owner
    token: bytes
    first: int


def _size(spec: WatchSpec, entry: Resumption) -> int:
    return ENTRY_BYTES + FILTER_BYTES * len(spec.filters) + len(spec.key) + len(spec.end or b"") + len(entry.token)


class Resumptions:
    def __init__(self) -> None:
        self._entries: dict[bytes, OrderedDict[WatchSpec, Resumption]] = {}  # by connection, the oldest first
        self._sizes: dict[bytes, int] = {}
        self.size = 0

    def get(self, identity: bytes, spec: WatchSpec) -> Resumption | None:
        entries = self._entries.get(identity)
        return None if entries is None else entries.get(spec)

    def add(self, identity: bytes, spec: WatchSpec, entry: Resumption) -> None:
        """Remember a watch as the connection's newest entry. It replaces an entry with the same spec, but keeps that
        one's earlier start revision if the user is the same."""
        earlier = self.get(identity, spec)
        if earlier is not None:
            self._remove(identity, spec)
            if earlier.owner.user == entry.owner.user:
                entry = entry._replace(first=min(earlier.first, entry.first))
        self._entries.setdefault(identity, OrderedDict())[spec] = entry
        self._charge(identity, _size(spec, entry))
        if self.size > BYTES_MAX:
            self._trim()

    def revoke(self, is_revoked: Callable[[Owner, WatchSpec], bool]) -> None:
        for identity, entries in self._entries.items():
            for spec in [spec for spec, entry in entries.items() if is_revoked(entry.owner, spec)]:
                self._remove(identity, spec)

    def forget_client(self, identity: bytes) -> None:
        self._entries.pop(identity, None)
        self.size -= self._sizes.pop(identity, 0)

    def _trim(self) -> None:
        share = BYTES_MAX // 2 // len(self._entries)
        for identity, entries in self._entries.items():
            while self._sizes[identity] > share:
                self._remove(identity, next(iter(entries)))

    def _remove(self, identity: bytes, spec: WatchSpec) -> None:
        self._charge(identity, -_size(spec, self._entries[identity].pop(spec)))

    def _charge(self, identity: bytes, size: int) -> None:
        self._sizes[identity] = self._sizes.get(identity, 0) + size
        self.size += size
