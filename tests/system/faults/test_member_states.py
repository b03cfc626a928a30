"""One member's trouble costs a client with three endpoints no call, with etcd's Go client and with kvorum's.

Each state is entered and left under load, and the test goes on until the member serves again.
"""

import collections
import contextlib
import itertools
import json
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.conftest import environment, slowness
from tests.system.faults.damage import flip_a_value, put_keys, read_all, shorten_all
from tests.system.harness import catch_up
from tests.system.harness.cluster import eventually
from tests.system.harness.disk import Disks, fill, small_disk
from tests.system.realclients import go_programs

DEADLINE = 5.0
CALLS = 30
"""Each client makes this many calls before, during and after a state."""
REQUIRES_LEADER = "go, with WithRequireLeader"
"""The Go client's first caller. It asks to be refused while the leadership changes, as etcd would refuse it."""


class Clients:
    """Keeps calling, and counts the results by client. No call is retried here. `program` is the Go client, or None."""

    def __init__(self, cluster, program):
        self._cluster, self._program, self._timeout = cluster, program, DEADLINE * slowness()
        self._stopped = threading.Event()
        self.calls, self.failures = collections.Counter(), collections.Counter()

    @contextlib.contextmanager
    def running(self):
        endpoints = ",".join(map(self._cluster.gateway, range(3)))
        with ThreadPoolExecutor(5) as threads:
            work = [threads.submit(self._call_go if self._program else self._call_grpc, endpoints)]
            work += [threads.submit(self._connect_and_call)]
            work += [threads.submit(self._call, first, itertools.count()) for first in range(3)]
            try:
                self.await_calls()
                yield
                self.await_calls()
            finally:
                self._stopped.set()
            for each in work:
                each.result()

    def await_calls(self):
        before = self.calls.copy()
        eventually(lambda: all(self.calls[name] >= before[name] + CALLS for name in ("etcd", 0, 1, 2)), 60.0, "calls")

    def _call_go(self, endpoints):
        command = [self._program, f"-endpoints={endpoints}", "-prefix=go", "-callers=3", f"-deadline={self._timeout}s"]
        with subprocess.Popen(command, env=environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as go:
            for call in map(json.loads, go.stdout):
                self.calls["etcd"] += 1
                if call["response"] is None:
                    self.failures["go" if call["caller"] else REQUIRES_LEADER, call["kind"], call["text"]] += 1
                if self._stopped.is_set():
                    go.stdin.close()

    def _call_grpc(self, endpoints):
        """Uses the members in turn, as the Go client does."""
        options = [("grpc.lb_policy_name", "round_robin"), ("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel(f"ipv4:{endpoints}", options) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
            while not self._stopped.wait(0.02):
                if error := put.future(pb.PutRequest(key=b"grpc"), timeout=self._timeout).exception():
                    self.failures["grpc", "put", error.details()] += 1
                self.calls["etcd"] += 1

    def _connect_and_call(self):
        for first in itertools.cycle(range(3)):
            self._call(first, range(2))
            if self._stopped.wait(0.1):
                return

    def _call(self, first, numbers):
        endpoints = self._cluster.endpoints
        with kvorum.client(endpoints[first:] + endpoints[:first], timeout=self._timeout) as client:
            for number in numbers:
                try:
                    client.get("native") if number % 2 else client.put("native", "v")
                except errors.KvorumError as error:
                    self.failures["kvorum", "get" if number % 2 else "put", repr(error)] += 1
                self.calls[first] += 1
                if self._stopped.wait(0.02):
                    return


def is_ready(cluster, node):
    return cluster.http(node, "/readyz")[0] == 200


def restarting(cluster, node, clients):
    assert cluster.stop(node) == 0
    clients.await_calls()
    cluster.start(node, wait=False)


def start_slowly(cluster, node, clients):
    """Its disk keeps the member behind for longer than a call may take."""
    cluster.block(node, "/wal/")
    cluster.start(node, wait=False)
    eventually(lambda: cluster.http(node, "/version")[0] == 200)
    time.sleep(DEADLINE * slowness() + 1)
    assert not is_ready(cluster, node)
    assert cluster.log(node).count("ready to serve client requests") == 1
    clients.await_calls()
    cluster.heal(node)


def catching_up_by_log(cluster, node, clients):
    cluster.stop(node)
    catch_up.fill(cluster, "missed", 50, 100_000)
    start_slowly(cluster, node, clients)


def catching_up_by_snapshot(cluster, node, clients):
    cluster.stop(node)
    catch_up.fill(cluster, "missed", 50, 100_000)
    catch_up.shorten_logs(cluster, *{0, 1, 2} - {node})
    start_slowly(cluster, node, clients)
    eventually(lambda: catch_up.received(cluster, node), 60.0, "a snapshot")


def joining(cluster, node, clients):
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
    cluster.start(node, wait=False, settings={"initial-cluster-state": "existing"})


def repairing(cluster, node, clients):
    put_keys(cluster)
    shorten_all(cluster)
    flip_a_value(cluster.data_dir(node) / "store")
    eventually(lambda: read_all(cluster, node) and cluster.metric(node, "kvorum_store_damages_total"), 60.0)


def out_of_space(cluster, node, clients):
    ballast = fill(cluster.data_dir(node))
    eventually(lambda: "disk is full" in cluster.http(node, "/readyz")[1])
    catch_up.fill(cluster, "more", 20, 1_000_000)  # more than its WAL has allocated
    clients.await_calls()
    with kvorum.client(cluster.endpoint(node), discover=False) as client:
        assert client.get("native", serializable=True)[0] == b"v"
    ballast.unlink()


STATES = [restarting, catching_up_by_log, catching_up_by_snapshot, joining, repairing, out_of_space]


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return go_programs.build(go_programs.SOURCE / "history" / "main.go", tmp_path_factory.mktemp("go"))


@pytest.mark.long
@pytest.mark.soak
@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize("state", STATES)
def test_no_call_fails(program, tmp_path, state, role):
    check(program, tmp_path, state, role)


def test_no_call_fails_beside_a_full_disk(tmp_path):
    """One row for `make test`, which has no time to build the Go client."""
    check(None, tmp_path, out_of_space, "follower")


def check(program, tmp_path, state, role):
    with contextlib.ExitStack() as stack:
        settings = catch_up.SETTINGS if state in (catching_up_by_snapshot, repairing) else {}
        cluster = Disks(tmp_path, settings=settings)
        if state is out_of_space:
            stack.enter_context(small_disk(cluster.data_dir(0), 400))
        stack.enter_context(cluster)
        leader = 0 if role == "leader" else 1
        target = cluster.request(leader, Method.STATUS, pb.StatusRequest()).header.member_id
        cluster.request(cluster.leader(), Method.MOVE_LEADER, pb.MoveLeaderRequest(targetID=target))
        clients = Clients(cluster, program)
        with clients.running():
            state(cluster, 0, clients)
            eventually(lambda: is_ready(cluster, 0), 60.0, "the member's return")
        expected = (REQUIRES_LEADER, errors.NoLeader.text) if role == "leader" else None
        failures = {key: count for key, count in clients.failures.items() if (key[0], key[2]) != expected}
        assert not failures, f"of {clients.calls.total()} calls"
        catch_up.expect_same_contents(cluster)
