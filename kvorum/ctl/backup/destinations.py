"""Where `snapshot save` writes: a file or standard output. A URL is refused, with the command that was meant."""

from __future__ import annotations

import re
import select
import sys
from typing import BinaryIO, Protocol

from kvorum._shared.backup.store import is_bucket
from kvorum._shared.cli import progress
from kvorum.ctl.base import advice
from kvorum.ctl.base.errors import Exit, Failure

_URL = re.compile(r"([A-Za-z][A-Za-z0-9+.-]+)://")
_UPLOADERS = {"s3": "aws s3 cp -", "gs": "gcloud storage cp -"}


class Destination(Protocol):
    def write(self, chunk: bytes, *, is_last: bool) -> None:
        """Add a chunk of the snapshot. The last one is the verified checksum. Raises OSError."""

    def rewind(self) -> bool:
        """Discard all chunks so that another snapshot can follow, and return whether that was possible."""


class File:
    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def write(self, chunk: bytes, *, is_last: bool) -> None:
        self._file.write(chunk)

    def rewind(self) -> bool:
        self._file.seek(0)
        self._file.truncate()
        return True


class StandardOutput:
    """Writes a snapshot to standard output. The constructor raises Failure if that is a terminal, or gets messages too.

    It stays one chunk behind until the last. So the output of a failed download ends inside the database, and no
    program takes it for a whole database that merely has no checksum.
    """

    def __init__(self) -> None:
        if sys.stdout.isatty():
            raise Failure(Exit.BAD_ARGS, "a snapshot is not written to a terminal: redirect it, or name a file")
        if progress.errors_join_output():
            raise Failure(
                Exit.BAD_ARGS,
                "messages would damage the snapshot, because standard error leads to the same place, as with 2>&1 or "
                "nohup. Redirect it with 2>FILE",
            )
        self._output = getattr(sys.stdout.buffer, "raw", sys.stdout.buffer)  # unbuffered, so that errors show at once
        self._withheld = b""
        self.written_bytes = 0

    def write(self, chunk: bytes, *, is_last: bool) -> None:
        self._write_withheld()
        self._withheld = chunk
        if is_last:
            self._write_withheld()

    def rewind(self) -> bool:
        self._withheld = b""
        return not self.written_bytes

    def _write_withheld(self) -> None:
        while self._withheld:
            count = self._output.write(self._withheld)
            if count is None:  # the caller has made the descriptor non-blocking, and the pipe is full
                select.select([], [self._output], [])
            else:
                self._withheld = self._withheld[count:]
                self.written_bytes += count


def refuse_url(location: str, command: str) -> None:
    """Raise Failure if `location` is a URL, which `snapshot COMMAND` would take for a relative path."""
    found = _URL.match(location)
    if not found:
        return
    scheme = found[1].lower()
    problem = f"snapshot {command} needs a local path, not a URL"
    if scheme == "file":
        raise Failure(Exit.BAD_ARGS, f"{problem}: leave out file://")
    # Other URLs are not repeated, because they can contain credentials.
    is_shown = scheme in _UPLOADERS and not re.search("[@?]", location)
    url = advice.quoted(location) if is_shown else f"{scheme}://..."
    if command == "status":
        lines = [f"{problem}: download the file first"]
        if is_bucket(location):
            lines += ["To list the archive of a continuous backup:", f"  {advice.command('backup', 'list')} {url}"]
    else:
        uploader = f"{_UPLOADERS[scheme]} {url}" if scheme in _UPLOADERS else "PROGRAM"
        lines = [
            f"{problem}. To upload one snapshot, pipe it into a program that reads standard input:",
            f"  set -o pipefail; {advice.command('snapshot', 'save', '-')} | {uploader}",
        ]
        if is_bucket(location):
            lines += ["To keep a continuous backup in the bucket:", f"  {advice.command('backup', 'run')} {url}"]
    raise Failure(Exit.BAD_ARGS, "\n".join(lines))
