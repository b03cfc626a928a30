"""The agent finds a snapshot's position whatever the sizes of the values (kvorum/ctl/backup/agent/snapshot_scan.py)."""

import random

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.ctl.backup.agent.snapshot_scan import SnapshotScan
from storage import proposal_format
from storage.keyspace import Keyspace
from storage.snapshot import export
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import batch


@pytest.mark.parametrize("seed", range(4))
def test_the_position_is_that_of_the_store_after_every_put(seed):
    draw, keyspace = random.Random(seed), Keyspace(MemoryEngine())
    for index in range(1, 30):
        put = pb.PutRequest(key=b"%d" % index, value=bytes(draw.choice([0, 10, 10, 3000, 4096, 5000, 100_000])))
        txn = keyspace.begin()
        txn.apply(index, 1, proposal_format.pack_proposal(1, 1, index, b"", batch(put)))
        keyspace.commit(txn)
        data, scan = b"".join(export.snapshot(keyspace)[1]), SnapshotScan()
        size = draw.choice([1000, 4096, 1 << 18])
        for at in range(0, len(data), size):
            scan.feed(data[at : at + size])
        assert scan.position() == (keyspace.revision, 0, index)
