"""Sends a store with blob files to a receiver, and reads what has arrived."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from storage.engine.rocks import RocksEngine
from storage.snapshot import replacement
from storage.snapshot.checkpoint import Checkpoint
from storage.snapshot.replacement import Incoming
from tests.storage.blob_support import VALUE_BYTES, values_in
from tests.support.checkpoints import receive

FILE_BYTES = 10 * VALUE_BYTES


def receiver_in(directory: Path) -> Path:
    directory.mkdir(exist_ok=True)
    RocksEngine(directory / "store").close()
    return directory / "store"


def values_at(store: Path) -> dict[bytes, bytes]:
    with closing(RocksEngine.view(store)) as view:
        return values_in(view)


def stream(source: Path, incoming: Incoming) -> bytes:
    with closing(Checkpoint.create(source, 0)) as copy:
        return b"".join(copy.stream(incoming.have)[1])


def transfer(source: Path, receiver: Path) -> int:
    """Returns how many blob files' worth of bytes were sent."""
    incoming = Incoming(receiver)
    content = stream(source, incoming)
    receive(incoming, content)
    replacement.install(receiver)
    return len(content) // FILE_BYTES
