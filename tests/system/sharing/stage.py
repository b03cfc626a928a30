"""What every scenario runs on: a member with keys to list, clients of one transport, and a bystander.

`perform` checks what must hold in all of them. The bystander has no failed call, misses no event and keeps its lease.
No client is disconnected, unless the scenario expects it. Afterwards, the member holds nothing for the clients.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import NamedTuple, TypeVar

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.sharing.links import Link
from tests.system.sharing.transports import Ports, Transport
from tests.timing import slowness

STEP_SECONDS_MAX = 20.0
"""Only ends a test that hangs. On an idle machine, a step takes a few seconds at most."""
LEASE_SECONDS = 5
OWN, OWN_END = b"own/", b"own0"
"""The range that scenarios write to."""
IDLE_BYTES_MAX = 1 << 20
HELD = tuple(f"kvorum_{process}_held_bytes" for process in ("apply", "watch", "gateway"))
DROPPED = tuple(f"kvorum_{process}_dropped_clients_total" for process in ("apply", "watch", "gateway"))
OPEN = (
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_mvcc_db_open_read_transactions",
    "kvorum_gateway_streams",
)

T = TypeVar("T")


class Keys(NamedTuple):
    """Keys that the member has from the start."""

    prefix: bytes
    count: int
    value_bytes: int

    def key(self, number: int) -> bytes:
        return b"%b%06d" % (self.prefix, number)

    def range(self, first: int = 0, **options: object) -> pb.RangeRequest:
        return pb.RangeRequest(key=self.key(first), range_end=self.key(self.count), **options)

    def transactions(self) -> Iterable[pb.TxnRequest]:
        """Those that write the keys."""
        step = min(100, 1_000_000 // self.value_bytes)
        for first in range(0, self.count, step):
            puts = [{"key": self.key(n), "value": bytes(self.value_bytes)} for n in range(first, first + step)]
            yield pb.TxnRequest(success=[{"request_put": put} for put in puts])

    async def list(self, client: Transport) -> None:
        response = await client.call(Method.RANGE, self.range())
        assert [kv.key for kv in response.kvs] == [self.key(number) for number in range(self.count)]
        assert len(response.kvs[-1].value) == self.value_bytes


LARGE = Keys(b"large/", 300, 100_000)
MANY = Keys(b"many/", 4200, 1000)


class Stage:
    """`scrape` returns the member's /metrics."""

    def __init__(self, transport: type[Transport], ports: Ports, scrape: Callable[[], str]) -> None:
        self._transport, self._ports, self._scrape = transport, ports, scrape
        self._closing = contextlib.AsyncExitStack()
        self._tasks: list[asyncio.Task] = []
        self._failure: asyncio.Future[None] = asyncio.Future()
        self.drops_clients = False

    async def connect(self, link: Link | None = None) -> Transport:
        """A new client, which has made one call."""
        ports = self._ports
        if link:
            self._closing.callback(link.close)
            ports = Ports(*[link.to(port) for port in ports])
        client = self._transport(ports)
        self._closing.push_async_callback(client.close)
        await self.finish("the first call of a client", client.call(Method.RANGE, pb.RangeRequest(key=b"none")))
        return client

    def start(self, work: Coroutine[object, object, T]) -> asyncio.Task[T]:
        """Run `work` in the background, at most until the scenario ends. If it fails, so does the current step."""

        def report(task: asyncio.Task[T]) -> None:
            if not task.cancelled() and (error := task.exception()) and not self._failure.done():
                self._failure.set_exception(error)

        self._tasks.append(task := asyncio.create_task(work))
        task.add_done_callback(report)
        return task

    async def finish(self, what: str, *works: Awaitable[T], steps: int = 1) -> list[T]:
        """Wait for the results. `steps` multiplies the timeout."""
        results, seconds = asyncio.gather(*works), steps * STEP_SECONDS_MAX * slowness()
        try:
            await asyncio.wait([results, self._failure], timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            if self._failure.done():
                self._failure.result()
            assert results.done(), f"{what}: not within {seconds:.0f} s"
            return results.result()
        finally:
            results.cancel()
            results.add_done_callback(lambda _: results.cancelled() or results.exception())  # else asyncio logs it

    async def until(self, what: str, condition: Callable[[], object], steps: int = 1) -> None:
        async def poll() -> None:
            while not condition():
                await asyncio.sleep(0.01)

        await self.finish(what, poll(), steps=steps)

    async def metrics(self, *names: str) -> list[float]:
        """Each is the sum of its series."""
        found: dict[str, float] = {}
        for line in (await asyncio.to_thread(self._scrape)).splitlines():
            if (name := line.partition(" ")[0].partition("{")[0]) in names:
                found[name] = found.get(name, 0) + float(line.rpartition(" ")[2])
        return [found[name] for name in names]

    async def perform(self, scenario: Callable[[Stage], Awaitable[None]]) -> None:
        dropped, over = await self.metrics(*DROPPED), asyncio.Event()
        try:
            ready = asyncio.Event()
            bystander = self.start(_stand_by(await self.connect(), ready, over))
            await self.finish("the bystander's start", ready.wait())
            await scenario(self)
            over.set()
            await self.finish("the bystander's last calls", bystander)
        finally:
            await self._leave()
        assert self.drops_clients or await self.metrics(*DROPPED) == dropped, "a client was disconnected"
        await self.finish("the release of the clients' memory, streams and reads", self._rest())
        try:
            await self.finish("a list afterwards", MANY.list(await self.connect()))
        finally:
            await self._leave()

    async def _leave(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._closing.aclose()

    async def _rest(self) -> None:
        while True:
            found = dict(zip(HELD + OPEN, await self.metrics(*HELD, *OPEN), strict=True))
            if not (left := {name: n for name, n in found.items() if n > (IDLE_BYTES_MAX if name in HELD else 0)}):
                return
            print("not at rest:", left)
            await asyncio.sleep(0.2)


async def _stand_by(client: Transport, ready: asyncio.Event, over: asyncio.Event) -> None:
    """Renew a lease, and put, get and watch a key, five times a second and once more when all is `over`."""
    key = OWN + b"bystander"
    lease = (await client.call(Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=round(LEASE_SECONDS * slowness())))).ID

    async def renew() -> None:
        response = await client.call(Method.LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=lease))
        assert response.TTL > 0, "the bystander has lost its lease"

    async def keep_alive() -> None:
        while not over.is_set():
            await renew()
            await asyncio.sleep(0.2)

    async def work() -> None:
        async with contextlib.aclosing(client.watch(pb.WatchCreateRequest(key=key))) as responses:
            assert (await anext(responses)).created
            for number in itertools.count():
                last, value = over.is_set(), b"%d" % number
                await client.call(Method.PUT, pb.PutRequest(key=key, value=value, lease=lease))
                assert (await client.call(Method.RANGE, pb.RangeRequest(key=key))).kvs[0].value == value
                assert [event.kv.value for event in (await anext(responses)).events] == [value]
                ready.set()
                if last:
                    return
                await asyncio.sleep(0.2)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(keep_alive())
        tasks.create_task(work())
    await client.call(Method.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease))
