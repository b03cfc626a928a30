"""Handles a connection's frames in slices, as a job of the scheduler (cluster/scheduler.py).

One frame can hold 16,384 requests, and handling them at once would delay all other clients. While more than a little of
a connection's input waits here, it is not read. So the input takes bounded memory, and TCP slows the client down. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from cluster.scheduler import Scheduler, Share
from cluster.serving import budget
from cluster.serving.budget import ITEM_BYTES
from cluster.serving.connection import Connection, Sockets
from kvorum import wire
from kvorum.wire import Kind
from storage.state.client_sessions import NAME_BYTES

SLICE_RECORDS = 256
_HEADER_BYTES: Final = wire.HEADER.size
_KIND_AT: Final = 5
_SESSION: Final = int(Kind.SESSION)


def is_long(frame: bytes) -> bool:
    """Whether the frame is large enough to have more than one slice of SLICE_RECORDS records."""
    return len(frame) > SLICE_RECORDS * _HEADER_BYTES


def slices(frame: bytes) -> list[bytes]:
    """Cut a frame, which is a batch of records (kvorum/wire.py), into batches of SLICE_RECORDS records.

    A SESSION record names the client session of the records after it, so each later batch begins with a copy of the
    last one. A malformed batch stays whole, so that it is refused as a whole.
    """
    batches: list[bytes] = []
    at = 0
    begin = 0
    count = 0
    session = b""
    before = b""  # the SESSION record that was in effect at `begin`, where the current batch starts
    while at + _HEADER_BYTES <= len(frame) and count <= wire.BATCH_RECORDS_MAX:
        if count and count % SLICE_RECORDS == 0:
            batches.append(before + frame[begin:at])
            begin = at
            before = session
        # A record begins with the length of its payload, as a little-endian u32.
        length = frame[at] | frame[at + 1] << 8 | frame[at + 2] << 16 | frame[at + 3] << 24
        if frame[at + _KIND_AT] == _SESSION:
            # Cut a name that is too long to one byte over the limit: the copies stay small, and are still invalid.
            name = frame[at + _HEADER_BYTES : at + _HEADER_BYTES + min(length, NAME_BYTES + 1)]
            session = len(name).to_bytes(4, "little") + frame[at + 4 : at + _HEADER_BYTES] + name if name else b""
        at = at + _HEADER_BYTES + length
        count = count + 1
    if at != len(frame) or count > wire.BATCH_RECORDS_MAX or not batches:
        return [frame]
    return [*batches, before + frame[begin:]]


class _Input:
    def __init__(self, intake: Intake, connection: Connection, share: Share) -> None:
        self._intake = intake
        self.connection = connection
        self.frames: deque[tuple[bytes, Callable[[bytes], None]]] = deque()
        self.size = 0
        self.paused = False
        self.job = Share(share, self._step)

    def _step(self) -> bool:
        return self._intake.step(self)


class Intake:
    def __init__(self, sockets: Sockets, scheduler: Scheduler) -> None:
        self._sockets = sockets
        self._scheduler = scheduler
        self.inputs: dict[bytes, _Input] = {}
        """The waiting frames of each connection, by identity.

        While a connection is listed here, its later frames must be added too, to keep their order.
        """

    def add(self, connection: Connection, share: Share, frames: list[bytes], handle: Callable[[bytes], None]) -> None:
        """Queue `frames`, and let a job call `handle` for each, in order. Its time counts for the scheduler's `share`.

        Reading from the connection pauses while more than SMALL_BYTES are queued.
        """
        waiting = self.inputs.get(connection.identity)
        if waiting is None:
            waiting = self.inputs[connection.identity] = _Input(self, connection, share)
            self._scheduler.wake(waiting.job)
        for frame in frames:
            waiting.frames.append((frame, handle))
            _hold(waiting, ITEM_BYTES + len(frame))
        if waiting.size > budget.SMALL_BYTES and not waiting.paused:
            waiting.paused = True
            self._sockets.pause_input(connection.identity, True)

    def step(self, waiting: _Input) -> bool:
        """Handle one slice, or several short frames that together are no larger. Returns whether more frames wait."""
        frames = waiting.frames
        room = SLICE_RECORDS * _HEADER_BYTES
        while frames:
            frame, handle = frames.popleft()
            _hold(waiting, -ITEM_BYTES - len(frame))
            handle(frame)
            room -= _HEADER_BYTES + len(frame)
            if frames and len(frames[0][0]) > room:
                return True
        del self.inputs[waiting.connection.identity]
        waiting.job.step = None
        if waiting.paused:
            self._sockets.pause_input(waiting.connection.identity, False)
        return False


def _hold(waiting: _Input, size: int) -> None:
    waiting.size += size
    waiting.connection.holder.add_requests(size)
