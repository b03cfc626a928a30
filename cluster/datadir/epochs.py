"""The file `epoch`, which orders the processes that have run in a data directory.

Processes recognise the messages of a predecessor by its lower epoch, and the store skips its late batches. `next_epoch`
returns a number only after the file with it has been synced and renamed over the old one, and the directory synced. A
crash leaves the old or the new file; either holds at least every number ever returned, so the next number is larger.

An old copy of the directory gives out its epochs again. So whatever leaves the node is identified by a *nonce* too: a
random number that each process draws at its start, and adds to the numbers of its requests.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager

from cluster.datadir import files
from cluster.datadir.unusable import UnusableDataDir
from cluster.runtime import atomic_file
from cluster.runtime.exits import Exit
from kvorum._shared.filesystem import sync_dir
from storage.failpoint import hit

NONCE_BITS = 61
"""The size of a nonce: small enough that a nonce plus a request's number is an unboxed integer in compiled code."""
EPOCH_MAX = 1 << 31
"""The exclusive limit for epochs. In all releases, a process numbers its sessions, snapshots and forwarded requests
from `epoch << 32` on, and those numbers must fit into 64 bits."""


def new_nonce() -> int:
    return int.from_bytes(os.urandom(8), "little") >> (64 - NONCE_BITS)


def next_epoch(data_dir: str, above: int = 0) -> int:
    """Allocate an epoch that is larger than `above`, and than any that this directory remembers. Costs two fsyncs.

    Raises UnusableDataDir if the file holds no number or `above` is impossible, and OSError if the disk fails or is
    full.
    """
    if above >= EPOCH_MAX:
        raise UnusableDataDir(
            Exit.DAMAGED,
            f"the cluster has applied a batch of this member with the impossible epoch {above}, and would skip all of "
            "its writes. Remove this member with `kvorumctl member remove` and add a new one",
        )
    path = os.path.join(data_dir, files.EPOCH)
    with _locked(path) as text:
        if not text.strip().isdecimal():
            raise UnusableDataDir(Exit.DAMAGED, f"{path} is damaged: expected a number, found {text[:40]!r}")
        epoch = max(int(text), above) + 1
        atomic_file.write(f"{path}.new", f"{epoch}\n".encode(), mode=0o600, sync=True)
        hit("datadir.epoch.before_rename")
        os.rename(f"{path}.new", path)
        hit("datadir.epoch.after_rename")
        sync_dir(data_dir)
    return epoch


@contextmanager
def _locked(path: str) -> Iterator[str]:
    """Lock the file, because both the supervisor and apply replace it. Yields its content."""
    while True:
        try:
            fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        except FileNotFoundError:
            raise UnusableDataDir(
                Exit.DAMAGED, f"{path} is missing: the next epoch could be one that was used before"
            ) from None
        with open(fd, encoding="ascii", errors="replace") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if os.path.samestat(os.fstat(fd), os.stat(path)):  # else the last holder has replaced it
                yield file.read()
                return
