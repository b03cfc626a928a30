"""Real nodes whose large values are overwritten and compacted during a snapshot transfer and a backup."""

from __future__ import annotations

import itertools
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import kvorum
from kvorum import errors
from tests.system.harness.catch_up import SETTINGS, expect_same_contents, leave_behind, received
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.restoring import pairs, restored
from tests.system.harness.verdict import retry
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak


@contextmanager
def churn(endpoint: str) -> Iterator[None]:
    """Keep replacing a member's blob files: each holds one lasting value among overwritten ones."""
    stop = threading.Event()

    def work() -> None:
        with kvorum.client([endpoint], discover=False, timeout=60.0) as client:
            for round in itertools.count():
                retry(lambda round=round: client.put(f"lasting/{round}", os.urandom(4000)))
                for number in range(3):
                    response = retry(lambda number=number: client.put(f"churn/{number}", os.urandom(100_000)))
                with suppress(errors.Compacted):  # a retry
                    retry(lambda response=response: client.compact(response.header.revision, physical=True))
                retry(client.defragment)
                if stop.wait(0.2):
                    return

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            yield
        finally:
            stop.set()
            working.result()


def test_a_member_catches_up_and_a_backup_is_taken_while_blob_files_are_replaced(tmp_path: Path) -> None:
    slow = {"KVORUM_FAILPOINT": "export.piece:sleep(10)"}
    with Cluster(tmp_path / "cluster", nodes=3, settings=SETTINGS, environment=slow) as cluster:
        away = leave_behind(cluster, size=8000)
        source, other = (away + 1) % 3, (away + 2) % 3
        store = cluster.data_dir(source) / "store"
        with churn(cluster.endpoint(source)), churn(cluster.endpoint(other)):
            cluster.start(away)
            eventually(lambda: received(cluster, away), timeout=4 * HANG_SECONDS, what="a snapshot")
            with kvorum.client([cluster.endpoint(source)], discover=False, timeout=60.0) as client:
                before = list(store.glob("*.blob"))
                with open(tmp_path / "backup", "wb") as backup:
                    client.snapshot(backup)
                assert not all(path.exists() for path in before)
                expected = {meta.key: value for value, meta in client.get_prefix("meanwhile/")}
        expect_same_contents(cluster)
        assert list((cluster.data_dir(away) / "store").glob("*.blob"))
        for node in range(3):
            assert cluster.metric(node, "kvorum_store_damages_total") == 0
            eventually(lambda node=node: not list(cluster.data_dir(node).glob("store/view.*")))
    with restored(tmp_path / "backup", tmp_path) as endpoint:
        found = {kv.key: kv.value for kv in pairs(endpoint)[1]}
    assert len(expected) == 50
    assert expected.items() <= found.items()
    assert len(found[b"churn/0"]) == 100_000
