"""`kvorum export --salvage`: writes what is readable in a damaged data directory as a snapshot, and lists the rest.

storage/salvage/ builds a new store in a temporary directory beside the snapshot. The data directory is only read, and
its locks keep the node from starting meanwhile. The snapshot gets its name last, so it never exists without the list of
its losses having been printed.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import bcrypt

from cluster.apply.proposer import high_water
from cluster.cli import export
from cluster.datadir.data_dir import UnusableDataDir
from cluster.runtime.exits import Exit
from kvorum._shared.filesystem import atomic_write
from kvorum._shared.printable import printable
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.salvage import driver
from storage.salvage.losses import SESSIONS, Range, only
from storage.store_state import UnknownFormat

INCOMPLETE = 1
"""The exit code if the snapshot was written, but lacks something or is uncertain."""


def main(data_dir: str, output: str, wal_dir: str = "") -> int:
    """Salvage the data in `data_dir` into the file `output`. Returns the exit code, 0 if nothing is lost.

    An empty `wal_dir` means DATA-DIR/wal.
    """
    where = Path(data_dir)
    target = Path(output)
    wal = Path(wal_dir) if wal_dir else where / "wal"
    try:
        if obstacle := export.obstacle(where, wal, target) or export.wal_obstacle(where, wal, is_given=bool(wal_dir)):
            return export.refused(obstacle)
        if any(target.resolve().is_relative_to(kept.resolve()) for kept in (where, wal)):
            return export.refused(f"{target} is inside the node's directories, which a salvage does not change")
        with export.stopped(where), TemporaryDirectory(".salvage", f"{target.name}.", target.parent) as scratch:
            return _salvage(where / "store", wal, Path(scratch), target)
    except BlockingIOError:
        return export.refused(f"the node of {where} is running: stop it first")
    except StoreDamaged as error:
        print(f"kvorum: nothing in {where} can be salvaged: {error}", file=sys.stderr)
        return Exit.DAMAGED
    except (OSError, UnknownFormat, UnusableDataDir) as error:
        return export.refused(str(error))


def _salvage(store: Path, wal: Path, scratch: Path, target: Path) -> int:
    """Build a new store in `scratch`, print what is damaged and lost, and export that store to `target`.

    If authentication is enabled and the user root is lost, root is added again, with a random password in a file beside
    `target`. Returns the exit code.
    """
    salvage = driver.Salvage(store, wal, scratch, _high_water(wal))
    result = salvage.run()
    for reason in salvage.reasons:
        print(f"kvorum: damage: {printable(reason.encode())}", file=sys.stderr)
    with closing(RocksEngine(result.store)) as engine, ExitStack() as unless_exported:
        keyspace = Keyspace(engine)
        lines = list(_report(result))
        if driver.lacks_root(keyspace):
            path = target.with_name(f"{target.name}.root-password")
            driver.add_root(keyspace, _new_password(path))
            unless_exported.callback(path.unlink)  # it would make the next attempt fail
            lines.append(f"lost: the user root. Its new password is in {path}")
        if lines:
            print("\n".join(lines), flush=True)
        summary = export.write(keyspace, target)
        unless_exported.pop_all()
        print(f"{summary}, {result.keys} keys, authentication {'enabled' if keyspace.auth.on else 'disabled'}")
    if lines:
        print("kvorum: the snapshot is incomplete or uncertain, as listed on standard output", file=sys.stderr)
        return INCOMPLETE
    print("no key is lost")
    return 0


def _high_water(wal: Path) -> int:
    """The index of the last entry that the member is known to have applied, from the file that records it in the WAL
    directory; 0 if there is no such file."""
    with suppress(FileNotFoundError):
        return high_water.HighWater(memoryview((wal / high_water.FILE_NAME).read_bytes().ljust(64, b"\0")[:64])).index
    return 0


def _new_password(path: Path) -> bytes:
    """Write a random password to a new file that only its owner can read. Returns its hash."""
    password = secrets.token_urlsafe(24).encode()
    with atomic_write(path, replace=False) as file:
        file.write(password + b"\n")
    return bcrypt.hashpw(password, bcrypt.gensalt(10))


def _report(result: driver.Salvaged) -> Iterator[str]:
    """The lines that list what the salvaged data lacks, or what is uncertain in it."""
    losses = result.losses
    if losses.ends_early:
        yield (
            f"stale: the log after entry {result.index} is missing or damaged. Any key, lease, user or permission can "
            "have changed since, and authentication can have been enabled"
        )
    for table in sorted(losses.tables - {SESSIONS}):
        yield f"lost: some or all of the {table}"
    for key in sorted(losses.valueless):
        yield f"lost: {_named(only(key))}"
    for keys, has_exceptions in _joined(losses.unknown):
        yield f"lost: {_named(keys)}" + (", except those in the snapshot" if has_exceptions else "")
    for first, last in _runs(losses.undecided):
        yield f"undecided: {_entries(first, last)}, whose outcome depends on lost data"
    if losses.exact_until is not None:
        yield f"inexact: the revisions above {losses.exact_until}"
    for keys in losses.inexact:
        yield f"inexact: the version and create revision of {_named(keys)}"
    if losses.uncommitted:
        yield f"unconfirmed: {_entries(losses.uncommitted[0], losses.uncommitted[-1])}, which may not be committed"
    for keys in losses.unconfirmed:
        yield f"unconfirmed: {_named(keys)}"


def _joined(ranges: Iterable[Range]) -> list[tuple[Range, bool]]:
    """Merge neighbouring key ranges that have only a single key between them.

    Returns each range with a flag that says whether it was merged, and so includes keys that are not lost.
    """
    joined: list[tuple[Range, bool]] = []
    for start, end in ranges:
        if joined and start == (joined[-1][0][1] or b"") + b"\0":
            joined[-1] = (joined[-1][0][0], end), True
        else:
            joined.append(((start, end), False))
    return joined


def _runs(indexes: list[int]) -> list[tuple[int, int]]:
    """Group consecutive indexes into (first, last) pairs."""
    runs: list[tuple[int, int]] = []
    for index in indexes:
        runs.append((runs.pop()[0] if runs and runs[-1][1] == index - 1 else index, index))
    return runs


def _entries(first: int, last: int) -> str:
    return f"entry {first}" if first == last else f"entries {first} to {last}"


def _named(keys: Range) -> str:
    start, end = keys
    if keys == only(start):
        return f"key {_quoted(start)}"
    return f"keys from {_quoted(start)} " + ("on" if end is None else f"up to {_quoted(end)}")


def _quoted(key: bytes) -> str:
    return '"' + printable(key).replace('"', '\\"') + '"'
