"""The audit log: records changes and denied requests, with the user who made them. etcd has no equivalent.

    {"time":"2026-12-21T10:23:05.123Z","member":"n1","user":"ada","address":"10.0.0.7","via":"grpc","method":"Put",
     "request":{"key":"config/color"},"result":"allowed"}

One line is written for each call of this member's clients, when the response is sent. `request` has the keys, ranges
and names of the call, and never a value, a password or a token. `result` is "allowed" or the error. Successful reads
are recorded only with --audit-log-reads. Bytes of a key that aren't UTF-8 are written like \\xff.

    a call completes ──line──▶ memory ──a thread, ten times a second──▶ FILE ──100 MiB──▶ FILE.1 ... FILE.9

No call waits for the file. If the thread can't keep up, or the disk is full, lines are dropped and counted.

What a crash loses: the lines of the last tenth of a second if the process ends, and those of about half a minute if the
machine does, because the file isn't synced. A call in flight at that moment has no line, although its write may have
been applied.
"""

from __future__ import annotations

import json
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from io import FileIO
from logging.handlers import RotatingFileHandler
from typing import Any

from google.protobuf.message import DecodeError, Message

from cluster.ipc.origins import Origin
from cluster.runtime import log
from kvorum import etcd_pb2 as pb
from kvorum.wire import DEFINITIONS

FILE_BYTES_MAX = 100 << 20
FILES_MAX = 10
WAITING_BYTES_MAX = 16 << 20
PAUSE_SECONDS = 0.1
CLOSE_SECONDS = 2.0
TEXT_MAX = 1024
"""Maximum recorded length of a key or name; the rest is truncated."""
ITEMS_MAX = 128
"""Maximum number of recorded operations of a transaction, at each nesting level."""
_RECORDED = frozenset(
    (
        "prefix",
        *("key", "range_end", "name", "user", "role", "perm", "permType", "ID", "lease", "TTL", "revision", "physical"),
        *("peerURLs", "isLearner", "targetID", "memberID", "action", "alarm", "version", "start_revision"),
        *("success", "failure", "request_put", "request_range", "request_delete_range", "request_txn"),
        "create_request",
    )
)
"""The fields that are recorded. Any other field might contain a secret."""
_IDS = frozenset(("ID", "lease", "targetID", "memberID"))


def _text(value: bytes | str) -> str:
    text = value[:TEXT_MAX].decode("utf-8", "backslashreplace") if isinstance(value, bytes) else value[:TEXT_MAX]
    return text + "..." if len(value) > TEXT_MAX else text


def recorded_fields(message: Message) -> dict[str, Any]:
    """The fields of a request that are safe to record."""
    recorded: dict[str, Any] = {}
    for field, value in message.ListFields():
        if field.name not in _RECORDED:
            continue
        if isinstance(value, bytes | str | int | Message):
            recorded[field.name] = _recorded_value(field, value)
        else:
            recorded[field.name] = [_recorded_value(field, item) for item in value[:ITEMS_MAX]]
    return recorded


def _recorded_value(field: Any, value: Any) -> Any:
    if isinstance(value, Message):
        return recorded_fields(value)
    if isinstance(value, bytes | str):
        return _text(value)
    if field.enum_type is not None:
        return field.enum_type.values_by_number[value].name if value in field.enum_type.values_by_number else value
    return f"{value:x}" if field.name in _IDS else value


class Audit:
    """Formats audit records.

    Args:
      reads: whether successful reads are recorded.
      write: receives complete lines; must not block.
      now: returns the Unix time.
    """

    def __init__(
        self, member: str, reads: bool, write: Callable[[str], None], now: Callable[[], float] = time.time
    ) -> None:
        self._member = member
        self._reads = reads
        self.write = write
        self._now = now

    def add(self, origin: Origin, user: str, method: int, request: bytes | Message, error: str) -> None:
        """Record a completed call. `error` is "" if it succeeded."""
        definition = DEFINITIONS.get(method)
        if definition is None or not (error or definition.audited or self._reads):
            return
        shape = definition.shape
        try:
            message = shape.request.FromString(request) if isinstance(request, bytes) else request
        except DecodeError:
            message = shape.request()
        if not error and isinstance(message, pb.SnapshotRequest) and message.snapshot:
            return  # a request for a further chunk of a snapshot
        now = self._now()
        line = {
            "time": f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(now))}.{int(now * 1000) % 1000:03d}Z",
            "member": self._member,
            "user": user,
            "address": origin.address,
            "via": origin.via,
            "method": shape.path.rpartition("/")[2],
            "request": recorded_fields(message),
            "result": error or "allowed",
        }
        self.write(json.dumps(line, ensure_ascii=False, separators=(",", ":")) + "\n")


class _Files(RotatingFileHandler):
    """A RotatingFileHandler whose files have mode 0600, and no buffer that could tear lines."""

    def _open(self) -> FileIO:  # type: ignore[override]
        file = os.open(self.baseFilename, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        os.fchmod(file, 0o600)
        return FileIO(file, "a")

    def file_for(self, size: int) -> FileIO:
        """The file to append `size` bytes to, after a rotation if they would not fit. Raises OSError."""
        file: FileIO = self.stream or self._open()  # type: ignore[assignment]
        self.stream = file  # type: ignore[assignment]
        if file.tell() and file.tell() + size > self.maxBytes:
            self.doRollover()
            self.stream = file = self._open()  # type: ignore[assignment]
        return file


class AuditFile:
    """Writes lines in a thread. After an error it tries again with the next ones.

    The thread calls `dropped` with the number of lines that were lost.
    """

    def __init__(
        self,
        path: str,
        dropped: Callable[[int], object],
        bytes_max: int = FILE_BYTES_MAX,
        files_max: int = FILES_MAX,
    ) -> None:
        self._dropped = dropped
        self._files = _Files(path, maxBytes=bytes_max, backupCount=files_max - 1, delay=True)
        self._lines: deque[bytes] = deque()
        # Each of these counters is written by one thread only.
        self._enqueued = 0  # bytes
        self._dequeued = 0  # bytes
        self._refused = 0  # lines that did not fit into the queue
        self._lost = 0  # lines that could not be written
        self._reported = 0  # lines that were reported as dropped
        self._torn = False  # the file ends within a line
        self._error = ""
        self._warnings = log.RateLimited()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._work, name="audit", daemon=True)
        self._thread.start()

    def write(self, lines: str) -> None:
        """Queue complete lines. They are dropped if the queue is full."""
        data = lines.encode(errors="backslashreplace")
        if self._enqueued - self._dequeued + len(data) > WAITING_BYTES_MAX:
            self._refused += data.count(b"\n")
        else:
            self._enqueued += len(data)
            self._lines.append(data)

    def close(self) -> None:
        """Flush the queue, waiting at most CLOSE_SECONDS."""
        self._stop.set()
        self._thread.join(CLOSE_SECONDS)

    def _work(self) -> None:
        while not self._stop.wait(PAUSE_SECONDS):
            self._flush()
            self._report()
        self._flush()
        self._report()

    def _flush(self) -> None:
        data = b"".join([self._lines.popleft() for _ in range(len(self._lines))])
        if not data:
            return
        self._dequeued += len(data)
        # If a failed write has left half a line, end it, so that the next line stays readable.
        separator = b"\n" if self._torn else b""
        data = separator + data
        written = 0
        try:
            file = self._files.file_for(len(data))
            while written < len(data):
                written += file.write(data[written:])
            self._torn = False
            self._error = ""
        except OSError as error:
            self._torn = self._torn or written > 0
            self._error = error.strerror or str(error)
            # Count the lines that were not written completely. The separator is not a line.
            self._lost += data.count(b"\n", max(written, len(separator)))

    def _report(self) -> None:
        count = self._refused + self._lost - self._reported
        if count:
            self._reported += count
            self._dropped(count)
            why = self._error or "the disk is too slow"
            self._warnings.warn(f"the audit log {self._files.baseFilename} lacks {count} lines: {why}")
