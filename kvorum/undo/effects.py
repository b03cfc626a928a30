"""Collects the net change of each key over the revisions that an undo is to take back, the "chosen" revisions.

The changes are kept in a temporary SQLite database.
"""

from __future__ import annotations

import hashlib
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import groupby
from operator import itemgetter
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
_PUTS_WITH_DELETIONS = """
SELECT * FROM writes WHERE revision IN (SELECT revision FROM writes GROUP BY revision HAVING min(is_put) < max(is_put))
ORDER BY revision, key
"""
_ADD_MOVE = "REPLACE INTO moves VALUES (:new, coalesce((SELECT source FROM moves WHERE destination = :old), :old))"
# A move counts if its destination has ended up with the content that its source had at first.
_SELECT = """
SELECT own.*, origin.key FROM effects AS own
LEFT JOIN moves ON destination = own.key
LEFT JOIN effects AS origin ON origin.key = source AND origin.before = own.after
WHERE own.is_mixed OR own.before IS NOT own.after ORDER BY own.key
"""


type _Write = tuple[int, bytes, bool, bytes]  # a row of the table `writes`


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


def _write(event: pb.Event) -> _Write:
    is_put = event.type == pb.Event.PUT
    checksum = hashlib.sha256(content(event.kv if is_put else event.prev_kv) or b"").digest()
    return event.kv.mod_revision, event.kv.key, is_put, checksum


def _moves(writes: list[_Write]) -> list[tuple[bytes, bytes]]:
    """The moves as (source, destination) among a revision's writes, which are in key order.

    The revision is a move if it deletes a key with the same content for each put. Keys with equal contents are paired
    in their order, which a move keeps.
    """
    deleted: defaultdict[bytes, list[bytes]] = defaultdict(list)
    put: defaultdict[bytes, list[bytes]] = defaultdict(list)
    for _, key, is_put, checksum in writes:
        (put if is_put else deleted)[checksum].append(key)
    if any(len(deleted[checksum]) < len(keys) for checksum, keys in put.items()):
        return []
    return [pair for checksum, keys in put.items() for pair in zip(deleted[checksum], keys, strict=False)]


class Effects:
    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self.has_writes = False
        """Whether add() has been given any change, even a put that left the key's value and lease as they were."""
        db.execute("CREATE TABLE effects (key BLOB PRIMARY KEY, before BLOB, after BLOB, is_mixed INT)")
        db.execute("CREATE TABLE writes (revision INT, key BLOB, is_put INT, checksum BLOB)")
        db.execute("CREATE TABLE moves (destination BLOB PRIMARY KEY, source BLOB)")

    def add(self, changes: Iterable[Difference]) -> None:
        """Merge changes into the effects on their keys. A key's changes must come in revision order."""
        rows = [(key, content(old), content(new)) for key, old, new in changes]
        self.has_writes |= bool(rows)
        self._db.executemany(_ADD, ((key, before, after) for key, before, after in rows if before != after))

    def note_events(self, events: Iterable[pb.Event]) -> None:
        """Keep the events for find_moves(). They may come in any order, and a revision in several parts."""
        self._db.executemany("INSERT INTO writes VALUES (?, ?, ?, ?)", map(_write, events))

    def find_moves(self) -> None:
        """Give the effects their `source`, after the last event. A value that moves on keeps its first source."""
        for _, writes in groupby(self._db.execute(_PUTS_WITH_DELETIONS), itemgetter(0)):
            moves = _moves(list(writes))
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
