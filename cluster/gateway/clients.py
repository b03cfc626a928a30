"""Announces the addresses of the gateway's clients to apply or watch (cluster/ipc/origins.py).

A connection is announced before its first calls, and its closing after its last calls. These records never trigger a
frame; they are sent with other records. Few accumulate for apply, because the gateway's status calls send frames
regularly. Watch can go days without a frame, so connections that closed without opening a stream are dropped from its
queue. After the process restarts, all open connections are announced again. Pure.
"""

from __future__ import annotations

from kvorum import wire
from kvorum.wire import Kind


class Clients:
    def __init__(self) -> None:
        self._announcements: dict[int, bytes] = {}  # by connection: the record that announces it
        self._opened: dict[int, bytes] = {}  # connections that are not announced yet
        self._closed: list[bytes] = []
        self._transient: list[int] = []  # closed before they were announced

    @property
    def has_unannounced(self) -> bool:
        """Whether some connections are not announced yet."""
        return bool(self._opened)

    def open(self, connection: int, address: bytes) -> None:
        self._announcements[connection] = self._opened[connection] = wire.encode(0, Kind.CLIENT, 0, connection, address)

    def close(self, connection: int) -> None:
        if self._announcements.pop(connection, None) is None:
            return
        if connection in self._opened:
            self._transient.append(connection)
        else:
            self._closed.append(_closed(connection))

    def join(self, records: list[bytes]) -> None:
        """Add the pending announcements to `records`, which are about to be sent.

        New connections go before the other records, and closed connections after them.
        """
        if self._opened or self._closed:
            records[:0] = self._opened.values()
            records += [*self._closed, *map(_closed, self._transient)]
            self._opened = {}
            self._closed = []
            self._transient = []

    def drop_transient(self) -> None:
        """Drop the connections that closed before they were announced.

        Call it only when no record is queued for the receiving process.
        """
        while self._transient:
            del self._opened[self._transient.pop()]

    def forget(self) -> None:
        """Queue all open connections to be announced again, because the receiving process has exited."""
        self._opened = dict(self._announcements)
        self._closed = []
        self._transient = []


def _closed(connection: int) -> bytes:
    return wire.encode(0, Kind.CLIENT, 0, connection, b"")
