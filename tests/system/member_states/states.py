"""The states. Each function brings a member into its state, calls `hold()`, and removes the cause."""

import contextlib
import os
import shutil
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.faults.damage import flip_a_value, put_keys, read_all, shorten_all
from tests.system.harness import catch_up
from tests.system.harness.cluster import eventually
from tests.system.harness.disk import fill, small_disk
from tests.system.member_states.callers import DEADLINE
from tests.timing import HANG_SECONDS, slowness


@contextlib.contextmanager
def prepared(make_cluster, state, role):
    """A running cluster in which member 0 has `role` and can enter `state`. `make_cluster` takes the settings."""
    with contextlib.ExitStack() as stack:
        cluster = make_cluster(settings=catch_up.SETTINGS if state in (catching_up_by_snapshot, repairing) else {})
        if getattr(state, "needs_small_disk", False):
            stack.enter_context(small_disk(cluster.data_dir(0), 1024))
        stack.enter_context(cluster)
        leader = 0 if role == "leader" else 1
        target = cluster.request(leader, Method.STATUS, pb.StatusRequest()).header.member_id
        cluster.request(cluster.leader(), Method.MOVE_LEADER, pb.MoveLeaderRequest(targetID=target))
        cluster.await_ready()
        cluster.request(leader, Method.PUT, pb.PutRequest(key=b"native", value=b"v"))
        yield cluster


@contextlib.contextmanager
def repeating(action):
    over = threading.Event()

    def repeat():
        while not over.wait(0.02):
            action()

    with ThreadPoolExecutor(1) as threads:
        work = threads.submit(repeat)
        try:
            yield
        finally:
            over.set()
        work.result()


def on_small_disk(state):
    state.needs_small_disk = True
    return state


def is_ready(cluster, node):
    return cluster.http(node, "/readyz")[0] == 200


def restarting(cluster, node, hold):
    assert cluster.stop(node) == 0
    hold()
    cluster.start(node, wait=False)


def start_slowly(cluster, node, hold):
    """Its disk keeps the member behind for longer than a call may take."""
    cluster.block(node, "/wal/")
    cluster.start(node, wait=False)
    eventually(lambda: cluster.http(node, "/version")[0] == 200)
    until = time.monotonic() + DEADLINE * slowness() + 1
    hold()
    time.sleep(max(0.0, until - time.monotonic()))
    assert not is_ready(cluster, node)
    assert cluster.log(node).count("ready to serve client requests") == 1
    cluster.heal(node)


def catching_up_by_log(cluster, node, hold):
    cluster.stop(node)
    catch_up.fill(cluster, "missed", 50, 100_000)
    start_slowly(cluster, node, hold)


def catching_up_by_snapshot(cluster, node, hold):
    cluster.stop(node)
    catch_up.fill(cluster, "missed", 50, 100_000)
    catch_up.shorten_logs(cluster, *{0, 1, 2} - {node})
    start_slowly(cluster, node, hold)
    eventually(lambda: catch_up.received(cluster, node), timeout=2 * HANG_SECONDS, what="a snapshot")


def joining(cluster, node, hold):
    def change(method, request):
        with contextlib.suppress(errors.Unavailable, errors.NotEnoughStarted):
            return cluster.request((node + 1) % 3, method, request)

    id = cluster.request(node, Method.STATUS, pb.StatusRequest()).header.member_id
    members = cluster.request(node, Method.MEMBER_LIST, pb.MemberListRequest()).members
    urls = next(member.peerURLs for member in members if id == member.ID)
    cluster.stop(node)
    eventually(lambda: change(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=id)))
    shutil.rmtree(cluster.data_dir(node))
    eventually(lambda: change(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=urls)))
    hold()
    cluster.start(node, wait=False, settings={"initial-cluster-state": "existing"})


def repairing(cluster, node, hold):
    put_keys(cluster)
    shorten_all(cluster)
    flip_a_value(cluster.data_dir(node) / "store")
    eventually(
        lambda: read_all(cluster, node) and cluster.metric(node, "kvorum_store_damages_total"), timeout=2 * HANG_SECONDS
    )
    hold()


@on_small_disk
def low_on_space(cluster, node, hold):
    ballast = fill(cluster.data_dir(node), but=50 << 20)
    hold()
    ballast.unlink()


@on_small_disk
def out_of_space(cluster, node, hold):
    """The disk fills once. The member may go on with its reserve and the space in its WAL.

    The writes leave it time to move its clients (docs/internals/recovery.md). `stalled_by_full_disk` has bursts.
    """
    ballast = fill(cluster.data_dir(node))
    eventually(lambda: "the disk has only" in cluster.log(node))
    for number in range(20):
        catch_up.fill(cluster, f"more{number}", 1, 1_000_000)
        time.sleep(0.1)
    hold()
    with kvorum.client(cluster.endpoint(node), discover=False) as client:
        assert client.get("native", serializable=True)[0] == b"v"
    ballast.unlink()


@on_small_disk
def stalled_by_full_disk(cluster, node, hold):
    """The disk stays full, also of what the member frees, until the member can apply no more entries."""
    ballast = cluster.data_dir(node) / "ballast"

    def grow():
        with contextlib.suppress(OSError), open(ballast, "ab", buffering=0) as file:
            while True:
                file.write(bytes(1 << 20))

    def applied():
        return cluster.metric(node, "etcd_server_proposals_applied_total")

    def is_stalled():
        before = applied()
        catch_up.fill(cluster, "more", 20, 1_000_000)
        time.sleep(1.0)
        return applied() <= before

    with repeating(grow):
        eventually(is_stalled, timeout=2 * HANG_SECONDS, what="a member that applies nothing")
        committed = cluster.raft_metric((node + 1) % 3, "etcd_server_proposals_committed_total")
        hold()
        assert applied() < committed, "the member has caught up on a full disk"
    ballast.unlink()


def cut_off(cluster, node, hold):
    """Packets between the member and the others are lost. Clients still reach it."""
    cluster.network.isolate(node)
    hold()
    cluster.network.heal()


def crashing(cluster, node, hold):
    """Each apply process is killed as soon as the supervisor has started it."""

    def kill():
        if pid := cluster.pids(node)["apply"]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    with repeating(kill):
        hold()
    assert "apply keeps crashing" in cluster.log(node)
