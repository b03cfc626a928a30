"""The basics on three real nodes, through kvorum's client and etcdctl. tests/system/ has the details."""

from __future__ import annotations

import itertools

import pytest

import kvorum
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import etcdctl
from tests.timing import HANG_SECONDS

PATIENT = (f"--dial-timeout={HANG_SECONDS}s", f"--command-timeout={HANG_SECONDS}s")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A long election timeout keeps the leader on a busy machine: etcdctl does not retry a write."""
    with Cluster(tmp_path_factory.mktemp("real"), settings={"election-timeout": "3000"}, shared=True) as cluster:
        yield cluster


def connect(*endpoints):
    return kvorum.client(endpoints, timeout=HANG_SECONDS, spread=False)


@pytest.fixture
def client(cluster):
    with connect(*cluster.endpoints) as client:
        yield client


def test_every_member_serves_a_put_and_its_event(cluster, client):
    revision = client.put("put", "value").header.revision
    for endpoint in cluster.endpoints:
        with connect(endpoint) as other:
            assert other.get("put")[0] == b"value"
            assert other.watch_once("put", timeout=HANG_SECONDS, start_revision=revision).value == b"value"


def test_a_transaction_runs_the_branch_that_its_comparison_selects(client):
    t = client.transactions
    create = {"compare": [t.version("txn") == 0], "success": [t.put("txn", "new")], "failure": [t.put("txn", "old")]}
    assert (client.transaction(**create)[0], client.get("txn")[0]) == (True, b"new")
    assert (client.transaction(**create)[0], client.get("txn")[0]) == (False, b"old")


def test_a_lease_takes_its_keys_with_it(client):
    lease = client.lease(3600)
    client.put("leased", "value", lease=lease)
    assert client.get("leased")[1].lease_id == lease.id
    lease.revoke()
    assert client.get("leased")[0] is None


def test_a_lease_that_is_not_renewed_expires(cluster, client):
    lease = int(etcdctl(cluster.gateway(0), *PATIENT, "lease", "grant", "1", check=True).out.split()[1], 16)
    eventually(lambda: client.get_lease_info(lease).TTL == -1, what="the lease's expiry")


def test_etcdctl_shares_the_keys_of_the_native_client(cluster, client):
    client.put("shared/native", "1")
    assert etcdctl(cluster.gateway(1), *PATIENT, "put", "shared/etcd", "2").out == "OK\n"
    listed = etcdctl(cluster.gateway(2), *PATIENT, "get", "--prefix", "shared/").out
    assert listed.split() == ["shared/etcd", "2", "shared/native", "1"]


def test_writes_and_a_watch_survive_the_leader_and_it_catches_up(cluster):
    leader = cluster.leader()
    with connect(cluster.endpoint(leader), *cluster.endpoints) as client:
        events, cancel = client.watch("counter")
        for number in range(10):
            if number == 5:
                cluster.destroy(leader)
            client.put("counter", str(number))
        assert [int(event.value) for event in itertools.islice(events, 10)] == list(range(10))
        cancel()
    cluster.start(leader)
    with connect(cluster.endpoint(leader)) as client:
        value, meta = client.get("counter")
        assert (value, meta.version) == (b"9", 10)
