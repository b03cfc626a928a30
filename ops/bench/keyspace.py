"""One node with many keys: lists, counts, a restart, memory. kvorum and etcd side by side, in KEYSPACE.md.

    python -m ops.bench.keyspace [--keys 1000000] [--most 10000000] [--out DIR]

Both get the same requests over gRPC from the same client, which reads the answers without parsing them. kvorum gets
them natively, too. The systems run one after the other, each on an empty directory. A time is the median of several.

The keys are like those of Kubernetes: groups of 10,000 with a common prefix. One answer may have a whole group, or ten.
With `--most` keys, only memory and a restart are measured.
"""

from __future__ import annotations

import argparse
import os
import random
import statistics
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from kvorum import Client
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from ops.bench.nativeload import rank
from ops.bench.systems import ROOT, Cluster, Etcd, Gateway, System, cpu_seconds, memory_mb

HERE = Path(__file__).parent
GROUP, PAGE, VALUE_BYTES = 10_000, 500, 256
PUTS_IN_TXN, IN_FLIGHT = 100, 16
TIMES, SECONDS, SECONDS_MAX = 9, 1.0, 10.0
"""A request is repeated so often, and for so long, but not beyond the last."""
QUOTA_BYTES = 16 << 30
SETTLE_SECONDS, IDLE_SECONDS = 5.0, 20.0
"""The first for what a system still does in the background after a flood of puts, or a start."""
clock = time.perf_counter

Ask = Callable[[pb.RangeRequest], int]
"""Asks, and returns the size of the answer."""


class Found(NamedTuple):
    """`cpu`: seconds that the server's processes took. None: not measured."""

    seconds: float
    cpu: float | None = None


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


def fill(channel: grpc.Channel, keys: int) -> float:
    """Put all keys, in transactions, with values that cannot be compressed. Returns the seconds that it took."""
    txn = channel.unary_unary("/etcdserverpb.KV/Txn", pb.TxnRequest.SerializeToString, bytes)
    began, under_way = clock(), deque[Any]()
    for first in range(0, keys, PUTS_IN_TXN):
        puts = [
            pb.RequestOp(request_put=pb.PutRequest(key=key(number), value=random.randbytes(VALUE_BYTES)))
            for number in range(first, min(keys, first + PUTS_IN_TXN))
        ]
        if len(under_way) == IN_FLIGHT:
            under_way.popleft().result()
        under_way.append(txn.future(pb.TxnRequest(success=puts), timeout=60))
    for one in under_way:
        one.result()
    return clock() - began


def by_grpc(channel: grpc.Channel) -> Ask:
    call = channel.unary_unary("/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, bytes)
    return lambda request: len(call(request, timeout=120))


def by_stream(channel: grpc.Channel) -> Ask:
    call = channel.unary_stream("/etcdserverpb.KV/RangeStream", pb.RangeRequest.SerializeToString, bytes)
    return lambda request: sum(map(len, call(request, timeout=120)))


def natively(client: Client) -> Ask:
    def ask(request: pb.RangeRequest) -> int:
        call = client.submit(Method.RANGE, request.SerializeToString())
        client.wait(call)
        if call.error is not None:
            raise call.error
        return len(call.reply)

    return ask


def by_native_stream(client: Client) -> Ask:
    return lambda request: sum(len(part.kvs) for part in client.stream(request))


def timed(cluster: Cluster, act: Callable[[], object]) -> Found:
    """The median time of several runs, and the mean CPU time."""
    pids = [pid for node in cluster.processes() for pid in node]
    took: list[float] = []
    cpu, first = cpu_seconds(pids), clock()
    while (len(took) < TIMES or clock() < first + SECONDS) and clock() < first + SECONDS_MAX:
        began = clock()
        act()
        took.append(clock() - began)
    return Found(statistics.median(took), (cpu_seconds(pids) - cpu) / len(took))


def paged(ask: Ask, count: int, revision: int) -> None:
    """Read the first keys as Kubernetes does: page by page, at one revision."""
    _, end = group(0, count // GROUP)
    for first in range(0, count, PAGE):
        ask(pb.RangeRequest(key=key(first), range_end=end, limit=PAGE, revision=revision))


def whole(count: int) -> pb.RangeRequest:
    """Asks for the first keys."""
    return pb.RangeRequest(key=key(0), range_end=group(0, count // GROUP)[1])


def reads(ask: Ask, streamed: Ask, keys: int) -> Iterator[tuple[str, Callable[[], object]]]:
    """The ways to read ranges of several sizes, with their titles."""
    revision = 1 + keys // PUTS_IN_TXN
    for count in sorted({min(keys, groups * GROUP) for groups in (1, 10, 100)}):
        part = partial(pb.RangeRequest, key=key(0), range_end=whole(count).range_end)
        yield f"first page of {count:,}", partial(ask, part(limit=PAGE))
        yield f"next page of {count:,}", partial(ask, part(key=key(PAGE), limit=PAGE, revision=revision))
        yield f"count of {count:,}", partial(ask, part(count_only=True))
        yield f"list of {count:,}", partial(ask, part())
        yield f"list of {count:,}, in pages", partial(paged, ask, count, revision)
        yield f"list of {count:,}, by RangeStream", partial(streamed, part())


def others(channel: grpc.Channel, act: Callable[[], object]) -> float:
    """The p99 of a lone get while something else goes on."""
    get, took, done = by_grpc(channel), list[float](), threading.Event()

    def keep_on() -> None:
        until = clock() + SECONDS_MAX
        while clock() < until:
            act()
        done.set()

    thread = threading.Thread(target=keep_on)
    thread.start()
    while not done.is_set():
        began = clock()
        get(pb.RangeRequest(key=key(7)))
        took.append(clock() - began)
        time.sleep(0.002)
    thread.join()
    return rank(sorted(took), 0.99) / 1e3


def memory(cluster: Cluster) -> float:
    return statistics.mean(memory_mb(node)["pss"] for node in cluster.processes())


def idle(cluster: Cluster) -> str:
    """The share of a CPU that the node takes without any client."""
    pids = [pid for node in cluster.processes() for pid in node]
    before = cpu_seconds(pids)
    time.sleep(IDLE_SECONDS)
    return f"{(cpu_seconds(pids) - before) / IDLE_SECONDS:.1%}"


def measure(system: System, keys: int, under: Path, *, lists: bool) -> dict[str, str | Found]:
    """The rows of one system. Without `lists`, only memory and a restart."""
    found: dict[str, str | Found] = {}
    of_most = "" if lists else f"{keys:,} keys: "

    def note(title: str, value: str | Found) -> None:
        found[of_most + title] = value
        print(f"{system.name}: {of_most}{title}: {_text(value)}", flush=True)

    with tempfile.TemporaryDirectory(prefix=f"bench-{system.name}-", dir=under) as data, ExitStack() as stack:
        cluster = system.start(1, Path(data))
        stack.callback(lambda: cluster.stop())
        cluster.wait_ready()
        if lists:
            note("empty and idle: share of a CPU", idle(cluster))
            note("empty and idle: memory (PSS)", f"{memory(cluster):.0f} MB")
        with connected(cluster.endpoints[0]) as channel:
            note(f"{keys:,} keys put" if lists else "put", Found(fill(channel, keys)))
            time.sleep(SETTLE_SECONDS)
        if lists:
            _lists(system, cluster, keys, note)
            note("idle: share of a CPU", idle(cluster))
        note("memory (PSS)", f"{memory(cluster):.0f} MB")
        cluster.stop()
        os.sync()
        began = clock()
        cluster = system.start(1, Path(data))
        with connected(cluster.endpoints[0]) as channel:
            get = channel.unary_unary("/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, bytes)
            get(pb.RangeRequest(key=key(7)), timeout=120, wait_for_ready=True)
            note("restart, until a get is answered", Found(clock() - began))
            began = clock()
            get(pb.RangeRequest(key=key(0), range_end=whole(keys).range_end, count_only=True), timeout=120)
            note("count of all keys, right after it", Found(clock() - began))
        time.sleep(SETTLE_SECONDS)
        note("memory after it (PSS)", f"{memory(cluster):.0f} MB")
    return found


def _lists(system: System, cluster: Cluster, keys: int, note: Callable[[str, str | Found], None]) -> None:
    with connected(cluster.endpoints[0]) as channel, connected(cluster.endpoints[0]) as second:
        ask = by_grpc(channel)
        for title, read in reads(ask, by_stream(channel), keys):
            note(title, timed(cluster, read))
        count = min(keys, 10 * GROUP)
        note(f"p99 of gets during lists of {count:,}", Found(others(second, partial(ask, whole(count)))))
    if isinstance(system, Gateway):
        host, _, port = cluster.endpoints[0].rpartition(":")
        with Client(f"{host}:{int(port) + 2}", discover=False, timeout=120) as client:
            for title, read in reads(natively(client), by_native_stream(client), keys):
                note(f"natively: {title}", timed(cluster, read))


def page(keys: int, results: dict[str, dict[str, str | Found]], versions: dict[str, str]) -> str:
    """KEYSPACE.md."""
    etcd, kvorum = results["etcd"], results["gateway"]
    lines = [
        f"# One node with {keys:,} keys",
        "",
        f"kvorum {versions['gateway']} and etcd {versions['etcd']}, on {time.strftime('%Y-%m-%d')}, with values of "
        f"{VALUE_BYTES} random bytes, by `python -m ops.bench.keyspace`. Times are medians, over gRPC where nothing "
        f"else is said. In brackets: the CPU time of all processes of the node. A page has {PAGE} keys. No client "
        "parses the answers, except the native one of a RangeStream.",
        "",
        "| | etcd | kvorum | ratio |",
        "| --- | ---: | ---: | ---: |",
    ]
    for title, ours in kvorum.items():
        theirs = etcd.get(title.removeprefix("natively: "))
        ratio = ""
        if isinstance(ours, Found) and isinstance(theirs, Found):
            ratio = f"**{ours.seconds / theirs.seconds:.2f}**"
            ratio += f" ({ours.cpu / theirs.cpu:.2f})" if ours.cpu and theirs.cpu else ""
        shown = "" if title.startswith("natively") else _text(theirs)
        lines.append(f"| {title} | {shown} | {_text(ours)} | {ratio} |")
    return "\n".join([*lines, ""])


def _text(value: str | Found | None) -> str:
    if not isinstance(value, Found):
        return value or ""
    seconds = f"{value.seconds:.2f} s" if value.seconds >= 1 else f"{value.seconds * 1e3:.2f} ms"
    return seconds if value.cpu is None else f"{seconds} ({value.cpu * 1e3:.1f} ms)"


def main() -> int:
    p = argparse.ArgumentParser(prog="python -m ops.bench.keyspace", description="one node with many keys")
    p.add_argument("--keys", type=int, default=1_000_000)
    p.add_argument("--most", type=int, default=10_000_000, help="for memory and a restart; 0: leave this out")
    p.add_argument("--dir", type=Path, default=ROOT / "build" / "bench", help="where the data is kept until the end")
    p.add_argument("--out", type=Path, default=HERE, help="where KEYSPACE.md goes")
    arguments = p.parse_args()
    if arguments.keys < GROUP or arguments.keys % GROUP:
        p.error(f"--keys must be a multiple of {GROUP}")
    arguments.dir.mkdir(parents=True, exist_ok=True)
    os.environ["ETCD_QUOTA_BACKEND_BYTES"] = os.environ["KVORUM_QUOTA_BACKEND_BYTES"] = str(QUOTA_BYTES)
    systems: list[System] = [Etcd(), Gateway()]
    results = {system.name: measure(system, arguments.keys, arguments.dir, lists=True) for system in systems}
    if arguments.most:
        for system in systems:
            results[system.name] |= measure(system, arguments.most, arguments.dir, lists=False)
    text = page(arguments.keys, results, {system.name: system.version() for system in systems})
    (arguments.out / "KEYSPACE.md").write_text(text)
    print(text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
