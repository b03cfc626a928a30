"""Members on volumes whose reserves are scaled down (storage/sizes/disk.py)."""

import contextlib
import itertools
import os

import pytest

import kvorum
from kvorum import errors
from storage.sizes.disk import DISK_BYTES_MIN
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.disk import small_disk
from tests.timing import HANG_SECONDS


def wal_files(cluster, node=0):
    return [path for path in (cluster.data_dir(node) / "wal").iterdir() if path.suffix in (".wal", ".spare")]


def accepts(client):
    with contextlib.suppress(errors.NoSpace):
        return client.put("small", "value")


@pytest.mark.soak(except_for=["256"])
@pytest.mark.parametrize("mebibytes", [DISK_BYTES_MIN >> 20, 256])
def test_a_new_member_takes_writes_after_it_has_made_all_its_reserves(tmp_path, mebibytes):
    cluster = Cluster(tmp_path, 1)
    with small_disk(cluster.data_dir(0), mebibytes) as disk, cluster, kvorum.client(cluster.endpoints) as client:
        eventually(lambda: len(wal_files(cluster)) == 2 and (disk / "reserve").exists())
        for number in range(20):
            client.put(f"key{number}", os.urandom(100_000))
        assert not list(client.list_alarms())
        assert f"disk {mebibytes} MiB: reserves 2 x {mebibytes // 16} MiB" in cluster.log(0)


@pytest.mark.soak
@pytest.mark.parametrize("nodes", [1, 3])
def test_more_than_the_disk_holds_passes_through_it_without_a_refusal(tmp_path, nodes):
    cluster = Cluster(tmp_path, nodes)
    with (
        small_disk(cluster.data_dir(0), 256),
        cluster,
        kvorum.client(cluster.endpoint(0), discover=False, timeout=HANG_SECONDS) as client,
    ):
        for number in range(3000):
            revision = client.put(f"key{number % 100}", os.urandom(100_000)).header.revision
            if number % 100 == 99:
                client.compact(revision, physical=True)
        eventually(lambda: len(wal_files(cluster)) <= 2)
        assert "accepts writes only while" not in cluster.log(0)


@pytest.mark.soak
@pytest.mark.parametrize("value_bytes", [500, 20_000])
def test_a_disk_that_is_filled_by_writes_recovers_after_a_deletion(tmp_path, value_bytes):
    cluster = Cluster(tmp_path, 1)
    with (
        small_disk(cluster.data_dir(0), 256),
        cluster,
        kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client,
    ):
        process, t = cluster.pid(0, "apply"), client.transactions
        with contextlib.suppress(errors.NoSpace):
            for batch in itertools.count():
                puts = [t.put(f"key{batch:05}/{number}", os.urandom(value_bytes)) for number in range(50)]
                client.transaction(compare=[], success=puts, failure=[])
        assert batch * 50 * value_bytes > 16 << 20
        assert client.get(f"key{batch - 1:05}/49")[0] is not None
        client.compact(client.delete_prefix("key").header.revision, physical=True)
        eventually(lambda: accepts(client))
        assert cluster.pid(0, "apply") == process
