"""An export that meets a damaged file reports it to the apply process, and sends no complete snapshot."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from cluster.apply.snapshots.sender import SIZE_BYTES
from kvorum import etcd_pb2 as pb
from kvorum import wire
from storage.engine import blob_files
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.proposal_format import pack_proposal
from storage.snapshot import damage
from storage.snapshot.export import CHECKSUM_BYTES
from tests.storage.blob_support import upgraded
from tests.support.children import Child


def is_complete(store: Path, member: int) -> bool:
    command = [sys.executable, "-m", "cluster.apply.snapshots.exporter", str(store), "1", "1", str(member)]
    pipe, root = subprocess.PIPE, Path(__file__).parents[3]
    with Child(command, stdout=pipe, stderr=pipe, cwd=root) as process:
        output = process.stdout.read()
        process.kill()  # as apply does at the end of the pipe
        assert not process.stderr.read()
    return len(output) == SIZE_BYTES + int.from_bytes(output[:SIZE_BYTES], "little") + CHECKSUM_BYTES


@pytest.mark.soak(except_for=[".sst-backup", ".blob-member"])
@pytest.mark.parametrize("member", [0, 2], ids=["backup", "member"])
@pytest.mark.parametrize("suffix", [".sst", ".blob"])
def test_an_export_reports_a_damaged_file(tmp_path: Path, member: int, suffix: str) -> None:
    store = tmp_path / "store"
    with closing(upgraded(store) if suffix == ".blob" else RocksEngine(store)) as engine:
        puts = [pb.PutRequest(key=b"%d" % at, value=b"<%d>" % at + os.urandom(2000)) for at in range(60)]
        batch = b"".join(wire.encode(wire.Method.PUT, wire.Kind.CALL, 0, 1, put.SerializeToString()) for put in puts)
        keyspace = Keyspace(engine)
        turn = keyspace.begin()
        turn.apply(1, 1, pack_proposal(1, 1, 1, batch))
        keyspace.commit(turn)
    assert is_complete(store, member)
    assert not damage.reported(store)
    (table,) = store.glob(f"*{suffix}")
    table.write_bytes(table.read_bytes().replace(b"<30>", b"<31>"))
    assert not is_complete(store, member)
    assert table.name in str(blob_files.located(store, StoreDamaged(damage.reported(store))))
