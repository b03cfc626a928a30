"""Lost members of five voters return with their data, after node 0 has continued alone by --force-new-cluster."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from cluster.runtime.exits import Exit
from tests.system.harness.cluster import eventually
from tests.system.harness.commands import kvorumctl
from tests.system.members.moving import MovingCluster

pytestmark = pytest.mark.soak
FORCE = {"force-new-cluster": "true"}
WAITS = "this member does not start"


@pytest.fixture
def lost(tmp_path: Path) -> Iterator[MovingCluster]:
    with MovingCluster(tmp_path, 5) as cluster:
        cluster.await_voters()
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            client.put("before", "1")
        for node in range(5):
            record = cluster.data_dir(node) / "quorum.json"
            eventually(lambda record=record: record.read_text().count("http") == 4)
        for node in reversed(range(5)):
            cluster.destroy(node)
        cluster.members = [0]
        yield cluster


def remedy(cluster: MovingCluster, node: int) -> re.Match[str]:
    pattern = r"Disable this member\. To reuse the machine, move (\S+) away, run `kvorumctl (.*?)` "
    return eventually(lambda: re.search(pattern, cluster.log(node)), what=f"a remedy from node {node}")


def follow_remedy(cluster: MovingCluster, node: int) -> None:
    directory, command = remedy(cluster, node).groups()
    cluster.destroy(node)
    Path(directory).rename(f"{directory}.old")

    def add() -> str:
        """A cluster takes no new member until it has heard from its present ones."""
        done = kvorumctl(cluster.endpoint(0), *shlex.split(command))
        assert done.code == 0 or "unhealthy cluster" in done.err, done.err
        return done.out

    printed = eventually(add, what=command)
    values = re.findall(r'^KVORUM_([A-Z_]+)="(.*)"$', printed, re.M)
    cluster.run(node, {name.lower().replace("_", "-"): value for name, value in values})
    cluster.members.append(node)
    cluster.await_voters()
    with kvorum.client([cluster.endpoint(node)], discover=False, timeout=30) as client:
        assert client.get("before")[0] == b"1"


@pytest.mark.parametrize("count", [1, 2, 3, 4])
def test_members_that_return_after_the_survivor_stay_out_until_they_are_added(lost: MovingCluster, count: int) -> None:
    """The survivor restarts meanwhile, as when its flag is removed. The later ones see it grow."""
    returning = range(1, count + 1)
    lost.run(0, FORCE)
    for node in returning:
        lost.run(node, wait=False)
    eventually(lambda: all(WAITS in lost.log(node) for node in returning))
    starts = [lost.log(node).count("/apply:") for node in returning]
    lost.stop(0)
    eventually(lambda: all("does not respond now" in lost.log(node) for node in returning))
    lost.run(0)
    assert [lost.log(node).count("/apply:") for node in returning] == starts
    for node in returning:
        follow_remedy(lost, node)


def test_a_member_that_returns_after_the_survivor_has_grown(lost: MovingCluster) -> None:
    """The survivor is down by then, so only the new members can tell."""
    lost.run(0, FORCE)
    for node in (1, 2):
        lost.data_dir(node).rename(lost.directory / f"old{node}")
        lost.join(node)
    lost.await_voters()
    lost.stop(0)
    for node in (3, 4):
        lost.run(node, wait=False)
        remedy(lost, node)
    lost.run(0)
    for node in (3, 4):
        follow_remedy(lost, node)


@pytest.mark.parametrize("count", [1, 2])
def test_a_minority_that_returns_while_the_survivor_is_down(lost: MovingCluster, count: int) -> None:
    returning = range(1, count + 1)
    lost.run(0, FORCE)
    lost.stop(0)
    starts = [lost.log(node).count("/apply:") for node in returning]
    for node in returning:
        lost.run(node, wait=False)
    eventually(lambda: all(lost.log(node).count("/apply:") > starts[node - 1] for node in returning))
    lost.run(0)
    for node in returning:
        follow_remedy(lost, node)


@pytest.mark.parametrize("count", [3, 4])
def test_a_majority_that_returns_while_the_survivor_is_down_is_a_second_cluster(
    lost: MovingCluster, count: int
) -> None:
    returning = range(1, count + 1)
    lost.run(0, FORCE)
    lost.stop(0)
    for node in returning:
        lost.run(node, wait=False)
    lost.await_ready()
    lost.run(0)
    for node in returning:
        remedy(lost, node)
        assert "a second cluster" in lost.log(node)
    for node in returning:
        lost.stop(node)
    for node in returning:
        follow_remedy(lost, node)


def test_a_member_that_returns_first_prevents_the_survivor(lost: MovingCluster) -> None:
    starts = lost.log(1).count("/apply:")
    lost.run(1, wait=False)
    eventually(lambda: lost.log(1).count("/apply:") > starts)
    lost.run(0, FORCE, wait=False)
    assert lost.wait(0) == Exit.USAGE
    assert "Remove this flag, or stop the others" in lost.log(0)
    lost.stop(1)
    lost.run(0, FORCE)
    assert "remove it from the settings before you add members" in lost.log(0)


def test_the_old_cluster_continues_if_the_survivor_was_a_mistake(lost: MovingCluster) -> None:
    lost.run(0, FORCE)
    for node in (1, 2, 3):
        lost.run(node, wait=False)
        remedy(lost, node)
    lost.stop(0)
    for node in (1, 2, 3):
        lost.stop(node)
        lost.run(node, wait=False)
    lost.await_ready()
