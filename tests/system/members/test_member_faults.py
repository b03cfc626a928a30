"""Changes of the membership while things go wrong: two at once, processes that die in the middle, wrong settings."""

from __future__ import annotations

import contextlib
import io
import random
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from cluster.replica.loop.raftd import DURABLE_INDEX_TICKS
from cluster.runtime.exits import Exit
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.support.children import Child
from tests.system.harness.changing_cluster import ChangingCluster, Writer
from tests.system.harness.cluster import HEARTBEAT_MS, ROOT, eventually
from tests.system.harness.commands import kvorumctl_command, without_progress
from tests.system.harness.member_changes import MANY, change_at_random, expect_members, ids
from tests.timing import HANG_SECONDS, slowness

NOWHERE = "http://127.0.0.1:1001"


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[ChangingCluster]:
    with ChangingCluster(tmp_path, nodes=5) as cluster:
        cluster.join(1)
        cluster.join(2)
        yield cluster


def test_changes_at_several_members_at_once_are_made_one_after_the_other(trio: ChangingCluster) -> None:
    """Only one learner is allowed, so of three that are added at once two are refused. URLs change one by one."""

    def add(node: int) -> str:
        request = pb.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{1000 + node}"], isLearner=True)
        try:
            trio.request(node, Method.MEMBER_ADD, request)
        except errors.TooManyLearners:
            return "refused"
        return "added"

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(add, range(3))) == ["added", "refused", "refused"]
        (learner,) = [member.ID for member in trio.listed(0) if member.isLearner]

        def update(port: int) -> None:
            request = pb.MemberUpdateRequest(ID=learner, peerURLs=[f"http://127.0.0.1:{port}"])
            trio.request(port % 3, Method.MEMBER_UPDATE, request)

        list(pool.map(update, range(1100, 1112)))
        removals = pool.map(lambda node: removed(trio, node, learner), range(3))
        assert sorted(removals) == [False, False, True]
    assert {len(ids(trio, node)) for node in range(3)} == {3}


def removed(cluster: ChangingCluster, node: int, id: int) -> bool:
    try:
        cluster.request(node, Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=id))
    except errors.MemberNotFound:
        return False
    return True


VICTIMS = ["leader's raft", "leader's apply", "leader", "own raft", "own apply"]


@pytest.mark.soak(except_for=["1"])
@pytest.mark.parametrize("rounds", [1, 2])
def test_a_change_survives_the_death_of_a_process(trio: ChangingCluster, rounds: int) -> None:
    """The member that was asked answers, or ends the connection. The change is made once or never."""

    def add(node: int, port: int) -> None:
        with contextlib.suppress(TimeoutError, errors.Ambiguous, errors.Unavailable):
            request = pb.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{port}"], isLearner=True)
            trio.request(node, Method.MEMBER_ADD, request, timeout=3)

    for attempt, victim in enumerate(rounds * VICTIMS):
        leader = trio.leader()
        asked = (leader + 1) % 3
        thread = threading.Thread(target=add, args=(asked, 1000 + attempt))
        thread.start()
        time.sleep(0.001 * attempt)
        if victim == "leader":
            trio.destroy(leader)
            thread.join()
            trio.start(leader)
        else:
            trio.kill(asked if "own" in victim else leader, victim.split()[-1])
            thread.join()
        trio.await_ready()
        known = {tuple(ids(trio, node)) for node in range(3)}
        assert len(known) == 1, victim
        learners = [member.ID for member in trio.listed(asked) if member.isLearner]
        assert len(learners) == len(known.pop()) - 3 <= 1
        for learner in learners:
            trio.ask(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=learner))


@pytest.mark.soak
def test_a_member_that_never_starts_can_be_removed(trio: ChangingCluster) -> None:
    """One learner is allowed, and three members are a majority of five but not of six."""
    for learner, urls in (True, [NOWHERE]), (False, [NOWHERE, trio.url(4)]):
        answers = [trio.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[url], isLearner=learner)) for url in urls]
        with pytest.raises(errors.TooManyLearners if learner else errors.NotEnoughStarted):
            trio.request(1, Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[trio.url(3)], isLearner=learner))
        for answer in answers:
            trio.request(2, Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=answer.member.ID))
    trio.join(3)


@pytest.mark.soak
@pytest.mark.parametrize("stays", ["leader", "follower"])
def test_one_of_two_members_remains(tmp_path: Path, stays: str) -> None:
    with ChangingCluster(tmp_path, nodes=2) as cluster:
        cluster.join(1)
        goes = cluster.leader() if stays == "follower" else 1 - cluster.leader()
        cluster.remove(goes)
        with kvorum.client([cluster.endpoint(1 - goes)], discover=False, timeout=20) as client:
            client.put("a", "1")
        cluster.stop(1 - goes)
        cluster.start(1 - goes)  # alone, without asking the other


@pytest.mark.soak
def test_a_cluster_of_two_with_one_dead_refuses_changes(tmp_path: Path) -> None:
    with ChangingCluster(tmp_path, nodes=2) as cluster:
        cluster.join(1)
        dead = cluster.id(1)
        cluster.destroy(1)
        with pytest.raises((errors.Unavailable, errors.Ambiguous)):
            cluster.request(0, Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=dead), timeout=20)
        cluster.start(1)
        assert len(eventually(lambda: cluster.listed(0))) == 2


@pytest.mark.soak
def test_a_member_with_an_old_copy_of_its_data_or_none_is_refused(trio: ChangingCluster) -> None:
    old = trio.data_dir(2).with_name("old")
    trio.destroy(2)
    shutil.copytree(trio.data_dir(2), old)
    trio.start(2)
    with kvorum.client([trio.endpoint(2)], discover=False, timeout=30.0) as client:
        client.put("a", "1")
        client.snapshot(io.BytesIO())  # it begins with a flush of the store, which the others hear of
    time.sleep(2 * DURABLE_INDEX_TICKS * HEARTBEAT_MS / 1000)
    trio.destroy(2)
    shutil.rmtree(trio.data_dir(2))
    old.rename(trio.data_dir(2))
    trio.start(2, wait=False)
    assert trio.wait(2) == Exit.DAMAGED
    assert "this is an old copy of its data" in trio.log(2)
    shutil.rmtree(trio.data_dir(2))
    trio.begin(2, wait=False)
    assert trio.wait(2) == Exit.DAMAGED
    assert "has already been bootstrapped" in trio.log(2)


@pytest.mark.soak
def test_the_directory_of_a_removed_member_is_refused_even_for_a_new_one(trio: ChangingCluster) -> None:
    """Its URL was added again, but the old directory was not deleted."""
    trio.remove(2)
    answer = trio.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[trio.url(2)], isLearner=True))
    assert isinstance(answer, pb.MemberAddResponse)
    trio.begin(2, wait=False, members=[0, 1, 2])
    assert trio.wait(2) == Exit.REMOVED
    shutil.rmtree(trio.data_dir(2))
    trio.begin(2, members=[0, 1, 2])
    assert trio.request(2, Method.STATUS, pb.StatusRequest()).isLearner  # type: ignore[attr-defined]


@pytest.mark.soak
def test_a_node_does_not_join_another_cluster(tmp_path: Path, trio: ChangingCluster) -> None:
    with ChangingCluster(tmp_path / "other", nodes=1) as other:
        trio.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[trio.url(3)], isLearner=True))
        name, url = trio.places[3].name, trio.url(3)
        settings = {"initial-cluster": f"o={other.url(0)},{name}={url}", "initial-cluster-state": "existing"}
        trio.start(3, settings=settings, wait=False)
        assert trio.wait(3) == Exit.USAGE
        assert f"{trio.places[3].url(local.STEP_PEER)} is no member of the cluster" in trio.log(3)


@pytest.mark.soak
def test_a_node_gives_up_when_garbage_answers(trio: ChangingCluster) -> None:
    """A program that isn't kvorum listens at the address of the only member."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def rubbish() -> None:
            with contextlib.suppress(OSError):
                while True:
                    connection, _ = server.accept()
                    connection.sendall(random.Random(1).randbytes(10_000))
                    connection.close()

        threading.Thread(target=rubbish, daemon=True).start()
        port = server.getsockname()[1]
        settings = {
            "initial-cluster": f"o=http://127.0.0.1:{port},{trio.places[3].name}={trio.url(3)}",
            "initial-cluster-state": "existing",
        }
        trio.start(3, settings=settings, wait=False)
        assert trio.wait(3) == Exit.NO_RESPONSE
        server.shutdown(socket.SHUT_RDWR)


@pytest.mark.soak
def test_members_change_while_processes_die(tmp_path: Path) -> None:
    """Under load, with a random process killed every moment. At the end all members agree, and no write is lost."""
    dice = random.Random(7)
    with ChangingCluster(tmp_path, nodes=5) as cluster, Writer(cluster.endpoints) as writer:
        cluster.join(1)
        cluster.join(2)
        over = threading.Event()

        def kill() -> None:
            while not over.wait(dice.uniform(0.5, 2.0) * slowness()):  # else a busy machine has no leader for long
                node, process = dice.choice(cluster.members), dice.choice(["raft", "apply"])
                with contextlib.suppress(AssertionError):
                    cluster.kill(node, process)

        killer = threading.Thread(target=kill)
        killer.start()
        try:
            cluster.join(3)
            cluster.join(4)
            cluster.remove(0)
            cluster.remove(1)
        finally:
            over.set()
            killer.join()
        cluster.await_ready()
        assert len(cluster.hashes()) == 1
        assert len({tuple(ids(cluster, node)) for node in cluster.members}) == 1
        written = [*writer.written]
        with kvorum.client([cluster.endpoint(4)], discover=False, timeout=20) as client:
            found = {metadata.key.decode() for _, metadata in client.get_prefix("key/")}
        assert not {*written} - found


@pytest.mark.soak
def test_an_interrupted_replacement_continues(trio: ChangingCluster) -> None:
    """`kvorumctl member replace`: interrupted, killed, then run to its end, and once more."""
    old, name, url = trio.id(2), trio.places[3].name, trio.url(3)
    words = ["member", "replace", f"{old:x}", f"--peer-urls={url}", f"--name={name}"]
    command = kvorumctl_command(trio.endpoint(0), *words)
    settings = []
    for number, code in ((signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)):
        with Child(command, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:
            assert process.stdout is not None
            lines = iter(process.stdout.readline, 'KVORUM_INITIAL_CLUSTER_STATE="existing"\n')
            settings.append([line for line in lines if line.startswith("KVORUM_")])
            process.send_signal(number)
            assert process.wait(HANG_SECONDS) == code
    assert settings[0] == settings[1]
    assert [member.isLearner for member in trio.listed(0)].count(True) == 1
    trio.members.append(3)
    trio.begin(3)
    for _ in range(2):
        done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, timeout=HANG_SECONDS)
        assert (done.returncode, without_progress(done.stderr)) == (0, ""), done
        assert f"Member {old:16x} removed" in done.stdout
    assert trio.wait(2) == Exit.REMOVED
    assert {member.name for member in trio.listed(3)} == {trio.places[node].name for node in (0, 1, 3)}


@pytest.mark.soak
def test_changes_of_several_clients_are_made_once_or_never(tmp_path: Path) -> None:
    """While members die and pause. After a pause, a member applies several changes at once."""
    dice, over = random.Random(1), threading.Event()
    with ChangingCluster(tmp_path, nodes=3, settings=MANY) as cluster, ThreadPoolExecutor(9) as pool:
        cluster.join(1)
        cluster.join(2)
        clients = [pool.submit(change_at_random, cluster, client, over) for client in range(9)]
        try:
            for turn in range(20):
                cluster.pause(dice.randrange(3), "apply")
                time.sleep(0.2)
                cluster.resume()
                time.sleep(0.1)
                if turn % 5 == 4:
                    cluster.kill(dice.randrange(3), dice.choice(["raft", "apply"]))
                    time.sleep(0.5)
        finally:
            over.set()
        sure = {id: urls for client in clients for id, urls in client.result().items()}
        cluster.await_ready()
        expect_members(cluster, sure)
