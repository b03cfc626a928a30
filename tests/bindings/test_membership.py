"""A client follows its cluster's membership, and no other cluster (docs/internals/protocol.md, C24)."""

import contextlib
import select
import socket
import time

import pytest

import kvorum
from cluster.cli import local
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.routes("native")

REFRESH_SECONDS = 30 + 10
"""The interval of Hello, and time for it and for a login. An idle synchronous client takes one step a second."""
TTL = 15
ROOT = {"user": "root", "password": "secret"}


class Growing(Cluster):
    """The first of three nodes founds the cluster alone. Tokens expire between two Hellos."""

    def __init__(self, directory):
        super().__init__(directory, settings={"auth-token-ttl": "2", "strict-reconfig-check": "false"})

    def __enter__(self):
        self.start(0, settings={"initial-cluster": self._peers(1)})
        return self

    def _peers(self, count):
        return ",".join(f"{place.name}={place.url(local.STEP_PEER, 'http')}" for place in self.places[:count])

    def add(self, admin, node):
        peer = self.places[node].url(local.STEP_PEER, "http")
        eventually(lambda: admin.add_member([peer]), tolerated=(kvorum.Unavailable,), what="a new member")
        self.start(node, settings={"initial-cluster": self._peers(node + 1), "initial-cluster-state": "existing"})

    def remove(self, admin, node):
        (removed,) = (member.id for member in admin.members if member.name == self.places[node].name)
        admin.remove_member(removed)
        self.destroy(node)
        self.await_ready()


@contextlib.contextmanager
def listening_in_place_of(cluster, node):
    """Yields a function that tells whether a client has dialled the node's request port or watch port."""
    with contextlib.ExitStack() as stack:
        ports = [cluster.places[node].port + step for step in (local.STEP_NATIVE, local.STEP_WATCH)]
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", port))) for port in ports]
        yield lambda: bool(select.select(listeners, [], [], 0)[0])


@pytest.mark.soak
@pytest.mark.parametrize("login", [{}, ROOT], ids=["open", "password"])
def test_c24_clients_learn_new_members_and_forget_removed_ones(route, connect, tmp_path, login):
    """Each client does only one thing, so that nothing else can tell it of the members."""
    with Growing(tmp_path) as cluster, contextlib.ExitStack() as stack:

        def admin_at(node):
            return stack.enter_context(
                kvorum.client(cluster.endpoint(node), timeout=HANG_SECONDS, discover=False, **login)
            )

        def clients(**options):
            return [connect(language, [cluster.endpoint(0)], **login, **options) for language in route.languages]

        first = admin_at(0)
        if login:
            first.add_user(*login.values())
            first.add_role("root")
            first.grant_role("root", "root")
            first.enable_auth()
        idle, restricted, watching, renewing = clients(), clients(discover=False), clients(), clients()
        for client in idle + restricted:
            client("get", key=b"k")
        watches = [client.create("watch", key=b"k") for client in watching]
        leases = [client.create("lease", ttl=TTL) for client in renewing]

        cluster.add(first, 1)
        cluster.add(first, 2)
        time.sleep(REFRESH_SECONDS)
        first.close()
        last = admin_at(2)
        cluster.remove(last, 0)
        revision = last.put("k", "").header.revision
        for client in idle:
            assert client("get", key=b"k")["revision"] == revision
        for watch in watches:
            assert watch.events(1)[0]["pair"]["mod"] == revision
        for get in [client.start("get", key=b"k", timeout_ms=1000) for client in restricted]:
            assert get.failure().kind == "unavailable"
        for client in restricted:
            client.close()

        cluster.remove(last, 1)
        for client in idle + watching + renewing:
            client("get", key=b"k")
        time.sleep(REFRESH_SECONDS)
        for lease in leases:
            assert not lease.notices, lease.client.language
            assert last.get_lease_info(lease["lease"]).TTL > 0
        last.close()
        with (
            listening_in_place_of(cluster, 0) as given_is_dialled,
            listening_in_place_of(cluster, 1) as removed_is_dialled,
        ):
            cluster.destroy(2)
            for get in [client.start("get", key=b"k", timeout_ms=6000) for client in idle]:
                assert get.failure().kind == "unavailable"
            assert given_is_dialled()
            assert not removed_is_dialled()


@pytest.mark.soak
def test_c24_an_endpoint_that_comes_to_lead_to_another_cluster_is_refused(route, connect, cluster, tmp_path, prefix):
    with Cluster(tmp_path, nodes=1) as other, Relay(cluster.endpoint(0)) as relay:
        clients = [connect(language, [relay.address], discover=False) for language in route.languages]
        for client in clients:
            client("get", key=prefix)
        relay.target = other.endpoint(0)
        relay.reset()
        for get in [client.start("get", key=prefix) for client in clients]:
            failed = get.failure()
            assert (failed.kind, "belongs to" in failed.text) == ("refused", True), failed
