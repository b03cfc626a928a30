"""The image in containers with little memory. No process may be killed."""

import base64
import json
import os
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from tests.system.harness.cluster import eventually
from tests.system.harness.image_podman import IMAGE, loaded
from tests.timing import HANG_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.alone]

VALUE_BYTES, SECONDS = 4000, 300
OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
KILLS = """
import glob
for path in glob.glob("/sys/fs/cgroup/memory.events") + glob.glob("/sys/fs/cgroup/memory/memory.oom_control"):
    print(open(path).read().split("oom_kill ")[1].split()[0])
"""


@pytest.fixture
def podman(tmp_path_factory):
    with loaded(tmp_path_factory) as found:
        yield found


def key(number):
    return b"k%06d" % number


def listing(first, count):
    return pb.RangeRequest(key=key(first), range_end=key(first + count))


class Member(ExitStack):
    def __init__(self, podman, megabytes, *options):
        super().__init__()
        self.podman, self.host = podman, podman.network.host(0)
        limit = f"--memory={megabytes}m", f"--memory-swap={megabytes}m"
        urls = f"--listen-client-urls=http://{self.host}:2379", f"--advertise-client-urls=http://{self.host}:2379"
        native = f"--listen-native-url=tcp://{self.host}:2381"
        network = f"--network=ns:{podman.namespace(0)}", "--http-proxy=false"
        podman("run", "--detach", "--name=m", *network, *limit, *options, IMAGE, "etcd", *urls, native)
        eventually(
            lambda: "ready to serve client requests" in self.log(), timeout=2 * HANG_SECONDS, what="the member is ready"
        )

    def log(self):
        return self.podman.attempt("logs", "m").stderr

    def etcdctl(self, *words):
        return self.podman("exec", "m", "etcdctl", f"--endpoints=http://{self.host}:2379", *words)

    def call(self, method, parse=len):
        """On a connection of its own."""
        channel = self.enter_context(grpc.insecure_channel(f"{self.host}:2379", OPTIONS))
        return channel.unary_unary(f"/etcdserverpb.KV/{method}", lambda request: request.SerializeToString(), parse)

    def load(self, keys, connections):
        """All transactions are sent at once."""
        calls, pending = [self.call("Txn") for _ in range(connections)], []
        for number, first in enumerate(range(0, keys, 100)):
            puts = [pb.PutRequest(key=key(first + n), value=os.urandom(VALUE_BYTES)) for n in range(100)]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
            pending.append(calls[number % connections].future(request, timeout=SECONDS))
        for call in pending:
            call.result()

    def assert_nothing_was_killed(self):
        assert self.podman("exec", "m", "/opt/kvorum/libexec/python", "-c", KILLS).split() == ["0"], self.log()


def test_256_mib_hold_160_mb_of_values_with_pages_probes_and_a_backup(podman):
    with Member(podman, 256) as member, ThreadPoolExecutor() as pool:
        assert "sized for memory 256 MiB (the cgroup's" in member.log()
        assert "below the minimum" not in member.log()
        member.load(40_000, connections=10)
        get = member.call("Range", pb.RangeResponse.FromString)
        backup = pool.submit(member.etcdctl, "--command-timeout=100s", "snapshot", "save", "/tmp/backup.db")
        for first in range(0, 40_000, 500):
            assert len(get(listing(first, 500), timeout=SECONDS).kvs) == 500
            if first % 10_000 == 0:
                member.etcdctl("--command-timeout=60s", "endpoint", "health")
        backup.result()
        assert len(get(listing(0, 8000), timeout=SECONDS).kvs) == 8000
        with pytest.raises(grpc.RpcError, match=r"the response exceeds \d+ bytes: use a limit"):
            get(listing(0, 40_000), timeout=SECONDS)
        member.assert_nothing_was_killed()


def test_512_mib_serve_100_lists_of_8_mb_at_once_on_every_protocol(podman):
    keys, size = 2000, 2000 * VALUE_BYTES

    def as_json(_):
        fields = {"key": key(0), "range_end": key(keys)}
        body = json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()
        with urllib.request.urlopen(f"http://{member.host}:2379/v3/kv/range", body, SECONDS) as response:
            return sum(map(len, iter(lambda: response.read(1 << 20), b"")))

    def natively(_):
        with kvorum.Client(f"{member.host}:2381", timeout=SECONDS) as client:
            return len(list(client.get_range(key(0), key(keys))))

    with Member(podman, 512) as member, ThreadPoolExecutor(100) as pool:
        member.load(keys, connections=1)
        for calls in ([member.call("Range")] * 100, [member.call("Range") for _ in range(100)]):
            pending = [call.future(listing(0, keys), timeout=SECONDS) for call in calls]
            assert min(call.result() for call in pending) > size
        assert min(pool.map(as_json, range(100))) > size
        assert set(pool.map(natively, range(100))) == {keys}
        member.assert_nothing_was_killed()


def test_a_limit_below_the_minimum_is_reported_at_the_start(podman):
    with Member(podman, 160) as member:
        assert "160 MiB of memory (the cgroup's" in member.log()
        assert "is below the minimum of" in member.log()


def test_a_tmpfs_brings_256_mib_below_the_minimum(podman):
    with Member(podman, 256, "--tmpfs=/default.etcd") as member:
        assert "because a tmpfs takes memory too) is below the minimum" in member.log()


def test_512_mib_serve_from_a_tmpfs(podman):
    with Member(podman, 512, "--tmpfs=/default.etcd") as member:
        assert "below the minimum" not in member.log()
        member.load(10_000, connections=1)
        member.etcdctl("--command-timeout=60s", "endpoint", "health")
        member.assert_nothing_was_killed()
