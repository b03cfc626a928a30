"""kvorumctl and the Python clients through client URLs alone. The members are in other network namespaces and set up as
kubeadm does it: they require client certificates, and their native ports are on their own loopback."""

from __future__ import annotations

import asyncio
import json
import subprocess
from contextlib import ExitStack

import pytest

import kvorum
import kvorum.aio
from tests import skips
from tests.support import backup_agents, etcds
from tests.support.children import Child
from tests.support.relay import Relay, RoundRobin
from tests.support.tls_files import TlsFiles
from tests.system.harness import tls
from tests.system.harness.cluster import eventually
from tests.system.harness.commands import kvorumctl, kvorumctl_command
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster

PATIENT = ("--dial-timeout=20s", "--command-timeout=20s")


class Secured(PartitionedCluster):
    """Port 2379 has TLS and is advertised. Port 4001 has none."""

    def url(self, node):
        return f"https://{self.host(node)}:2379"

    def command(self, node, arguments):
        kept = [one for one in arguments if not any(word in one for word in ("native", "watch-url", "broadcast"))]
        listen = f"--listen-client-urls={self.url(node)},http://{self.host(node)}:4001"
        return [*super().command(node, kept), listen, f"--advertise-client-urls={self.url(node)}"]


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles(tmp_path_factory.mktemp("pki") / "files")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, files):
    try:
        network = Network(3)
    except NoNamespaces as reason:
        skips.lacking(f"network namespaces ({reason})")
    certificate, key = files.issue("127.0.0.1", *map(network.host, range(3)), name="member")
    settings = tls.mutual(files) | {"cert-file": certificate, "key-file": key, "election-timeout": "1000"}
    with Secured(tmp_path_factory.mktemp("nodes"), network, settings=settings, shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with etcds.etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield running.endpoints[0]


@pytest.fixture(scope="module")
def flags(files):
    certificate, key = files.issue("client", name="client")
    return f"--cacert={files.ca_file}", f"--cert={certificate}", f"--key={key}"


def output(endpoint, *words):
    done = kvorumctl(endpoint, *PATIENT, *words)
    assert done.code == 0, done
    return done.out


def put(endpoint, *words):
    return int(output(endpoint, "put", *words, "-w", "fields").partition('"Revision" : ')[2].split()[0])


def test_kvorums_own_commands(cluster, flags, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    at = cluster.url(0), *flags
    good = put(*at, "own/key", "good")
    put(*at, "own/key", "bad")
    assert "good" in output(*at, "history", "own/key")
    assert "key" in output(*at, "ls", "own/")
    assert "own/" in output(*at, "du")
    output(*at, "undo", "--prefix=own/", f"--to-revision={good}", "--yes")
    assert output(*at, "get", "own/", "--prefix", "--stream") == "own/key\ngood\n"
    assert all(place.name in output(*at, "top", "--once") for place in cluster.places[-1:])
    output(*at, "lock", "own/lock", "touch", tmp_path / "locked")
    assert (tmp_path / "locked").exists()


def test_a_snapshot_and_a_response_that_exceed_the_window(cluster, flags, tmp_path):
    at = cluster.url(1), *flags
    for number in range(6):
        put(*at, f"large/{number}", "v" * 1_000_000)
    assert output(*at, "get", "large/", "--prefix").count("v") == 6_000_000
    revision = put(*at, "last", "")
    output(*at, "snapshot", "save", tmp_path / "db")
    assert json.loads(output(*at, "snapshot", "status", tmp_path / "db", "-w", "json"))["revision"] == revision


@pytest.mark.parametrize("form", ["http://{}:4001", "{}:4001", "{}:2379", "https://{}"])
def test_each_form_of_endpoint_with_etcdctls_variables(cluster, flags, monkeypatch, form):
    for flag in () if "4001" in form else flags:
        name, _, path = flag.removeprefix("--").partition("=")
        monkeypatch.setenv(f"ETCDCTL_{name.upper()}", path)
    assert kvorumctl(form.format(cluster.host(2)), *PATIENT, "put", "form", form) == (0, "OK\n", "")


def use_with_both_clients(*arguments, **options):
    async def with_asyncio():
        async with kvorum.aio.client(*arguments, **options, timeout=20) as client, client.watch("python") as events:
            async with await client.lease(30) as lease:
                await client.put("python", "asyncio", lease=lease)
            return (await anext(events)).value

    assert asyncio.run(with_asyncio()) == b"asyncio"
    with kvorum.client(*arguments, **options, timeout=20) as client, client.lock("python/lock").take():
        events, _ = client.watch("python")
        client.put("python", "blocking")
        assert next(events).value == b"blocking"


def test_python_needs_only_the_client_port(cluster):
    use_with_both_clients(f"http://{cluster.host(0)}:4001")
    use_with_both_clients(host=cluster.host(1), port=4001)


def test_python_uses_an_etcd_without_tls(etcd):
    use_with_both_clients(f"http://{etcd}")
    use_with_both_clients(*etcd.split(":"))


def test_each_member_is_reached_behind_a_balancer(cluster, flags):
    with RoundRobin([f"{cluster.host(node)}:2379" for node in range(3)]) as balancer:
        at = f"https://{balancer.address}", *flags
        rows = [line.split(", ") for line in output(*at, "endpoint", "status", "--cluster").splitlines()]
        ids = {row[0]: row[1] for row in rows}
        assert sorted(ids) == list(map(cluster.url, range(3)))
        for id in ids.values():
            assert output(f"{at[0]}#{id}", *flags, "endpoint", "status").split(", ")[1] == id
        assert "does not lead to member 1f" in kvorumctl(f"{at[0]}#1f", *flags, *PATIENT, "get", "a").err
        follower = (cluster.leader() + 1) % 3
        output(*at, "move-leader", ids[cluster.url(follower)])
        eventually(lambda: cluster.leader() == follower)


def test_a_mistake_is_named_without_waiting_for_a_timeout(cluster, flags, tmp_path):
    other, url, host = TlsFiles(tmp_path / "other"), cluster.url(0), cluster.host(0)
    with Relay(f"{host}:2379") as relay:
        for endpoint, words, cause in (
            (url, [f"--cacert={other.ca_file}"], f"its CA is not in {other.ca_file}"),
            (url, flags[1:], "name its CA with --cacert"),
            (relay.address.replace("127.0.0.1", "localhost"), flags, "not valid for 'localhost'"),
            (url, [*flags, f"--key={other.key}"], "is not the key of"),
            (url, flags[:1], "requires a client certificate"),
            (url, [*flags, f"--cert={other.certificate}", f"--key={other.key}"], "rejects the client certificate"),
            (f"http://{host}:2379", [], "the server uses TLS"),
            (f"https://{host}:4001", flags, "does not use TLS"),
        ):
            for command in (["put", "a", "b"], ["backup", "run", tmp_path / "archive"]):
                done = kvorumctl(endpoint, *words, "--dial-timeout=1h", *command)
                assert done.code != 0
                assert cause in done.err
    assert output(url, *flags[1:], "--insecure-skip-tls-verify", "get", "a") == ""


@pytest.mark.parametrize("form", ["http://{}", "{}"])
def test_etcd_serves_etcdctls_commands_only(etcd, form):
    endpoint = form.format(etcd)
    put(endpoint, "key", form)
    assert output(endpoint, "get", "key") == f"key\n{form}\n"
    assert f"http://{etcd} is healthy" in output(endpoint, "endpoint", "health", "--cluster")
    for command in ("history key", "undo key --to-revision=1", "top --once", "check health"):
        done = kvorumctl(endpoint, *PATIENT, *command.split())
        assert (done.code, "this command needs kvorum" in done.err) == (1, True), done


def test_an_older_etcd_streams_a_range_in_pages(etcd, monkeypatch):
    for number in range(6):
        put(f"http://{etcd}", f"paged/{number}", "v")
    get = f"http://{etcd}", "get", "paged/", "--prefix", "-w", "json"
    for keys in (1, 4, 6):
        monkeypatch.setattr("kvorum._connections.grpc.streams.PAGE_KEYS", keys)
        assert output(*get, "--stream") == output(*get)


def test_a_backup_and_a_watch_outlive_the_leader(cluster, flags, tmp_path):
    leader, everywhere = cluster.leader(), ",".join(map(cluster.url, range(3)))
    first = put(everywhere, *flags, "watched", "1")
    followers = [cluster.host(member) for member in range(3) if member != leader]
    with ExitStack() as stack:
        stack.enter_context(backup_agents.agent(cluster.url(leader), tmp_path / "archive", *flags))
        relays = [stack.enter_context(Relay(f"{host}:2379")) for host in followers]
        endpoints = ",".join([cluster.url(leader), *(f"https://{relay.address}" for relay in relays)])
        command = kvorumctl_command(endpoints, *flags, *PATIENT, "watch", "watched", f"--rev={first}")
        with relays[0].outage(), relays[1].outage():  # so that the watch begins at the leader
            watch = stack.enter_context(Child(command, stdout=subprocess.PIPE, text=True))
            assert [watch.stdout.readline() for _ in range(3)] == ["PUT\n", "watched\n", "1\n"]
        backup_agents.await_backup(tmp_path / "archive", first)
        cluster.destroy(leader)
        cluster.await_ready()
        backup_agents.await_backup(tmp_path / "archive", put(everywhere, *flags, "watched", "2"))
        assert [watch.stdout.readline() for _ in range(3)] == ["PUT\n", "watched\n", "2\n"]
        watch.kill()
    cluster.start(leader)
    eventually(lambda: "all 3 members" in kvorumctl(cluster.url(leader), *flags, "check", "health").out)
