"""A real store with large values, and a model of what it holds."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from storage import formats, row_keys, store_state
from storage.engine import blob_garbage
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from tests.support.stores import entry

VALUE_BYTES = 10_000
ALLOWANCE = 2 << 20


def scale_down(patch: pytest.MonkeyPatch) -> None:
    """Make the limits of the garbage collection fit stores of a few megabytes."""
    patch.setattr(blob_garbage, "GARBAGE_BYTES", ALLOWANCE)
    patch.setattr(blob_garbage, "SMALL_FILE_BYTES", 64 << 10)
    patch.setattr(blob_garbage, "STEP_BYTES", 512 << 10)


def upgraded(path: Path, format: int = formats.STORE_DESCRIBED) -> RocksEngine:
    """Open a store, or create one that has blob files from the start."""
    engine = RocksEngine(path)
    if engine.get(row_keys.STATE) is None:
        batch = Batch()
        batch.put(row_keys.STATE, store_state.pack_state(store_state.State(format=format)))
        engine.write(batch)
        engine.share_values(format)
    return engine


def values_in(engine: RocksEngine) -> dict[bytes, bytes]:
    return {row[1:]: pb.KeyValue.FromString(kv).value for row, kv in engine.scan(row_keys.LATEST, row_keys.LATEST_END)}


class BlobStore:
    """Each change is flushed, so each call of `put` makes one blob file."""

    def __init__(self, path: Path, format: int = formats.STORE_DESCRIBED) -> None:
        self.path, self.engine = path, upgraded(path, format)
        self.keyspace = Keyspace(self.engine)
        self.model = values_in(self.engine)
        self.dice = random.Random(1)
        self.seen: dict[str, int] = {}
        """The size of every blob file that the store has had between two calls."""

    def apply(self, *requests: pb.PutRequest | pb.DeleteRangeRequest | pb.CompactionRequest) -> None:
        turn = self.keyspace.begin()
        turn.apply(turn.index + 1, 1, entry(turn.index + 1, *requests))
        self.keyspace.commit(turn)
        while self.keyspace.sweep():
            pass
        self.engine.flush()
        self.seen |= self.blob_files()

    def put(self, numbers: Iterable[int], size: int = VALUE_BYTES, ratio: int = 1) -> None:
        """Compression makes the values about `ratio` times smaller."""
        self.put_values({b"%06d" % number: self.dice.randbytes(size // ratio).ljust(size) for number in numbers})

    def put_values(self, values: dict[bytes, bytes]) -> None:
        self.apply(*(pb.PutRequest(key=key, value=value) for key, value in values.items()))
        self.model |= values

    def delete(self, numbers: Iterable[int]) -> None:
        keys = [b"%06d" % number for number in numbers]
        self.apply(*(pb.DeleteRangeRequest(key=key) for key in keys))
        for key in keys:
            del self.model[key]

    def compact(self) -> None:
        self.apply(pb.CompactionRequest(revision=self.keyspace.revision))

    def measure(self) -> None:
        """Wait until the uncompressed size of every blob file is known."""
        self.engine._compactions._blob_sizes.wait()

    def collect(self) -> None:
        deadline = time.monotonic() + 120
        while self.engine.collect_garbage(self.keyspace.size_bytes):
            assert time.monotonic() < deadline, "the collection does not end"
            time.sleep(0.002)
        self.seen |= self.blob_files()

    def defragment(self) -> None:
        deadline = time.monotonic() + 120
        self.engine.begin_defragment()
        while not self.engine.defragmented():
            assert time.monotonic() < deadline, "the defragmentation does not end"
            time.sleep(0.002)

    def blob_files(self) -> dict[str, int]:
        return {file.name: file.size for file in self.engine._compactions.listing().files}

    def close(self) -> None:
        self.engine.close()
