"""Makes a directory with one version of a running store, without copying its data.

A data file (a table or a blob file) never changes, and a MANIFEST only grows until the owner replaces it with a new
one. `assemble` links the data files, copies the current MANIFEST, and links the data files that have appeared since. So
all files that this MANIFEST references are there, unless the owner has created and deleted one in between. In that case
the copy fails to open, and a new one is made.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvorum._shared.filesystem import exists
from storage.engine import manifest

DATA_SUFFIXES = (".sst", ".blob")
_CONFIG = "rocksdict-config.json"
_DESCRIPTORS = Path("/proc/self/fd")


def data_files(store: Path) -> list[Path]:
    """The tables and blob files in a directory, which need not exist."""
    return [path for suffix in DATA_SUFFIXES for path in store.glob(f"*{suffix}")]


def is_writable(store: Path) -> bool:
    """Whether the store can be opened in place. rocksdict writes a file into it even for a read-only opening."""
    return os.access(store, os.W_OK)


def assemble(store: Path, copy: Path, link: Callable[[Path, Path], None] = os.link) -> list[str]:
    """Fill the empty directory `copy` with one version of `store`. Returns the names of the files in it that are not
    data files. Raises OSError."""

    def link_new_files() -> None:
        linked = set(os.listdir(copy))
        for path in data_files(store):
            if path.name not in linked:
                with suppress(FileNotFoundError):  # deleted since it was listed
                    link(path, copy / path.name)

    link_new_files()
    name = _copy_manifest(store, copy)
    (copy / "CURRENT").write_text(f"{name}\n")  # the store's own may name a later one by now
    shutil.copyfile(store / _CONFIG, copy / _CONFIG)
    link_new_files()
    return ["CURRENT", name, _CONFIG]


def _copy_manifest(store: Path, copy: Path) -> str:
    """Copy the current MANIFEST, and return its name. Tries again if the owner has replaced it meanwhile."""
    while True:
        name = manifest.current(store)
        try:
            shutil.copyfile(store / name, copy / name)
            return name
        except FileNotFoundError:
            if manifest.current(store) == name:
                raise


class PinnedCopy:
    """A copy of a store whose data files stay readable in this process, whatever the store's owner deletes.

    It is store/view.PID.N/, with symbolic links to descriptors of this process. Unlike hard links, these hold no disk
    space once the process has ended. `remove_pinned` removes the directories of a process that was killed. If the store
    cannot be written, the directory is in $TMPDIR instead.
    """

    def __init__(self, store: Path) -> None:
        self._descriptors: dict[str, int] = {}
        self.path = _new_directory(store) if is_writable(store) else _temporary_directory(store)
        try:
            assemble(store, self.path, self._pin if exists(_DESCRIPTORS) else os.link)
        except BaseException:
            self.close()
            raise

    def _pin(self, file: Path, link: Path) -> None:
        self._descriptors[file.name] = fd = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
        link.symlink_to(_DESCRIPTORS / str(fd))

    def keep_only(self, names: Collection[str]) -> None:
        for name in set(os.listdir(self.path)).difference(names):
            (self.path / name).unlink()
            if name in self._descriptors:
                os.close(self._descriptors.pop(name))

    def close(self) -> None:
        shutil.rmtree(self.path, ignore_errors=True)
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])


@contextmanager
def isolated(path: Path, fd: int) -> Iterator[Path]:
    """Provide a temporary directory that holds only the data file that is open as `fd`. The store's owner may have
    deleted that file from `path`. The directory is named like that of a PinnedCopy, so `remove_pinned` removes it after
    a crash. Without /proc, the file is copied instead of linked."""
    directory = _new_directory(path.parent)
    try:
        if exists(_DESCRIPTORS):
            (directory / path.name).symlink_to(_DESCRIPTORS / str(fd))
        else:
            with open(fd, "rb", closefd=False) as file, open(directory / path.name, "wb") as copy:
                file.seek(0)
                shutil.copyfileobj(file, copy)
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _new_directory(store: Path) -> Path:
    number = 0
    while True:
        path = store / f"view.{os.getpid()}.{number}"
        with suppress(FileExistsError):
            path.mkdir(0o700)
            return path
        number += 1


def _temporary_directory(store: Path) -> Path:
    try:
        return Path(tempfile.mkdtemp(prefix="kvorum.view-"))
    except FileNotFoundError as error:
        raise OSError(f"{store} is read-only, so set TMPDIR to a writable directory") from error


def remove_pinned(store: Path, pid: str = "*") -> None:
    """Remove the store's view.PID.N directories (see PinnedCopy): those of process `pid`, which must have ended, or by
    default those of all processes."""
    for path in store.glob(f"view.{pid}.*"):
        shutil.rmtree(path, ignore_errors=True)
