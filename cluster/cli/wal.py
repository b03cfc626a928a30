"""`kvorum wal verify` and `kvorum wal dump`: read a WAL without changing it.

    verify    one line for each file, and one for each corruption; exits with code 65 (Exit.DAMAGED) if there is any
    dump      one line for each record, in the order in which they were written; then the damage, as verify does

Both accept the WAL directory, or the data directory that contains it. docs/internals/formats.md explains the fields.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

from cluster.datadir import files, wrong_path
from cluster.runtime.exits import Exit
from kvorum._shared.cli import progress
from kvorum._shared.filesystem import is_dir
from native.segments import Dumped, other_format
from storage import formats
from storage.log import wal
from storage.migrations import detection

PRINTED_BYTES = 256
"""Maximum number of bytes of an entry's data that are printed."""


def main(act: str, directory: str) -> int:
    """Verify or dump (`act`) the log in `directory`. Returns the exit code."""
    path = Path(directory)
    if files.has_member(path) and is_dir(path / "wal"):
        path /= "wal"
    if obstacle := format_obstacle(Path(directory), path):
        print(f"kvorum: {obstacle}", file=sys.stderr)
        return Exit.USAGE
    sound = True
    is_empty = True
    try:
        lines = _verify(path) if act == "verify" else _dump(path)
        with progress.task("Verifying the log") if act == "verify" else nullcontext():
            for line, ok in lines:
                print(line)
                sound = sound and ok
                is_empty = False
    except BrokenPipeError:
        raise
    except OSError as error:
        print(f"kvorum: {error}", file=sys.stderr)
        return Exit.USAGE
    if is_empty:
        print(f"kvorum: {path} contains no log", file=sys.stderr)
        if mistake := wrong_path.explain(directory):
            print(f"kvorum: {mistake}", file=sys.stderr)
        return Exit.USAGE
    return 0 if sound else Exit.DAMAGED


def format_obstacle(data_dir: Path, wal_dir: Path) -> str:
    """Why an offline command cannot read this data in its present format, and what to do. "" if it can try."""
    try:
        if detection.is_interrupted(data_dir):
            return f"the migration of {data_dir} was interrupted: start the node, which finishes it, and stop it again"
        wal_format = other_format(wal_dir)
    except OSError as error:
        return str(error)
    if wal_format is None:
        return ""
    text = formats.mismatch(f"the WAL in {wal_dir}", wal_format, formats.WAL)
    if wal_format > formats.WAL:
        return text
    return f"{text}. Start the node once and repeat this command, or run the command of the older version"


def _verify(directory: Path) -> Iterator[tuple[str, bool]]:
    for finding in wal.verify(directory):
        yield f"{finding.file}:{finding.offset}: {'ok' if finding.ok else 'DAMAGED'}: {finding.text}", finding.ok


def _dump(directory: Path) -> Iterator[tuple[str, bool]]:
    for record in wal.dump(directory):
        yield _line(record), True
    yield from ((line, ok) for line, ok in _verify(directory) if not ok)


def _line(record: Dumped) -> str:
    fields = " ".join(f"{name.replace(' ', '-')}={value}" for name, value in record.fields.items())
    more = "..." if len(record.data) > PRINTED_BYTES else ""
    data = f" {len(record.data)} bytes {record.data[:PRINTED_BYTES]!r}{more}" if record.data else ""
    return f"{record.file}:{record.offset}: {record.type} {fields}{data}"
