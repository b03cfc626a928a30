"""The plan of an undo and its progress, in an SQLite file that one process at a time can open.

The file has the values to write, and a row for every key that the plan lists or *guards*, that is, checks for changes
by other clients. Applying it therefore needs neither the cluster's history nor a backup. Every method that writes is
atomic, and durable unless it says otherwise.
"""

from __future__ import annotations

import heapq
import json
import os
import sqlite3
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from kvorum.undo.results import UndoError

APPLICATION_ID = 0x6B76_756E
FORMAT = 1
WRITES = ("create", "update", "delete")
UNCHANGED = "unchanged"
UNWRITTEN = f"NOT done AND action IN {WRITES}"
WRITTEN = f"done AND action IN {WRITES}"
"""The SQL condition for the rows that have been written.

If the key is later found changed or expired, its row stays `done` but gets another action, and no longer matches.
"""
UNKNOWN_REVISION = 1
"""The value of Row.done for a row that was written at an unknown revision.

No write has this revision. Releases up to 0.6.0 mark every written row with it.
"""
_STAGE_IDS = 1 << 40
"""The number of row IDs in each stage of a plan (see Row.staged)."""
_PAGE_ROWS = 130
"""How many rows one query reads.

Each transaction of an undo is built from a new query, so this is just above its default limit of 128 operations.
"""

_MOVES = "CREATE TABLE IF NOT EXISTS moves (source BLOB PRIMARY KEY, destination_id INT)"
"""The moves that the plan takes back. Releases up to 0.8.0 neither create nor read this table."""

_SCHEMA = f"""
BEGIN;
PRAGMA application_id = {APPLICATION_ID};
PRAGMA user_version = {FORMAT};
CREATE TABLE head (json TEXT);
CREATE TABLE keys (id INTEGER PRIMARY KEY, key BLOB, action TEXT, mod_revision INT, lease INT, lease_ended INT,
                   request_bytes INT, stored_bytes INT, done INT);
CREATE TABLE contents (id INTEGER PRIMARY KEY, value BLOB);
{_MOVES};
COMMIT;
"""


@dataclass(frozen=True)
class Head:
    """The facts about a plan as a whole, and its progress. The file stores them as JSON."""

    cluster_id: int
    prefix: str  # Target.encode()
    revision: int  # the target revision
    base_revision: int  # the state that the plan was made from
    detach: bool
    source: str  # the backup that was read, if any
    verified: bool  # False if nothing shows that the backup belongs to this cluster
    started: bool = False
    pending: tuple[int, int, int] | None = None
    """The transaction whose outcome is unknown, if any: the IDs of its first and last row, and a revision before it."""
    last_revision: int = 0  # the revision of the plan's newest transaction
    overwrite_live: bool | None = None
    """Whether keys of live leases are written. None in a file of release 0.2.0, which wrote them like any others."""


class Row(NamedTuple):
    """One key of a plan."""

    id: int  # the order of the writes; within a stage, it ascends with the key
    key: bytes
    action: str  # an Action, or UNCHANGED
    mod_revision: int  # the key's mod revision unless somebody else writes it; 0 if it does not exist
    lease: int
    lease_ended: bool
    request_bytes: int  # the bytes that its write adds to a transaction
    stored_bytes: int  # the size of the key and the value that the write replaces
    done: int = 0  # the revision that has written it, or UNKNOWN_REVISION

    @property
    def attached(self) -> int:
        """The lease that the write gives the key."""
        return 0 if self.lease_ended or self.action == "delete" else self.lease

    def staged(self) -> Row:
        """The row with an ID in the stage of its action: creations are written first, then updates, then deletions."""
        stage = WRITES.index(self.action) if self.action in WRITES else 0
        return self._replace(id=stage * _STAGE_IDS + self.id)


class InUse(UndoError):
    """Another plan has the state file open."""


def refuse_foreign(path: str) -> None:
    """Raise UndoError if the file or symbolic link at `path` belongs to another user. Root is no exception."""
    with suppress(FileNotFoundError):
        if os.lstat(path).st_uid != os.geteuid():
            raise UndoError(f"cannot use the state file {path}: it belongs to another user. Name another file")


def _create(path: str) -> os.stat_result:
    """Create the file for its owner alone, unless it exists, and return its status. Its journal gets the same mode.

    An existing file is not opened here, because closing it would release the locks that this process has on it.
    """
    refuse_foreign(f"{path}-journal")
    try:
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600))
    except FileExistsError:
        refuse_foreign(path)
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):  # a finished undo would remove a device or a pipe
        raise UndoError(f"cannot use the state file {path}: it is not a regular file")
    if not status.st_size:
        _make_private(path)
    return status


def _make_private(path: str) -> None:
    """Restrict a state file and its journal to their owner, because values may be secret."""
    for name in (path, f"{path}-journal"):
        if os.path.exists(name) and os.stat(name).st_mode & 0o077:
            os.chmod(name, 0o600)


class PlanFile:
    """A plan's head, rows and values in an SQLite file. Without a `path`, the file is temporary.

    `head` is None until the plan is complete.

    Raises:
      UndoError: the file is in use, is no plan, belongs to another user, or cannot be read or written.
    """

    def __init__(self, path: str | os.PathLike[str] | None) -> None:
        self.path = "" if path is None else os.path.realpath(path)
        self.head: Head | None = None
        self._saved_head: Head | None = None  # without the changes of record()
        with self._errors():
            found = None
            if path is not None:
                refuse_foreign(os.fspath(path))
                found = _create(self.path)
            self._db = sqlite3.connect(self.path, timeout=0, check_same_thread=False)
            try:
                self._db.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT;")  # until close()
                if found and not os.path.samestat(found, os.stat(self.path)):
                    raise InUse(f"cannot use the state file {self.path}: another undo has just replaced it")
                self._load()
                if found:
                    _make_private(self.path)  # only after _load() has shown that the file is a plan
            except BaseException:
                self._db.close()
                raise

    def _load(self) -> None:
        """Create the tables if the file is new, and read the head if there is one."""
        db = self._db
        kind = [db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("application_id", "user_version")]
        if kind == [0, 0] and not db.execute("SELECT 1 FROM sqlite_master").fetchall():
            db.executescript(_SCHEMA)
        elif kind != [APPLICATION_ID, FORMAT]:
            raise UndoError(f"{self.path} is not an undo's state file of this release")
        db.execute(_MOVES)
        for (text,) in db.execute("SELECT json FROM head").fetchall():
            self.head = self._saved_head = Head(**json.loads(text))

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            problem = f"cannot use the state file {self.path or 'in $TMPDIR'}"
            if getattr(error, "sqlite_errorname", "") == "SQLITE_BUSY":
                raise InUse(f"{problem}: another undo is using it, or an import") from error
            raise UndoError(f"{problem}: {error}") from error

    def _query(self, sql: str, *arguments: object) -> list[Any]:
        with self._errors():
            return self._db.execute(sql, arguments).fetchall()

    def clear(self) -> None:
        """Empty the file for a new plan."""
        with self._errors(), self._db:
            for table in ("head", "keys", "contents", "moves"):
                self._db.execute(f"DELETE FROM {table}")
        self.head = None
        self._saved_head = None

    def add(self, rows: Iterable[Row], values: Iterable[tuple[int, bytes]]) -> None:
        """Add rows and their values to an incomplete plan. save() makes them durable."""
        with self._errors():
            self._db.executemany("INSERT INTO keys VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)
            self._db.executemany("INSERT INTO contents VALUES (?, ?)", values)

    def add_moves(self, moves: Iterable[tuple[bytes, int]]) -> None:
        """Add the moves that an incomplete plan takes back: each source's key, and the ID of its destination's row.

        If a source is skipped, now or later, its destination is left unchanged, because only that has the moved value.
        """
        with self._errors():
            self._db.executemany("REPLACE INTO moves VALUES (?, ?)", moves)

    def keep_destinations(self, rows: Iterable[Row]) -> None:
        """Leave the destinations of the skipped ones among these rows unchanged. save() makes that durable.

        Such a destination can be the source of another move, whose destination then stays too.
        """
        sql = f"SELECT id, key FROM moves JOIN keys ON id = destination_id WHERE source = ? AND {UNWRITTEN}"
        for row in rows:
            source = row.key
            while row.action not in WRITES and (found := self._query(sql, source)):
                id, source = found[0]
                self._query("UPDATE keys SET action = ? WHERE id = ?", UNCHANGED, id)

    def save(self, head: Head, rows: Iterable[Row] = ()) -> None:
        """Replace the head and these rows, and commit them together with any earlier add() or record().

        A failure rolls those back too.
        """
        rows = list(rows)
        self.head = self._saved_head  # the head that matches the file if the commit fails
        with self._errors(), self._db:
            self._db.execute("REPLACE INTO head (rowid, json) VALUES (1, ?)", (json.dumps(vars(head)),))
            self._db.executemany("REPLACE INTO keys VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)
            self.keep_destinations(rows)
        self.head = head
        self._saved_head = head

    def update(self, rows: Iterable[Row] = (), **fields: Any) -> None:
        """Replace these rows and these fields of the head."""
        assert self.head is not None
        self.save(replace(self.head, **fields), rows)

    def record(self, first: int, last: int, revision: int, *, is_own: bool = True) -> None:
        """Record that the pending transaction has written the unwritten rows with the IDs `first` to `last`.

        The next save() makes that durable. Until then a crash leaves the transaction pending, like a crash just before
        this call. `is_own=False` means that the keys are as planned at `revision`, but another client may have made
        that revision. The rows are then marked as done at UNKNOWN_REVISION.
        """
        assert self.head is not None
        self._query(
            "UPDATE keys SET done = ?, mod_revision = CASE action WHEN 'delete' THEN 0 ELSE ? END "
            f"WHERE id BETWEEN ? AND ? AND {UNWRITTEN}",
            revision if is_own else UNKNOWN_REVISION,
            revision,
            first,
            last,
        )
        self.head = replace(self.head, pending=None, last_revision=revision)

    def rows(self, condition: str = "1", after: int = 0) -> Iterator[Row]:
        """The rows that meet an SQL condition, in ID order. The file may be changed during the iteration."""
        sql = f"SELECT * FROM keys WHERE id > ? AND {condition} ORDER BY id LIMIT {_PAGE_ROWS}"
        while page := self._query(sql, after):
            yield from map(Row._make, page)
            after = page[-1][0]

    def rows_by_key(self, condition: str) -> Iterator[Row]:
        """The rows that meet an SQL condition, in key order."""
        starts = range(0, len(WRITES) * _STAGE_IDS, _STAGE_IDS)
        stages = (self.rows(f"({condition}) AND id < {start + _STAGE_IDS}", start) for start in starts)
        return heapq.merge(*stages, key=lambda row: row.key)

    def unwritten(self, after: int = 0) -> Iterator[Row]:
        return self.rows(UNWRITTEN, after)

    def last_unwritten(self) -> int:
        return self._query(f"SELECT max(id) FROM keys WHERE {UNWRITTEN}")[0][0] or 0

    def written_revisions(self) -> list[int]:
        """The revisions that are known to have written the plan's rows, in order.

        Files of releases up to 0.6.0 have no revision in `done`. For a put, the row's mod revision supplies it.
        """
        sql = "SELECT DISTINCT max(done, mod_revision) AS revision FROM keys WHERE done AND revision > ? ORDER BY 1"
        return [revision for (revision,) in self._query(sql, UNKNOWN_REVISION)]

    def leases(self) -> set[int]:
        """The leases of the unwritten keys."""
        return {lease for (lease,) in self._query(f"SELECT DISTINCT lease FROM keys WHERE lease AND {UNWRITTEN}")}

    def value(self, row: Row) -> bytes:
        found = self._query("SELECT value FROM contents WHERE id = ?", row.id)
        return found[0][0] if found else b""

    def values(self, rows: list[Row]) -> list[bytes]:
        """The value to write for each of these rows, read in one query."""
        ids = ", ".join(str(row.id) for row in rows)
        by_id = dict(self._query(f"SELECT id, value FROM contents WHERE id IN ({ids})"))
        return [by_id.get(row.id, b"") for row in rows]

    def counts(self) -> dict[str, int]:
        return dict(self._query("SELECT action, count(*) FROM keys WHERE action != ? GROUP BY action", UNCHANGED))

    def count(self, condition: str) -> int:
        number: int = self._query(f"SELECT count(*) FROM keys WHERE {condition}")[0][0]
        return number

    def close(self, *, remove: bool) -> None:
        """Close the file. With `remove`, delete it and its journal. Otherwise, first commit an unsaved record().

        Both are deleted while the lock is held, so that they cannot be the files of the next undo. After the rollback
        the journal is not needed, so a crash between the two leaves a whole plan.
        """
        try:
            if remove and self.path:
                with self._errors():
                    self._db.rollback()
                    self._db.execute("PRAGMA journal_mode = OFF")  # or closing would delete the journal by its name
                    with suppress(FileNotFoundError):
                        os.unlink(f"{self.path}-journal")
                    os.unlink(self.path)
            elif self.path and self.head is not None and self._db.in_transaction:
                self.update()
        finally:
            self._db.close()
