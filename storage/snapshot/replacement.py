"""Replaces this member's store by a copy of another member's.

    stream ──▶ store.next/ ──complete, opened, synced──▶ store.ready/ ──the log begins there──▶ store/

`Incoming` writes the stream of storage/snapshot/checkpoint.py to disk. A file counts as received when its checksum
matches and it is synced; it is then named NAME.TAG. So an interrupted transfer resumes with the files that are missing.
The *tag* identifies a data file's content (storage/snapshot/tags.py), and NAME.TAG is its *label*. Files that this
member's own store has in common with the source are linked, not sent. store.ready appears by one rename, after RocksDB
has opened the copy and everything is synced. Its file CONTENTS records its applied index.

`install` puts it in place of the store. The log must begin at that entry by then, durably: the store must never be
ahead of the log. There are two renames, each durable before the next. After a crash between any two steps there is

    store, store.ready      the old store; apply offers the new one, and raft has it installed
    store.old, store.ready  neither: `recover` finishes the replacement
    store.old, store        the new store; `recover` removes the old one

A store/ that is a link or a mount point is not renamed, and has these directories inside
(storage/snapshot/store_dir.py).

Call `recover` before each opening of the store. No process may have the store open during `install`.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import json
import os
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from kvorum._shared.filesystem import exists, free_bytes, sync_dir
from storage.engine.copies import DATA_SUFFIXES, data_files
from storage.failpoint import hit
from storage.sizes.disk import remedy
from storage.sizes.measuring import disk_sizes
from storage.snapshot import store_dir
from storage.snapshot.checkpoint import CHECKSUM_BYTES, LENGTH, READ_BYTES, File, inspect, remove_copies
from storage.snapshot.store_dir import auxiliary, sync
from storage.snapshot.tags import Tags, record_origins
from storage.state.membership import Contents

PLAN_BYTES_MAX = 16 << 20
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]*(\.sst|\.blob|\.json)?")
_LABEL = re.compile(r".+\.(sst|blob)\.[0-9a-f]+")
_HEX = frozenset("0123456789abcdef")
SYNC_BYTES = 8 << 20
"""How many bytes of an incoming file are written between two syncs, so that no WAL sync waits behind a whole file."""


class Rejected(Exception):
    """The stream is not what a checkpoint sends, or its content is damaged."""


class Incoming:
    """Receives a snapshot that will replace `store`. With `is_damaged`, none of the files of `store` is reused."""

    def __init__(self, store: Path, *, is_damaged: bool = False) -> None:
        self._store = store
        self._next = auxiliary(store, "next")
        self._next.mkdir(0o700, exist_ok=True)
        for path in self._next.iterdir():
            # Keep the complete data files of an earlier transfer, unless they are links to those of a damaged store.
            if not _LABEL.fullmatch(path.name) or (is_damaged and _is_same_file(path, store / path.stem)):
                path.unlink()
        if not is_damaged:
            _link_labeled(store, self._next)

    @property
    def have(self) -> list[str]:
        """The names (NAME.TAG) of the complete data files in store.next, which the sender need not send."""
        return sorted(path.name for path in self._next.iterdir())

    def receive(self, read: Callable[[int], bytes], received: Callable[[int, int], None]) -> Contents:
        """Receive a stream. When this returns, the snapshot is durable in store.ready.

        Args:
          read: returns the next bytes of the stream, at least one and at most the requested number.
          received: called with the bytes received so far and the total.
        Raises:
          Rejected: the stream is invalid. The files before the invalid one are kept.
          OSError: the disk is full, or fails; or what `read` raises.
        """
        (length,) = LENGTH.unpack(_exactly(read, LENGTH.size))
        if length > PLAN_BYTES_MAX:
            raise Rejected(f"the plan is too large: {length} bytes")
        text = _exactly(read, length)
        plan = _plan(text, set(self.have))
        self._make_room(plan)
        whole = hashlib.sha256(text)
        done = sum(file.size for file in plan if not file.follows)
        total = sum(file.size for file in plan)
        received(done, total)
        for file in plan:
            if not file.follows:
                continue
            for size in self._receive_file(file, read, whole.update):
                done += size
                received(done, total)
            hit("replacement.file")
        if _exactly(read, CHECKSUM_BYTES) != whole.digest():
            raise Rejected("the checksum of the whole stream is wrong")
        return self._finish(plan)

    def _make_room(self, plan: list[File]) -> None:
        """Ensure that the disk has space for the files that the stream's `plan` lists, or raise OSError.

        Files of earlier transfers that are not in the plan are deleted only if space is short, because a later transfer
        from their sender could reuse them.
        """
        wanted = sum(file.size for file in plan if file.follows)
        needed = wanted + disk_sizes(self._next).transfer_free_bytes
        if free_bytes(self._next) < needed:
            self._remove_all_but({file.label for file in plan})
        lacking = needed - free_bytes(self._next)
        if lacking > 0:
            raise OSError(errno.ENOSPC, f"the disk has too little space for the snapshot: {remedy(lacking)}")

    def _remove_all_but(self, names: set[str]) -> None:
        for path in self._next.iterdir():
            if path.name not in names:
                path.unlink()

    def _receive_file(
        self, file: File, read: Callable[[int], bytes], account: Callable[[bytes], None]
    ) -> Iterator[int]:
        """Receive one file, sync it, and verify its checksum, which is then passed to `account`. Yields the size of
        each piece that was written."""
        final = self._next / (file.label if file.tag else file.name)
        part = final.with_name(f"{final.name}.part")
        checksum = hashlib.sha256()
        left = file.size
        unsynced = 0
        with open(part, "wb") as out:
            while left:
                piece = read(min(READ_BYTES, left))
                checksum.update(piece)
                out.write(piece)
                out.flush()
                left -= len(piece)
                unsynced += len(piece)
                if unsynced >= SYNC_BYTES:
                    os.fdatasync(out.fileno())
                    unsynced = 0
                yield len(piece)
            os.fsync(out.fileno())
        if _exactly(read, CHECKSUM_BYTES) != checksum.digest():
            part.unlink()
            raise Rejected(f"the checksum of {file.name} is wrong")
        account(checksum.digest())
        part.rename(final)

    def _finish(self, plan: list[File]) -> Contents:
        """Check that the received files open as a store, sync them, and rename store.next to store.ready."""
        for file in plan:
            if file.tag:  # the label stays until the store has opened, so that the next attempt finds the file
                os.link(self._next / file.label, self._next / file.name)
        hit("replacement.complete")
        contents, _ = inspect(self._next)
        self._remove_all_but({file.name for file in plan})
        record_origins(self._next, {file.name: file.tag for file in plan})
        (self._next / "CONTENTS").write_text(json.dumps([*contents[:2], contents.membership.hex()]))
        for path in self._next.iterdir():
            sync(path)
        sync_dir(self._next)
        ready = auxiliary(self._store, "ready")
        shutil.rmtree(ready, ignore_errors=True)
        self._next.rename(ready)
        sync_dir(ready.parent)
        hit("replacement.ready")
        return contents


def _link_labeled(source: Path, target: Path) -> None:
    """Hard-link the data files of the store in `source` into `target`, each under the name NAME.TAG."""
    tags = Tags(source)
    for path in data_files(source):
        # A file can be linked already, or be deleted by its owner.
        with contextlib.suppress(FileExistsError, FileNotFoundError), open(path, "rb") as file:
            os.link(path, target / f"{path.name}.{tags.of(path.name, file.fileno())}")


def _is_same_file(one: Path, other: Path) -> bool:
    try:
        return one.samefile(other)
    except FileNotFoundError:
        return False


def ready(store: Path) -> Contents | None:
    """The applied index, term and membership of the snapshot that waits in store.ready; None if there is none.

    A snapshot without a valid CONTENTS does not count, and the next transfer replaces it.
    """
    try:
        index, term, row = json.loads((auxiliary(store, "ready") / "CONTENTS").read_text())
        return Contents(index, term, bytes.fromhex(row))
    except FileNotFoundError, ValueError, TypeError:
        return None


def install(store: Path) -> None:
    """Put store.ready in place of the store, which must be closed. The log must already begin durably at the snapshot's
    entry. Raises OSError."""
    hit("replacement.install")
    remove_old(store)
    if store_dir.is_anchored(store):
        store_dir.replace_files(store, auxiliary(store, "ready"))
    else:
        store.rename(auxiliary(store, "old"))
        sync_dir(store.parent)
    hit("replacement.removed")
    recover(store)


def recover(store: Path) -> None:
    """Finish a replacement that a crash has interrupted, and remove what is not needed any more. Raises OSError."""
    remove_copies(store)
    store_dir.finish_replacement(store)
    old, new = auxiliary(store, "old"), auxiliary(store, "ready")
    # Do the second rename of `install` if it is outstanding. If the new store is missing, put the old one back.
    if exists(old) and not exists(store):
        (new if exists(new) else old).rename(store)
        sync_dir(store.parent)
        hit("replacement.installed")
    (store / "CONTENTS").unlink(missing_ok=True)
    remove_old(store)


def discard(store: Path, *, reuse: bool = False) -> None:
    """Discard store.ready by renaming it to store.old, which `recover` or `remove_old` then deletes.

    With `reuse`, its data files are first linked into store.next, so that the next transfer need not send them. They
    are complete and durable, so a crash that leaves only some of the links is harmless.
    """
    if reuse:
        auxiliary(store, "next").mkdir(0o700, exist_ok=True)
        _link_labeled(auxiliary(store, "ready"), auxiliary(store, "next"))
    remove_old(store)
    auxiliary(store, "ready").rename(auxiliary(store, "old"))


def remove_old(store: Path) -> None:
    """Delete store.old. This can take a second for every few GB."""
    shutil.rmtree(auxiliary(store, "old"), ignore_errors=True)


def _exactly(read: Callable[[int], bytes], size: int) -> bytes:
    data = b""
    while len(data) < size:
        data += read(size - len(data))
    return data


def _plan(text: bytes, have: set[str]) -> list[File]:
    """Parse the list of files with which a stream begins. `have` holds the NAME.TAG of the files that are already here.

    Raises Rejected if an item is invalid, or if a file is neither sent nor already here.
    """
    try:
        plan = [File(*line) for line in json.loads(text)]
        for name, size, tag, follows in plan:
            if not _NAME.fullmatch(name) or size < 0 or bool(tag) != name.endswith(DATA_SUFFIXES) or set(tag) - _HEX:
                raise Rejected(f"the plan has an invalid file: {name!r}")
            if not follows and f"{name}.{tag}" not in have:
                raise Rejected(f"{name} is not sent, and this member does not have it")
    except (ValueError, TypeError) as error:
        raise Rejected(f"the plan is malformed: {error}") from error
    return plan
