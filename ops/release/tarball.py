"""Writes tar files that depend only on the names and contents of the files, and on $SOURCE_DATE_EPOCH."""

from __future__ import annotations

import gzip
import os
import tarfile
from collections.abc import Collection
from pathlib import Path


def write(directory: Path, target: Path, top: str = "", shared: Collection[str] = ()) -> None:
    """Pack the content of `directory` below the folder `top`. Everyone may write to the directories `shared`.

    Shallow files come first, so that a reader finds release.json at once. A `target` in .gz is compressed.
    """
    paths = sorted(directory.rglob("*"), key=lambda path: (path.parent != directory, path))
    if top:
        paths.insert(0, directory)
    draft = target.with_name(f".{target.name}.new")
    with draft.open("wb") as file:
        stream = gzip.GzipFile("", "wb", 6, file, mtime=0) if target.suffix == ".gz" else file
        with stream, tarfile.open(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT) as tar:
            for path in paths:
                _add(tar, path, Path(top, path.relative_to(directory)).as_posix(), shared)
    draft.replace(target)


def _add(tar: tarfile.TarFile, path: Path, name: str, shared: Collection[str]) -> None:
    entry = tarfile.TarInfo(name)
    entry.mtime = int(os.environ["SOURCE_DATE_EPOCH"])
    if path.is_symlink():
        entry.type, entry.mode, entry.linkname = tarfile.SYMTYPE, 0o777, os.readlink(path)
        tar.addfile(entry)
    elif path.is_dir():
        entry.type, entry.mode = tarfile.DIRTYPE, 0o1777 if name in shared else 0o755
        tar.addfile(entry)
    else:
        entry.size, entry.mode = path.stat().st_size, 0o755 if path.stat().st_mode & 0o100 else 0o644
        with path.open("rb") as file:
            tar.addfile(entry, file)
