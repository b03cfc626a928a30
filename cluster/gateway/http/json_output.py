"""Converts the response messages of a JSON call and writes them, a step at a time.

    add ──▶ the call's queue ──▶ converted in slices (json_text.py) ──▶ written in pieces, while the client reads

Streams with the same message in their queues, such as the watchers of one key, share it and its text. A message is
converted completely before it is written, because its length comes first: a unary response has a Content-Length, and
some clients take each chunk of a stream for one message. A message of a stream is therefore also called a *line*.

The *edge* is the gateway's C code that reads and writes the clients' sockets. The gateway *polls* it for events.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from google.protobuf.message import Message

from cluster.gateway.backlogs import Backlogs
from cluster.gateway.http import json_text
from cluster.gateway.http.handlers import ResponseWriter
from cluster.gateway.jobs import Job, Jobs

PIECE_BYTES = 32 << 10
"""About how much a call writes before it waits for the edge to report whether the client is reading."""
QUEUE_BYTES = 128 << 10
"""The memory of queued messages above which a stream is paused, until its queue is empty."""
GRPC_HEADERS: Final = [("Grpc-Metadata-Content-Type", "application/grpc")]
_OBJECT_BYTES: Final = 400


def memory_of(size: int) -> int:
    """An estimate of the memory for a protobuf message of `size` bytes together with its JSON text."""
    return size * 5 // 2 + _OBJECT_BYTES


class Text:
    """A response message and its JSON text, which is converted in steps and is complete when `rest` is None.

    A message of a stream can be shared by several connections. `payer` is the one that is charged for its memory. It is
    None for a unary response.
    """

    def __init__(self, message: bytes, kind: type[Message], payer: int | None) -> None:
        self.memory = memory_of(len(message))
        self.payer = payer
        self.key = (message, kind) if payer is not None else None
        self.rest: Iterator[bytes] | None = json_text.slices(message, kind, 0, len(message))
        self._is_small = len(message) <= json_text.SLICE_BYTES
        self.pieces: list[bytes] = []
        self.size = 0
        self.users: dict[int, int] = {}  # by connection: how often a line is queued
        self._unjoined = bytearray(b'{"result":' if payer is not None else b"")

    def convert(self) -> None:
        """Convert the next slice of the message, and append the finished pieces to `pieces`."""
        assert self.rest is not None
        text = next(self.rest, None)
        unjoined = self._unjoined
        unjoined += text or b""
        if text is None or self._is_small:
            self.rest = None
            unjoined += b"}\n" if self.key is not None else b""
        while len(unjoined) >= PIECE_BYTES or (unjoined and self.rest is None):
            self.pieces.append(bytes(unjoined[:PIECE_BYTES]))
            self.size += len(self.pieces[-1])
            del unjoined[:PIECE_BYTES]


class Lines:
    """The messages in the queues of all streams. Equal messages share one Text, which is charged to one connection."""

    def __init__(self, backlogs: Backlogs) -> None:
        self._backlogs = backlogs
        self._texts: dict[tuple[bytes, type[Message]], Text] = {}

    def acquire(self, message: bytes, kind: type[Message], payer: int) -> Text:
        text = self._texts.get((message, kind))
        if text is None:
            text = self._texts[message, kind] = Text(message, kind, payer)
            self._backlogs.add_json(payer, text.memory)
        text.users[payer] = text.users.get(payer, 0) + 1
        return text

    def release(self, text: Text, connection: int) -> None:
        """Drop one use of `text` by `connection`.

        When the payer's last use ends, the charge moves to another connection that still has the line queued.
        """
        if text.key is None:
            return
        text.users[connection] -= 1
        if text.users[connection]:
            return
        del text.users[connection]
        if connection == text.payer:
            self._backlogs.add_json(connection, -text.memory)
            if text.users:
                text.payer = payer = next(reversed(text.users))
                self._backlogs.add_json(payer, text.memory)
            else:
                del self._texts[text.key]


class Output:
    """Queues, converts and writes the response messages of one call. The call's `job` runs `step`.

    on_pause: stops or resumes the source of a stream's messages.
    """

    def __init__(
        self,
        jobs: Jobs,
        job: Job,
        connection: int,
        lines: Lines,
        response: ResponseWriter,
        on_pause: Callable[[bool], None],
    ) -> None:
        self._jobs = jobs
        self._job = job
        self._lines = lines
        self._response = response
        self._on_pause = on_pause
        self._connection = connection
        self._queue: deque[Text] = deque()
        self._queued = 0  # the memory of the queue, shared or not
        self._at = 0  # the next piece of the first text
        self._poll = 0  # Jobs.polls at the last step
        self._written = 0  # the bytes written since that poll
        self._blocked = False
        self._paused = False
        self._on_end: Callable[[], None] | None = None
        self._hold: Callable[[int], None] | None = None
        self.streaming = False
        """Whether a streaming response has started."""

    def add_body(self, message: bytes, kind: type[Message], hold: Callable[[int], None]) -> None:
        """Queue the only message of a unary response. `hold` is called with the memory to charge to the client for it.

        `hold` is called again with a lower value as the response is converted and written. With a constant charge, the
        client would look like one that does not read, and could be disconnected (cluster/serving/budget.py).
        """
        self._hold = hold
        hold(memory_of(len(message)))
        self._add(Text(message, kind, None))

    def add_line(self, message: bytes, kind: type[Message]) -> None:
        self.start()
        self._add(self._lines.acquire(message, kind, self._connection))
        if len(self._queue) > 1 and self._queued > QUEUE_BYTES:
            self._pause(True)

    def _add(self, text: Text) -> None:
        self._queue.append(text)
        self._queued += text.memory
        if len(self._queue) == 1:
            self._job.wake()

    def start(self) -> None:
        if not self.streaming:
            self.streaming = True
            self._response.start(GRPC_HEADERS)

    def end(self, then: Callable[[], None]) -> None:
        """Call `then` when all messages have been written."""
        if self._queue:
            self._on_end = then
        else:
            then()

    def set_blocked(self, blocked: bool) -> None:
        self._blocked = blocked
        if blocked or not self._queue:
            self._pause(blocked)
        else:
            self._job.wake()

    def _pause(self, paused: bool) -> None:
        if paused != self._paused:
            self._paused = paused
            self._on_pause(paused)

    def drop(self) -> None:
        self._on_end = None
        self._hold = None
        while self._queue:
            self._lines.release(self._queue.popleft(), self._connection)

    def step(self) -> bool:
        """Convert and write a bounded part of the queue. Returns whether the job should run again without a wake-up."""
        if self._poll != self._jobs.polls:
            self._poll = self._jobs.polls
            self._written = 0
        queue = self._queue
        work = 0
        while queue and not self._blocked:
            text = queue[0]
            # Before writing more, let the edge report whether the client still reads.
            if self._written >= PIECE_BYTES:
                self._jobs.after_poll(self._job)
                break
            if work >= json_text.SLICE_BYTES:
                return True
            if text.rest is not None:
                text.convert()
                if self._hold is not None and text.rest is not None:
                    # Lower the charge as the conversion advances, but not below the size of the text so far.
                    self._hold(max(text.memory - text.size // 4, text.size))
            if text.rest is not None:
                return True
            self._write(text)
            work += text.memory
        return False

    def _write(self, text: Text) -> None:
        """Write the next piece of `text`, the first in the queue. After its last piece, remove it from the queue."""
        piece = text.pieces[self._at]
        # A unary response is not shared, so its pieces are freed, and its charge lowered, as they are written.
        if self._hold is not None and self._at:
            text.pieces[self._at] = b""
            self._hold(text.size - self._at * PIECE_BYTES)
        if self._at:
            self._response.write(piece)
        elif self.streaming:
            self._response.chunk(piece, text.size - len(piece))
        else:
            self._response.respond(200, piece, headers=GRPC_HEADERS, rest=text.size - len(piece))
        self._written += len(piece)
        self._at += 1
        if self._at < len(text.pieces) or not self._queue:  # a write that fails drops the queue
            return
        self._lines.release(self._queue.popleft(), self._connection)
        self._at = 0
        self._queued = self._queued - text.memory
        if not self._queue:
            then = self._on_end
            self._on_end = None
            if then is not None:
                then()
            else:
                self._pause(False)
