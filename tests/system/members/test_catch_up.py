"""A member that lacks the beginning of every log gets the store itself, whatever is killed on the way."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from cluster.raft.config import Config
from tests.system.harness.catch_up import SETTINGS, expect_same_contents, fill, leave_behind, received, shorten_logs
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import REAL_SEGMENTS, Cluster, eventually
from tests.system.harness.failpoints import FailpointCluster
from tests.system.harness.kills import kill_cluster
from tests.system.harness.verdict import head, history_of


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FailpointCluster]:
    with FailpointCluster(tmp_path_factory.mktemp("catch"), nodes=3, shared=True, settings=SETTINGS) as cluster:
        yield cluster


@pytest.mark.soak
def test_a_member_that_was_away_for_long_gets_a_snapshot(shared: FailpointCluster) -> None:
    """Its watches miss nothing."""
    cluster = shared
    away = leave_behind(cluster)
    cluster.start(away)
    expect_same_contents(cluster)
    assert received(cluster, away) == 1
    fill(cluster, "after")
    expect_same_contents(cluster)
    assert not list(cluster.data_dir(away).glob("store.*"))
    last = head(cluster)
    assert history_of(cluster.endpoint(away), 1, last) == history_of(cluster.endpoint((away + 1) % 3), 1, last)


@pytest.mark.soak
def test_the_logs_stay_small_while_a_member_is_away(tmp_path: Path) -> None:
    """400 MB are written. What a log keeps for others has a limit, however many entries that are."""
    with Cluster(tmp_path, nodes=3, settings={"snapshot-catchup-entries": "1000000"}) as cluster:
        away = (cluster.leader() + 1) % 3
        cluster.stop(away)
        sizes = []
        for _ in range(20):
            fill(cluster, "big", count=20, size=1 << 20)
            for node in {0, 1, 2} - {away}:
                files = list((cluster.data_dir(node) / "wal").iterdir())
                sizes.append(sum(file.stat().st_size for file in files if file.suffix == ".wal") >> 20)
        cluster.start(away)
        expect_same_contents(cluster)
        assert received(cluster, away) == 1
        assert max(sizes) <= 192, sizes
        assert sizes[-1] <= 128, sizes


@pytest.mark.soak
def test_a_watch_goes_on_over_the_replacement_of_the_store(tmp_path: Path) -> None:
    """The paused process still gets as many entries as a leader sends without an answer."""
    with Cluster(tmp_path, nodes=3, settings=SETTINGS) as cluster:
        fill(cluster, "before")
        behind = (cluster.leader() + 1) % 3
        with kvorum.client([cluster.endpoint(behind)], discover=False, timeout=30.0) as client:
            events, cancel = client.watch_prefix("")
            cluster.pause(behind, "raft")
            time.sleep(1.0)
            count = 2 * Config(1, 10).inflight_max
            fill(cluster, "meanwhile", count, size=10)
            shorten_logs(cluster, *{0, 1, 2} - {behind})
            fill(cluster, "later", 5)
            cluster.resume()
            keys = [next(events).key.decode() for _ in range(count + 5)]
            cancel()
        assert keys == [f"meanwhile/{number}" for number in range(count)] + [f"later/{number}" for number in range(5)]
        assert received(cluster, behind) == 1


@pytest.mark.soak
def test_a_member_that_lost_its_store_gets_one_from_the_others(tmp_path: Path) -> None:
    """Its log begins behind a snapshot, so it cannot make the store anew."""
    with Cluster(tmp_path, nodes=3, settings=SETTINGS) as cluster:
        victim = leave_behind(cluster)
        cluster.start(victim)
        expect_same_contents(cluster)
        cluster.stop(victim)
        shutil.rmtree(cluster.data_dir(victim) / "store")
        cluster.start(victim)
        expect_same_contents(cluster)
        assert received(cluster, victim) == 1


@pytest.mark.soak
def test_a_new_member_gets_a_snapshot(tmp_path: Path) -> None:
    """Its own store is empty, and so it does not know where the others are."""
    with ChangingCluster(tmp_path, nodes=3, settings=SETTINGS) as cluster:
        with kvorum.client([cluster.endpoint(0)]) as client:
            for number in range(50):
                client.put(f"{number}", "x" * 1000)
        shorten_logs(cluster, 0)
        cluster.join(1)
        eventually(lambda: cluster.hashes() and len(cluster.hashes()) == 1)
        assert received(cluster, 1) == 1
        cluster.join(2)
        assert len(cluster.hashes()) == 1


@pytest.mark.soak
@pytest.mark.parametrize("process", ["raft", "apply", "fetcher", "source", "everything"])
def test_a_process_that_is_killed_during_the_transfer_only_delays_it(tmp_path: Path, process: str) -> None:
    """20 MB at 4 MB a second."""
    settings = {**SETTINGS, "snapshot-transfer-rate-bytes": str(4 << 20)}
    with Cluster(tmp_path, nodes=3, settings=settings) as cluster:
        away = leave_behind(cluster, size=200_000)
        cluster.start(away, wait=False)
        eventually(lambda: "10 % of" in cluster.log(away), what="a transfer under way")
        if process == "fetcher":
            os.kill(fetcher(cluster, away), signal.SIGKILL)
        elif process == "source":
            for node in {0, 1, 2} - {away}:
                cluster.kill(node, "apply")
        elif process == "everything":
            kill_cluster(cluster)
            others = {0, 1, 2} - {away}
            for node in others:
                cluster.start(node, wait=False)
            cluster.await_ready()
            shorten_logs(cluster, *others)  # after a restart a log has all entries of its oldest segment again
            cluster.start(away)
        else:
            cluster.kill(away, process)
        expect_same_contents(cluster)
        assert received(cluster, away) == 1
        eventually(lambda: not list(cluster.data_dir(away).glob("store.*")), what="an end without leftovers")


@pytest.mark.soak
def test_an_interrupted_transfer_leaves_no_files_if_the_log_suffices_later(tmp_path: Path) -> None:
    """The others restart, and keep all entries that their WAL files still contain."""
    settings = {**SETTINGS, "snapshot-transfer-rate-bytes": str(1 << 20)}
    with Cluster(tmp_path, nodes=3, settings=settings, environment=REAL_SEGMENTS) as cluster:
        away = leave_behind(cluster, size=100_000)
        cluster.start(away, wait=False)
        eventually(lambda: "10 % of" in cluster.log(away), what="a running transfer")
        kill_cluster(cluster)
        assert (cluster.data_dir(away) / "store.next").exists()
        for node in range(3):
            cluster.start(node, wait=False, settings={"snapshot-catchup-entries": "5000"})
        cluster.await_ready()
        expect_same_contents(cluster)
        assert received(cluster, away) == 0
        eventually(lambda: not list(cluster.data_dir(away).glob("store.*")), what="an end without leftovers")


def fetcher(cluster: Cluster, node: int) -> int:
    """The id of the process that fetches a snapshot for the node."""
    settings = json.loads((cluster.data_dir(node) / "pids.json").read_text())["run_dir"] + "/node.json"
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (directory / "cmdline").read_text().split("\0")
            if "cluster.apply.snapshots.fetcher" in words and settings in words:
                return int(directory.name)
    raise AssertionError("no process fetches a snapshot")


POINTS = (
    *("fetcher.piece", "replacement.file", "replacement.complete", "replacement.ready"),
    *("journalBeforeRestore", "journalAfterRestore"),
    *("replacement.install", "replacement.removed", "replacement.installed"),
)


@pytest.mark.soak(except_for=["replacement.install"])
@pytest.mark.parametrize("point", POINTS)
def test_a_crash_exactly_here_leaves_a_member_that_catches_up(shared: FailpointCluster, point: str) -> None:
    cluster = shared
    away = leave_behind(cluster, count=15)
    cluster.arm(away, f"{point}:panic")
    before = len(cluster.log(away))
    cluster.start(away, wait=False)
    eventually(lambda: "was killed by SIGKILL" in cluster.log(away)[before:], what=f"a crash at {point}")
    cluster.disarm(away)
    expect_same_contents(cluster)


@pytest.mark.soak
def test_a_source_that_dies_while_it_copies_its_store_leaves_no_copy(shared: FailpointCluster) -> None:
    cluster = shared
    away = leave_behind(cluster, count=15)
    for node in {0, 1, 2} - {away}:
        cluster.arm(node, "checkpoint.linked:panic")
    before = len(cluster.log(away))
    cluster.start(away, wait=False)
    eventually(lambda: "cannot fetch a snapshot" in cluster.log(away)[before:], what="a failed transfer")
    for node in {0, 1, 2} - {away}:
        cluster.disarm(node)
    expect_same_contents(cluster)
    eventually(lambda: not list(cluster.directory.rglob("store.copy.*")), what="an end without copies")
