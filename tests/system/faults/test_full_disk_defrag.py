"""On a disk that another program has filled, a defragmentation succeeds or names the space that it lacks."""

from __future__ import annotations

import os
import re
from random import Random
from urllib.request import urlopen

import pytest

import kvorum
from kvorum import errors
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.disk import Disks, fill, small_disk
from tests.timing import HANG_SECONDS

TXN_BYTES, TXN_PUTS = 1 << 19, 128


def put_values(client, mebibytes, value_bytes):
    """Put incompressible values, alternately under `a/` and `b/`."""
    rng = Random(0)
    count = min(TXN_PUTS, TXN_BYTES // value_bytes)
    for first in range(0, (mebibytes << 20) // value_bytes, count):
        keys = [b"%c/%08d" % (b"ab"[number % 2], number) for number in range(first, first + count)]
        puts = [client.transactions.put(key, rng.randbytes(value_bytes)) for key in keys]
        client.transaction(compare=[], success=puts, failure=[])


def take_all_space(disk):
    """Fill the disk, and keep the space of the reserve file too. Returns the file that fills it."""
    os.link(disk / "reserve", disk / "taken")
    return fill(disk)


def lacking_bytes(request):
    with pytest.raises(errors.KvorumError, match="No space left on device") as failure:
        request()
    return int(re.search(r"free (\d+) bytes", failure.value.text)[1])


def shrink(ballast, size):
    os.truncate(ballast, ballast.stat().st_size - size)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("mebibytes", "value_bytes", "free"), [(2, 900, 0), (20, 900, 0), (20, 900, 3), (30, 20_000, 0)]
)
def test_freeing_the_named_bytes_lets_a_defragmentation_succeed_in_the_same_process(
    tmp_path, mebibytes, value_bytes, free
):
    """With a few MiB free, the compaction begins and fails. With none, not even its flush fits."""
    cluster = Cluster(tmp_path, 1)
    with (
        small_disk(cluster.data_dir(0), 256) as disk,
        cluster,
        kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client,
    ):
        eventually((disk / "reserve").exists)
        put_values(client, mebibytes, value_bytes)
        client.defragment()  # so that no flush or compaction runs when the disk fills
        client.put("a/00000000", "its table overlaps all others")
        process = cluster.pid(0, "apply")
        ballast = take_all_space(disk)
        shrink(ballast, free << 20)
        lacking_bytes(client.defragment)
        shrink(ballast, lacking_bytes(client.defragment))
        client.defragment()
        assert cluster.pid(0, "apply") == process


@pytest.mark.soak
def test_a_defragmentation_that_fits_is_not_refused_below_the_threshold_of_flushes(tmp_path):
    cluster = Cluster(tmp_path, 1)
    with (
        small_disk(cluster.data_dir(0), 256) as disk,
        cluster,
        kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client,
    ):
        eventually((disk / "reserve").exists)
        put_values(client, 2, 900)
        client.defragment()
        client.compact(client.delete_prefix("a/").header.revision, physical=True)
        shrink(take_all_space(disk), 6 << 20)
        client.defragment()


@pytest.mark.soak
def test_a_physical_compaction_without_space_names_it_and_ends_by_itself(tmp_path):
    cluster = Cluster(tmp_path, 1)
    with (
        small_disk(cluster.data_dir(0), 256) as disk,
        cluster,
        kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client,
    ):
        eventually((disk / "reserve").exists)
        put_values(client, 3, 30)
        client.defragment()
        process = cluster.pid(0, "apply")
        ballast = take_all_space(disk)
        revision = client.delete_prefix("a/").header.revision
        lacking_bytes(lambda: client.compact(revision, physical=True))
        shrink(ballast, lacking_bytes(client.defragment))
        client.defragment()
        assert client.get_prefix_response("a/", count_only=True).count == 0
        assert cluster.pid(0, "apply") == process


@pytest.mark.soak
def test_a_caller_gets_the_cause_although_a_full_disk_ends_the_apply_process(tmp_path):
    failpoints = tmp_path / "failpoints"
    cluster = Cluster(tmp_path, 1)
    cluster.environment["KVORUM_FAILPOINT"] = f"@{failpoints}"
    with cluster, kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        client.put("key", "old")
        revision = client.put("key", "new").header.revision
        client.defragment()  # the sweep with which a process starts has ended
        failpoints.write_text("applyBeforeSweep:error(ENOSPC)")
        with pytest.raises(errors.Ambiguous, match="cannot free the space yet: No space left on device"):
            client.compact(revision, physical=True)


@pytest.mark.soak
def test_a_call_that_arrives_while_a_full_disk_ends_the_apply_process_is_served_by_the_next(tmp_path):
    """RocksDB delays the exit after a failed flush. The call is JSON, because the Python client would repeat it."""
    with Disks(tmp_path, 1) as cluster, kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        client.put("key", "unflushed")
        cluster.lack_space(0, ".sst")
        with pytest.raises(errors.Unavailable, match="cannot defragment: No space left on device"):
            client.defragment()
        eventually(lambda: "reading or writing the store" in cluster.log(0))
        cluster.heal(0)
        with urlopen(f"http://{cluster.gateway(0)}/v3/maintenance/defragment", b"{}", HANG_SECONDS) as response:
            assert response.status == 200
        assert client.get("key")[0] == b"unflushed"
