"""Checks that a restored or imported member will have the disk space to accept writes.

    the store's disk    the store + the space to rewrite it + the reserve           (storage/sizes/disk.py)
    the WAL's disk      two segments + the reserve, which counts once if the two are the same disk
    meanwhile           the store + a compaction's output; the copy of an archive's snapshot shrinks as they grow,
                        and the unpacked copy of a compressed snapshot stays until the store is built

The store's size depends on how often keys repeat and on how well values compress, so the snapshot only gives bounds,
which are estimated from samples. A restore is refused before its first write if the lower bound does not fit. It is
refused before its commit if the store that it has built does not fit. A refusal names the upper bound, so that freeing
that much should be enough.

The files of an interrupted restore count as free, because the next one deletes them first.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from cluster.config.node import NodeConfig
from cluster.datadir.etcd import etcd_files
from cluster.datadir.restore.store_size import Bounds, StoreSize, estimate
from cluster.runtime import log
from kvorum._shared.backup import snapshot_file, unpacking
from kvorum._shared.bbolt import Damaged, Database
from kvorum._shared.cli import progress
from kvorum._shared.filesystem import exists, free_bytes, is_file
from storage.log.wal import node_segment_bytes
from storage.migrations.detection import segments
from storage.sizes.disk import COMPACTION_BYTES, DiskSizes, rewrite_bytes
from storage.sizes.measuring import disk_sizes

_MIB = 1 << 20
_GROWTH_MAX = 6
"""The largest ratio of a store's size to that of its snapshot. It occurs with long keys, which the store repeats in up
to five rows: the change itself, the history index, the latest value, the list for the next compaction, and the index
of its lease."""
_GROWTH_USUAL = 3
"""The ratio of a store's size to that of its snapshot that is assumed for keys of ordinary length. The store keeps a
small value twice: in the key's history, and as its latest value."""


class Shortage(Exception):
    """The error for a disk that is too small or too full. The text has the amount that is needed."""


class Space:
    """Checks the free space on the disks of one restore. The methods raise Shortage and OSError.

    With `is_manual`, an operator runs the restore, and can still free space or move the result before a node starts. So
    there is only a warning if the store fits, but leaves too little space to accept writes. That leniency does not
    apply if the directory has etcd's files: the member then replaces etcd in place, and must be able to serve.

    `source` is the snapshot from `unpacked`. It must stay open until `confirm` has returned.
    """

    def __init__(self, config: NodeConfig, *, is_manual: bool = False, source: IO[bytes] | None = None) -> None:
        self._store = Path(config.store_dir)
        self._wal = Path(config.wal_dir)
        self._shown = self._store if os.path.ismount(self._store.resolve()) else Path(config.data_dir)
        self._shares_disk = _device(self._store) == _device(self._wal)
        self._sizes = disk_sizes(self._store)
        self._needs_writes = not is_manual or bool(etcd_files.entries(Path(config.data_dir)))
        self._unpacked_bytes = 0 if source is None else _unnamed_bytes(source, _device(self._store))
        self._free = self._measure_free()
        self._upper = StoreSize(0, 0)

    def expect_download(self, size: int) -> None:
        """Check the space before a snapshot of `size` bytes is copied into the data directory. How well it compresses
        is unknown, so only a rough upper bound is recorded."""
        self._expect(Bounds(StoreSize(0, 0), StoreSize(_GROWTH_USUAL * size, 0)))

    def holds_copy(self, size: int) -> bool:
        return not self._sizes.total_bytes or size <= self._free

    def require_copy(self, size: int) -> None:
        if not self.holds_copy(size):
            raise Shortage(f"{self._shortage()}, and try again")

    def needs_compressed_copy(self, size: int) -> bool:
        """Whether the temporary copy of a snapshot of `size` bytes must be compressed, which is slow. The copy shrinks
        as the store grows, so twice its size is enough for both."""
        return not self.holds_copy(2 * size + self._for_writes(StoreSize(0, 0), self._sizes))

    def expect(self, snapshot: Database) -> None:
        """Estimate the store's size before it is built, and check that the lower bound fits. It reads the keys only if
        space could be short. Also raises Damaged."""
        rough = Bounds(StoreSize(0, 0), StoreSize(_GROWTH_MAX * snapshot.size, 0))
        is_ample = self._free >= self._advised(rough.upper, self._sizes)
        self._expect(rough if is_ample else estimate(snapshot))

    def is_tight(self) -> bool:
        """Whether the store might not fit, going by the upper bound of its size."""
        return bool(self._sizes.total_bytes) and self._free < self._advised(self._upper, self._sizes)

    def confirm(self) -> None:
        """Check that the store, at its real size, leaves the member enough space to accept writes. Call this after the
        store is built and closed."""
        built = self._upper._replace(
            table_bytes=_allocated(self._store.glob("*.sst")), blob_bytes=_allocated(self._store.glob("*.blob"))
        )
        self._upper, self._free = built, self._measure_free()
        self._require(built)
        if self._sizes.total_bytes and self._free < self._for_writes(built, self._sizes):
            log.warn(f"the member will not accept writes: {self._shortage()}")

    @contextmanager
    def explained(self) -> Iterator[None]:
        """Turn an error of a full disk inside the block into a Shortage."""
        try:
            yield
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            raise Shortage(f"{error}. {self._shortage()}, and try again") from error

    def _expect(self, bounds: Bounds) -> None:
        self._upper = bounds.upper
        self._require(bounds.lower)
        if not self._shares_disk:
            self._require_wal()

    def _require(self, store: StoreSize) -> None:
        fits_meanwhile = self._free >= store.file_bytes + self._unpacked_bytes
        lacks_writes = self._needs_writes and self._free < self._for_writes(store, self._sizes)
        if self._sizes.total_bytes and (lacks_writes or not fits_meanwhile):
            raise Shortage(f"{self._shortage()}, and try again")

    def _require_wal(self) -> None:
        sizes = disk_sizes(self._wal)
        free = _free(self._wal) + _allocated(_wal_files(self._wal))
        needed = _wal_bytes() + sizes.reserve_bytes
        if sizes.total_bytes and free < needed:
            advised = _wal_bytes() + _enlarged(sizes, needed - free).reserve_bytes
            shortage = _refusal(self._wal, free, f"{_whole_mib(advised)} MiB", "the WAL")
            if self._needs_writes:
                raise Shortage(f"{shortage}, and try again")
            log.warn(f"the member may not accept writes: {shortage}")

    def _for_writes(self, store: StoreSize, sizes: DiskSizes) -> int:
        """The total space that a member with this store needs to accept writes. With less, it raises the alarm NOSPACE
        (cluster/apply/space/quota.py), or cannot create its second WAL segment."""
        wal = _wal_bytes() if self._shares_disk else 0
        rewrite = rewrite_bytes(store.file_bytes, store.blob_bytes, store.uncompressed_blob_bytes, store.mean_key_bytes)
        return wal + store.file_bytes + rewrite + sizes.reserve_bytes

    def _advised(self, store: StoreSize, sizes: DiskSizes) -> int:
        """The space to ask the operator for: enough both to build the store and to accept writes, with a margin."""
        meanwhile = store.file_bytes + min(store.table_bytes, COMPACTION_BYTES) + self._unpacked_bytes
        return max(meanwhile, self._for_writes(store, sizes)) + sizes.margin_bytes

    def _shortage(self) -> str:
        lacking = self._advised(self._upper, self._sizes) - self._free
        if lacking > 0:
            amount = f"{_whole_mib(self._advised(self._upper, _enlarged(self._sizes, lacking)))} MiB"
        else:  # an archive's changes, or another program, have taken the space
            amount = "more"
        parts = "the store, the WAL and the reserves" if self._shares_disk else "the store and the reserves"
        if self._unpacked_bytes:
            parts = f"the unpacked snapshot (unless TMPDIR names another disk), {parts}"
        return _refusal(self._shown, self._free, amount, parts)

    def _measure_free(self) -> int:
        """The free space on the store's disk, counting the files that this member already has there as free."""
        own = _allocated(self._store.glob("*")) + self._unpacked_bytes
        if self._shares_disk:
            own += _allocated(_wal_files(self._wal))
        return _free(self._store) + own


@contextmanager
def unpacked(config: NodeConfig, snapshot: Path) -> Iterator[IO[bytes]]:
    """Open a snapshot file. A compressed one is unpacked into $TMPDIR if that is set, and otherwise onto the data
    directory's disk, because /tmp is often small. Raises Shortage, CannotUnpack and OSError."""
    directory = Path(os.environ.get("TMPDIR") or _existing(Path(config.data_dir)))
    with ExitStack() as stack:
        try:
            file = stack.enter_context(unpacking.opened(snapshot, directory, progress.bar))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            raise Shortage(f"{error.strerror}, or set TMPDIR to a directory on another disk") from error
        yield file


def forecast(config: NodeConfig, snapshot: Path) -> str:
    """The error message if a start would refuse to restore this snapshot for lack of space, before it writes anything.
    Otherwise, and if the snapshot cannot be read, ""."""
    try:
        with unpacked(config, snapshot) as file:
            Space(config, source=file).expect(snapshot_file.database(file.fileno()))
    except Shortage as shortage:
        return str(shortage)
    except Damaged, unpacking.CannotUnpack, OSError:
        return ""
    return ""


def _refusal(directory: Path, free: int, amount: str, parts: str) -> str:
    return (
        f"the disk of {directory} has {free // _MIB} MiB free, but needs {amount} for {parts}. Free some space or "
        "enlarge the volume"
    )


def _enlarged(sizes: DiskSizes, lacking: int) -> DiskSizes:
    """The sizes of the volume after it has been enlarged by the `lacking` bytes. The reserves grow with a small disk,
    so advice must allow for those of the enlarged volume."""
    return DiskSizes(sizes.total_bytes + lacking * 5 // 4)


def _wal_bytes() -> int:
    return 2 * node_segment_bytes()


def _whole_mib(size: int) -> int:
    return -(-size // _MIB)


def _wal_files(directory: Path) -> list[Path]:
    """kvorum's segments and spares. etcd's WAL can be in the same directory."""
    return [*segments(directory), *directory.glob("*.spare"), *directory.glob("spare.tmp")]


def _allocated(paths: Iterable[Path]) -> int:
    return sum(path.stat().st_blocks * 512 for path in paths if is_file(path))


def _unnamed_bytes(file: IO[bytes], device: int) -> int:
    """The space that closing `file` frees on `device`."""
    status = os.fstat(file.fileno())
    return status.st_blocks * 512 if status.st_dev == device and not status.st_nlink else 0


def _existing(path: Path) -> Path:
    return next(candidate for candidate in (path, *path.absolute().parents) if exists(candidate))


def _device(path: Path) -> int:
    return _existing(path).stat().st_dev


def _free(path: Path) -> int:
    return free_bytes(_existing(path))
