"""If any listed member serves, calls, watches and renewals reach it: with passwords, and behind one host name."""

import contextlib
import time

import pytest

import kvorum
from tests.bindings.faults import isolated, member
from tests.bindings.locks import is_held
from tests.bindings.routes import PYTHONS
from tests.support import shared_name
from tests.system.harness.cluster import eventually
from tests.system.harness.network import Network, NoNamespaces
from tests.timing import HANG_SECONDS, slowness

pytestmark = pytest.mark.soak

ADA = {"user": "ada", "password": "secret"}


@pytest.fixture(scope="module")
def cluster_with_users(route, tmp_path_factory):
    try:
        network = Network(3)
    except NoNamespaces as reason:
        pytest.skip(str(reason))
    with route.partitioned_cluster(tmp_path_factory.mktemp("users"), network, shared=True) as cluster:
        with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as admin:
            for user in "root", "ada":
                admin.add_user(user, "secret")
                admin.add_role(user)
                admin.grant_role(user, user)
            admin.grant_permission("ada", "readwrite", b"\0", b"\0")
            admin.enable_auth()
        yield cluster


@contextlib.contextmanager
def killed(cluster, victim):
    cluster.destroy(victim)
    try:
        yield
    finally:
        cluster.start(victim)


def earliest_expiry(witness, prefix):
    """Of the leases of the keys under the prefix. It is never too late."""
    leases = [meta.lease_id for _, meta in witness.get_prefix(prefix) if meta.lease_id]
    return min(time.monotonic() + witness.get_lease_info(lease).TTL for lease in leases)


@pytest.mark.parametrize("fault", [isolated, killed])
def test_calls_watches_and_renewals_reach_another_member(route, cluster_with_users, connect, prefix, fault):
    """All clients start at the victim. Each does only one thing, so that nothing else can reveal the fault to it."""
    cluster = cluster_with_users
    victim = member(cluster, "follower")
    listed = cluster.endpoints[victim:] + cluster.endpoints[:victim]
    ttl = round(15 * min(slowness(), 2))
    with (
        shared_name.in_front_of(listed) as (name, _),
        kvorum.client(listed[1], timeout=HANG_SECONDS, **ADA) as witness,
    ):

        def clients():
            with_list = [connect(language, listed, **ADA) for language in route.languages]
            named = [connect(language, [name], shared_name=True, discover=False, **ADA) for language in PYTHONS]
            return with_list + named

        readers = clients()
        assert not any(reader("get", key=prefix)["count"] for reader in readers)
        watches = [client.create("watch", key=prefix) for client in clients()]
        locks = [client.create("lock", name=prefix + b"%d" % at, ttl=ttl) for at, client in enumerate(clients())]
        with fault(cluster, victim):
            unrenewed_until = time.monotonic() + ttl + 1
            revisions = [witness.put(prefix, "").header.revision for _ in range(3)]
            for read in [reader.start("get", key=prefix) for reader in readers]:
                assert read.answer()["pairs"][0]["mod"] == revisions[-1]
            for watch in watches:
                assert [event["pair"]["mod"] for event in watch.events(3)] == revisions
            eventually(lambda: earliest_expiry(witness, prefix) > unrenewed_until, timeout=ttl, what="the renewals")
            assert all(is_held(lock) for lock in locks)
    cluster.await_ready()
