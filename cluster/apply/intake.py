"""Admits a native client's large batches in slices, as a job of the scheduler (cluster/scheduler.py).

One frame can hold 16,384 requests, and admitting them at once would delay all other clients. While a connection has
frames here, it is not read, so they take bounded memory and TCP slows its client down. A gateway's frames are admitted
at once: they mix many clients, and the gateway bounds them. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from cluster.apply.calls.builder import Calls
from cluster.ipc.transport import ClientFrame
from cluster.scheduler import Share
from kvorum import wire
from kvorum.wire import Kind
from storage.state.client_sessions import NAME_BYTES

SLICE_RECORDS = 256
_HEADER_BYTES: Final = wire.HEADER.size
_KIND_AT: Final = 5
_SESSION: Final = int(Kind.SESSION)


def slices(frame: bytes) -> list[bytes]:
    """Cut a batch into batches that mean the same: each repeats the session record that is in effect. A malformed batch
    stays whole, so that it is refused as a whole."""
    found: list[bytes] = []
    at = begin = count = 0
    session = before = b""
    while at + _HEADER_BYTES <= len(frame) and count <= wire.BATCH_RECORDS_MAX:
        if count and count % SLICE_RECORDS == 0:
            found.append(before + frame[begin:at])
            begin, before = at, session
        length = frame[at] | frame[at + 1] << 8 | frame[at + 2] << 16 | frame[at + 3] << 24
        if frame[at + _KIND_AT] == _SESSION:  # a longer name is as invalid as its beginning
            name = frame[at + _HEADER_BYTES : at + _HEADER_BYTES + min(length, NAME_BYTES + 1)]
            session = len(name).to_bytes(4, "little") + frame[at + 4 : at + _HEADER_BYTES] + name if name else b""
        at, count = at + _HEADER_BYTES + length, count + 1
    if at != len(frame) or count > wire.BATCH_RECORDS_MAX or not found:
        return [frame]
    return [*found, before + frame[begin:]]


class _Connection:
    def __init__(self, intake: Intake, identity: bytes, share: Share) -> None:
        self._intake, self.identity = intake, identity
        self.frames: deque[bytes] = deque()
        self.job = Share(share, self._step)

    def _step(self) -> bool:
        return self._intake.step(self)


class Intake:
    """Args:
    admit: admits a frame at once.
    pause: stops or resumes reading a connection.
    """

    def __init__(
        self, calls: Calls, bytes_max: int, admit: Callable[[ClientFrame], None], pause: Callable[[bytes, bool], None]
    ) -> None:
        self._scheduler, self._clients, self._origins = calls.scheduler, calls.clients, calls.origins
        self._bytes_max, self._admit, self._pause = bytes_max, admit, pause
        self._connections: dict[bytes, _Connection] = {}

    @property
    def busy(self) -> bool:
        return bool(self._connections)

    def add(self, client: ClientFrame) -> None:
        identity, frame = client.identity, client.frame
        connection = self._connections.get(identity) if self._connections else None
        is_cut = SLICE_RECORDS * _HEADER_BYTES < len(frame) <= self._bytes_max and not self._origins.is_local(identity)
        frames = slices(frame) if is_cut else None
        if connection is None:
            if frames is None or len(frames) == 1:
                self._admit(client)
                return
            share = self._clients.get(identity, 0, "").share
            connection = self._connections[identity] = _Connection(self, identity, share)
            self._pause(identity, True)
            self._scheduler.wake(connection.job)
        for each in frames or [frame]:
            connection.frames.append(each)
            connection.job.hold(len(each))

    def step(self, connection: _Connection) -> bool:
        frame = connection.frames.popleft()
        connection.job.hold(-len(frame))
        self._admit(ClientFrame(connection.identity, frame))
        if connection.frames:
            return True
        del self._connections[connection.identity]
        connection.job.step = None
        self._pause(connection.identity, False)
        return False
