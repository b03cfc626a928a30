"""A dead machine is replaced while the cluster is used: how long it takes with a million keys, and what clients notice.

three members, one dies ──▶ a million puts             the logs of the others stay small
                        ──▶ an empty member takes the place of the dead one, while 1,000 puts/s go on
"""

from __future__ import annotations

import random
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

KEYS, VALUE_BYTES = 1_000_000, 256
IN_FLIGHT = 256
RATE = 1000
QUIET_SECONDS = 20.0
LOG_MIB_MAX = 256
NEW = 3
SLOWER_MAX = 3.0
"""How much longer the slowest hundredth of the puts may take during the transfer."""
SETTINGS = {"heartbeat-interval": "100", "election-timeout": "1000"}


class MachinesOfTheirOwn(ChangingCluster):
    """Members have their own CPUs and disks. Here they share them. So the new one gives way to the others on the CPUs,
    and the data is in memory. What the transfer costs its sender is not changed by this."""

    def command(self, node: int, arguments: list[str]) -> list[str]:
        command = super().command(node, arguments)
        return ["nice", "-n", "10", *command] if node == NEW else command


@pytest.fixture
def memory() -> Iterator[Path]:
    """A directory in memory."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


@pytest.mark.soak
@pytest.mark.alone
def test_a_dead_member_is_replaced_while_clients_write(memory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with MachinesOfTheirOwn(memory, nodes=4, settings=SETTINGS) as cluster:
        cluster.join(1)
        cluster.join(2)
        dead = cluster.id(2)
        cluster.destroy(2)
        cluster.members.remove(2)
        with LogSizes(cluster, (0, 1)) as sizes:
            put_all(cluster.endpoint(0))
        assert sizes.mib < LOG_MIB_MAX
        with Puts(cluster.endpoint(0)) as quiet:
            time.sleep(QUIET_SECONDS)
        cluster.ask(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=dead))
        cluster.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[cluster.url(NEW)]))
        cluster.members.append(NEW)
        with Puts(cluster.endpoint(0)) as busy:
            began = time.monotonic()
            cluster.begin(NEW, wait=False)
            eventually(lambda: cluster.healthy(NEW), timeout=20 * HANG_SECONDS, what="a new member that has everything")
            seconds = time.monotonic() - began
        assert len(cluster.hashes()) == 1
    with capsys.disabled():
        print(
            f"\na new member has {KEYS:,} keys after {seconds:.0f} s; 99 % of {RATE} puts/s took at most "
            f"{busy.p99_ms:.1f} ms meanwhile, {quiet.p99_ms:.1f} ms before; the logs took up to {sizes.mib} MiB"
        )
    assert busy.p99_ms <= SLOWER_MAX * quiet.p99_ms


def put_all(endpoint: str) -> None:
    """Put every key once."""
    dice, failed = random.Random(1), list[object]()

    def answered(call: Call) -> None:
        if call.error is not None:
            failed.append(call.error)

    with kvorum.client(endpoint, discover=False, timeout=60.0) as client:
        for number in range(KEYS):
            request = pb.PutRequest(key=b"key-%08d" % number, value=dice.randbytes(VALUE_BYTES))
            client.submit(Method.PUT, request.SerializeToString(), answered)
            while client.inflight >= IN_FLIGHT:
                client.drive(1.0)
        while client.inflight:
            client.drive(1.0)
    assert failed == []


class Puts:
    """Puts RATE keys a second during a `with` block. A put's time counts from when it was due."""

    def __init__(self, endpoint: str) -> None:
        self._client = kvorum.client(endpoint, discover=False, timeout=60.0)
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._seconds: list[float] = []
        self._errors: list[object] = []

    def __enter__(self) -> Puts:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()
        self._client.close()
        assert self._errors == []

    @property
    def p99_ms(self) -> float:
        return 1000 * sorted(self._seconds)[len(self._seconds) * 99 // 100]

    def _run(self) -> None:
        client, due = self._client, time.monotonic()
        while not self._over.is_set() or client.inflight:
            now = time.monotonic()
            while due <= now and not self._over.is_set():
                self._put(due)
                due += 1 / RATE
            client.drive(max(0.001, due - time.monotonic()))

    def _put(self, due: float) -> None:
        def answered(call: Call) -> None:
            self._seconds.append(time.monotonic() - due)
            if call.error is not None:
                self._errors.append(call.error)

        request = pb.PutRequest(key=b"busy-%08d" % random.randrange(10_000), value=random.randbytes(VALUE_BYTES))
        self._client.submit(Method.PUT, request.SerializeToString(), answered)


class LogSizes:
    """The most that a log of these nodes takes on disk during a `with` block."""

    def __init__(self, cluster: Cluster, nodes: tuple[int, ...]) -> None:
        self.mib = 0
        self._directories = [cluster.data_dir(node) / "wal" for node in nodes]
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> LogSizes:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._over.wait(0.005):
            for directory in self._directories:
                self.mib = max(self.mib, size_on_disk(directory) >> 20)


def size_on_disk(directory: Path) -> int:
    """Of its files. One that is renamed meanwhile counts once."""
    found: dict[int, int] = {}
    for path in directory.iterdir():
        try:
            stat = path.stat()
        except FileNotFoundError:
            continue
        found[stat.st_ino] = 512 * stat.st_blocks
    return sum(found.values())
