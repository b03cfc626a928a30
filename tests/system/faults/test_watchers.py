"""Fifty watchers of all kinds during kills, partitions, stalls and compactions: each gets exactly the history."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.results import WatchResponse
from tests import skips
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.many_watchers import SETTINGS, run_with_faults
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster
from tests.system.harness.verdict import History, Judge, retry
from tests.system.harness.watchers import WatchLog

SECONDS = 20.0
"""The least length of the run. One round of all faults takes about as long."""


@pytest.fixture
def network() -> Network:
    try:
        return Network(3)
    except NoNamespaces as reason:
        skips.lacking(f"network namespaces ({reason})")


@pytest.fixture
def cluster(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Cluster]:
    """A cluster, with a network that can be cut if that is possible here."""
    try:
        made: Cluster = PartitionedCluster(tmp_path, Network(3), settings=SETTINGS)
    except NoNamespaces as reason:
        with capsys.disabled():
            print(f"\nwatchers without partitions: {reason}")
        made = Cluster(tmp_path, settings=SETTINGS)
    with made:
        yield made


@pytest.mark.soak
def test_fifty_watchers_get_exactly_the_history(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    """W1 to W9."""
    output = run_with_faults(cluster, Judge(cluster), name="watchers", seconds=SECONDS)
    with capsys.disabled():
        print(f"\nwatchers: {output}")
    for node in range(3):
        assert "Traceback" not in cluster.log(node)


def test_the_check_of_a_watcher_finds_errors() -> None:
    """It finds each kind of error: an event that is missing, repeated, in the wrong place, not requested, or with a
    wrong previous value."""

    def event(revision: int, key: bytes, before: int = 0) -> pb.Event:
        received = pb.Event(kv=pb.KeyValue(key=key, value=b"%d" % revision, mod_revision=revision))
        if before:
            received.prev_kv.CopyFrom(truth[before][0].kv)
        return received

    truth: History = {}
    for revision in range(2, 12):
        truth[revision] = [event(revision, b"k"), event(revision, b"other")]
    received = [event(revision, b"k", revision - 1 if revision > 2 else 0) for revision in range(2, 12)]
    changed = pb.Event.FromString(received[5].SerializeToString())
    changed.prev_kv.value = b"of another world"
    whole = [received[:4], received[4:]]
    errors_of = {
        "missing": [received[:4], received[5:]],
        "the last is missing": [received[:9]],
        "twice": [received[:4], received[3:]],
        "out of order": [received[4:], received[:4]],
        "within a response": [[received[1], received[0], *received[2:]]],
        "foreign": [[*received[:4], event(6, b"other", 5)], received[4:]],
        "before": [[*received[:5], changed, *received[6:]]],
    }

    def log(responses: list[list[pb.Event]], start: int, since: int = 0) -> str:
        made = WatchLog("k", None, start=start, since=since, prev_kv=True)
        made.created = since + 2
        for response in responses:
            header = pb.ResponseHeader(revision=99)
            made.take(WatchResponse(header, response))
        return made.verdict(truth, {})

    assert log(whole, 2) == ""
    for name, lie in errors_of.items():
        assert log(lie, 2), name
    assert log([received[3:]], 5) == ""
    assert log([received[2:]], 5)
    for missed, right in enumerate(
        (True, True, True, False)
    ):  # a watch from now on begins after 4, and at 7 at the latest
        assert (log([received[3 + missed :]], 0, since=4) == "") is right
    assert log([received[2:]], 0, since=4), "before it was asked for"


@pytest.mark.soak
def test_a_leader_that_is_cut_off_acknowledges_nothing_and_comes_back(network: Network, tmp_path: Path) -> None:
    """D5, D6, and the cut really works. After it a watch at the minority gets the events that it has missed."""
    with PartitionedCluster(tmp_path, network) as cluster:
        leader = cluster.leader()
        others = [cluster.endpoint(node) for node in range(3) if node != leader]
        with (
            kvorum.client([cluster.endpoint(leader)], discover=False, timeout=2.0) as minority,
            kvorum.client(others, discover=False, timeout=30.0) as majority,
        ):
            retry(lambda: minority.put("k", "before"))
            responses, cancel = minority.watch_response("k", start_revision=1)
            assert next(responses).events[0].value == b"before"
            network.isolate(leader)
            eventually(
                lambda: cluster.metric(leader, "etcd_server_is_leader") == 0,
                timeout=80,
                what="the end of its leadership",
            )
            with pytest.raises((errors.Unavailable, errors.Ambiguous)):
                minority.put("other", "unknown")  # may still be applied after the cut, at any time
            assert minority.get("other", serializable=True)[0] is None
            assert minority.get("k", serializable=True)[0] == b"before"
            retry(lambda: majority.put("k", "elsewhere"))
            network.heal()
            values = [event.value for event in next(responses).events]
            cancel()
            assert values[0] == b"elsewhere"
            retry(lambda: minority.put("k", "after"))
            assert majority.get("k")[0] == b"after"
