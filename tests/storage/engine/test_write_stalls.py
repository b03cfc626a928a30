"""A write that RocksDB stops until a flush has ended: it continues after the flush, and fails if the flush fails."""

from __future__ import annotations

import errno
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import environment
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.disk import compiled

WRITER = """
import os, sys
from pathlib import Path
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.sizes.memory import SIZES

engine = RocksEngine(Path(sys.argv[1]))
Path(sys.argv[2]).write_text("block .sst")
for number in range(3):  # the third write needs the memtable of the first
    batch = Batch()
    batch.put(b"%d" % number, bytes(SIZES.memtable + (1 << 20)))
    print(number, flush=True)
    try:
        engine.write(batch)
    except OSError as error:
        os._exit(error.errno)
os._exit(0 if all(engine.get(b"%d" % number) for number in range(3)) else 1)
"""


@pytest.mark.parametrize("full", [False, True])
def test_a_stopped_write_ends_with_the_flush(tmp_path: Path, full: bool) -> None:
    control = tmp_path / "control"
    variables = environment(LD_PRELOAD=str(compiled(tmp_path)), TEST_DISK=str(control))
    command = [sys.executable, "-c", WRITER, tmp_path / "store", control]
    with Child(command, cwd=ROOT, env=variables, stdout=subprocess.PIPE) as writer:
        try:
            assert [writer.stdout.readline() for _ in range(3)] == [b"0\n", b"1\n", b"2\n"]
            with pytest.raises(subprocess.TimeoutExpired):
                writer.wait(0.5)
            (tmp_path / "next").write_text("full .sst" if full else "")
            (tmp_path / "next").rename(control)
            eventually(lambda: writer.poll() is not None, timeout=80, what="the end of the write")
            assert writer.returncode == (errno.ENOSPC if full else 0)
        finally:
            writer.kill()
