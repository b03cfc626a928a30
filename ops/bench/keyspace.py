"""The section `keyspace`: one member with many keys. Loading, lists, memory, a restart and disk space.

Both systems get the same requests over gRPC from the same client, which reads the answers without parsing them. They
run at the same time and are asked in turn, so that a slow moment of the machine affects both.

The keys are like those of Kubernetes: groups of 10,000 with a common prefix.
"""

from __future__ import annotations

import os
import random
import statistics
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.rounds import BOTH
from ops.bench.systems import QUIET_SECONDS, Etcd, Gateway, cpu_seconds, memory_mb

METHOD = (
    "One member, gRPC, values of 256 bytes, pages of 500 keys; 1,000,000 keys unless stated. The systems take turns at "
    "loading a million keys, and a turn lasts until the member is at rest; disk space is allocated bytes after a "
    "restart, without a defragmentation."
)
KEYS, SLICES = 1_000_000, 10
GROUP, PAGE, VALUE_BYTES, DISK_VALUE_BYTES = 10_000, 500, 256, 192
PUTS_IN_TXN, IN_FLIGHT = 100, 16
TURNS, TURN_SECONDS = 5, 0.3
"""In each turn a read is repeated for so long."""
QUOTA = {"quota-backend-bytes": str(16 << 30)}
SETTLE_SECONDS, IDLE_SECONDS = 3.0, 10.0
"""The first for what a system still does in the background after a start."""
STORES = {"etcd": "n0/member/snap/db", "kvorum": "nodes/*/store"}
clock = time.perf_counter

Ask = Callable[[pb.RangeRequest], int]
"""Asks, and returns the size of the answer."""


def key(number: int) -> bytes:
    return b"/registry/pods/ns-%04d/pod-%04d" % divmod(number, GROUP)


def group(first: int, count: int = 1) -> tuple[bytes, bytes]:
    """The range of so many groups."""
    return b"/registry/pods/ns-%04d/" % first, b"/registry/pods/ns-%04d/" % (first + count)


@contextmanager
def connected(endpoint: str) -> Iterator[grpc.Channel]:
    options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    # By default gRPC connects again after 1, 2.6, 5, 9, 16 and 26 s, and a restart would seem to take one of these.
    options += [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 100)]
    with grpc.insecure_channel(endpoint, options) as channel:
        yield channel


def fill(channel: grpc.Channel, numbers: range, value_bytes: int) -> None:
    """Put the keys, in transactions, with values that cannot be compressed."""
    txn = channel.unary_unary("/etcdserverpb.KV/Txn", pb.TxnRequest.SerializeToString, bytes)
    under_way = deque[Any]()
    for first in numbers[::PUTS_IN_TXN]:
        puts = [
            pb.RequestOp(request_put=pb.PutRequest(key=key(number), value=random.randbytes(value_bytes)))
            for number in range(first, min(numbers.stop, first + PUTS_IN_TXN))
        ]
        if len(under_way) == IN_FLIGHT:
            under_way.popleft().result()
        under_way.append(txn.future(pb.TxnRequest(success=puts), timeout=60))
    for one in under_way:
        one.result()


def by_grpc(channel: grpc.Channel) -> Ask:
    call = channel.unary_unary("/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, bytes)
    return lambda request: len(call(request, timeout=120))


def by_stream(channel: grpc.Channel) -> Ask:
    call = channel.unary_stream("/etcdserverpb.KV/RangeStream", pb.RangeRequest.SerializeToString, bytes)
    return lambda request: sum(map(len, call(request, timeout=120)))


class Node:
    """The only member of a system, by its name in BOTH."""

    def __init__(self, name: str, data: Path) -> None:
        self.name, self.data = name, data
        self._system = Etcd(settings=QUOTA) if name == "etcd" else Gateway(settings=QUOTA)
        self.cluster = self._system.start(1, data)

    @property
    def endpoint(self) -> str:
        return self.cluster.endpoints[0]

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.cluster.processes()[0])

    def memory_mb(self) -> float:
        return memory_mb(self.cluster.processes()[0])["pss"]

    def load(self, numbers: range, value_bytes: int = VALUE_BYTES) -> float:
        """Put the keys that follow the present ones. Returns the seconds until the member is at rest."""
        with connected(self.endpoint) as channel:
            began = clock()
            fill(channel, numbers, value_bytes)
            answered = clock() - began
            self.cluster.wait_quiet()
            seconds = clock() - began - QUIET_SECONDS
            count = pb.RangeRequest(key=key(numbers.start), range_end=b"\0", count_only=True)
            if (found := _range(channel, count).count) != len(numbers):
                raise RuntimeError(f"{self.name} has {found:,} of {len(numbers):,} new keys")
        print(f"  {self.name:<6} {numbers.stop:>10,} keys: {answered:.1f} s, at rest after {seconds:.1f} s", flush=True)
        return seconds

    def restart(self) -> float:
        """Returns the seconds from the start until a get is answered."""
        self.close()
        os.sync()
        began = clock()
        self.cluster = self._system.start(1, self.data)
        with connected(self.endpoint) as channel:
            if not _range(channel, pb.RangeRequest(key=key(7))).kvs:
                raise RuntimeError(f"{self.name} has lost a key in a restart")
            return clock() - began

    def close(self) -> None:
        self.cluster.stop()


def _range(channel: grpc.Channel, request: pb.RangeRequest) -> pb.RangeResponse:
    call = channel.unary_unary("/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, pb.RangeResponse.FromString)
    response: pb.RangeResponse = call(request, timeout=120, wait_for_ready=True)
    return response


@contextmanager
def started(under: Path, systems: Sequence[str]) -> Iterator[list[Node]]:
    """An empty member of each system."""
    with ExitStack() as stack:
        nodes = []
        for name in systems:
            data = stack.enter_context(tempfile.TemporaryDirectory(prefix=f"bench-{name}-", dir=under))
            nodes.append(stack.enter_context(closing(Node(name, Path(data)))))
            nodes[-1].cluster.wait_ready()
        yield nodes


def paged(ask: Ask, count: int, revision: int) -> int:
    """Read the first keys as Kubernetes does: page by page, at one revision. Returns the size of the answers."""
    _, end = group(0, count // GROUP)
    firsts = range(0, count, PAGE)
    return sum(ask(pb.RangeRequest(key=key(first), range_end=end, limit=PAGE, revision=revision)) for first in firsts)


def whole(count: int) -> pb.RangeRequest:
    """Asks for the first keys."""
    return pb.RangeRequest(key=key(0), range_end=group(0, count // GROUP)[1])


def _listed(read: Callable[[], int], count: int) -> None:
    """Read so many keys. Parsing the answers would take longer than the server does, so only their size is checked."""
    size, least = read(), count * (len(key(0)) + VALUE_BYTES)
    if not least < size < 1.2 * least:
        raise RuntimeError(f"a list of {count:,} keys has {size:,} bytes")


def _counted(channel: grpc.Channel, request: pb.RangeRequest, count: int) -> None:
    if (found := _range(channel, request).count) != count:
        raise RuntimeError(f"{found:,} of {count:,} keys were counted")


def reads(channel: grpc.Channel, keys: int) -> dict[str, Callable[[], None]]:
    """The ways to read ranges, by their titles. Each raises RuntimeError if keys are missing."""
    ask, listed, revision = by_grpc(channel), min(keys, 10 * GROUP), 1 + keys // PUTS_IN_TXN
    everything = partial(pb.RangeRequest, key=key(0), range_end=whole(keys).range_end)
    return {
        "first page of all keys": partial(_listed, partial(ask, everything(limit=PAGE)), PAGE),
        "count all keys": partial(_counted, channel, everything(count_only=True), keys),
        f"list {listed:,} keys in one response": partial(_listed, partial(ask, whole(listed)), listed),
        f"list {listed:,} keys in pages": partial(_listed, partial(paged, ask, listed, revision), listed),
        f"list {listed:,} keys by RangeStream": partial(_listed, partial(by_stream(channel), whole(listed)), listed),
    }


def _row(title: str, unit: str, numbers: dict[str, list[float]], goal: Goal | None = None) -> Row:
    return Row(title, unit, numbers.get("etcd", []), numbers.get("kvorum", []), goal=goal)


def _each(nodes: list[Node], number: Callable[[Node], float]) -> dict[str, list[float]]:
    return {node.name: [number(node)] for node in nodes}


def _idle(nodes: list[Node], seconds: float) -> list[Row]:
    time.sleep(min(seconds, SETTLE_SECONDS))
    before = {node: node.cpu_seconds() for node in nodes}
    time.sleep(seconds)
    shares = _each(nodes, lambda node: 100 * (node.cpu_seconds() - before[node]) / seconds)
    return [
        _row("empty and idle: memory (PSS)", "MB", _each(nodes, Node.memory_mb)),
        _row("empty and idle: share of one CPU", "%", shares),
    ]


def _median_ms(act: Callable[[], object]) -> float:
    took, until = [], clock() + TURN_SECONDS
    while (began := clock()) < until:
        act()
        took.append(clock() - began)
    return statistics.median(took) * 1e3


def _lists(nodes: list[Node], keys: int, turns: int) -> list[Row]:
    rows = []
    with ExitStack() as stack:
        ways = {node.name: reads(stack.enter_context(connected(node.endpoint)), keys) for node in nodes}
        for title in ways[nodes[0].name]:
            took: dict[str, list[float]] = {name: [] for name in ways}
            for turn in range(turns):
                for name in list(ways)[:: -1 if turn % 2 else 1]:
                    took[name].append(_median_ms(ways[name][title]))
            rows.append(_row(title, "ms", took))
    return rows


def _grow(nodes: list[Node], keys: int, slices: range, seconds: dict[str, list[float]]) -> dict[str, list[float]]:
    """Load slices of `keys` keys in turns. Returns each system's `seconds` plus the time that this took."""
    total = {node.name: sum(seconds.get(node.name, [])) for node in nodes}
    for number in slices:
        for node in nodes[:: -1 if number % 2 else 1]:
            total[node.name] += node.load(range(number * keys, (number + 1) * keys))
    return {name: [one] for name, one in total.items()}


def load(under: Path, keys: int = KEYS, slices: int = 1, systems: Sequence[str] = BOTH) -> Row:
    """Only load `slices` times `keys` keys."""
    with started(under, systems) as nodes:
        return _row(f"{slices * keys:,} keys: load", "s", _grow(nodes, keys, range(slices), {}))


def allocated_mb(path: Path) -> float:
    """The disk space of a file or a directory tree, in 10^6 bytes. A file with several links counts once."""
    files = (one.lstat() for one in (path, *path.rglob("*")))
    return sum({file.st_ino: file.st_blocks for file in files}.values()) * 512 / 1e6


def disk(under: Path, keys: int = KEYS, systems: Sequence[str] = BOTH) -> list[Row]:
    """The disk space of new members with so many keys."""
    stores, directories = {}, {}
    with started(under, systems) as nodes:
        for node in nodes:
            node.load(range(keys), DISK_VALUE_BYTES)
            node.restart()  # until then, kvorum's newest rows are only in memory and in the log
            node.cluster.wait_quiet()
            [store] = node.data.glob(STORES[node.name])
            stores[node.name] = [allocated_mb(store)]
            directories[node.name] = [allocated_mb(node.data / "n0" if node.name == "etcd" else store.parent)]
    title = f"disk space, values of {DISK_VALUE_BYTES} bytes"
    return [
        _row(f"{title}: the store (etcd: `db`)", "MB", stores, Goal(1.0)),
        _row(f"{title}: the data directory", "MB", directories, Goal(1.0)),
    ]


def run(options: Options) -> list[Table]:
    keys, slices, turns, idle = (GROUP, 2, 1, 1.0) if options.quick else (KEYS, SLICES, TURNS, IDLE_SECONDS)
    with started(options.directory, BOTH) as nodes:
        rows = _idle(nodes, idle)
        first = _grow(nodes, keys, range(1), {})
        rows += [_row("load all keys", "s", first), *_lists(nodes, keys, turns)]
        rows.append(_row("memory (PSS)", "MB", _each(nodes, Node.memory_mb)))
        most = f"{slices * keys:,} keys"
        largest = [
            _row(f"{most}: load", "s", _grow(nodes, keys, range(1, slices), first), Goal(1.0)),
            _row(f"{most}: memory (PSS)", "MB", _each(nodes, Node.memory_mb)),
        ]
        restarts = {}
        for node in nodes:
            restarts[node.name] = [node.restart()]
            node.close()  # what it does after its start must not delay the next one
        largest.append(_row(f"{most}: restart until a get succeeds", "s", restarts))
    return [Table("many keys", METHOD, [*rows, *disk(options.directory, keys), *largest])]
