"""The upgrade from 0.5.0 changes the store's format and HashKV, but only with its last member."""

import json
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import local
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.engine import blob_files
from tests.releases import trees
from tests.system.harness import catch_up
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.commands import kvorumctl

pytestmark = pytest.mark.soak

VALUE_BYTES = 5000


def compressed(cluster, node):
    """Of each blob file, after a defragmentation."""
    cluster.request(node, Method.DEFRAGMENT, pb.DefragmentRequest(), 60)
    return {not blob_files.is_uncompressed(path) for path in cluster.data_dir(node).glob("store/*.blob")}


def expect_no_alarm(cluster):
    """After a corruption check, which takes an entry to begin and one from each member."""
    catch_up.expect_same_contents(cluster)
    committed = cluster.raft_metric(0, "etcd_server_proposals_committed_total")
    eventually(lambda: cluster.raft_metric(0, "etcd_server_proposals_committed_total") > committed + 8)
    assert list(cluster.request(0, Method.ALARM, pb.AlarmRequest()).alarms) == []
    for node in range(3):
        assert "are not the same" not in cluster.log(node)
        assert "damaged" not in cluster.log(node)


def test_snapshots_pass_in_both_directions_and_compression_begins_with_the_last_member(tmp_path: Path) -> None:
    earlier = trees.built(trees.BEFORE_COMPRESSION)
    cluster = trees.Versions(tmp_path / "cluster", 3, catch_up.SETTINGS | {"corrupt-check-time": "1s"})
    cluster.source = earlier

    def restart_behind(node, source, word):
        assert cluster.stop(node) == 0
        catch_up.fill(cluster, word, size=VALUE_BYTES, compressible=True)
        serving = (node + 1) % 3
        revision = cluster.request(serving, Method.RANGE, pb.RangeRequest(key=b"a")).header.revision
        cluster.request(serving, Method.COMPACT, pb.CompactionRequest(revision=revision - 1))
        catch_up.shorten_logs(cluster, *{0, 1, 2} - {node})
        cluster.source = source
        cluster.start(node)
        eventually(lambda: catch_up.received(cluster, node) > 0, what="a snapshot")
        expect_no_alarm(cluster)

    with cluster:
        catch_up.fill(cluster, "first", size=VALUE_BYTES, compressible=True)
        restart_behind(0, ROOT, "from an old member")
        restart_behind(1, ROOT, "from either")
        restart_behind(2, earlier, "from a new member")
        assert [compressed(cluster, node) for node in range(3)] == [{False}] * 3

        restart_behind(2, ROOT, "for the last member")
        catch_up.fill(cluster, "upgraded", size=VALUE_BYTES, compressible=True)
        restart_behind(0, ROOT, "with compressed files")
        eventually(lambda: [compressed(cluster, node) for node in range(3)] == [{True}] * 3)
        summed, ordered = (cluster.request(0, Method.HASH_KV, pb.HashKVRequest(ordered=old)) for old in (False, True))
        assert summed.hash != ordered.hash

        assert cluster.stop(1) == 0
        cluster.source = earlier
        cluster.start(1, wait=False)
        assert cluster.wait(1) != 0
        assert "written by a newer version" in cluster.log(1)
        cluster.source = ROOT
        cluster.start(1)
        catch_up.expect_same_contents(cluster)


def test_an_idle_cluster_changes_its_format_with_the_last_member(tmp_path: Path) -> None:
    cluster = trees.Versions(tmp_path / "cluster", 1)
    cluster.source = trees.built(trees.BEFORE_COMPRESSION)

    def format_on_disk():
        return json.loads(subprocess.check_output(cluster.command(0, ["formats", str(cluster.data_dir(0))])))["store"]

    with cluster:
        cluster.request(0, Method.PUT, pb.PutRequest(key=b"a", value=bytes(VALUE_BYTES)))
        assert cluster.stop(0) == 0
        cluster.source = ROOT
        assert format_on_disk() == 6
        cluster.start(0)
        eventually(lambda: format_on_disk() == 7, timeout=25)  # before the flush that is due after 30 s
        assert compressed(cluster, 0) == {True}


def test_compatible_with_keeps_the_way_back_open_until_the_last_member_loses_it(tmp_path: Path) -> None:
    earlier = trees.built(trees.BEFORE_COMPRESSION)
    held = {"compatible-with": "0.5"}
    cluster = trees.Versions(tmp_path / "cluster", 3, catch_up.SETTINGS | {"corrupt-check-time": "1s"})
    cluster.source = earlier

    def restart(node, source, settings=None):
        assert cluster.stop(node) == 0
        cluster.source = source
        cluster.start(node, settings=settings)
        cluster.request(node, Method.PUT, pb.PutRequest(key=b"%d" % node, value=bytes(VALUE_BYTES)))

    def expect_health(text, *flags):
        eventually(lambda: text in kvorumctl(cluster.endpoint(0), "check", "health", *flags).out, what=text)

    with cluster:
        restart(0, ROOT, held)
        expect_health("(now: node1, node2, node3)")
        restart(1, ROOT, held)
        assert cluster.stop(2) == 0
        catch_up.fill(cluster, "held", size=VALUE_BYTES, compressible=True)
        catch_up.shorten_logs(cluster, 0, 1)
        cluster.start(2)  # without the setting
        eventually(lambda: catch_up.received(cluster, 2) > 0, what="a snapshot")
        expect_no_alarm(cluster)
        assert [compressed(cluster, node) for node in range(3)] == [{False}] * 3
        expect_health("can go back to kvorum 0.5")
        expect_health("compatible-with differs")

        for node in range(3):
            restart(node, earlier)
        expect_no_alarm(cluster)

        restart(0, ROOT, held)
        restart(1, ROOT)
        restart(2, ROOT)
        assert "format 6 to 7" not in cluster.log(2)
        restart(0, ROOT)
        eventually(lambda: all("changed from format 6 to 7" in cluster.log(node) for node in range(3)))
        expect_health('"can_go_back_to":"0.6"', "-w", "json")

        check = cluster.command(1, [*local.arguments(cluster.places, cluster.places[1], held), "--check"])
        eventually(lambda: "comes too late" in subprocess.run(check, capture_output=True, text=True).stderr)
        assert cluster.stop(1) == 0
        cluster.start(1, settings=held, wait=False)
        assert cluster.wait(1) == 64
        assert "comes too late" in cluster.log(1)


def test_a_new_cluster_with_the_setting_goes_back(tmp_path: Path) -> None:
    earlier = trees.built(trees.BEFORE_COMPRESSION)
    with trees.Versions(tmp_path / "cluster", 1, {"compatible-with": "0.5"}) as cluster:
        cluster.request(0, Method.PUT, pb.PutRequest(key=b"a", value=bytes(VALUE_BYTES)))
        assert compressed(cluster, 0) == {False}
        assert cluster.stop(0) == 0
        cluster.source = earlier
        del cluster.settings["compatible-with"]
        cluster.start(0)
        assert cluster.request(0, Method.RANGE, pb.RangeRequest(key=b"a")).kvs[0].value == bytes(VALUE_BYTES)


def test_a_member_that_gets_newer_data_than_its_setting_serves_and_reports_it(tmp_path: Path) -> None:
    with closing(trees.Versions(tmp_path / "cluster", 3, {"corrupt-check-time": "1s"})) as cluster:
        for node in range(2):
            cluster.start(node, wait=False)
        cluster.await_ready()
        cluster.request(0, Method.PUT, pb.PutRequest(key=b"a", value=bytes(VALUE_BYTES)))
        cluster.start(2, settings={"compatible-with": "0.5"})
        eventually(lambda: "will refuse its next start" in cluster.log(2))
        health = kvorumctl(cluster.endpoint(0), "check", "health")
        assert "node3: It has compatible-with 0.5, but its data is already newer" in health.out
        assert "can go back to kvorum 0.6." in health.out
        expect_no_alarm(cluster)
