"""A member outlasts a full disk on each file system that docs/install/sizing.md names, without a service manager.

btrfs needs new space to overwrite the WAL or a mapped file, so a full disk ends processes there. They must come back.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
import threading

import pytest

import kvorum
from cluster.runtime.exits import Exit, lacks_space
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.disk import Disks, small_disk
from tests.timing import HANG_SECONDS

MEBIBYTES = 400
VARIANTS = {
    "ext4": ("ext4",),
    "xfs": ("xfs",),
    "btrfs": ("btrfs",),
    "btrfs-compressed": ("btrfs", "compress-force=zstd:1"),
    "btrfs-snapshot": ("btrfs",),
    "btrfs-quota": ("btrfs",),
}
NOISE = os.urandom(1 << 20)


def append_until_full(file):
    """Write as a program's log does: `df` does not tell how much a copy-on-write file system still takes."""
    for size in (1 << 20, 4096):
        try:
            while True:
                file.write(NOISE[:size])
        except OSError as error:
            if not lacks_space(error):
                raise


@contextlib.contextmanager
def kept_full(disk):
    """Let another program fill the disk, and take all space that becomes free during the block."""
    path = disk / "application.log"
    enough = threading.Event()

    def keep_writing():
        while not enough.wait(0.02):
            append_until_full(file)

    with open(path, "ab", buffering=0) as file:
        append_until_full(file)
        writer = threading.Thread(target=keep_writing)
        writer.start()
        try:
            yield
        finally:
            enough.set()
            writer.join()
    path.unlink()
    write_back(disk)


def write_back(disk):
    """Write all cached data to the disk. On btrfs, the next change of a page then needs new space."""
    subprocess.run(["sync", "-f", disk], check=True)


def put(client, key):
    """Whether a put is acknowledged."""
    try:
        client.put(key, key)
    except errors.KvorumError:
        return False
    return True


def delete(client, key):
    """Whether a deletion is acknowledged."""
    try:
        client.delete(key)
    except errors.KvorumError:
        return False
    return True


def stored(cluster, prefix):
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        return {kv.key.decode() for kv in client.get_prefix_response(prefix).kvs}


def member_on(disk, directory):
    cluster = Cluster(directory, 1)
    (disk / "data").mkdir(0o700)
    cluster.data_dir(0).symlink_to(disk / "data")
    return cluster


def check_recovery(cluster, client):
    """The same supervisor serves again, and no process has met an unexpected error."""
    eventually(lambda: put(client, "probe"), what="an accepted write")
    assert "Traceback" not in cluster.log(0)
    assert "this node stops" not in cluster.log(0)


@pytest.mark.soak
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("variant", VARIANTS)
def test_a_member_returns_by_itself_with_every_acknowledged_write(tmp_path, variant, restarts):
    with (
        small_disk(tmp_path / "disk", MEBIBYTES, *VARIANTS[variant]) as disk,
        member_on(disk, tmp_path) as cluster,
        kvorum.client(cluster.endpoints, timeout=1.0) as client,
    ):
        old = [f"old/{number}" for number in range(20)]
        for key in old:
            eventually(lambda key=key: put(client, key))
        eventually((disk / "data/reserve").exists)
        if variant == "btrfs-snapshot":  # deleting the reserve file then frees nothing
            subprocess.run(["btrfs", "-q", "subvolume", "snapshot", "-r", disk, disk / "snapshot"], check=True)
        if variant == "btrfs-quota":  # writes then fail with EDQUOT, while `df` shows free space
            subprocess.run(["btrfs", "quota", "enable", disk], check=True)
            subprocess.run(["btrfs", "-q", "quota", "rescan", "-W", disk], check=True)
            subprocess.run(["btrfs", "qgroup", "limit", "220M", disk], check=True)
        written, deleted = set(), set()
        with kept_full(disk):
            for number, key in enumerate(old[:8]):
                write_back(disk)
                if restarts and number == 4:
                    cluster.destroy(0)
                    cluster.start(0, wait=False)
                if put(client, f"new/{number}"):
                    written.add(f"new/{number}")
                if delete(client, key):
                    deleted.add(key)
        check_recovery(cluster, client)
        assert cluster.log(0).count("SIGBUS") <= 2, "at most once for each start of the node"
        assert written <= stored(cluster, "new/")
        assert set(old[8:]) <= stored(cluster, "old/") <= set(old) - deleted


@pytest.mark.soak
def test_a_cluster_continues_while_its_leader_s_btrfs_is_full(tmp_path):
    cluster = Cluster(tmp_path, 3)
    with (
        small_disk(cluster.data_dir(0), MEBIBYTES, "btrfs") as disk,
        cluster,
        kvorum.client(cluster.endpoints[1:], discover=False, timeout=HANG_SECONDS) as others,
        kvorum.client(cluster.endpoint(0), discover=False, timeout=1.0) as client,
    ):
        target = cluster.request(0, Method.STATUS, pb.StatusRequest()).header.member_id
        cluster.request(cluster.leader(), Method.MOVE_LEADER, pb.MoveLeaderRequest(targetID=target))
        keys = {f"new/{number}" for number in range(20)}
        with kept_full(disk):
            for key in keys:
                write_back(disk)
                eventually(lambda key=key: put(others, key))
        check_recovery(cluster, client)
        client.timeout = HANG_SECONDS
        assert {kv.key.decode() for kv in client.get_prefix_response("new/").kvs} == keys


@pytest.mark.soak
@pytest.mark.parametrize("file_system", ["ext4", "xfs", "btrfs"])
def test_a_member_deletes_keys_on_a_disk_that_another_program_has_filled(tmp_path, file_system):
    """On btrfs, the WAL needs the space of the reserve file for that."""
    with (
        small_disk(tmp_path / "disk", MEBIBYTES, file_system) as disk,
        member_on(disk, tmp_path) as cluster,
        kvorum.client(cluster.endpoints, timeout=1.0) as client,
    ):
        eventually(lambda: put(client, "key"))
        eventually((disk / "data/reserve").exists)
        with open(disk / "application.log", "ab", buffering=0) as file:
            for _ in range(3):  # writing back returns some of the reserved space
                append_until_full(file)
                write_back(disk)
        eventually(lambda: delete(client, "key"), what="an accepted deletion")
        assert not stored(cluster, "key")
        (disk / "application.log").unlink()
        check_recovery(cluster, client)
        eventually((disk / "data/reserve").exists)


@pytest.mark.soak
@pytest.mark.parametrize("file_system", ["tmpfs", "ext4", "xfs", "btrfs"])
def test_a_new_member_waits_for_space(tmp_path, file_system):
    with (
        small_disk(tmp_path / "disk", MEBIBYTES, file_system) as disk,
        contextlib.closing(member_on(disk, tmp_path)) as cluster,
        kvorum.client(cluster.endpoints, timeout=1.0) as client,
    ):
        with kept_full(disk):
            cluster.start(0, wait=False)
            eventually(lambda: "No space left on device" in cluster.log(0))
        check_recovery(cluster, client)


@pytest.mark.soak
@pytest.mark.parametrize("file_system", ["tmpfs", "btrfs"])
def test_a_node_outlasts_a_full_run_directory(tmp_path, file_system):
    with (
        small_disk(tmp_path / "disk", 128, file_system) as disk,
        short_path(disk) as base,
        contextlib.closing(Cluster(tmp_path, 1, environment={"RUNTIME_DIRECTORY": base})) as cluster,
        kvorum.client(cluster.endpoints, timeout=1.0) as client,
    ):
        with kept_full(disk):
            write_back(disk)
            cluster.start(0, wait=False)
            eventually(lambda: "No space left on device" in cluster.log(0))
        check_recovery(cluster, client)
        assert list(disk.glob("kvorum-*/node.json"))
        with kept_full(disk):
            write_back(disk)
            before = cluster.log(0).count("restarting it")
            with contextlib.suppress(ProcessLookupError):  # SIGBUS may have ended it
                os.kill(cluster.pid(0, "apply"), signal.SIGKILL)
            eventually(lambda: cluster.log(0).count("restarting it") > before)
            for number in range(3):
                put(client, f"key{number}")
                write_back(disk)
        check_recovery(cluster, client)


@contextlib.contextmanager
def short_path(directory):
    """Another path of `directory`, which is short enough for sockets."""
    with tempfile.TemporaryDirectory(dir="/tmp") as parent:
        os.symlink(directory, f"{parent}/run")
        yield f"{parent}/run"


def test_a_sync_that_lacks_space_restarts_raft_and_is_not_acknowledged(tmp_path):
    with Disks(tmp_path, nodes=1) as cluster, kvorum.client(cluster.endpoints, timeout=1.0) as client:
        eventually(lambda: put(client, "before"))
        cluster.lack_space(0, "/wal/")
        assert not put(client, "during")
        eventually(lambda: cluster.log(0).count(f"raft ended with code {Exit.NO_SPACE}") >= 2)
        cluster.heal(0)
        check_recovery(cluster, client)
        assert stored(cluster, "before")
