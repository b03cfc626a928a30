"""A process that is killed while it flushes or collects blob files leaves an exact prefix of its writes."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from storage.keyspace import Keyspace
from storage.sizes.memory import SIZES
from storage.snapshot import damage
from tests.storage.blob_support import scale_down, upgraded, values_in
from tests.support.children import Child
from tests.support.stores import entry


def puts(index: int) -> dict[bytes, bytes]:
    """Those of entry `index`. Every tenth entry has a key that is never written again."""
    dice = random.Random(index)
    keys = [*dice.sample(range(30), 5), *([1000 + index] if index % 10 == 0 else [])]
    return {b"%d" % key: dice.randbytes(dice.choice([100, 1100, 20_000])) for key in keys}


def child(path: Path) -> None:
    """Write for ever. Each line on stdout is an applied index that is durable."""
    scale_down(pytest.MonkeyPatch())
    SIZES.memtable = 512 << 10
    engine = upgraded(path)
    keyspace, told = Keyspace(engine), 0
    while True:
        turn = keyspace.begin()
        index = turn.index + 1
        requests = [pb.PutRequest(key=key, value=value) for key, value in puts(index).items()]
        turn.apply(index, 1, entry(index, *requests, pb.CompactionRequest(revision=keyspace.revision)))
        keyspace.commit(turn)
        keyspace.sweep()
        engine.collect_garbage(keyspace.size_bytes)
        if index % 20 == 0:
            engine.begin_flush(index)
        if engine.flushed() > told:
            told = engine.flushed()
            print(told, flush=True)


def run(path: Path, seconds: float | None) -> int:
    """Kill a child after a flush and `seconds`, or else let it crash in a collection. Returns its durable index."""
    environment = os.environ | ({"KVORUM_FAILPOINT": "engine.collecting:panic"} if seconds is None else {})
    command = [sys.executable, "-m", "tests.storage.engine.test_blob_crash", str(path)]
    with Child(command, stdout=subprocess.PIPE, cwd=Path(__file__).parents[3], env=environment) as process:
        assert process.stdout is not None
        told = b""
        try:
            if seconds is None:
                assert process.wait(300) == -signal.SIGKILL
            else:
                told = process.stdout.readline()
                time.sleep(seconds)
                assert process.poll() is None
        finally:
            process.kill()
        return int([b"0", *(told + process.stdout.read()).split()][-1])


@pytest.mark.integration
@pytest.mark.parametrize("kills", [1, pytest.param(30, marks=pytest.mark.soak)])
def test_a_kill_leaves_an_exact_prefix(tmp_path: Path, kills: int) -> None:
    store, dice, model, modelled = tmp_path / "store", random.Random(kills), {}, 0
    for seconds in [None, *(dice.uniform(0, 0.4) for _ in range(kills))]:
        durable = run(store, seconds)
        damage.verify(store)
        with closing(upgraded(store)) as engine:
            applied = Keyspace(engine).applied[0]
            assert applied >= max(durable, modelled, 1)
            for index in range(modelled + 1, applied + 1):
                model |= puts(index)
            modelled = applied
            assert values_in(engine) == model
            assert sum(1 for _ in engine.scan(b"", b"\xff")) > len(model)


if __name__ == "__main__":
    child(Path(sys.argv[1]))
