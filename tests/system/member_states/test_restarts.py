"""No restart ends a watch or fails a call that requires a leader, and a member without a leader still says so.

`etcdctl watch` requires a leader, and exits at the first refusal. It reconnects only once a second or less often, so it
can miss the moment at which a member starts. The `Prober` does not.
"""

import contextlib
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import kvorum
from cluster.gateway.has_leader import START_ELECTIONS, START_SECONDS
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests import etcd_build, skips
from tests.support.children import Child
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster
from tests.system.member_states.etcd_states import EtcdCluster, EtcdMembers
from tests.system.member_states.states import repeating
from tests.timing import HANG_SECONDS, upper_bound

pytestmark = [pytest.mark.soak, pytest.mark.alone]

REQUIRE = (("hasleader", "true"),)
RECONNECT_AT_ONCE = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 100),
]
WATCH = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString()
RENEWAL = pb.LeaseKeepAliveRequest(ID=9).SerializeToString()
MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"


class Prober:
    """Opens streams and makes calls that require a leader at one member, and collects the error texts by method."""

    def __init__(self, channel):
        self._channel = channel
        self.failures = set()

    def open_streams(self):
        for path, request in (("Watch/Watch", WATCH), ("Lease/LeaseKeepAlive", RENEWAL)):
            method = self._channel.stream_stream(f"/etcdserverpb.{path}")
            stream = method(iter([request]), metadata=REQUIRE, timeout=1)
            try:
                next(stream)
            except grpc.RpcError as error:
                self.failures.add((path, error.details()))
            stream.cancel()

    def read(self):
        try:
            self._channel.unary_unary(MEMBER_LIST)(b"", metadata=REQUIRE, timeout=1)
        except grpc.RpcError as error:
            self.failures.add((MEMBER_LIST, error.details()))


@contextlib.contextmanager
def probing(cluster):
    """Fails if any member says "no leader" during the block."""
    with contextlib.ExitStack() as stack:
        probers = []
        for node in range(len(cluster.places)):
            prober = Prober(stack.enter_context(grpc.insecure_channel(cluster.gateway(node), RECONNECT_AT_ONCE)))
            stack.enter_context(repeating(prober.open_streams))
            stack.enter_context(repeating(prober.read))
            probers.append(prober)
        yield
    assert not [path for prober in probers for path, text in prober.failures if text == errors.NoLeader.text]


@contextlib.contextmanager
def watching(cluster):
    """Runs `etcdctl watch` at each member and at all of them. Each must get an event before and after the block."""
    members = [cluster.gateway(node) for node in range(len(cluster.places))]
    outputs = {}

    def all_see(value):
        cluster.request(0, Method.PUT, pb.PutRequest(key=b"k", value=value))
        texts = {watch: output.read_bytes() for watch, output in outputs.items()}
        assert not [text[-300:] for watch, text in texts.items() if watch.poll() is not None], "a watch has ended"
        return all(value in text for text in texts.values())

    with contextlib.ExitStack() as stack:
        for number, endpoints in enumerate([*members, ",".join(members)]):
            output = cluster.directory / f"watch{number}"
            command = [etcd_build.program("etcdctl"), f"--endpoints={endpoints}", "watch", "k"]
            file = stack.enter_context(output.open("wb"))
            watch = stack.enter_context(Child(command, stdout=file, stderr=subprocess.STDOUT))
            stack.callback(watch.kill)
            outputs[watch] = output
        eventually(lambda: all_see(b"before"), what="the first event")
        yield
        cluster.await_ready()
        eventually(lambda: all_see(b"after"), what="an event after the restart")


def rolling_restart(cluster):
    for node in range(len(cluster.places)):
        cluster.stop(node)
        cluster.start(node)


def leader_crash(cluster):
    leader = cluster.leader()
    cluster.destroy(leader)
    cluster.start(leader)


def process_crashes(cluster):
    for process in ("raft", "apply", "watch", "gateway"):
        cluster.kill(cluster.leader(), process)
        cluster.await_ready()


def power_loss(cluster):
    """The first member is back for longer than three election timeouts before the others start."""
    for node in range(3):
        cluster.pause(node, "supervisor" if isinstance(cluster, EtcdMembers) else "gateway")
    for node in range(3):
        cluster.destroy(node)
    cluster.start(0, wait=False)
    time.sleep(4 * int(cluster.settings["election-timeout"]) / 1000)
    for node in (1, 2):
        cluster.start(node, wait=False)


@pytest.mark.parametrize(
    ("restart", "members", "election_ms"),
    [
        (rolling_restart, 3, 1000),
        (rolling_restart, 1, 1000),
        (leader_crash, 3, 2000),
        (process_crashes, 3, 2000),
        (process_crashes, 1, 500),
        (power_loss, 3, 1000),
        (power_loss, 3, 4000),
    ],
)
def test_no_restart_is_a_lost_leader(tmp_path, restart, members, election_ms):
    with (
        Cluster(tmp_path, members, {"election-timeout": str(election_ms)}) as cluster,
        kvorum.client(cluster.endpoints) as client,
    ):
        events, cancel = client.watch("k")
        with watching(cluster), probing(cluster):
            restart(cluster)
            cluster.await_ready()
        assert any(event.value == b"after" for event in events)
        cancel()


@pytest.mark.parametrize("kind", [PartitionedCluster, EtcdCluster])
def test_a_restarted_member_that_reaches_its_peers_late_ends_no_watch(tmp_path, kind):
    try:
        network = Network(3)
    except NoNamespaces as reason:
        skips.lacking(f"network namespaces ({reason})")
    with kind(tmp_path, network, settings={"election-timeout": "1000"}) as cluster:
        follower = (cluster.leader() + 1) % 3
        with watching(cluster), probing(cluster):
            cluster.stop(follower)
            network.isolate(follower)
            cluster.start(follower, wait=False)
            if kind is PartitionedCluster:  # etcd does not respond yet
                eventually(lambda: cluster.http(follower, "/version")[0] == 200)
            time.sleep(5)  # a running member is cut off after 3 s
            network.heal()


def test_etcds_watches_survive_a_power_loss_too(tmp_path):
    with EtcdMembers(tmp_path, 3, {"election-timeout": "1000"}) as cluster, watching(cluster):
        power_loss(cluster)


def test_a_member_that_starts_without_a_quorum_says_so(tmp_path):
    with Cluster(tmp_path, 3, {"election-timeout": "500"}) as cluster, ThreadPoolExecutor(1) as threads:
        for node in range(3):
            cluster.destroy(node)
        began = time.monotonic()
        cluster.start(0, wait=False)
        command = [etcd_build.program("etcdctl"), f"--endpoints={cluster.gateway(0)}", "watch", "k"]
        watch = threads.submit(subprocess.run, command, capture_output=True, text=True, timeout=HANG_SECONDS)
        with grpc.insecure_channel(cluster.gateway(0), RECONNECT_AT_ONCE) as channel:
            read = channel.unary_unary(MEMBER_LIST)
            error = read.future(b"", metadata=REQUIRE, timeout=HANG_SECONDS, wait_for_ready=True).exception()
        assert error.details() == errors.NoLeader.text
        assert errors.NoLeader.text in watch.result().stderr
        bound = START_SECONDS + START_ELECTIONS * 0.5
        assert bound < time.monotonic() - began < upper_bound(bound + 5)
