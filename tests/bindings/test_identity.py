"""A client never moves to another cluster, even to one with the same IDs (docs/internals/protocol.md, C41)."""

import contextlib
import shutil

import pytest

from cluster.cli.local import STEP_WATCH
from kvorum import etcd_pb2 as pb
from tests.bindings.driver import Handle
from tests.releases import trees
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.restores import backup_of, restore
from tests.system.harness.twins import admin, await_timeline, twin_of

pytestmark = pytest.mark.routes("native")

ROOT = {"user": "root", "password": "never-sent-elsewhere"}
REFUSED_MS = 1500
"""The deadline of a call that must fail. It allows a dial of each endpoint."""


class Old(trees.Versions):
    """A cluster of 0.8.0, whose members report no timeline."""

    def __init__(self, *arguments, **options):
        self.source = trees.built(trees.NEWEST)
        super().__init__(*arguments, **options)


def enable_auth(endpoint):
    with admin(endpoint) as client:
        client.add_user("root", ROOT["password"])
        client.add_role("root")
        client.grant_role("root", "root")
        client.enable_auth()


def recreate(cluster):
    for node in range(len(cluster.places)):
        cluster.destroy(node)
        shutil.rmtree(cluster.data_dir(node))
    for node in range(len(cluster.places)):
        cluster.start(node, wait=False)
    cluster.await_ready()


def lease_id(lease):
    """The bytes by which a renewal names the lease."""
    return pb.LeaseKeepAliveRequest(ID=lease["lease"]).SerializeToString()


def connected(connect, route, endpoints, **options):
    """A client in each language that has written a key, and its watch of all keys."""
    await_timeline(endpoints[0])
    clients = [connect(language, endpoints, **options) for language in route.languages]
    watches = [client.create("watch", key=b"k", prefix=True) for client in clients]
    for client in clients:
        client("put", key=b"k", value=b"own")
    for watch in watches:
        watch.events(len(clients))
    return clients, watches


def values(watch):
    return {event["pair"]["value"] for notice in list(watch.notices) for event in notice.get("events", ())}


@pytest.mark.parametrize(
    ("remote_kind", "local_kind"),
    [
        pytest.param(Cluster, Cluster, id="proofs"),
        pytest.param(Old, Old, id="no proofs", marks=pytest.mark.soak),
        pytest.param(Cluster, Old, id="no local proof", marks=pytest.mark.soak),
        pytest.param(Old, Cluster, id="no remote proof", marks=pytest.mark.soak),
    ],
)
def test_c41_a_client_waits_for_its_tunnel_beside_a_local_node(route, connect, tmp_path, remote_kind, local_kind):
    with (
        local_kind(tmp_path / "local", nodes=1) as local,
        twin_of(local, tmp_path / "remote", remote_kind) as remote,
        Relay(remote.endpoint(0)) as tunnel,
        admin(local.endpoint(0)) as neighbour,
    ):
        with admin(remote.endpoint(0)) as own:
            assert own.hello().header.cluster_id == neighbour.hello().header.cluster_id
        clients, watches = connected(connect, route, [tunnel.address])
        leases = [client.create("lease", ttl=60) for client in clients]
        with tunnel.outage():
            for _ in range(10):  # beyond the revision of the watches
                written = neighbour.put("k", "local").header.revision
            puts = [client.start("put", key=b"k", value=b"stray", timeout_ms=REFUSED_MS) for client in clients]
            gets = [client.start("get", key=b"k", timeout_ms=REFUSED_MS) for client in clients]
            assert all(call.failure().kind != "refused" for call in puts + gets)
        for client in clients:
            client("put", key=b"k", value=b"again")
        for watch in watches:
            watch.events(2 * len(clients))
            assert values(watch) == {b"own", b"again"}
        assert not any(lease.notices for lease in leases)
        assert neighbour.hello().header.revision == written


def test_c41_a_cluster_that_was_created_anew_is_refused_and_gets_no_secret(route, connect, tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster, Relay(cluster.endpoint(0), records=True) as relay:
        enable_auth(cluster.endpoint(0))
        clients, watches = connected(connect, route, [relay.address], **ROOT)
        leases = [client.create("lease", ttl=3) for client in clients]
        named = [lease_id(lease) for lease in leases]
        with relay.outage():
            recreate(cluster)
            relay.seen.clear()
        for put in [client.start("put", key=b"k", value=b"stray") for client in clients]:
            failed = put.failure()
            assert (failed.kind, "create a new client" in failed.text) == ("refused", True), failed
        for watch in watches:
            assert "another cluster" in watch.notice("error")["text"]
        for lease in leases:
            lease.notice("lost")
        assert ROOT["password"].encode() not in relay.seen
        assert b"stray" not in relay.seen
        assert not any(renewal in relay.seen for renewal in named)
        for language in route.languages:  # the remedy
            assert connect(language, [relay.address])("get", key=b"k")["pairs"] == []


@pytest.mark.soak
def test_c41_a_watch_port_of_another_cluster_is_not_used(route, connect, tmp_path):
    """The request port has the advertised number, so the clients try the advertised watch port."""
    with Cluster(tmp_path / "local", nodes=1) as local:
        with admin(local.endpoint(0)) as neighbour:
            for _ in range(10):
                neighbour.put("k", "local")
        misleading = {"advertise-watch-url": local.places[0].url(STEP_WATCH)}
        port = int(local.endpoint(0).rpartition(":")[2])
        with (
            twin_of(local, tmp_path / "remote", settings=misleading) as remote,
            Relay(remote.endpoint(0), "127.0.0.2", port) as tunnel,
        ):
            await_timeline(tunnel.address)
            clients = [connect(language, [tunnel.address]) for language in route.languages]
            clients[0]("put", key=b"k", value=b"own")
            for watch in [Handle(client, "watch", key=b"k", revision=1) for client in clients]:
                watch.events(1)
                assert values(watch) == {b"own"}


@pytest.mark.soak
def test_c41_three_members_that_were_created_anew_are_refused(route, connect, tmp_path):
    with Cluster(tmp_path) as cluster:
        clients, watches = connected(connect, route, [cluster.endpoint(0)])
        recreate(cluster)
        for client, watch in zip(clients, watches, strict=True):
            assert "another cluster" in client.start("put", key=b"k", value=b"stray").failure().text
            assert "another cluster" in watch.notice("error")["text"]


@pytest.mark.soak
@pytest.mark.parametrize(("kind", "is_forwarded"), [(Cluster, True), (Old, False)], ids=["proofs", "no proofs"])
def test_c41_a_local_cluster_keeps_its_failover(route, connect, tmp_path, kind, is_forwarded):
    with kind(tmp_path) as cluster, Relay(cluster.endpoint(0)) as relay:
        clients, watches = connected(connect, route, [relay.address if is_forwarded else cluster.endpoint(0)])
        for node in range(3):
            cluster.destroy(node)
        for node in 1, 2:
            cluster.start(node, wait=False)
        for client in clients:
            client("put", key=b"k", value=b"again")
        for watch in watches:
            watch.events(2 * len(clients))


@pytest.mark.soak
def test_c41_clients_follow_an_upgrade_and_its_way_back(route, connect, tmp_path):
    with Old(tmp_path, settings={"compatible-with": "0.8"}) as cluster:
        old = cluster.source
        clients, watches = connected(connect, route, [cluster.endpoint(0)])
        for cluster.source in trees.ROOT, old:
            for node in range(3):
                cluster.stop(node)
                for client in clients:
                    client("put", key=b"k", value=b"again")
                cluster.start(node)
        for watch in watches:
            watch.events(7 * len(clients))


@pytest.mark.soak
def test_c41_clients_follow_a_survivor_that_they_have_discovered(route, connect, tmp_path):
    with Cluster(tmp_path) as cluster:
        clients, watches = connected(connect, route, [cluster.endpoint(0)])
        with admin(cluster.endpoint(2)) as survivor:
            survivor.get("k")
        for node in range(3):
            cluster.destroy(node)
        cluster.start(2, settings={"force-new-cluster": "true"})
        for client in clients:
            client("put", key=b"k", value=b"again")
        for watch in watches:
            watch.events(2 * len(clients))


@pytest.mark.soak
def test_c41_clients_follow_a_restore(route, connect, tmp_path):
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        clients, _ = connected(connect, route, [cluster.endpoint(0)])
        restore(cluster, backup_of(cluster))
        for client in clients:
            assert client("get", key=b"k")["pairs"][0]["value"] == b"own"


@pytest.mark.soak
def test_c41_a_client_that_connects_before_the_cluster_has_begun_learns_its_timeline(route, connect, tmp_path):
    with contextlib.closing(Cluster(tmp_path)) as cluster, contextlib.ExitStack() as stack:
        cluster.start(0, wait=False)
        relays = {
            language: stack.enter_context(Relay(cluster.endpoint(0), records=True)) for language in route.languages
        }
        clients = [connect(language, [relay.address], discover=False) for language, relay in relays.items()]
        gets = [client.start("get", key=b"k") for client in clients]

        def all_have_seen(text):
            return all(text in relay.seen for relay in relays.values())

        eventually(lambda: all_have_seen(cluster.endpoint(0).encode()), what="the first response to Hello")
        for node in 1, 2:
            cluster.start(node, wait=False)
        for get in gets:
            get.answer()
        with admin(cluster.endpoint(0)) as client:
            timeline = eventually(lambda: client.hello().timeline.id)

        def all_have_learned():
            for client in clients:  # a synchronous client without discovery does nothing between its calls
                client("get", key=b"k")
            return all_have_seen(timeline.to_bytes(8, "little"))

        eventually(all_have_learned, what="a repeated Hello")
