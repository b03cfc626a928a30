"""The safety argument of storage/engine/write_buffer.py. test_engines.py has the contract that it shares with all
engines."""

from __future__ import annotations

import random

import pytest

from storage.engine.base import Batch
from storage.engine.write_buffer import BYTES_MAX, WriteBuffer
from tests.support.memory_engine import LossyEngine

KEYS = [bytes([n]) for n in range(20)]


def put(buffer: WriteBuffer, key: bytes, value: bytes = b"") -> None:
    batch = Batch()
    batch.put(key, value)
    buffer.write(batch)


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize("seed", range(30))
def test_reads_see_everything_and_a_crash_leaves_a_prefix_with_all_that_was_flushed(seed: int) -> None:
    dice, disk = random.Random(seed), LossyEngine()
    buffer, states = WriteBuffer(disk, rows_max=12), [dict[bytes, bytes]()]
    for number in range(1, 60):
        batch, state = Batch(), dict(states[-1])
        for key in dice.choices(KEYS, k=3):
            if dice.random() < 0.03:
                batch.delete_range(key, b"z")
                state = {other: value for other, value in state.items() if other < key}
            elif dice.random() < 0.3:
                batch.delete(key)
                state.pop(key, None)
            else:
                state[key] = b"%d" % number
                batch.put(key, state[key])
        buffer.write(batch)
        states.append(state)
        assert buffer.get_many(KEYS) == [buffer.get(key) for key in KEYS] == [state.get(key) for key in KEYS]
        if dice.random() < 0.1:
            buffer.begin_flush(number)
            disk.finish_flush()
    flushed = buffer.flushed()
    disk.crash(dice.randint(0, disk.unflushed))
    assert dict(disk.scan(b"", b"z")) in states[flushed:]


def test_rows_wait_until_they_are_many_or_large_or_the_engine_is_closed() -> None:
    disk = LossyEngine()
    buffer = WriteBuffer(disk, rows_max=8)
    for key in KEYS:
        put(buffer, key)
    assert disk.unflushed == 2
    put(buffer, b"large", bytes(BYTES_MAX))
    assert disk.unflushed == 3
    put(buffer, b"last")
    buffer.close()
    assert disk.get(b"last") == b""


def test_after_a_failed_write_no_row_is_missed_and_no_flush_begins() -> None:
    class Broken(LossyEngine):
        def write(self, batch: Batch) -> None:
            raise OSError("broken")

    disk = Broken()
    buffer = WriteBuffer(disk)
    put(buffer, b"k", b"v")
    for act in (lambda: buffer.scan(b"", b"z"), lambda: buffer.begin_flush(1)):
        with pytest.raises(OSError, match="broken"):
            act()
    assert buffer.get(b"k") == b"v"
    assert not disk.flushing
