"""0.8.0 with `compatible-with` 0.5 holds back the store's format and HashKV, until no member has the setting."""

import json
import subprocess
from pathlib import Path

import pytest

from cluster.cli import local
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.engine import blob_files
from tests.releases import trees
from tests.system.harness import catch_up
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.commands import kvorumctl

pytestmark = pytest.mark.soak

VALUE_BYTES = 5000
HELD = {"compatible-with": "0.5"}


class Holding(trees.Versions):
    """Its members of 0.8.0 have the setting."""

    def command(self, node, arguments):
        return super().command(node, arguments if self.source == ROOT else [*arguments, "--compatible-with=0.5"])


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
    earlier = trees.built(trees.NEWEST)
    cluster = Holding(tmp_path / "cluster", 3, catch_up.SETTINGS | {"corrupt-check-time": "1s"})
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


def test_an_idle_cluster_changes_its_format_with_the_last_member(tmp_path: Path) -> None:
    cluster = Holding(tmp_path / "cluster", 1)
    cluster.source = trees.built(trees.NEWEST)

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


def test_the_setting_is_refused_before_the_data_is_touched_and_the_step_works(tmp_path: Path) -> None:
    step = "with kvorum 0.8.0 on all members, remove the setting from each, and restart them one at a time"
    cluster = trees.Versions(tmp_path / "cluster", 3, HELD | {"corrupt-check-time": "1s"})
    cluster.source = earlier = trees.built(trees.NEWEST)

    def files():
        return {path: path.stat().st_ctime_ns for path in cluster.data_dir(0).rglob("*")}

    with cluster:
        cluster.request(0, Method.PUT, pb.PutRequest(key=b"a", value=bytes(VALUE_BYTES)))
        assert cluster.stop(0) == 0
        before = files()
        cluster.source = ROOT
        check = cluster.command(0, [*local.arguments(cluster.places, cluster.places[0], HELD), "--check"])
        checked = subprocess.run(check, capture_output=True, text=True)
        assert checked.returncode == Exit.USAGE
        assert step in checked.stderr
        cluster.start(0, wait=False)
        assert cluster.wait(0) == Exit.USAGE
        assert step in cluster.log(0)
        assert files() == before

        cluster.source = earlier
        cluster.start(0)
        del cluster.settings["compatible-with"]
        for cluster.source in (earlier, ROOT):
            for node in range(3):
                assert cluster.stop(node) == 0
                cluster.start(node)
            eventually(lambda: all("changed from format 6 to 7" in cluster.log(node) for node in range(3)))
        assert cluster.request(0, Method.RANGE, pb.RangeRequest(key=b"a")).kvs[0].value == bytes(VALUE_BYTES)
        expect_no_alarm(cluster)
        assert '"can_go_back_to":"0.6"' in kvorumctl(cluster.endpoint(0), "check", "health", "-w", "json").out
