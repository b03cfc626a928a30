"""Real nodes whose store is damaged, whose disk is full, whose run directory is removed, or that keep crashing."""

from __future__ import annotations

import contextlib
import io
import itertools
import json
import os
import re
import shutil
import urllib.error
import urllib.request
from pathlib import Path

import pytest

import kvorum
from cluster.runtime.exits import Exit
from cluster.supervisor.process_manager import CRASH_LOOP_FAILURES
from kvorum import errors
from kvorum.keys import NODE_KEY_NAME
from storage.engine.copies import data_files
from storage.snapshot import damage
from tests.system.faults.damage import KEYS, flip_a_value, flush, put_keys, read_all, shorten_all, tied
from tests.system.harness.catch_up import SETTINGS, expect_same_contents
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import SMALL_SEGMENTS, Cluster, eventually
from tests.system.harness.disk import fill, small_disk
from tests.system.harness.verdict import retry
from tests.timing import HANG_SECONDS

soak = pytest.mark.soak


def reports(cluster: Cluster, node: int, file: Path) -> int:
    assert "Traceback" not in cluster.log(node)
    return sum("is damaged" in line and file.name in line for line in cluster.log(node).splitlines())


# ---- a damaged store


def read_one(cluster: Cluster, node: int, key: str) -> bytes | None:
    with contextlib.suppress(errors.KvorumError), tied(cluster, node, 2.0) as client:
        return client.get(key, serializable=True)[0]
    return None


def test_the_only_member_serves_what_it_can_and_stops_with_65_if_its_store_does_not_open(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        put_keys(cluster)
        store = flush(cluster, 0)
        sound = {path: path.read_bytes() for path in data_files(store)}
        table = flip_a_value(store)
        assert not read_all(cluster, 0)
        assert read_one(cluster, 0, "key/0")
        assert reports(cluster, 0, table) == cluster.metric(0, "kvorum_store_rebuilding") == 1
        cluster.stop(0)
        os.truncate(table, 1000)
        cluster.start(0, wait=False)
        assert cluster.wait(0) == Exit.DAMAGED
        assert "kvorum export --salvage" in cluster.log(0)
        table.write_bytes(sound[table])
        cluster.start(0)
        assert read_all(cluster, 0) == KEYS
        assert cluster.metric(0, "kvorum_store_rebuilding") == 0


def expect_repair(cluster: Cluster, node: int, file: Path) -> None:
    eventually(
        lambda: read_all(cluster, node) == KEYS and reports(cluster, node, file),
        timeout=2 * HANG_SECONDS,
        what="the repair",
    )
    with tied(cluster, node) as client:
        assert retry(lambda: client.get("key/30"))[0].startswith(b"<30>")
        retry(lambda: client.snapshot(io.BytesIO()))  # flushes the store
    store = cluster.data_dir(node) / "store"
    eventually(
        lambda: not (damage.reported(store) or damage.aside(store).exists()), what="the deletion of the damaged store"
    )
    assert reports(cluster, node, file) == cluster.metric(node, "kvorum_store_damages_total") == 1
    eventually(lambda: cluster.metric(node, "kvorum_store_rebuilding") == 0)


@pytest.mark.parametrize("log", ["short", pytest.param("whole", marks=soak)])
def test_a_member_replaces_a_store_that_a_read_finds_damaged(tmp_path: Path, log: str) -> None:
    with Cluster(tmp_path, nodes=3, settings=SETTINGS if log == "short" else {}) as cluster:
        put_keys(cluster)
        victim = cluster.leader()
        with tied(cluster, victim) as client:
            retry(lambda: client.snapshot(io.BytesIO()))  # flushes the store
        if log == "short":
            shorten_all(cluster)
        table = flip_a_value(cluster.data_dir(victim) / "store")
        expect_repair(cluster, victim, table)
        expect_same_contents(cluster)


def delete_first_segments(cluster: Cluster) -> None:
    """After a restart, a log that `shorten_all` has compacted begins at entry 1 again while that segment exists."""
    first = [cluster.data_dir(node) / "wal/0000000000000001.wal" for node in range(3)]
    with tied(cluster, 0) as client:
        for size in [1_000_000] * (first[0].stat().st_size // 1_000_000 + 2) + [1] * 20:
            retry(lambda size=size: client.put("filler", bytes(size)))
    shorten_all(cluster)
    eventually(lambda: not any(path.exists() for path in first), what="the deletion of the first segments")


@soak
@pytest.mark.parametrize("left_by", ["this release", "0.2.0"])
def test_the_last_survivor_keeps_its_damaged_store_until_a_peer_returns(tmp_path: Path, left_by: str) -> None:
    with Cluster(tmp_path, nodes=3, settings=SETTINGS, environment=SMALL_SEGMENTS) as cluster:
        put_keys(cluster)
        delete_first_segments(cluster)
        cluster.kill(1, "supervisor"), cluster.kill(2, "supervisor")
        store = cluster.data_dir(0) / "store"
        flip_a_value(store)
        assert not read_one(cluster, 0, "key/30")
        cluster.kill(0, "supervisor")
        if left_by == "0.2.0":
            (store / "DAMAGED").unlink()
            store.rename(damage.aside(store))
        cluster.start(0, wait=False)
        eventually(lambda: read_one(cluster, 0, "key/0"), what="a read of an intact key")
        with tied(cluster, 0) as client:
            assert any("store is damaged" in text for text in client.status().errors)
        cluster.start(1, wait=False)
        eventually(
            lambda: not damage.reported(store) and read_all(cluster, 0) == KEYS,
            timeout=2 * HANG_SECONDS,
            what="the repair",
        )


@soak
def test_two_members_recover_although_the_longer_log_has_a_store_that_does_not_open(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=3, settings=SETTINGS, environment=SMALL_SEGMENTS) as cluster:
        put_keys(cluster)
        delete_first_segments(cluster)
        cluster.stop(1)
        with tied(cluster, 0) as client:
            retry(lambda: client.put("last", "acknowledged"))
        cluster.kill(0, "supervisor"), cluster.kill(2, "supervisor")
        os.truncate(min(data_files(cluster.data_dir(0) / "store")), 100)
        cluster.start(0, wait=False), cluster.start(1, wait=False)
        eventually(
            lambda: read_all(cluster, 0) == KEYS and read_one(cluster, 1, "last"),
            timeout=2 * HANG_SECONDS,
            what="the recovery",
        )


@soak
@pytest.mark.parametrize("suffix", [".blob", ".sst"])
def test_members_that_are_all_damaged_keep_their_stores_and_accept_writes(tmp_path: Path, suffix: str) -> None:
    """A defragmentation meets the damage in a table, which stops RocksDB."""
    marks = []  # a random part of each value, which compression cannot hide
    with Cluster(tmp_path, nodes=3, settings=SETTINGS) as cluster:
        with tied(cluster, 0) as client:
            for number in range(KEYS * 10):
                value = f"<{number}>".encode() + os.urandom(2000 if suffix == ".blob" else 500)
                marks.append(value[100:116])
                retry(lambda number=number, value=value: client.put(f"cold/{number}", value))
        shorten_all(cluster)
        stores = [cluster.data_dir(node) / "store" for node in range(3)]
        for node, store in enumerate(stores):
            mark = marks[300 + node]
            paths = [path for path in store.glob(f"*{suffix}") if mark in path.read_bytes()]
            assert paths
            for path in paths:
                with open(path, "r+b") as file:
                    for found in re.finditer(re.escape(mark), file.read()):
                        os.pwrite(file.fileno(), bytes(len(mark)), found.start())
        for node, store in enumerate(stores):
            with contextlib.suppress(errors.KvorumError), tied(cluster, node, 3.0) as client:
                client.defragment() if suffix == ".sst" else client.snapshot(io.BytesIO())
            eventually(lambda store=store: damage.reported(store), what="the report")
        for node in range(3):
            eventually(lambda node=node: "cannot fetch a snapshot" in cluster.log(node), what="a failed repair")
            with tied(cluster, node) as client:
                retry(lambda client=client: client.put("new", "value"))
                assert retry(lambda client=client: client.get("cold/0"))[0].startswith(b"<0>")
            assert damage.reported(stores[node])


@soak
def test_a_founder_whose_store_does_not_open_finds_the_members_that_joined_later(tmp_path: Path) -> None:
    with ChangingCluster(tmp_path, nodes=2, settings=SETTINGS) as cluster:
        cluster.join(1)
        put_keys(cluster)
        shorten_all(cluster)
        cluster.stop(0)
        current = cluster.data_dir(0) / "store" / "CURRENT"
        current.unlink()
        cluster.begin(0, state="new", members=[0], wait=False)
        expect_repair(cluster, 0, current)


# ---- a full disk


def accepts(client: kvorum.Client, key: str | bytes, size: int) -> bool:
    with contextlib.suppress(errors.NoSpace):
        client.put(key, os.urandom(size))
        return True
    return False


def expect_recovery(cluster: Cluster, client: kvorum.Client, prefix: str, *, defragment: bool = False) -> None:
    eventually(lambda: not accepts(client, "key/last", 1 << 20), what="a refusal")
    client.compact(client.delete_prefix(prefix).header.revision, physical=True)
    if defragment:
        client.defragment()
    eventually(lambda: retry(lambda: [accepts(client, "after", 1)])[0], timeout=2 * HANG_SECONDS, what="room")
    assert "Traceback" not in cluster.log(0)


@soak
@pytest.mark.alone
@pytest.mark.parametrize(
    ("mebibytes", "key_bytes", "value_bytes"), [(700, 0, 500_000), (1500, 500_000, 1), (1500, 1_400_000, 1)]
)
def test_a_disk_full_of_puts_takes_writes_again_after_a_deletion_and_a_compaction(
    tmp_path: Path, mebibytes: int, key_bytes: int, value_bytes: int
) -> None:
    """It also limits the stalls of the apply process: the client gives up a node that is blocked for 2.5 s."""
    cluster = Cluster(tmp_path, nodes=1)
    with small_disk(cluster.data_dir(0), mebibytes), cluster, tied(cluster, 0, 60.0) as client:
        keys = (b"key/%d/" % (number * 37 % 1000) + os.urandom(key_bytes) for number in range(1000))
        assert not all(accepts(client, key, value_bytes) for key in keys)
        expect_recovery(cluster, client, "key/", defragment=True)


@soak
def test_a_disk_full_of_long_keys_recovers_by_itself_when_half_of_them_are_deleted(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1)
    with small_disk(cluster.data_dir(0), 900), cluster, tied(cluster, 0, 60.0) as client:
        keys = (b"key/%d/" % (number % 2) + os.urandom(500_000) for number in range(1000))
        stored = list(itertools.takewhile(lambda key: accepts(client, key, 1), keys))
        expect_recovery(cluster, client, "key/1/")
        assert [client.get(key)[0] is not None for key in stored] == [key.startswith(b"key/0/") for key in stored]


def put_small_values(client: kvorum.Client) -> None:
    with client.pipeline() as pipeline:
        for number in range(70_000):
            pipeline.put(f"key/{number}", os.urandom(940))
    client.defragment()  # so no running compaction frees space later
    client.put("key/0", "its table overlaps all others, so the next defragmentation rewrites 140 MB")


@soak
def test_small_values_can_be_deleted_from_a_disk_that_another_program_has_filled(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1)
    with small_disk(cluster.data_dir(0), 1100) as disk, cluster, tied(cluster, 0, 60.0) as client:
        put_small_values(client)
        apply = cluster.pid(0, "apply")
        fill(disk, but=30 << 20)
        client.defragment()
        expect_recovery(cluster, client, "key/")
        assert cluster.pid(0, "apply") == apply


@soak
def test_a_defragmentation_that_does_not_fit_without_the_reserve_fails_and_the_member_recovers(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1)
    with small_disk(cluster.data_dir(0), 1100) as disk, cluster, tied(cluster, 0, 60.0) as client:
        put_small_values(client)
        apply = cluster.pid(0, "apply")
        taken = disk / "taken"
        os.link(disk / "reserve", taken)  # deleting the reserve now frees nothing
        fill(disk, but=50 << 20)  # enough for the flush with which it begins
        with pytest.raises(errors.KvorumError, match=r"cannot defragment.*No space left"):
            client.defragment()
        assert client.get("key/0")[0] is not None
        taken.unlink()
        expect_recovery(cluster, client, "key/")
        assert cluster.pid(0, "apply") == apply


@soak
@pytest.mark.parametrize("deleted", ["key/", "key/1/"], ids=["all", "half"])
def test_large_values_can_be_deleted_from_a_disk_that_another_program_has_filled(tmp_path: Path, deleted: str) -> None:
    """The two halves alternate, so every blob file must be rewritten to free one of them."""
    cluster = Cluster(tmp_path, nodes=1)
    with small_disk(cluster.data_dir(0), 1100) as disk, cluster, tied(cluster, 0, 60.0) as client:
        values = {f"key/{number % 2}/{number * 37 % 1000}": os.urandom(500_000) for number in range(200)}
        for key, value in values.items():
            client.put(key, value)
        client.defragment()
        fill(disk, but=30 << 20)
        expect_recovery(cluster, client, deleted)
        for key, value in values.items():
            assert client.get(key)[0] == (None if key.startswith(deleted) else value)


# ---- the run directory, and crash loops


def at_client_port(cluster: Cluster, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://{cluster.gateway(0)}{path}", timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.code, refusal.read().decode()


def run_dir(cluster: Cluster) -> Path:
    return Path(json.loads((cluster.data_dir(0) / "pids.json").read_text())["run_dir"])


def remove_run_dir(path: Path, top: Path) -> None:
    """Remove the tree `top` until `path` is gone. The running node can create a file there meanwhile."""

    def is_gone() -> bool:
        shutil.rmtree(top, ignore_errors=True)
        return not path.exists()

    eventually(is_gone)


@pytest.mark.parametrize("entry", ["all", *(pytest.param(name, marks=soak) for name in ("calls", "raft", "base"))])
def test_a_node_moves_to_a_new_run_directory_when_its_own_is_removed(tmp_path: Path, entry: str) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        with tied(cluster, 0) as client:
            client.put("a", "before")
        eventually(lambda: " serves on " in cluster.log(0))
        old = run_dir(cluster)
        if entry in ("all", "base"):
            remove_run_dir(old, old if entry == "all" else old.parent)
        else:
            (old / entry).unlink()
        eventually(lambda: run_dir(cluster) != old, what="a new run directory")
        eventually(lambda: cluster.healthy(0) and at_client_port(cluster, "/health")[0] == 200)
        assert at_client_port(cluster, "/metrics")[0] == 200
        with tied(cluster, 0) as client:
            assert client.get("a")[0] == b"before"
        assert cluster.log(0).count("was removed") == 1
        new = run_dir(cluster)
        assert cluster.stop(0) == 0
        assert not old.exists()
        assert not new.exists()


def test_a_node_that_cannot_enter_its_new_run_directory_says_why_and_removes_it(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        eventually(lambda: " serves on " in cluster.log(0))
        old = run_dir(cluster)
        (cluster.data_dir(0) / NODE_KEY_NAME).mkdir()  # so the key cannot be removed
        remove_run_dir(old, old)
        eventually(lambda: "cannot move to a new run directory" in cluster.log(0))
        cluster.stop(0)
        assert "Traceback" not in cluster.log(0)
        assert not list(old.parent.iterdir())


def test_a_process_that_keeps_crashing_shows_in_livez_the_log_and_the_metrics(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        assert cluster.http(0, "/livez") == (200, "ok\n")
        killed = 0
        for _ in range(CRASH_LOOP_FAILURES):
            eventually(lambda killed=killed: cluster.pid(0, "watch") != killed)
            killed = cluster.kill(0, "watch")
        failed = (503, "[+]serializable_read ok\n[-]processes failed: crash loop of watch\n")
        eventually(lambda: cluster.http(0, "/livez") == failed == at_client_port(cluster, "/livez"))
        assert cluster.metric(0, 'kvorum_process_crash_looping{process="watch"}') == 1
        assert cluster.metric(0, 'kvorum_process_crash_looping{process="raft"}') == 0
        eventually(lambda: cluster.log(0).count("watch keeps crashing") == 1)
