"""Names the points of an archive, and the reasons why one cannot be read.

An *archive* is a continuous backup, and a *point* is a state of the cluster that can be restored from it.

A *history* is the life of one cluster between two restores; an archive can hold several. Its *generation* is its number
in the archive, which the flag --history takes.
"""

from __future__ import annotations

import hashlib
import re
from datetime import UTC, datetime
from typing import NamedTuple

from kvorum._shared.backup.layout import History

_HISTORY = r"([0-9]{1,19})(?:-([0-9a-f]{1,32}))?"
_NUMBER = r":([0-9]{1,20})"


class Unavailable(Exception):
    """The requested state cannot be read. The text is a complete message for the user."""


class Outside(Unavailable):
    """The requested point is in none of the available ranges."""


class Ambiguous(Outside):
    """The target can mean several histories."""


class Uncertain(Outside):
    """A clock was wrong, so the archive cannot tell which changes were made before the requested time."""


class Broken(Unavailable):
    """The point depends on a damaged or missing file of the archive. `last_good` is the newest earlier point that does
    not, as far as the archive has been read."""

    def __init__(self, text: str, last_good: ExactPoint | None = None) -> None:
        super().__init__(text)
        self.last_good = last_good


class ExactPoint(NamedTuple):
    """A state of the history `generation`: all changes up to `revision`, and after it those of the log entries up to
    `log_index`. A `log_index` of None stands for all changes before the next revision."""

    generation: int
    revision: int
    log_index: int | None = None
    id_prefix: str = ""
    """The first digits of the history's ID, if several histories have this generation."""
    bump_base: int | None = None
    """The revision to which a restore adds --bump-revision. It is part of the point so that all members start at the
    same revision. It can be set only together with `log_index`."""

    @classmethod
    def parse(cls, text: str) -> ExactPoint:
        """Parse the text that str() produces. Raises ValueError."""
        found = re.fullmatch(f"{_HISTORY}{_NUMBER}(?:{_NUMBER}(?:{_NUMBER})?)?", text.strip().lower())
        if not found:
            raise ValueError(f"{text!r} is not a point: expected HISTORY:REVISION[:INDEX[:BASE]]")
        index, base = (None if number is None else int(number) for number in found.group(4, 5))
        if base is not None and base < int(found[3]):
            raise ValueError(f"{text!r} is not a point: the base of its bump is below its revision")
        return cls(int(found[1]), int(found[3]), index, found[2] or "", base)

    def __str__(self) -> str:
        parts = history_text(self.generation, self.id_prefix), self.revision, self.log_index, self.bump_base
        return ":".join(str(part) for part in parts if part is not None)


class Target(NamedTuple):
    """What to read: a revision, a time in Unix seconds, an exact point, or by default the newest state. If it has both
    a time and a revision, the revision is the one to which that time has been resolved."""

    revision: int | None = None
    time: float | None = None
    generation: int | None = None
    log_index: int | None = None
    id_prefix: str = ""
    live: bytes = b""
    """The history ID (ChangePosition.history) of the running cluster that the user is working with, or empty. That
    history is preferred if several have the target."""

    @classmethod
    def at(cls, point: ExactPoint) -> Target:
        return cls(point.revision, None, point.generation, point.log_index, point.id_prefix)

    def within(self, history: str | None) -> Target:
        """A copy of the target that is restricted to `history`, the value of the flag --history. With None, the target
        itself. Raises ValueError."""
        if history is None:
            return self
        found = re.fullmatch(_HISTORY, history.strip().lower())
        if not found:
            raise ValueError(f"{history!r} is not a history: expected its number, as `kvorumctl backup list` shows it")
        if self.generation not in (None, int(found[1])):
            raise ValueError(f"{self} is not in history {history}")
        return self._replace(generation=int(found[1]), id_prefix=found[2] or self.id_prefix)

    def allows(self, history: History) -> bool:
        return self.generation in (None, history.generation) and f"{history.id:032x}".startswith(self.id_prefix)

    def __str__(self) -> str:
        if self.time is not None:
            text = f"the time {show_time(self.time)}"
        elif self.revision is None:
            text = "the newest state"
        elif self.generation is None:
            text = f"revision {self.revision}"
        else:
            return f"point {ExactPoint(self.generation, self.revision, self.log_index, self.id_prefix)}"
        return text if self.generation is None else f"{text} of history {history_text(self.generation, self.id_prefix)}"


def request_digest(source: str, point: str) -> str:
    """A hash that identifies a request to restore `point` of `source`, without revealing either."""
    return hashlib.sha256(f"{source}\n{point}".encode(errors="surrogateescape")).hexdigest()[:16]


def history_text(generation: int, id_prefix: str) -> str:
    return f"{generation}-{id_prefix}" if id_prefix else str(generation)


def show_time(seconds: float) -> str:
    """Format a Unix time as RFC 3339 in the local time zone, rounded down to milliseconds."""
    return datetime.fromtimestamp(seconds, UTC).astimezone().isoformat(timespec="milliseconds").replace("+00:00", "Z")
