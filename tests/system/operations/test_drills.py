"""Faults of a real cluster, as a real Prometheus, the overview's tiles and `kvorumctl check health` report them.

Prometheus knows the members only by address. The rules are the shipped ones, except that they wait for seconds instead
of minutes. The drills run alone, because other tests would make the disk and the network slow.
"""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

import pytest
import zmq

import kvorum
from cluster.certificates import issuing
from kvorum import etcd_pb2 as pb
from kvorum import wire
from tests.support.backup_agents import agent, await_backup
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import kvorumctl
from tests.system.harness.disk import Disks
from tests.system.harness.load import Load
from tests.system.harness.prometheus import JOB, Prometheus, prometheus

pytestmark = [pytest.mark.soak, pytest.mark.alone]
DEFAULTS = {"election-timeout": "1000"}


def health(cluster: Cluster, *flags: str) -> list[tuple[str, str]]:
    """The member and the text of each problem."""
    done = kvorumctl(",".join(cluster.endpoints), "check", "health", "-w", "json", "--command-timeout=3s", *flags)
    found = [(one["member"], one["what"]) for one in json.loads(done.out)["problems"]]
    assert done.code == int(bool(found))
    return found


def expect(
    cluster: Cluster,
    server: Prometheus,
    alerts: Mapping[str, Sequence[str]],
    tiles: Mapping[str, str],
    problems: Sequence[tuple[str, str]],
    *flags: str,
    seconds: float = 90,
) -> None:
    """Wait until exactly `alerts` fire, with these members in their summaries, the overview shows `tiles`, and `check
    health` reports exactly `problems`: a member, and a part of the text."""
    deadline = time.monotonic() + seconds

    def firing() -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for name, summary in server.alerts("firing"):
            found.setdefault(name, []).extend(re.findall(r"\bnode\d\b", summary))
        return found

    def shown() -> dict[str, str | None]:
        found = server.tiles()
        return {title: found.get(title) for title in tiles}

    while (seen := (firing(), shown())) != (alerts, tiles) and time.monotonic() < deadline:
        time.sleep(1)
    assert seen == (alerts, tiles), server.alerts("pending", "firing")

    def agrees(found: list[tuple[str, str]]) -> bool:
        pairs = zip(found, problems, strict=False)
        return len(found) == len(problems) and all(one[0] == name and part in one[1] for one, (name, part) in pairs)

    while not agrees(found := health(cluster, *flags)) and time.monotonic() < deadline:
        time.sleep(1)
    assert agrees(found), found


WELL = {"Status": "Healthy", "Failure tolerance": "1", "Load": "Normal"}


def follower(cluster: Cluster) -> tuple[int, str]:
    node = (cluster.leader() + 1) % 3
    return node, cluster.places[node].name


def test_a_healthy_cluster_under_load_raises_no_alert(tmp_path) -> None:
    with (
        Cluster(tmp_path, 3, DEFAULTS) as cluster,
        prometheus(cluster, hurried=True) as server,
        Load(cluster.endpoints, seed=1, clients=12, pause=0.001),
    ):
        end = time.monotonic() + 45
        while time.monotonic() < end:
            assert server.alerts("pending", "firing") == []
            assert health(cluster) == []
            time.sleep(1)
        expect(cluster, server, {}, WELL | {"Leader changes, 15 min": "0"}, [])
        assert cluster.metric(0, "etcd_server_proposals_committed_total") > 5000


def test_a_dead_leader_and_then_a_lost_quorum(tmp_path) -> None:
    with Cluster(tmp_path, 3, DEFAULTS) as cluster, prometheus(cluster, hurried=True) as server:
        eventually(lambda: server.tiles()["Leader changes, 15 min"] == "0")
        first = cluster.leader()
        dead = cluster.places[first].name
        cluster.destroy(first)
        tiles = {"Status": "Member down", "Failure tolerance": "0", dead: "Down"}
        expect(cluster, server, {"KvorumMemberDown": [dead]}, tiles, [(dead, "does not answer")])
        eventually(lambda: server.tiles()["Leader changes, 15 min"] == "1")

        second = cluster.leader()
        cluster.destroy(second)
        both, last = sorted([dead, cluster.places[second].name]), cluster.places[3 - first - second].name
        alerts = {
            "KvorumMajorityDown": [],
            "KvorumNoLeader": [],
            "KvorumMemberDown": both,
            "KvorumMemberCutOff": [last],
        }
        tiles = {"Status": "No leader", "Failure tolerance": "No quorum", last: "No leader"} | dict.fromkeys(
            both, "Down"
        )
        problems = [("", "1 of 3 voting members answer"), *((name, "does not answer") for name in both)]
        expect(cluster, server, alerts, tiles, problems)

        cluster.start(first, wait=False)
        cluster.start(second)
        expect(cluster, server, {}, WELL, [])


def test_wrong_peer_urls_and_the_link_that_they_break(tmp_path, ports) -> None:
    with Cluster(tmp_path, 3, DEFAULTS) as cluster, prometheus(cluster, hurried=True) as server:
        endpoints = ",".join(cluster.endpoints)
        followers = {cluster.places[node].name: node for node in range(3) if node != cluster.leader()}
        names = list(followers)
        meant = {name: f"http://127.0.0.1:{port}" for port, name in enumerate(names, ports.base)}
        for port, name in enumerate(names, ports.base + 2):
            assert kvorumctl(endpoints, "member", "update", name, f"--peer-urls=http://127.0.0.1:{port}").code == 0
        silent = [(name, "No other member reaches it") for name in names]
        expect(cluster, server, {"KvorumPeerUrlSilent": names}, {}, silent)

        for name, node in followers.items():
            cluster.stop(node)
            cluster.start(node, settings={"listen-peer-urls": meant[name]})
        alerts = {"KvorumPeerLinkBroken": [*names, *reversed(names)], "KvorumPeerUrlSilent": names}
        tiles = {"Status": "Degraded"} | dict.fromkeys(names, "Broken link")
        expect(cluster, server, alerts, tiles, [(names[0], f"no link to {names[1]}"), *silent])

        for problem in json.loads(kvorumctl(endpoints, "check", "health", "-w", "json").out)["problems"][1:]:
            (command,) = re.findall("`kvorumctl (.*?)`", problem["remedy"])
            assert kvorumctl(endpoints, *command.replace("URL", meant[problem["member"]]).split()).code == 0
        expect(cluster, server, {}, WELL, [])


def test_targets_that_vanish_and_return_and_a_cluster_that_is_retired(tmp_path) -> None:
    """The members keep running, so only Prometheus sees a problem."""
    rule = {"record": "job:kvorum_expected:since_seconds", "expr": "vector(0)", "labels": {"job": JOB}}
    declaration = tmp_path / "expected.yml"
    declaration.write_text(json.dumps({"groups": [{"name": "expected", "rules": [rule]}]}))
    with (
        Cluster(tmp_path, 3, DEFAULTS) as cluster,
        prometheus(cluster, more_rules=[declaration], hurried=True) as server,
    ):
        server.discover(server.targets[1:])
        expect(cluster, server, {"KvorumMemberDown": [cluster.places[0].name]}, {"Status": "Member down"}, [])
        server.discover([])
        expect(cluster, server, {"KvorumMajorityDown": []}, {"Status": "No data"}, [])
        server.discover(server.targets)
        expect(cluster, server, {}, WELL, [])

        server.discover([])
        expect(cluster, server, {"KvorumMajorityDown": []}, {"Status": "No data"}, [])
        declaration.write_text(json.dumps({"groups": []}))
        server.reload()
        expect(cluster, server, {}, {"Status": "No data"}, [])


def test_a_slow_disk(tmp_path) -> None:
    with Disks(tmp_path, 3, DEFAULTS) as cluster, prometheus(cluster, hurried=True) as server:
        node, name = follower(cluster)
        cluster.slow(node, "/wal/", 600)
        with Load([cluster.endpoint(cluster.leader())], seed=1, clients=1, pause=0.2):
            tiles = {"Status": "Degraded", name: "Slow disk"}
            expect(cluster, server, {"KvorumSlowDisk": [name]}, tiles, [(name, "disk is slow")])


@contextmanager
def flood(endpoint: str) -> Iterator[None]:
    """A client that sends large, expensive reads without waiting for their responses."""
    read = pb.RangeRequest(key=b"k", range_end=b"l" * 100_000, limit=1, sort_target=pb.RangeRequest.VALUE)
    payload, over = read.SerializeToString(), threading.Event()

    def run() -> None:
        with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
            socket.linger, calls = 0, 0
            socket.connect(f"tcp://{endpoint}")
            while not over.wait(0.004):
                while socket.poll(0):
                    socket.recv()
                if socket.poll(0, zmq.POLLOUT):
                    calls += 1
                    socket.send(wire.encode(wire.Method.RANGE, wire.Kind.CALL, 0, calls, payload))

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def test_a_noisy_client(tmp_path) -> None:
    with Cluster(tmp_path, 3, DEFAULTS) as cluster, kvorum.client(cluster.endpoints) as client:
        for batch in range(200):
            client.transaction([], [client.transactions.put(f"k{batch}/{n}", "v") for n in range(100)], [])
        node, name = follower(cluster)
        with prometheus(cluster, hurried=True) as server, flood(cluster.endpoint(node)):
            tiles = {"Status": "Degraded", "Load": "Overloaded", name: "Overloaded"}
            expect(
                cluster, server, {"KvorumOverloaded": [name], "KvorumCallsFail": [name]}, tiles, [(name, "overloaded")]
            )


def test_a_member_that_falls_behind(tmp_path) -> None:
    with Cluster(tmp_path, 3, DEFAULTS) as cluster, prometheus(cluster, hurried=True) as server:
        node, name = follower(cluster)
        cluster.pause(node, "raft")
        with kvorum.client(cluster.endpoint(cluster.leader()), discover=False) as client:
            for _ in range(5100):
                client.put("k", "v")
        eventually(lambda: [name in text for alert, text in server.alerts("firing") if "Behind" in alert] == [True])
        assert any(member == name and "entries behind" in what for member, what in health(cluster))
        cluster.resume()
        eventually(lambda: not server.alerts("firing") and not health(cluster))


def test_a_full_quota(tmp_path) -> None:
    """Only one member has a small quota, so the alerts must tell it from the others."""
    with Cluster(tmp_path, 3, DEFAULTS) as cluster:
        node, name = follower(cluster)
        cluster.stop(node)
        cluster.start(node, settings={"quota-backend-bytes": str(8 << 20)})
        with (
            prometheus(cluster, hurried=True) as server,
            kvorum.client(cluster.endpoint(node), discover=False) as client,
        ):

            def is_refused() -> bool:
                try:
                    client.put("k", b"v" * 200_000)
                except kvorum.errors.NoSpace:
                    return True
                return False

            eventually(is_refused)
            alerts = {"KvorumNoSpace": [name], "KvorumQuotaNearlyUsed": [name]}
            problems = [(name, "NOSPACE"), (name, "of its quota"), ("", "quota-backend-bytes differs")]
            expect(cluster, server, alerts, {"Status": "Alarm", name: "No space"}, problems)


def test_a_stopped_backup(tmp_path, ports) -> None:
    archive, address = tmp_path / "archive", f"127.0.0.1:{ports.base}"
    with (
        Cluster(tmp_path, 3, DEFAULTS) as cluster,
        agent(cluster.endpoint(0), archive, f"--metrics-listen={address}") as process,
    ):
        await_backup(archive, 1)
        with prometheus(cluster, agents=[address], hurried=True) as server:
            expect(cluster, server, {}, WELL, [], f"--archive={archive}")
            assert float(server.tiles()["Backup age"]) < 30
            process.kill()
            problems = [("", "The backup is behind")]
            expect(cluster, server, {"KvorumBackupBehind": []}, WELL, problems, f"--archive={archive}", seconds=180)
            assert float(server.tiles()["Backup age"]) > 120


def test_an_expiring_certificate(tmp_path) -> None:
    ca = issuing.make_ca("clients", time.time() - 400 * 86400)

    def install(age_days: int) -> None:
        pair = issuing.issue(ca, "member", ["127.0.0.1"], now=time.time() - age_days * 86400, days=365)
        (tmp_path / "member.key").write_bytes(pair.key)
        (tmp_path / "member.pem").write_bytes(pair.certificate)

    install(362)
    with Cluster(tmp_path, 3, DEFAULTS) as cluster:
        node, name = follower(cluster)
        url = f"https://{cluster.gateway(node)}"
        cluster.stop(node)
        files = {"cert-file": str(tmp_path / "member.pem"), "key-file": str(tmp_path / "member.key")}
        cluster.start(node, settings=files | {"listen-client-urls": url, "advertise-client-urls": url})
        with prometheus(cluster, hurried=True) as server:
            tiles = {"Status": "Degraded", name: "Certificate ends"}
            expect(cluster, server, {"KvorumCertificateExpires": [name]}, tiles, [(name, "expires in 3 days")])
            assert round(float(server.tiles()["Certificate expires in"]) / 86400) == 3
            install(0)
            expect(cluster, server, {}, WELL, [])
