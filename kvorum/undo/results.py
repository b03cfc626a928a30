"""The results and errors of diff and undo."""

from __future__ import annotations

from typing import Literal, NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.printable import printable

__all__ = ["Action", "Change", "Conflict", "Difference", "UndoError"]

Action = Literal["create", "update", "delete", "lease-live", "lease-ended", "too-large", "conflict"]
"""What an undo does with a key. The last four leave the key alone, and name the reason."""


class Difference(NamedTuple):
    """A key whose value or lease differs between two revisions. `old` or `new` is None where it does not exist."""

    key: bytes
    old: pb.KeyValue | None
    new: pb.KeyValue | None

    @property
    def kind(self) -> Literal["added", "changed", "deleted"]:
        """How the key differs at the later revision."""
        if self.old is None:
            return "added"
        return "deleted" if self.new is None else "changed"


class Change(NamedTuple):
    """One key of an undo's plan.

    `value` and `lease` are those at the target revision; for "delete" they are empty and the key's present lease. For
    "lease-live", `lease` is the live one. With `lease_ended`, the key does not get its lease back. `done` says that the
    change has been written.
    """

    key: bytes
    action: Action
    value: bytes
    lease: int
    lease_ended: bool
    done: bool


class UndoError(errors.Refused):
    """The undo cannot be planned or continued. The text says why."""

    code = errors.Code.FAILED_PRECONDITION


class Conflict(UndoError):
    """Somebody else has created, changed or deleted `key` since the plan was made, or since a revision that is to be
    taken back. The undo has left it alone."""

    def __init__(self, key: bytes, expected_revision: int, revision: int) -> None:
        if not revision:
            verb = "deleted"
        elif expected_revision:
            verb = "changed"
        else:
            verb = "created"
        when = f" at revision {revision}" if revision else ""
        super().__init__(f"somebody else has {verb} the key {name(key)}{when}, after the plan was made")
        self.key = key


class ChangedAgain(Conflict):
    """A later revision has changed a key that is to be taken back. This was known when the plan was made."""

    def __init__(self, key: bytes) -> None:
        UndoError.__init__(self, f"a later revision has changed the key {name(key)} again")
        self.key = key


def name(key: bytes) -> str:
    """The key in quotes and in printable form, for an error message."""
    return f'"{printable(key, 1000)}"'
