"""Collects the net change of each key over the revisions that an undo is to take back, the "chosen" revisions.

The changes are kept in a temporary SQLite database.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum.undo.results import Difference, UndoError

# Merges a change into its key's row. `excluded` is the new change, and the plain columns are the effect so far.
_ADD = """
INSERT INTO effects VALUES (?, ?, ?, 0)
ON CONFLICT (key) DO UPDATE SET
    is_mixed = is_mixed OR (after IS NOT excluded.before AND before IS NOT excluded.before),
    after = excluded.after
"""
_ADD_MOVE = "REPLACE INTO moves VALUES (:new, coalesce((SELECT source FROM moves WHERE destination = :old), :old))"
# A move counts if its destination has ended up with the content that its source had at first.
_SELECT = """
SELECT own.*, origin.key FROM effects AS own
LEFT JOIN moves ON destination = own.key
LEFT JOIN effects AS origin ON origin.key = source AND origin.before = own.after
WHERE own.is_mixed OR own.before IS NOT own.after ORDER BY own.key
"""


class Effect(NamedTuple):
    """The net change that the chosen revisions have made to one key.

    `before` and `after` are the key's content() before their first change and after their last, or None where the key
    does not exist. `is_mixed` is set if, between two of their changes, a revision that is not chosen has given the key
    a content other than `before`. `source` is the key from which they have moved `after` here, if that is known.
    """

    key: bytes
    before: bytes | None
    after: bytes | None
    is_mixed: bool
    source: bytes | None


def content(kv: pb.KeyValue | None) -> bytes | None:
    """A serialized KeyValue with only the value and the lease."""
    return None if kv is None else pb.KeyValue(value=kv.value, lease=kv.lease).SerializeToString()


class Effects:
    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self.has_writes = False
        """Whether add() has been given any change, even a put that left the key's value and lease as they were."""
        db.execute("CREATE TABLE effects (key BLOB PRIMARY KEY, before BLOB, after BLOB, is_mixed INT)")
        db.execute("CREATE TABLE moves (destination BLOB PRIMARY KEY, source BLOB)")

    def add(self, changes: Iterable[Difference]) -> None:
        """Merge changes into the effects on their keys. A key's changes must come in revision order."""
        rows = [(key, content(old), content(new)) for key, old, new in changes]
        self.has_writes |= bool(rows)
        self._db.executemany(_ADD, ((key, before, after) for key, before, after in rows if before != after))

    def add_moves(self, moves: Iterable[tuple[bytes, bytes]]) -> None:
        """Record moves as (source, destination), in revision order. A value that moves on keeps its first source."""
        self._db.executemany(_ADD_MOVE, ({"old": source, "new": destination} for source, destination in moves))

    def __iter__(self) -> Iterator[Effect]:
        """The effects in key order, without the keys whose changes cancel each other."""
        return map(Effect._make, self._db.execute(_SELECT))


@contextmanager
def temporary() -> Iterator[Effects]:
    try:
        with closing(sqlite3.connect("", check_same_thread=False)) as db:
            yield Effects(db)
    except sqlite3.OperationalError as error:
        raise UndoError(f"cannot keep the keys in a temporary file (set TMPDIR to move it): {error}") from error
