"""The section `python`: the Python clients through a client URL beside grpcio, on kvorum and on etcd.

Both clients run in this process, one at a time and in alternating order. Each builds its requests and parses and checks
its responses. The CPU time is that of all threads of the process.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import grpc

import kvorum
import kvorum.aio
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from ops.bench import python_ranges
from ops.bench.figures import Options, Row, Table
from ops.bench.systems import BOTH, CALL_SECONDS_MAX, Cluster, running

KEYS = [b"key/%04d" % number for number in range(1000)]
VALUE = bytes(256)
TASKS = 64
ROUNDS, SECONDS, QUICK_SECONDS = 3, 2.0, 0.1
WARMUP_SHARE = 0.2
CLIENTS = ("grpcio", "kvorum")


class Turn(NamedTuple):
    per_second: float
    cpu_us: float


class Meter:
    """Counts the calls that end within `seconds` after a warm-up, which begins with the first response."""

    def __init__(self, seconds: float) -> None:
        self.turn: Turn | None = None
        self._seconds = seconds
        self._keys = itertools.cycle(KEYS)
        self._warm_at: float | None = None
        self._began: tuple[float, float] | None = None
        self._calls = 0

    def next_key(self) -> bytes:
        return next(self._keys)

    def count(self, response: pb.RangeResponse | pb.PutResponse) -> None:
        if isinstance(response, pb.RangeResponse) and response.kvs[0].value != VALUE:
            raise RuntimeError("a get has returned a wrong value")
        now = time.monotonic()
        if self._warm_at is None:
            self._warm_at = now + WARMUP_SHARE * self._seconds
        elif self._began is None:
            if now >= self._warm_at:
                self._began = now, time.process_time()
        elif self.turn is None:
            self._calls += 1
            began, cpu_before = self._began
            if now - began >= self._seconds:
                cpu_seconds = time.process_time() - cpu_before
                self.turn = Turn(self._calls / (now - began), cpu_seconds / self._calls * 1e6)


def client_url(endpoint: str) -> list[str]:
    """A plain URL of kvorum would lead the client to the native port."""
    return [ClientUrl(f"http://{endpoint}", GrpcOptions(is_library=True))]


def kvorum_call(client: kvorum.Client | kvorum.aio.Client, operation: str) -> Callable[[bytes], Any]:
    if operation == "get":
        return client.get_response
    return lambda key: client.put(key, VALUE)


def grpcio_call(channel: Any, operation: str) -> Callable[[bytes], Any]:
    """What a generated stub does."""
    if operation == "get":
        get = channel.unary_unary(
            "/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, pb.RangeResponse.FromString
        )
        return lambda key: get(pb.RangeRequest(key=key), timeout=CALL_SECONDS_MAX)
    put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString, pb.PutResponse.FromString)
    return lambda key: put(pb.PutRequest(key=key, value=VALUE), timeout=CALL_SECONDS_MAX)


def blocking(name: str, endpoint: str, operation: str, meter: Meter) -> None:
    def repeat(call: Callable[[bytes], Any]) -> None:
        while meter.turn is None:
            meter.count(call(meter.next_key()))

    if name == "grpcio":
        with grpc.insecure_channel(endpoint) as channel:
            repeat(grpcio_call(channel, operation))
    else:
        with kvorum.client(client_url(endpoint), timeout=CALL_SECONDS_MAX) as client:
            repeat(kvorum_call(client, operation))


async def with_asyncio(name: str, endpoint: str, operation: str, meter: Meter) -> None:
    async def repeat(call: Callable[[bytes], Awaitable[Any]]) -> None:
        while meter.turn is None:
            meter.count(await call(meter.next_key()))

    async def repeat_in_tasks(call: Callable[[bytes], Awaitable[Any]]) -> None:
        await asyncio.gather(*(repeat(call) for _ in range(TASKS)))

    if name == "grpcio":
        async with grpc.aio.insecure_channel(endpoint) as channel:
            await repeat_in_tasks(grpcio_call(channel, operation))
    else:
        async with kvorum.aio.client(client_url(endpoint), timeout=CALL_SECONDS_MAX) as client:
            await repeat_in_tasks(kvorum_call(client, operation))


STYLES: dict[str, Callable[[str, str, str, Meter], None]] = {
    "blocking": blocking,
    "asyncio": lambda *arguments: asyncio.run(with_asyncio(*arguments)),
}


def compare(cluster: Cluster, style: str, operation: str, quick: bool) -> list[Row]:
    turns: dict[str, list[Turn]] = {name: [] for name in CLIENTS}
    rounds = 1 if quick else ROUNDS
    orders = itertools.cycle((CLIENTS, CLIENTS[::-1]))
    for order in itertools.islice(orders, rounds):
        for name in order:
            cluster.wait_quiet()
            meter = Meter(QUICK_SECONDS if quick else SECONDS)
            STYLES[style](name, cluster.leader().endpoint, operation, meter)
            assert meter.turn is not None
            turns[name].append(meter.turn)
            print(f"{cluster.system}, {style}, {operation}, {name}: {meter.turn.per_second:,.0f}/s")
    rates = {name: [turn.per_second for turn in turns[name]] for name in CLIENTS}
    costs = {name: [turn.cpu_us for turn in turns[name]] for name in CLIENTS}
    return [
        Row(f"{style}: {operation}s/s", "/s", rates["grpcio"], rates["kvorum"], more_is_better=True),
        Row(f"{style}: client CPU time per {operation}", "µs", costs["grpcio"], costs["kvorum"]),
    ]


def run(options: Options) -> list[Table]:
    method = (
        f"Both clients call the leader of three members over gRPC, without TLS and with values of {len(VALUE)} bytes. "
        f"The blocking clients have one call in flight, and those for asyncio {TASKS}. Gets are linearizable."
    )
    tables: list[Table] = []
    for system in reversed(BOTH):
        rows: list[Row] = []
        with running(system, 3, options.directory) as cluster:
            cluster.leader().put_all((pb.PutRequest(key=key, value=VALUE) for key in KEYS), in_flight=1)
            for style, operation in itertools.product(STYLES, ("get", "put")):
                rows += compare(cluster, style, operation, options.quick)
        columns = ("etcd's API on grpcio", "kvorum's client", "")
        tables.append(Table(f"on {system}", "" if tables else method, rows, columns))
    return [*tables, python_ranges.table(options)]
