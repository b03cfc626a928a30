"""The Helm chart's `forceNewCluster` on real members, which get it as the chart's pods do."""

import shutil

import pytest

import kvorum
from cluster.runtime.exits import Exit
from cluster.startup.force_request import VARIABLE
from tests.system.harness.cluster import Cluster, eventually

pytestmark = pytest.mark.soak
SETTINGS = {"auto-join": "true", "force-new-cluster-bump-revision": "1000"}


def client(cluster, node):
    return kvorum.client([cluster.endpoint(node)], discover=False, timeout=30)


def request(cluster, time):
    return {VARIABLE: f"{cluster.places[0].name} {time}"}


def lose_majority(cluster):
    """Leaves node 0 stopped, and the others running with empty directories."""
    for node in range(3):
        cluster.destroy(node)
    for node in (1, 2):
        shutil.rmtree(cluster.data_dir(node))
        cluster.start(node, wait=False)


def await_voters(cluster):
    eventually(lambda: all(map(cluster.healthy, range(3))))
    with client(cluster, 0) as survivor:
        eventually(lambda: sum(not member.is_learner for member in survivor.members) == 3)


def assert_starting_first_loses_nothing(cluster, variables):
    """Node 0 is stopped. It misses a write, and then starts while the others are down."""
    with client(cluster, 1) as other:
        revision = other.put("acknowledged", "yes").header.revision
    for node in (1, 2):
        cluster.stop(node)
    cluster.start(0, wait=False, **variables)
    eventually(lambda: "forceNewCluster is ignored" in cluster.log(0))
    for node in (1, 2):
        cluster.start(node, wait=False)
    await_voters(cluster)
    with client(cluster, 0) as survivor:
        assert survivor.get("acknowledged")[1].mod_revision == revision


def test_a_request_that_stays_forces_once_and_another_forces_again(tmp_path):
    with Cluster(tmp_path, settings=SETTINGS) as cluster:
        await_voters(cluster)
        lose_majority(cluster)
        left = request(cluster, 0)
        cluster.start(0, wait=False, KVORUM_FAILPOINT="datadir.forced.json.before_rename:panic", **left)
        assert cluster.wait(0)
        cluster.start(0, **left)
        await_voters(cluster)
        cluster.stop(0)
        assert_starting_first_loses_nothing(cluster, left)

        lose_majority(cluster)
        cluster.start(0, **request(cluster, 2**32))
        with client(cluster, 0) as survivor:
            assert survivor.get("acknowledged")[1].response_header.revision == 2002


def test_a_request_that_was_refused_does_not_wait_for_the_others_to_stop(tmp_path):
    with Cluster(tmp_path, settings=SETTINGS) as cluster:
        await_voters(cluster)
        cluster.stop(0)
        cluster.start(0, wait=False, **request(cluster, 0))
        assert cluster.wait(0) == Exit.USAGE
        assert_starting_first_loses_nothing(cluster, request(cluster, 0))
