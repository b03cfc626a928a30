"""A member that meets members before 0.8.0 does no harm, and logs a step that works."""

import json
import subprocess

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.releases import trees
from tests.system.harness import catch_up
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.verdict import retry

pytestmark = pytest.mark.soak

STEP = "upgrade to 0.8.0 first, or stop all members"
RELEASES = {
    "0.1.0": trees.BEFORE_SESSIONS,
    "0.2.0": trees.BEFORE_FORMAT_6,
    "0.3.0": trees.BEFORE_ARCHIVE,
    "0.4.0": trees.BEFORE_RETURN_PATHS,
    "0.5.0": trees.BEFORE_COMPRESSION,
    "0.6.0": trees.BEFORE_OFFERS,
    "0.7.0": trees.BEFORE_NEWEST,
}


class Mixed(trees.Versions):
    """Three members that compare their hashes all the time."""

    def __init__(self, directory, commit):
        super().__init__(directory, 3, catch_up.SETTINGS | {"corrupt-check-time": "1s"})
        self.source = trees.built(commit)
        self.acknowledged = {}

    def switch(self, source, *nodes):
        """Stop these members, and then start them from `source`."""
        for node in nodes:
            assert self.stop(node) == 0
        self.source = source
        for node in nodes:
            self.start(node, wait=False)

    def write(self, node):
        """A large value, which the newer formats store differently."""
        key = b"written/%d" % len(self.acknowledged)
        request = pb.PutRequest(key=key, value=key * 500)
        eventually(lambda: self.healthy(node), what=f"node {node} ready")
        retry(lambda: self.request(node, Method.PUT, request))
        self.acknowledged[key] = request.value

    def store_format(self, node):
        command = [*trees.python(ROOT), "-m", "cluster.cli.main", "formats", str(self.data_dir(node))]
        return json.loads(subprocess.check_output(command))["store"]

    def expect_no_harm(self):
        self.await_ready()
        catch_up.expect_same_contents(self)
        committed = self.raft_metric(0, "etcd_server_proposals_committed_total")
        eventually(
            lambda: self.raft_metric(0, "etcd_server_proposals_committed_total") > committed + 8,
            what="a corruption check",
        )
        for node in range(3):
            stored = self.request(node, Method.RANGE, pb.RangeRequest(key=b"written/", range_end=b"written0"))
            assert {kv.key: kv.value for kv in stored.kvs} == self.acknowledged
            assert not self.request(node, Method.ALARM, pb.AlarmRequest()).alarms
            for harm in ("are not the same", "damaged", "Traceback"):
                assert harm not in self.log(node)


def mix(cluster, release):
    """Give first a minority and then a majority of the members today's code."""
    cluster.write(0)
    cluster.switch(ROOT, 0)
    eventually(lambda: cluster.log(0).count(STEP) == 2, what="the step, for each old member")
    assert f"runs kvorum {max(release, '0.2.0')}" in cluster.log(0)
    cluster.write(1)
    cluster.switch(ROOT, 1)
    eventually(lambda: STEP in cluster.log(1), what="the step")
    cluster.write(0)
    cluster.write(1)
    if release != "0.1.0":  # it drops the Raft messages of today's code
        cluster.write(2)


@pytest.mark.parametrize("release", RELEASES)
def test_the_upgrade_continues_through_the_newest_release(tmp_path, release):
    with Mixed(tmp_path, RELEASES[release]) as cluster:
        mix(cluster, release)
        for source in (trees.built(trees.NEWEST), ROOT):
            for node in range(3):
                cluster.switch(source, node)
                cluster.write(node)
        cluster.expect_no_harm()
        assert [cluster.log(node).count(STEP) for node in range(3)] == [2, 1, 0]


@pytest.mark.parametrize("release", RELEASES)
def test_the_upgrade_continues_with_all_members_stopped(tmp_path, release):
    with Mixed(tmp_path, RELEASES[release]) as cluster:
        mix(cluster, release)
        if release < "0.6.0":
            assert max(map(cluster.store_format, range(2))) < 7, "an old member holds the format"
        cluster.switch(ROOT, 0, 1, 2)
        cluster.write(2)
        cluster.expect_no_harm()
        assert [cluster.log(node).count(STEP) for node in range(3)] == [2, 1, 0]


class WithFirst(Mixed):
    def command(self, node, arguments):
        unknown = () if self.source == ROOT else ("--bcrypt-cost", "--snapshot-catchup", "--corrupt-check")
        return super().command(node, [flag for flag in arguments if not flag.startswith(unknown)])


def test_the_first_release_is_ignored_until_all_members_are_stopped(tmp_path):
    with WithFirst(tmp_path, trees.FIRST) as cluster:
        cluster.write(0)
        cluster.switch(ROOT, 0)
        step = "stop all members, and start all with the new release"
        eventually(lambda: step in cluster.log(0), what="the step")
        cluster.write(1)
        cluster.switch(ROOT, 0, 1, 2)
        cluster.write(2)
        cluster.expect_no_harm()
        assert cluster.log(0).count(step) <= 2
