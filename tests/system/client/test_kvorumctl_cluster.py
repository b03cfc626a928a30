"""What kvorumctl does with a cluster of three nodes: locks that are held, members that are down, mirrors."""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import kvorumctl, kvorumctl_command


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("ctl"), nodes=3, shared=True) as cluster:
        yield cluster


def spawned(cluster: Cluster, *words: str) -> subprocess.Popen[bytes]:
    command = kvorumctl_command(cluster.endpoint(0), *words)
    return Child(command, stdout=subprocess.PIPE, cwd=ROOT)


@pytest.mark.soak
def test_a_lock_is_held_until_it_is_interrupted(cluster: Cluster) -> None:
    with spawned(cluster, "lock", "mutex") as first, spawned(cluster, "lock", "mutex") as second:
        pair = {process.stdout: process for process in (first, second)}
        ready, _, _ = select.select(list(pair), [], [], 60)
        holder = pair[ready[0]]
        assert holder.stdout is not None
        assert re.fullmatch(rb"mutex/[0-9a-f]+\n", holder.stdout.readline())
        holder.send_signal(signal.SIGINT)
        assert holder.wait(60) == 0
        other = second if holder is first else first
        assert other.stdout is not None
        assert re.fullmatch(rb"mutex/[0-9a-f]+\n", other.stdout.readline())
        other.send_signal(signal.SIGTERM)
        assert other.wait(60) == 0
    assert kvorumctl(cluster.endpoint(0), "get", "mutex/", "--prefix") == (0, "", "")


@pytest.mark.soak
def test_a_lock_is_held_while_a_command_runs(cluster: Cluster) -> None:
    script = "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; exit 7"
    done = kvorumctl(cluster.endpoint(0), "lock", "job", "sh", "-c", "exit 0")
    assert (done.code, done.err) == (0, "")
    with spawned(cluster, "lock", "job", "sh", "-c", script) as process:
        assert process.stdout is not None
        assert re.fullmatch(rb"job/[0-9a-f]+ \d+\n", process.stdout.readline())
        assert process.wait(60) == 7
    assert kvorumctl(cluster.endpoint(0), "get", "job/", "--prefix") == (0, "", "")


def test_an_elected_leader_leads_until_it_is_interrupted(cluster: Cluster) -> None:
    with spawned(cluster, "elect", "--listen", "boss") as listener, spawned(cluster, "elect", "boss", "ada") as leader:
        assert leader.stdout is not None
        assert listener.stdout is not None
        key = leader.stdout.readline()
        assert re.fullmatch(rb"boss/[0-9a-f]+\n", key)
        assert leader.stdout.readline() == b"ada\n"
        assert (listener.stdout.readline(), listener.stdout.readline()) == (key, b"ada\n")
        leader.send_signal(signal.SIGINT)
        assert leader.wait(60) == 0
        listener.send_signal(signal.SIGTERM)
        assert listener.wait(60) == 0
    assert kvorumctl(cluster.endpoint(0), "elect", "boss").code == 128


def test_a_put_at_one_endpoint_is_read_at_another(cluster: Cluster) -> None:
    assert kvorumctl(cluster.endpoint(0), "put", "greeting", "hello") == (0, "OK\n", "")
    assert kvorumctl(cluster.endpoint(2), "get", "greeting") == (0, "greeting\nhello\n", "")


def test_the_cluster_lists_its_members_and_how_they_are(cluster: Cluster) -> None:
    member = r"[0-9a-f]+, started, node\d, http://\S+, (http://\S+)?, false"

    def listed() -> list[str]:
        lines = kvorumctl(cluster.endpoint(0), "member", "list").out.splitlines()
        return lines if all(re.fullmatch(member, line) for line in lines) else []

    members = eventually(listed, what="every member made itself known")
    assert len(members) == 3
    status = kvorumctl(cluster.endpoint(0), "endpoint", "status", "--cluster").out.splitlines()
    rows = [line.split(", ") for line in status]
    assert sorted(row[0] for row in rows) == sorted(cluster.endpoints)
    assert sorted(row[1] for row in rows) == sorted(line.split(", ")[0] for line in members)
    assert [row[8] for row in rows].count("true") == 1, "one of them leads"
    health = kvorumctl(cluster.endpoint(0), "endpoint", "health", "--cluster")
    assert health.code == 0
    assert len(re.findall(r"(?m) is healthy: successfully committed proposal: took = [\d.]+(ms|s)$", health.out)) == 3
    well = f"All is well: all 3 members answer, and node{cluster.leader() + 1} leads.\n"
    eventually(lambda: kvorumctl(cluster.endpoint(1), "check", "health").out.startswith(well), what="all is well")
    check = kvorumctl(cluster.endpoint(1), "check", "health")
    assert (check.code, check.err) == (0, "")
    assert len(re.findall(r"(?m)^node\d +(leader|follower) +\d+\.\d+\S+ +\d+ +none$", check.out)) == 3, check.out
    status, page = cluster.http(2, "/")
    assert status == 200
    assert all(f"<td>node{node}<td>" in page for node in (1, 2, 3)), "a browser sees the same"


def test_a_node_that_is_down_is_reported_and_the_others_are_shown(cluster: Cluster) -> None:
    all = ",".join(cluster.endpoints)
    down = (cluster.leader() + 1) % 3
    cluster.kill(down, "supervisor")
    try:
        health = kvorumctl(all, "endpoint", "health", "--command-timeout=2s")
        assert health.code == 1
        assert health.out.count("is healthy") == 2
        assert health.err.startswith(f"{cluster.endpoint(down)} is unhealthy: failed to commit proposal: ")
        status = kvorumctl(all, "endpoint", "status", "--command-timeout=2s")
        assert status.code == 1
        assert len(status.out.splitlines()) == 2
        assert f"Failed to get the status of endpoint {cluster.endpoint(down)} " in status.err
        check = kvorumctl(all, "check", "health", "--command-timeout=1s")
        assert check.code == 1
        silent = rf"(?m)^node{down + 1}: It does not answer: .*\n  Check on its machine that it runs"
        assert re.search(silent, check.out), check.out
        assert kvorumctl(all, "put", "k", "v").code == 0
        gone = kvorumctl(cluster.endpoint(down), "get", "k", "--dial-timeout=300ms")
        assert (gone.code, gone.out) == (2, "")
    finally:
        cluster.start(down)


def test_a_watch_goes_on_when_its_node_is_killed(cluster: Cluster) -> None:
    environment = {**os.environ, "KVORUMCTL_ENDPOINTS": ",".join(cluster.endpoints)}
    command = kvorumctl_command(None, "watch", "go", "--prefix", "--rev=1")
    kvorumctl(cluster.endpoint(0), "put", "go/0", "0")
    revision = re.search(r'"revision":(\d+)', kvorumctl(cluster.endpoint(0), "get", "go/0", "-w", "json").out)
    assert revision is not None
    command[-1] = f"--rev={revision[1]}"
    with Child(command, stdout=subprocess.PIPE, env=environment, cwd=ROOT) as process:
        assert process.stdout is not None
        assert [process.stdout.readline() for _ in range(3)] == [b"PUT\n", b"go/0\n", b"0\n"]
        for node in range(3):
            cluster.kill(node, "watch")
            assert kvorumctl(cluster.endpoint(node), "put", f"go/{node + 1}", "x").code == 0
        seen = [process.stdout.readline() for _ in range(9)]
        assert seen[1::3] == [b"go/1\n", b"go/2\n", b"go/3\n"]
        process.send_signal(signal.SIGINT)
        assert process.wait(10) == 130


def test_a_mirror_copies_the_keys_and_then_every_change(cluster: Cluster) -> None:
    """To another prefix of the same cluster."""
    first = cluster.endpoint(0)

    def copied() -> list[str]:
        return kvorumctl(first, "get", "to/", "--prefix").out.split()

    for key in ("a", "b", "c"):
        assert kvorumctl(first, "put", f"from/{key}", "1").code == 0
    with spawned(cluster, "make-mirror", cluster.endpoint(1), "--prefix=from/", "--dest-prefix=to/") as process:
        try:
            eventually(lambda: copied() == ["to/a", "1", "to/b", "1", "to/c", "1"], what="all keys")
            kvorumctl(first, "del", "from/a", "from/c")
            kvorumctl(first, "put", "from/c", "2")
            kvorumctl(first, "put", "from/c", "3")
            eventually(lambda: copied() == ["to/c", "3"], what="all changes")
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 130
        finally:
            process.kill()  # otherwise a failure would wait for its end


@pytest.mark.parametrize("flags", ["", "--prefix=own/", "--prefix=own/ --dest-prefix=own/copy/"])
def test_a_mirror_refuses_to_copy_its_own_writes(cluster, flags):
    first = cluster.endpoint(0)
    assert kvorumctl(first, "put", "own/a", "1").code == 0
    before = kvorumctl(first, "get", "own/", "--prefix", "-w", "json").out
    refused = kvorumctl(first, "make-mirror", cluster.endpoint(1), *flags.split())
    assert (refused.code, "the source's own cluster" in refused.err) == (128, True)
    assert kvorumctl(first, "get", "own/", "--prefix", "-w", "json").out == before


def test_the_leadership_moves_to_the_member_that_is_named(cluster: Cluster) -> None:
    members = {
        line.split(", ")[2]: line.split(", ")[0]
        for line in kvorumctl(cluster.endpoint(0), "member", "list").out.splitlines()
    }
    now = cluster.leader()
    old, new = members[f"node{now + 1}"], members[f"node{(now + 1) % 3 + 1}"]
    moved = kvorumctl(cluster.endpoint((now + 2) % 3), "move-leader", new)
    assert moved == (0, f"Leadership transferred from {old} to {new}\n", "")
    eventually(lambda: cluster.leader() == (now + 1) % 3, timeout=40, what="the new leader")
