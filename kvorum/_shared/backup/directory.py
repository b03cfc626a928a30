"""An object store in a directory. An object is a file with mode 0600, and folders have mode 0700.

    write a partial file in the root ──▶ fsync ──▶ link to its name ──▶ fsync the folders ──▶ unlink the partial file

A name therefore refers only to complete and durable content, and a crash at any step leaves at most a partial file.
link() fails if the name exists, which makes create-if-absent atomic, also on NFS. A writer locks its partial file, so
clean_up() can tell it from that of a dead writer.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from kvorum._shared.backup.objects import (
    ObjectExists,
    ObjectMissing,
    Store,
    StoredObject,
    StoreError,
    StoreUnavailable,
    check_name,
    is_name,
)
from kvorum._shared.backup.streams import as_chunks, chunks_of
from kvorum._shared.filesystem import UNSUPPORTED, exists, if_supported, is_dir, sync_dir

PARTIAL_PREFIX = ".partial-kvorum-"
PARTIAL_IDLE_SECONDS = 60
"""How long a partial file is kept after its last write, even without a lock: a writer locks it only after creating it,
and locks may not reach other hosts."""
BATCH_NAMES = 1 << 15
"""How many names a listing keeps in memory from its first pass over a folder.

The file system returns names unordered, so each pass reads all of them and keeps the lowest. If the caller iterates
beyond those, the next pass keeps four times as many.
"""

_TRANSIENT = {errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.ESTALE, errno.ETIMEDOUT, errno.EMFILE, errno.ENFILE}
_PUBLISH_ATTEMPTS = 5


class DirectoryStore(Store):
    """A Store in a directory.

    `admit` is called with a number of bytes before they are written, and refuses them by raising OSError.
    """

    def __init__(self, location: str, *, create: bool = False, admit: Callable[[int], None] | None = None) -> None:
        self.location = location
        self._admit = admit
        self._root = Path(location).absolute()
        with self._errors("open"):
            if create:
                for folder in reversed([each for each in (self._root, *self._root.parents) if not exists(each)]):
                    folder.mkdir(mode=0o700, exist_ok=True)
                    _sync_folder(folder.parent)
            self._check_root()

    def put(self, name: str, data: bytes | Iterable[bytes], *, replace: bool = False, expected_bytes: int = 0) -> int:
        check_name(name)
        size = 0
        with self._errors("write", name):
            descriptor, partial = tempfile.mkstemp(prefix=PARTIAL_PREFIX, dir=self._root)
        try:
            with self._errors("write", name), if_supported():
                fcntl.flock(descriptor, fcntl.LOCK_EX)
            for chunk in as_chunks(data):  # outside _errors(): an OSError of the source is not the store's
                with self._errors("write", name):
                    if self._admit is not None:
                        self._admit(max(len(chunk), expected_bytes - size))
                    _write_all(descriptor, chunk)
                size += len(chunk)
            with self._errors("write", name):
                os.fsync(descriptor)
                published = self._publish(partial, name, replace)
                # Also if the name was taken: its writer may have crashed before this step.
                for folder in Path(name).parents:
                    with suppress(FileNotFoundError):  # the object has been deleted already
                        _sync_folder(self._root / folder)
        finally:
            with suppress(OSError):  # clean_up() removes what stays
                os.unlink(partial)
            with suppress(OSError):  # fsync has reported any write error
                os.close(descriptor)
        if not published:
            raise ObjectExists(f"{self._describe(name)} exists already")
        return size

    def get(self, name: str) -> Generator[bytes]:
        check_name(name)
        with self._errors("read", name):
            try:
                with (self._root / name).open("rb") as file:
                    yield from chunks_of(file)
            except FileNotFoundError, NotADirectoryError, IsADirectoryError:
                self._check_root()
                raise ObjectMissing(f"{self._describe(name)} does not exist") from None

    def list(self, prefix: str = "", *, after: str = "") -> Iterator[StoredObject]:
        with self._errors("list"):
            self._check_root()
            yield from self._walk("", prefix, after)

    def folders(self, parent: str) -> Iterator[str]:
        with self._errors("list"):
            self._check_root()
            yield from (parent + entry for entry in self._entries(parent, "") if entry.endswith("/"))

    def confirms(self, objects: Iterable[StoredObject]) -> bool:
        with self._errors("list"):
            self._check_root()
            return all(self._status(stored.name) == stored for stored in objects)

    def delete(self, name: str) -> None:
        check_name(name)
        path = self._root / name
        with self._errors("delete", name):
            self._check_root()
            with suppress(FileNotFoundError, NotADirectoryError):
                path.unlink()
                _sync_folder(path.parent)  # so that deletions survive a crash in the order in which they were made
        with suppress(OSError):  # at the first folder that is not empty
            for folder in Path(name).parents[:-1]:
                (self._root / folder).rmdir()

    def clean_up(self, prefixes: Sequence[str] = ("",), is_own: Callable[[str], bool] = bool) -> int:
        removed = 0
        with self._errors("clean up"):
            for path in self._root.glob(f"{PARTIAL_PREFIX}*"):
                # Skip a file that has gone, that is locked, or that belongs to another user.
                with suppress(FileNotFoundError, BlockingIOError, PermissionError), path.open("r+b") as file:
                    if time.time() - os.fstat(file.fileno()).st_mtime < PARTIAL_IDLE_SECONDS:
                        continue
                    with if_supported():
                        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    path.unlink()
                    removed += 1
        return removed

    def close(self) -> None:
        """Do nothing, because this store holds nothing open."""

    def _publish(self, partial: str, name: str, replace: bool) -> bool:
        """Give the partial file its name. False if the name is taken."""
        for _ in range(_PUBLISH_ATTEMPTS - 1):
            with suppress(FileNotFoundError):  # delete() in another process has removed the empty folder
                return self._link(partial, name, replace)
        return self._link(partial, name, replace)

    def _link(self, partial: str, name: str, replace: bool) -> bool:
        """Create the folders of `name`, and give the partial file that name. Returns False if the name is taken and
        `replace` is false. Without hard links, it falls back to a check and a rename, which is not atomic."""
        for folder in reversed(Path(name).parents[:-1]):
            (self._root / folder).mkdir(mode=0o700, exist_ok=True)
        path = self._root / name
        if not replace:
            try:
                with if_supported():
                    os.link(partial, path)
                    return True
            except FileExistsError:
                return False
            # This is reached only on a file system without hard links.
            if exists(path):
                return False
        os.replace(partial, path)
        return True

    def _walk(self, folder: str, prefix: str, after: str) -> Iterator[StoredObject]:
        """Yield the objects below `folder` whose names start with `prefix` and follow `after`, ordered by name.

        `folder` is empty or ends with a slash. Subfolders are sorted with their trailing slash, so that a depth-first
        walk yields the full names in order.
        """
        start = after.removeprefix(folder).partition("/")[0] if after.startswith(folder) else ""
        for entry in self._entries(folder, start):
            name = folder + entry
            if name.endswith("/"):
                # Enter a subfolder only if it can have names with the prefix, and names that follow `after`.
                if (name.startswith(prefix) or prefix.startswith(name)) and (name > after or after.startswith(name)):
                    yield from self._walk(name, prefix, after)
            elif name.startswith(prefix) and name > after and (stored := self._status(name)):
                yield stored

    def _status(self, name: str) -> StoredObject | None:
        try:
            status = os.stat(f"{self._root}/{name}")
        except FileNotFoundError:
            return None
        return StoredObject(name, status.st_size, status.st_mtime)

    def _entries(self, folder: str, start: str) -> Iterator[str]:
        """Yield the names in a folder that are not below `start`, in order. A subfolder's name ends with a slash."""
        count = BATCH_NAMES
        while True:
            try:
                batch = _first_entries(self._root / folder, start, count)
            except FileNotFoundError, NotADirectoryError:
                self._check_root()
                return
            yield from (entry for entry in batch if is_name(entry.removesuffix("/")))
            if len(batch) < count:
                return
            # Continue with the lowest possible name after this batch (see BATCH_NAMES).
            start = batch[-1] + "\0"
            count = 4 * count

    def _check_root(self) -> None:
        """Raise StoreError if the root is missing, as on an unmounted disk. That must not pass for an empty archive."""
        if not is_dir(self._root):
            problem = "is not a directory" if exists(self._root) else "does not exist"
            raise StoreError(f"the archive {self.location} {problem}")

    def _describe(self, name: str) -> str:
        return os.path.join(self.location, name) if name else self.location

    @contextmanager
    def _errors(self, action: str, name: str = "") -> Iterator[None]:
        try:
            yield
        except OSError as error:
            kind = StoreUnavailable if error.errno in _TRANSIENT else StoreError
            raise kind(f"cannot {action} {self._describe(name)}: {error.strerror or error}") from error


def _first_entries(folder: Path, start: str, count: int) -> list[str]:
    """The lowest `count` names in the folder that are not below `start`, in order. A subfolder's name ends with a
    slash. Most entries of a large folder cost only a comparison."""
    found: list[str] = []
    end = chr(sys.maxunicode)
    lowest = re.split(r"[^0-9A-Za-z]", start)[0]  # the key "a/" follows "a.b", although the name "a" does not
    with os.scandir(folder) as entries:
        for entry in entries:
            if not lowest <= entry.name < end:
                continue
            key = entry.name + "/" if entry.is_dir() else entry.name
            if key >= start:
                found.append(key)
                # Trim the list now and then, to bound its memory. Names from `end` on can then be skipped.
                if len(found) > count + count // 4:
                    found.sort()
                    del found[count:]
                    end = found[-1]
    return sorted(found)[:count]


def _write_all(descriptor: int, chunk: bytes) -> None:
    rest = memoryview(chunk)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def _sync_folder(folder: Path) -> None:
    try:
        sync_dir(folder)
    except OSError as error:
        if error.filename or error.errno not in UNSUPPORTED:  # only an error of open() has a file name
            raise
