"""Logging: one line per event, human-readable or JSON.

    2026-11-23T07:38:10.123Z warn  n1/raft: no leader for 1.2 s
    {"level":"warn","ts":"2026-11-23T07:38:10.123Z","logger":"n1/raft","msg":"no leader for 1.2 s"}

The log goes to stderr, stdout, or files (--log-outputs). Four processes of a node, and several nodes of a local
cluster, share one output. A line is therefore one `write`, which the kernel doesn't interleave with others (up to 4096
bytes on a pipe; a file is opened for appending), and there is no buffer to lose in a crash. The standard logging
package would cost each process a megabyte for features that are not used here.

A file that was renamed or removed is opened again before the next line, so it can be rotated by the supervisor
(cluster/startup/log_rotation.py) or by logrotate.

If the reader of a pipe hangs, or a terminal is stopped, the pipe fills up. Logging does not block on a full pipe: a
line that would block is dropped, and the next line that is written reports the number dropped. When two processes write
to the last free page of a pipe at the same moment, one of them can still block once.
"""

from __future__ import annotations

import os
import select
import stat
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

LEVELS = ("debug", "info", "warn", "error")
FORMATS = ("console", "json")
STANDARD = {"stdout": 1, "stderr": 2}
FINAL_ERROR_WAIT_MS = 1000
"""How long an exiting process waits for a full output to accept its final message."""


class Output:
    """One log destination."""

    def __init__(self, name: str) -> None:
        """Open "stdout", "stderr" or the file `name`. Raises OSError if the file can't be opened for appending."""
        self._name = name
        self._fd = STANDARD[name] if name in STANDARD else _open(name)
        self._is_file = name not in STANDARD and stat.S_ISREG(os.fstat(self._fd).st_mode)
        self._writable: select.poll = select.poll()
        self._writable.register(self._fd, select.POLLOUT)
        self._dropped = 0

    def line(self, level: int, text: str, stamp: str, wait_ms: int) -> None:
        """Write one line, or drop it if the output is still full after `wait_ms`. `level` is an index into LEVELS."""
        if self._is_file:
            self._follow_rotation()
        if not self._writable.poll(wait_ms):
            self._dropped += 1
            return
        if self._dropped:
            lost = f"{self._dropped} lines were dropped before this one: {self._name} was full"
            text = f"{text} (and {lost})"
            self._dropped = 0
        if _json:
            import json  # imported only for the JSON format

            line = json.dumps(
                {"level": LEVELS[level], "ts": stamp, "logger": _name, "msg": text}, separators=(",", ":")
            )
        else:
            line = f"{stamp} {LEVELS[level]:5} {_name}: {text}"
        with suppress(OSError):  # the reader is gone, or the disk is full: the member continues without logging
            os.write(self._fd, line.encode(errors="backslashreplace") + b"\n")

    def close(self) -> None:
        if self._fd not in STANDARD.values():
            os.close(self._fd)

    def _follow_rotation(self) -> None:
        """Open the path again if it no longer names the open file, because the log was rotated."""
        with suppress(OSError):  # the path is gone: create it
            if os.path.samestat(os.stat(self._name), os.fstat(self._fd)):
                return
        with suppress(OSError):  # the old file is better than none
            new = _open(self._name)
            os.dup2(new, self._fd, inheritable=False)  # another thread may be writing to the descriptor
            os.close(new)


def _open(path: str) -> int:
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)


_name = "kvorum"
_level_min = LEVELS.index("info")
_json = False
_outputs = [Output("stderr")]


def setup(name: str, level: str = "info", format: str = "console", outputs: Sequence[str] = ("stderr",)) -> None:
    """Set the name that appears in each line, drop lines below `level`, and write to `outputs`: "stderr", "stdout" or
    paths of files. Raises ValueError for an unknown level, OSError for a file that can't be opened."""
    global _name, _level_min, _json, _outputs
    opened = [Output(output) for output in outputs]
    for output in _outputs:
        output.close()
    _name, _level_min, _json, _outputs = name, LEVELS.index(level), FORMATS[1] == format, opened


def settings(level: str, format: str, outputs: Sequence[str]) -> dict[str, str]:
    """The environment variables that pass the logging settings to the processes of a node."""
    return {"KVORUM_LOG_LEVEL": level, "KVORUM_LOG_FORMAT": format, "KVORUM_LOG_OUTPUTS": ",".join(outputs)}


def inherit(name: str, environment: Mapping[str, str] = os.environ) -> None:
    """Set up logging in a process that a node has started, with the node's settings from `environment`."""
    level = environment.get("KVORUM_LOG_LEVEL", "info")
    format = environment.get("KVORUM_LOG_FORMAT", "console")
    setup(name, level, format, environment.get("KVORUM_LOG_OUTPUTS", "stderr").split(","))


def debug(text: str) -> None:
    _line(0, text)


def info(text: str) -> None:
    _line(1, text)


def warn(text: str) -> None:
    _line(2, text)


def error(text: str) -> None:
    _line(3, text)


def final_error(text: str) -> None:
    """Log why this process exits. Unlike other messages, this one waits briefly if the output is full."""
    _line(3, text, FINAL_ERROR_WAIT_MS)


class RateLimited:
    """Rate limit for messages that a client or peer can trigger: at most `lines` per `seconds`. The next message that
    is logged reports how many were suppressed."""

    def __init__(self, seconds: float = 10.0, lines: int = 1, clock: Callable[[], float] = time.monotonic) -> None:
        self._seconds = seconds
        self._lines = lines
        self._clock = clock
        self._since = float("-inf")
        self._logged = 0
        self._suppressed = 0

    def warn(self, text: str) -> None:
        self._line(warn, text)

    def info(self, text: str) -> None:
        self._line(info, text)

    def try_warn(self, text: str) -> bool:
        """Log a warning unless the rate limit suppresses it. Returns whether it was logged."""
        return self._line(warn, text)

    def _line(self, emit: Callable[[str], None], text: str) -> bool:
        now = self._clock()
        if now >= self._since + self._seconds:
            self._since = now
            self._logged = 0
        if self._logged >= self._lines:
            self._suppressed += 1
            return False
        if self._suppressed:
            text = f"{text} (and {self._suppressed} similar messages were suppressed)"
            self._suppressed = 0
        self._logged += 1
        emit(text)
        return True


class Hourly:
    """Logs each distinct warning once, and again if it recurs after an hour. Unauthenticated clients can cause any
    number of different ones, so there is also a limit per minute. A warning that this limit suppresses is not
    remembered, so a burst of others, as from a port scan, only delays it."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._limit = RateLimited(60.0, 10, clock)
        self._quiet_until: dict[str, float] = {}  # the warnings of the last hour; the rate limit bounds its size

    def warn(self, text: str) -> None:
        now = self._clock()
        if now < self._quiet_until.get(text, now):
            return
        if self._limit.try_warn(text):
            self._quiet_until = {logged: until for logged, until in self._quiet_until.items() if now < until}
            self._quiet_until[text] = now + 3600.0


def _line(level: int, text: str, wait_ms: int = 0) -> None:
    if level < _level_min:
        return
    now = time.time()
    stamp = f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(now))}.{int(now * 1000) % 1000:03d}Z"
    for output in _outputs:
        output.line(level, text, stamp, wait_ms)
