"""The manual's remedy for a full disk works, whatever has filled it.

Each seed chooses a small volume, the size and compressibility of keys and values, and how much more space another
program takes. The member is filled, half of its keys are deleted, and the page's commands run as they are printed.
"""

from __future__ import annotations

import contextlib
import errno
import os
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

import kvorum
from kvorum import errors
from storage.sizes.disk import LONG_KEY_BYTES, DiskSizes
from tests.conftest import environment
from tests.seeds import new_seeds, open_ended
from tests.support.manual import commands
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.disk import fill, small_disk
from tests.timing import HANG_SECONDS

KEYS_MAX, DATA_BYTES_MAX = 200_000, 200 << 20
"""Beyond these, another program fills the disk, so that a case takes seconds."""
TXN_BYTES, TXN_PUTS = 1 << 19, 128
MANUAL_ENDPOINT = "10.0.0.1:2381"


class Case(NamedTuple):
    """`random_share` of each key and value does not compress. `taken_reserves` is the space that another program
    takes once the disk is full, as a multiple of the reserve file."""

    mebibytes: int
    key_bytes: int
    value_bytes: int
    random_share: float
    taken_reserves: float
    is_defragmented: bool
    restarts: bool
    has_lease: bool
    file_system: str = "tmpfs"


def random_case(seed):
    rng = Random(seed)
    return Case(
        mebibytes=rng.choice([176, 192, 224, 256, 320]),
        key_bytes=rng.choice([12, 12, 40, 200, 3000, 100_000]),
        value_bytes=rng.choice([0, 30, 150, 350, 900, 1100, 20_000, 300_000]),
        random_share=rng.choice([0.0, 0.1, 0.3, 1.0]),
        taken_reserves=rng.choice([0.0, 0.5, 1.0]),
        is_defragmented=rng.random() < 0.5,
        restarts=rng.random() < 0.3,
        has_lease=rng.random() < 0.3,
    )


class Writer:
    """Puts new keys, alternately under `a/` and `b/`."""

    def __init__(self, client, case):
        self._client, self._case = client, case
        self._rng = Random(0)
        self._pair_bytes = case.key_bytes + case.value_bytes
        self._lease = client.lease(3600) if case.has_lease else None
        self.keys = 0

    @property
    def data_bytes(self):
        return self.keys * self._pair_bytes

    def _bytes(self, size):
        return self._rng.randbytes(int(size * self._case.random_share)).ljust(size, b".")

    def write(self):
        """Commit one transaction. Returns False if it is refused for lack of space."""
        count = 2 * max(1, min(TXN_PUTS, TXN_BYTES // self._pair_bytes) // 2)
        puts = []
        for number in range(self.keys, self.keys + count):
            key = b"%c/%010d" % (b"ab"[number % 2], number) + self._bytes(self._case.key_bytes - 12)
            puts.append(self._client.transactions.put(key, self._bytes(self._case.value_bytes), self._lease))
        try:
            self._client.transaction(compare=[], success=puts, failure=[])
        except errors.NoSpace:
            return False
        self.keys += count
        return True


def file_bytes(cluster):
    size = 0
    for path in (cluster.data_dir(0) / "store").iterdir():
        with contextlib.suppress(FileNotFoundError):
            size += path.stat().st_size * (path.suffix in (".sst", ".blob"))
    return size


def free_bytes(disk):
    found = os.statvfs(disk)
    return found.f_bavail * found.f_frsize


def take(disk, size):
    """Let another program take this much more space, or all that is left."""
    with open(disk / "application.log", "ab") as file:
        while size := min(size, free_bytes(disk)):
            try:
                os.posix_fallocate(file.fileno(), file.tell(), size)
                return
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                size = max(0, size - (64 << 10))  # the member has taken some, or the file system keeps it for itself


def follow_the_manual(cluster):
    script = "\n".join(["set -e", *commands("Recover from a NOSPACE alarm")])
    assert MANUAL_ENDPOINT in script
    done = subprocess.run(
        ["sh", "-c", script.replace(MANUAL_ENDPOINT, cluster.endpoint(0))],
        env=environment(PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}"),
        capture_output=True,
        text=True,
        timeout=4 * HANG_SECONDS,
    )
    assert done.returncode == 0, done.stderr + cluster.log(0)[-2000:]


def forget_deleted_names(cluster, client):
    """The manual's second step. The names of the last deletion stay in the history until another one is compacted."""
    client.delete(client.get_prefix_response("b/", keys_only=True, limit=1).kvs[0].key)
    follow_the_manual(cluster)


def check(case, directory):
    print(case)
    cluster = Cluster(directory, 1)
    reserve_bytes = DiskSizes(case.mebibytes << 20).reserve_bytes
    with (
        small_disk(cluster.data_dir(0), case.mebibytes, case.file_system) as disk,
        cluster,
        kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client,
    ):
        eventually((disk / "reserve").exists)
        writer = Writer(client, case)
        while writer.keys < KEYS_MAX and writer.data_bytes < DATA_BYTES_MAX and writer.write():
            pass
        if case.is_defragmented:
            client.defragment()
        while writer.write():
            take(disk, max(0, int(cluster.metric(0, "kvorum_disk_headroom_bytes"))) // 8)
        take(disk, int(case.taken_reserves * reserve_bytes))
        before = max(cluster.metric(0, "kvorum_store_size_bytes"), file_bytes(cluster))  # the metric can lag
        print(f"{writer.keys} keys, {int(before) >> 20} MiB in the store, {free_bytes(disk) >> 20} MiB free")

        assert client.delete_prefix("a/").deleted == writer.keys // 2
        if case.restarts:
            cluster.stop(0)
            cluster.start(0, wait=False)
            client.get("b/")
        process = cluster.pid(0, "apply")
        follow_the_manual(cluster)

        assert client.get_prefix_response("b/", count_only=True).count == writer.keys // 2
        if case.key_bytes > max(case.value_bytes, LONG_KEY_BYTES):
            forget_deleted_names(cluster, client)
        eventually(lambda: file_bytes(cluster) <= before, what=f"files of at most {before:.0f} bytes")
        print(f"{file_bytes(cluster) >> 20} MiB in files, {free_bytes(disk) >> 20} MiB free")
        if not writer.write():
            if case.key_bytes > case.value_bytes * case.random_share:  # the names are most of the compressed data
                forget_deleted_names(cluster, client)
            eventually(writer.write, what="an accepted write")
        assert cluster.pid(0, "apply") == process


@pytest.mark.soak
@pytest.mark.parametrize("seed", [*range(24), 57007517654, 312184196985, 26640568009, 197321550878])
def test_the_remedy_frees_space_and_writes_work_again(tmp_path, seed):
    check(random_case(seed), tmp_path)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("file_system", ["xfs", "btrfs"])
def test_the_remedy_on_other_file_systems(tmp_path, file_system, seed):
    """mkfs.xfs needs 300 MB, and both keep a part of the volume for themselves."""
    case = random_case(seed)
    check(case._replace(file_system=file_system, mebibytes=case.mebibytes + 144), tmp_path)


@pytest.mark.soak
@pytest.mark.parametrize(("key_bytes", "taken_reserves"), [(3000, 1.0), (8000, 1.0), (20_000, 0.0), (20_000, 1.0)])
def test_the_remedy_with_long_keys_on_a_lease(tmp_path, key_bytes, taken_reserves):
    check(Case(256, key_bytes, 0, 1.0, taken_reserves, is_defragmented=False, restarts=False, has_lease=True), tmp_path)


@pytest.mark.soak
@pytest.mark.parametrize("transactions", [0, 30, 60, 80])
def test_the_remedy_needs_no_restart_if_another_program_has_left_no_byte(tmp_path, transactions):
    """The transactions decide how full the memtable is when the deletion's clean-up begins."""
    case = Case(256, 40, 30, 1.0, 0.0, is_defragmented=False, restarts=False, has_lease=False)
    cluster = Cluster(tmp_path, 1)
    with (
        small_disk(cluster.data_dir(0), case.mebibytes) as disk,
        cluster,
        kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client,
    ):
        eventually((disk / "reserve").exists)
        writer = Writer(client, case)
        while writer.keys < 60_000:
            assert writer.write()
        client.defragment()  # so that no flush or compaction runs when the disk fills
        for _ in range(transactions):
            assert writer.write()
        ballast = fill(disk)
        process = cluster.pid(0, "apply")
        assert client.delete_prefix("a/").deleted == writer.keys // 2
        follow_the_manual(cluster)
        assert cluster.pid(0, "apply") == process
        ballast.unlink()
        eventually(writer.write, what="an accepted write")


@open_ended
def test_the_remedy_with_new_seeds(tmp_path):
    for seed in new_seeds():
        check(random_case(seed), tmp_path / str(seed))
