"""The section `keyspace`: one member with many keys. Loading, lists, memory and a restart.

Both systems get the same requests over gRPC from the same client, which reads the answers without parsing them. They
run at the same time and are asked in turn, so that a slow moment of the machine affects both.

The keys are like those of Kubernetes: groups of 10,000 with a common prefix.
"""

from __future__ import annotations

import random
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from kvorum import etcd_pb2 as pb
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import PUTS_IN_TXN, QUIET_SECONDS, Cluster, Member, running, stop

METHOD = (
    "One member, gRPC, values of 256 bytes, pages of 500 keys; 1,000,000 keys unless stated. The systems take turns at "
    "loading a million keys, and a turn lasts until the member is at rest."
)
KEYS, SLICES = 1_000_000, 10
GROUP, PAGE, VALUE_BYTES = 10_000, 500, 256
IN_FLIGHT, QUOTA_GIB = 16, 16
TURNS, TURN_SECONDS = 5, 0.3
"""In each turn a read is repeated for so long."""
SETTLE_SECONDS = 3.0
"""For what a system still does in the background after a start."""
clock = time.perf_counter

Ask = Callable[[pb.RangeRequest], int]
"""Asks, and returns the size of the answer."""


def key(number: int) -> bytes:
    return b"/registry/pods/ns-%04d/pod-%04d" % divmod(number, GROUP)


def group(first: int, count: int = 1) -> tuple[bytes, bytes]:
    """The range of so many groups."""
    return b"/registry/pods/ns-%04d/" % first, b"/registry/pods/ns-%04d/" % (first + count)


def by_grpc(member: Member) -> Ask:
    return lambda request: len(member.call("KV/Range", request))


def by_stream(member: Member) -> Ask:
    call = member.channel.unary_stream("/etcdserverpb.KV/RangeStream", pb.RangeRequest.SerializeToString, bytes)
    return lambda request: sum(map(len, call(request, timeout=120)))


def load(cluster: Cluster, numbers: range) -> float:
    """Put the keys that follow the present ones. Returns the seconds until the member is at rest."""
    [member], began = cluster.members, clock()
    member.put_all((pb.PutRequest(key=key(n), value=random.randbytes(VALUE_BYTES)) for n in numbers), IN_FLIGHT)
    answered = clock() - began
    cluster.wait_quiet()
    seconds = clock() - began - QUIET_SECONDS
    _counted(member, key(numbers.start), b"\0", len(numbers))
    print(f"  {cluster.system:<6} {numbers.stop:>10,} keys: {answered:.1f} s, at rest after {seconds:.1f} s")
    return seconds


def restart(member: Member) -> float:
    seconds = member.restart()
    if not member.get(key(7)).kvs:
        raise RuntimeError(f"{member.system} has lost a key in a restart")
    return seconds


@contextmanager
def started(under: Path) -> Iterator[list[Cluster]]:
    """An empty member of each system."""
    with running("etcd", 1, under, QUOTA_GIB) as etcd, running("kvorum", 1, under, QUOTA_GIB) as kvorum:
        yield [etcd, kvorum]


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


def _counted(member: Member, first: bytes, end: bytes, count: int) -> None:
    if (found := member.get(first, range_end=end, count_only=True).count) != count:
        raise RuntimeError(f"{member.system} counts {found:,} of {count:,} keys")


def reads(member: Member, keys: int) -> dict[str, Callable[[], None]]:
    """The ways to read ranges, by their titles. Each raises RuntimeError if keys are missing."""
    ask, listed, revision = by_grpc(member), min(keys, 10 * GROUP), 1 + keys // PUTS_IN_TXN
    end = whole(keys).range_end
    first_page = pb.RangeRequest(key=key(0), range_end=end, limit=PAGE)
    return {
        "first page of all keys": partial(_listed, partial(ask, first_page), PAGE),
        "count all keys": partial(_counted, member, key(0), end, keys),
        f"list {listed:,} keys in one response": partial(_listed, partial(ask, whole(listed)), listed),
        f"list {listed:,} keys in pages": partial(_listed, partial(paged, ask, listed, revision), listed),
        f"list {listed:,} keys by RangeStream": partial(_listed, partial(by_stream(member), whole(listed)), listed),
    }


def _row(title: str, unit: str, numbers: dict[str, list[float]], goal: Goal | None = None) -> Row:
    return Row(title, unit, numbers["etcd"], numbers["kvorum"], goal=goal)


def _each(nodes: list[Cluster], number: Callable[[Cluster], float]) -> dict[str, list[float]]:
    return {node.system: [number(node)] for node in nodes}


def _empty(nodes: list[Cluster]) -> Row:
    time.sleep(SETTLE_SECONDS)
    return _row("empty and idle: memory (PSS)", "MB", _each(nodes, Cluster.member_memory_mb))


def _median_ms(act: Callable[[], object]) -> float:
    took, until = [], clock() + TURN_SECONDS
    while (began := clock()) < until:
        act()
        took.append(clock() - began)
    return statistics.median(took) * 1e3


def _lists(nodes: list[Cluster], keys: int, turns: int) -> list[Row]:
    rows = []
    ways = {node.system: reads(node.members[0], keys) for node in nodes}
    for title in ways["etcd"]:
        took: dict[str, list[float]] = {name: [] for name in ways}
        for turn in range(turns):
            for name in in_turn(ways, turn):
                took[name].append(_median_ms(ways[name][title]))
        rows.append(_row(title, "ms", took))
    return rows


def _grow(nodes: list[Cluster], keys: int, slices: range, seconds: dict[str, list[float]]) -> dict[str, list[float]]:
    """Load slices of `keys` keys in turns. Returns each system's `seconds` plus the time that this took."""
    total = {node.system: sum(seconds.get(node.system, [])) for node in nodes}
    for number in slices:
        for node in in_turn(nodes, number):
            total[node.system] += load(node, range(number * keys, (number + 1) * keys))
    return {name: [one] for name, one in total.items()}


def run(options: Options) -> list[Table]:
    keys, slices, turns = (GROUP, 2, 1) if options.quick else (KEYS, SLICES, TURNS)
    with started(options.directory) as nodes:
        rows = [_empty(nodes)]
        first = _grow(nodes, keys, range(1), {})
        rows += [_row("load all keys", "s", first), *_lists(nodes, keys, turns)]
        rows.append(_row("memory (PSS)", "MB", _each(nodes, Cluster.member_memory_mb)))
        most = f"{slices * keys:,} keys"
        largest = [
            _row(f"{most}: load", "s", _grow(nodes, keys, range(1, slices), first), Goal(1.0)),
            _row(f"{most}: memory (PSS)", "MB", _each(nodes, Cluster.member_memory_mb)),
        ]
        restarts = {}
        for node in nodes:
            restarts[node.system] = [restart(node.members[0])]
            stop(*node.members)  # what it does after its start must not delay the next one
        largest.append(_row(f"{most}: restart until a get succeeds", "s", restarts))
    return [Table("many keys", METHOD, [*rows, *largest])]
