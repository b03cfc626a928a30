"""--auto-join on real nodes, and replacing a refused member by hand. tests/simulation/ has the races."""

import shutil

import pytest

import kvorum
from cluster.apply.readiness import NEEDS_NEW_ID
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.changing_cluster import ChangingCluster, Writer
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import kvorumctl

AUTO_JOIN = {"auto-join": "true"}


def members(cluster, node):
    return list(cluster.request(node, Method.MEMBER_LIST, pb.MemberListRequest()).members)


def await_voters(cluster, nodes):
    """Wait until exactly these nodes are members, all of them started voters. Returns their IDs by name."""
    names = {cluster.places[node].name for node in nodes}

    def settled():
        listed = members(cluster, nodes[0]) if all(map(cluster.healthy, nodes)) else []
        voters = {one.name: one.ID for one in listed if not one.isLearner}
        return voters if voters.keys() == names and len(listed) == len(names) else None

    return eventually(settled, what=f"the voters {sorted(names)}")


def wipe(cluster, node):
    cluster.destroy(node)
    shutil.rmtree(cluster.data_dir(node))


def await_log(cluster, node, text):
    eventually(lambda: text in cluster.log(node), what=f"{text!r} in the log of node {node}")


def assert_has(cluster, nodes, keys):
    assert keys
    for node in nodes:
        with kvorum.client(cluster.endpoint(node), discover=False) as client:
            assert {meta.key.decode() for _, meta in client.get_prefix("key/")} >= set(keys)


def test_an_empty_member_replaces_itself_and_its_old_disk_is_refused(tmp_path):
    with Cluster(tmp_path, settings=AUTO_JOIN) as cluster:
        before, old_disk = await_voters(cluster, [0, 1, 2]), tmp_path / "old"
        with Writer(cluster.endpoints[:2]) as writer:
            cluster.destroy(2)
            cluster.data_dir(2).rename(old_disk)
            cluster.start(2)
            after = await_voters(cluster, [0, 1, 2])
            assert {name for name in before if before[name] != after[name]} == {cluster.places[2].name}
            assert cluster.metric(2, "etcd_server_is_learner") == 0
            wipe(cluster, 2)
            old_disk.rename(cluster.data_dir(2))
            cluster.start(2, wait=False)
            assert cluster.wait(2) == Exit.REMOVED
            assert (cluster.data_dir(2) / "log.json").exists()
            wipe(cluster, 2)
            cluster.start(2)
            assert await_voters(cluster, [0, 1, 2]) != after
        assert_has(cluster, [0, 1, 2], writer.written)


@pytest.mark.soak
def test_a_cluster_grows_by_a_longer_list(tmp_path):
    with ChangingCluster(tmp_path, nodes=5, settings=AUTO_JOIN) as cluster:
        with kvorum.client(cluster.endpoint(0)) as client:
            client.put("key/first", "1")
        with Writer([cluster.endpoint(0)]) as writer:
            for new, listed in (([1, 2], [0, 1, 2]), ([3, 4], [0, 1, 2, 3, 4])):
                for node in new:
                    cluster.begin(node, state="new", wait=False, members=listed)
                await_voters(cluster, listed)
            assert "dropped a message" not in cluster.log(0)
            wipe(cluster, 1)
            cluster.begin(1, state="new", members=[0, 1, 2])  # it needs members that its list lacks
            await_voters(cluster, [0, 1, 2, 3, 4])
        assert_has(cluster, range(5), ["key/first", *writer.written])


@pytest.mark.soak
def test_two_empty_members_of_three_found_nothing_and_join_the_survivor(tmp_path):
    with Cluster(tmp_path, settings=AUTO_JOIN) as cluster:
        with kvorum.client(cluster.endpoint(0), discover=False) as client:
            client.put("key/first", "1")
        cluster.destroy(0)
        for node in (1, 2):
            wipe(cluster, node)
        for node in (1, 2):
            cluster.start(node, wait=False)
        await_log(cluster, 1, f"only if all members report that they are empty, also {cluster.places[0].name}")
        cluster.start(0, wait=False)
        await_log(cluster, 1, "has no quorum: 1 of its 3 voters responded")
        assert [cluster.http(1, page)[0] for page in ("/livez", "/readyz")] == [200, 503]
        assert cluster.raft_metric(1, "etcd_server_has_leader") == 0
        cluster.stop(0)
        cluster.start(0, settings={"force-new-cluster": "true"})
        await_voters(cluster, [0, 1, 2])
        assert_has(cluster, [0, 1, 2], ["key/first"])


@pytest.mark.soak
def test_a_waiting_member_serves_no_client_also_after_restarts_of_its_processes(tmp_path):
    with Cluster(tmp_path, settings=AUTO_JOIN) as cluster:
        with kvorum.client(cluster.endpoint(0), discover=False) as client:
            client.put("key/first", "1")
        cluster.destroy(1)
        wipe(cluster, 2)
        cluster.start(2, wait=False)
        await_log(cluster, 2, NEEDS_NEW_ID)
        for process in ("apply", "raft", "gateway"):
            cluster.kill(2, process)
            eventually(lambda: NEEDS_NEW_ID in cluster.http(2, "/readyz")[1], what="the reason")
            eventually(lambda: cluster.metric(2, 'kvorum_gateway_refusing{process="gateway"}'), what="the refusal")
            assert cluster.http(2, "/livez")[0] == 200
            with pytest.raises(kvorum.errors.KvorumError, match="not ready"):
                cluster.request(2, Method.RANGE, pb.RangeRequest(key=b"key/first", serializable=True))
        with kvorum.client([cluster.endpoint(2), cluster.endpoint(0)], discover=False) as client:
            assert client.get("key/first", serializable=True)[0] == b"1"
        assert NEEDS_NEW_ID in kvorumctl(cluster.endpoint(2), "endpoint", "status").err
        cluster.start(1)
        await_log(cluster, 2, "ready to serve client requests")
        assert not cluster.request(2, Method.STATUS, pb.StatusRequest()).isLearner


@pytest.mark.soak
def test_members_without_the_setting_grant_nothing_until_they_get_it(tmp_path):
    with Cluster(tmp_path) as cluster:
        before = await_voters(cluster, [0, 1, 2])
        wipe(cluster, 2)
        cluster.start(2, wait=False)
        assert cluster.wait(2) == Exit.DAMAGED
        cluster.start(2, wait=False, settings=AUTO_JOIN)
        await_log(cluster, 2, "does not have --auto-join")
        assert {one.ID for one in members(cluster, 0)} == set(before.values())
        for node in (0, 1):
            cluster.stop(node)
            cluster.start(node, settings=AUTO_JOIN)
        await_voters(cluster, [0, 1, 2])


@pytest.mark.soak
@pytest.mark.parametrize(
    "failpoint",
    [
        "autoJoinAfterBar",
        "autoJoinBeforeRecord",
        "datadir.successor.json.after_rename",
        "provisional.after_wal",
        "provisional.in_store",
        "provisional.before_rename",
        "autoJoinBeforePromote",
    ],
)
def test_a_crash_of_the_new_member_is_harmless(tmp_path, failpoint):
    with Cluster(tmp_path, settings=AUTO_JOIN) as cluster, Writer(cluster.endpoints[:2]) as writer:
        wipe(cluster, 2)
        earlier = len(cluster.log(2))
        cluster.start(2, wait=False, KVORUM_FAILPOINT=f"{failpoint}:panic")
        eventually(lambda: cluster._process(2).poll() or "killed by SIGKILL" in cluster.log(2)[earlier:])
        cluster.destroy(2)
        cluster.start(2)
        await_voters(cluster, [0, 1, 2])
        assert_has(cluster, [2], list(writer.written))


@pytest.mark.soak
def test_a_waiting_founder_follows_a_changed_list(tmp_path):
    cluster = ChangingCluster(tmp_path, nodes=3, settings=AUTO_JOIN)
    try:
        for node in (0, 1):
            cluster.begin(node, state="new", wait=False, members=[0, 1, 2])
        await_log(cluster, 0, f"report that they are empty, also {cluster.places[2].name}")
        for node in (0, 1):
            cluster.stop(node)
        for node in (0, 1):
            cluster.begin(node, state="new", wait=False, members=[0, 1])
        await_voters(cluster, [0, 1])
    finally:
        cluster.close()


@pytest.mark.soak
@pytest.mark.parametrize("state", ["new", "existing", "removed"])
def test_a_refused_member_joins_after_it_was_removed_and_added(tmp_path, state):
    """Its failed start has left the old identity in the directory."""
    with ChangingCluster(tmp_path, nodes=3) as cluster:
        for node in (1, 2):
            cluster.join(node)
        with kvorum.client(cluster.endpoint(0)) as client:
            client.put("key/first", "1")
        lost = cluster.id(2)
        wipe(cluster, 2)
        if state == "removed":
            cluster.ask(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=lost))
        cluster.begin(2, state="existing" if state == "existing" else "new", wait=False)
        assert cluster.wait(2) in (Exit.DAMAGED, Exit.USAGE)
        if state == "existing":
            cluster.begin(2, wait=False)
            assert cluster.wait(2) == Exit.DAMAGED
        if state != "removed":
            cluster.ask(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=lost))
        cluster.members.remove(2)
        assert cluster.join(2) != lost
        assert_has(cluster, [2], ["key/first"])


@pytest.mark.soak
def test_a_founder_whose_list_names_only_itself_is_replaced_again_and_again(tmp_path):
    with ChangingCluster(tmp_path, nodes=3, settings=AUTO_JOIN) as cluster:
        with kvorum.client(cluster.endpoint(0)) as client:
            client.put("key/first", "1")
        for node in (1, 2):
            cluster.begin(node, state="new", wait=False, members=[0, 1, 2])
        await_voters(cluster, [0, 1, 2])
        for _ in range(2):
            wipe(cluster, 0)
            cluster.begin(0, state="new", members=[0])
            await_voters(cluster, [0, 1, 2])
            assert_has(cluster, [0], ["key/first"])


@pytest.mark.soak
def test_empty_founders_that_have_met_a_later_member_found_nothing_while_it_restarts(tmp_path):
    with ChangingCluster(tmp_path, nodes=3, settings=AUTO_JOIN) as cluster:
        wipe(cluster, 0)
        for node in (0, 1):
            cluster.begin(node, state="new", wait=False, members=[0, 1])
        cluster.begin(2, state="new", wait=False, members=[0, 1, 2])
        await_voters(cluster, [0, 1, 2])
        with kvorum.client(cluster.endpoint(2), discover=False) as client:
            client.put("key/first", "1")
        for node in (0, 1):
            wipe(cluster, node)
        for node in (0, 1):
            cluster.begin(node, state="new", wait=False, members=[0, 1])
        for node in (0, 1):
            await_log(cluster, node, "has no quorum: 1 of its 3 voters")
        cluster.stop(2)
        await_log(cluster, 0, "One did before, so this member begins no new cluster")
        cluster.start(2, settings={"force-new-cluster": "true"})
        await_voters(cluster, [0, 1, 2])
        assert_has(cluster, [0, 1, 2], ["key/first"])
