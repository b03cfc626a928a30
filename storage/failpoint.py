"""Named places where a test can make a process crash, wait or fail.

    failpoint.hit("raft.before_send")        in the code, wherever a crash or a pause could matter
    KVORUM_FAILPOINT="raft.before_send:panic;wal.cut:3*sleep(200);apply.flush:error(ENOSPC)"

| action | does |
| --- | --- |
| `panic` | SIGKILL to this process: no handler runs, no buffer is flushed, as in a crash |
| `sleep(MS)` | waits that many milliseconds |
| `error`, `error(NAME)` | raises OSError with that errno, EIO by default |

`N*action` triggers only on the N-th hit, counted from 1 in each process; a plain action triggers on every hit. With the
value `@FILE`, the specification is read from FILE when the process starts and whenever FILE changes, which resets all
counts. A missing file means no failpoints. A test can therefore inject a fault into a running process and leave its
replacement unaffected. An invalid specification is rejected when it is read, because a test with a misspelled failpoint
would otherwise pass.

Without the variable, a hit costs one function call and one flag check. This module is not pure: tests use it to inject
faults into processes and disk code.
"""

from __future__ import annotations

import errno
import os
import signal
import time
from typing import Final, NamedTuple

VARIABLE = "KVORUM_FAILPOINT"


class Malformed(ValueError):
    """The text of KVORUM_FAILPOINT is invalid; the message says where."""


class _Action(NamedTuple):
    nth: int  # the hit that triggers the action; 0 for every hit
    action: str
    argument: int


def parse(text: str) -> dict[str, _Action]:
    """The failpoints in `text` (without the `@FILE` form). Raises Malformed."""
    armed: dict[str, _Action] = {}
    for part in filter(None, (piece.strip() for piece in text.split(";"))):
        name, colon, rest = part.partition(":")
        name = name.strip()
        if not colon or not name:
            raise Malformed(f"failpoint {part!r}: expected name:action")
        if name in armed:
            raise Malformed(f"failpoint {name!r} is given twice")
        count, star, action = rest.strip().rpartition("*")
        if star and (not count.isdecimal() or int(count) == 0):
            raise Malformed(f"failpoint {part!r}: {count!r} is not a count from 1")
        armed[name] = _parse_action(part, int(count or 0), action)
    return armed


def _parse_action(part: str, nth: int, action: str) -> _Action:
    verb, bracket, argument = action.partition("(")
    if bracket and not argument.endswith(")"):
        raise Malformed(f"failpoint {part!r}: a bracket is not closed")
    argument = argument[:-1]
    if verb == "panic" and not bracket:
        return _Action(nth, verb, 0)
    if verb == "sleep" and argument.isdecimal():
        return _Action(nth, verb, int(argument))
    if verb == "error":
        number = getattr(errno, argument or "EIO", None)
        if isinstance(number, int):
            return _Action(nth, verb, number)
    raise Malformed(f"failpoint {part!r}: unknown action {action!r} (known: panic, sleep(MS), error, error(ERRNO))")


class _Switch:
    """Holds the flag that says whether any failpoint can be active. Compiled code reads an attribute faster than a
    global variable."""

    on = False


def arm(text: str) -> None:
    """Replace this process's failpoints with those in `text`, and reset all counts. Called at import and by tests."""
    global _file, _stamp
    _file = text[1:] if text.startswith("@") else ""
    if _file:
        _stamp = _stamp_of(_file)
        try:
            with open(_file, encoding="utf-8") as file:
                text = file.read()
        except FileNotFoundError:
            text = ""
    armed = parse(text)
    _armed.clear()
    _hits.clear()
    _armed.update(armed)
    _switch.on = bool(_armed or _file)


def _stamp_of(path: str) -> tuple[int, int] | None:
    """A value that changes with the file's content, provided that the file is replaced by a rename."""
    try:
        stat = os.stat(path)
    except FileNotFoundError:
        return None
    return stat.st_ino, stat.st_mtime_ns


def hit(name: str) -> None:
    """Run the action of failpoint `name`, if it has one."""
    if _switch.on:
        _act(name)


def _act(name: str) -> None:
    if _file and _stamp_of(_file) != _stamp:
        arm(f"@{_file}")
    armed = _armed.get(name)
    if armed is None:
        return
    _hits[name] = _hits.get(name, 0) + 1
    if armed.nth not in (0, _hits[name]):
        return
    if armed.action == "panic":
        os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(60)  # the signal can arrive late, and no code after the failpoint must run
    elif armed.action == "sleep":
        time.sleep(armed.argument / 1000)
    else:
        raise OSError(armed.argument, f"{os.strerror(armed.argument)} (failpoint {name})")


_armed: dict[str, _Action] = {}
_hits: dict[str, int] = {}
_switch: Final = _Switch()
_file = ""
_stamp: tuple[int, int] | None = None
arm(os.environ.get(VARIABLE, ""))
