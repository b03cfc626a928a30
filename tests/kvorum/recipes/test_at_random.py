"""Concurrent recipes on a real keyspace, where a write without a response may be applied at any later time.

The asyncio recipes run as tasks, and a seed decides their order, their timeouts and the fate of each write. The
synchronous recipes have the same steps. The renewer's cleanups are as late as the writes.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import math
import time
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import pytest

from kvorum import errors, results
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import WatchOnce
from kvorum.core import api
from kvorum.core.lease import Cleanup, HeldLease, LeaseHandle
from kvorum.recipes import aio
from kvorum.recipes.queue import is_lock_value
from kvorum.wire import METHODS
from tests.seeds import fixed_or_new
from tests.support.stores import Store

TICKS_MAX = 20_000
ROUNDS = 4
FAILURES = (errors.Ambiguous, TimeoutError)


class World:
    """The asyncio client of all tasks, its keeper, and the cluster."""

    prefix = b""
    timeout = math.inf

    def __init__(self, seed: int) -> None:
        self._keeper = self
        self.random = Random(seed)
        self.store = Store()
        self._loss = self.random.choice([0.1, 0.3, 0.5])
        self._delivery = self.random.choice([0.01, 0.05, 0.3])
        self._delayed: list[api.Request[Any]] = []
        self._cleanups: list[Cleanup] = []
        self._lease_ids = itertools.count(1)
        self._history: list[dict[bytes, pb.KeyValue]] = [{}, {}]  # by revision

    @property
    def revision(self) -> int:
        return len(self._history) - 1

    def pairs(self, prefix: bytes = b"", revision: int = -1) -> list[pb.KeyValue]:
        return [kv for key, kv in self._history[revision].items() if key.startswith(prefix)]

    def apply(self, request: api.Request[Any]) -> Any:
        message = METHODS[request.method].request.FromString(request.payload)
        response = self.store.read(message) if request.idempotent else self.store.write(message)
        if self.store.keyspace.revision > self.revision:
            self._history.append({kv.key: kv for kv in self.store.range(b"\0", b"\0").kvs})
        return request.read(response.SerializeToString())

    async def pause(self) -> None:
        for _ in range(self.random.choice([1, 1, 2, 8])):
            await asyncio.sleep(0)

    async def call(self, request: api.Request[Any]) -> Any:
        await self.pause()
        if request.idempotent or self.random.random() > self._loss:
            response = self.apply(request)
            await self.pause()
            return response
        self._delayed.append(request)
        if self.random.random() < 0.3:
            self._deliver(-1)
        await self.pause()
        raise errors.DeadlineExceeded if self.random.random() < 0.2 else errors.ConnectionLost

    async def lease(self, ttl: int, timeout: float | None = None) -> LeaseHandle:
        granted = await self.call(api.lease_grant(ttl, next(self._lease_ids)))
        return handle(granted.ID)

    def own_lease(self) -> LeaseHandle:
        """A lease of the application, which outlasts the run."""
        return handle(self.store.grant(next(self._lease_ids)).ID)

    def finish(self, cleanup: Cleanup) -> None:
        self._cleanups.append(cleanup)

    def guard(self, *_: object) -> None:
        """Nobody deletes another's key, as the scenes check."""

    on_loss = guard

    async def watch_once(self, _: object, step: WatchOnce, deadline: object) -> results.WatchResponse | None:
        """The first event that passes the filter. A wait with a limit times out at random."""
        revision = step.options["start_revision"]
        while step.until == math.inf or self.random.random() > 0.02:
            await asyncio.sleep(0)
            while revision <= self.revision:
                before, after = (self._history[at].get(step.key) for at in (revision - 1, revision))
                if before != after and ("noput" if after else "nodelete") not in step.options.get("filters", []):
                    return results.WatchResponse(pb.ResponseHeader(revision=revision), [pb.Event(kv=after or before)])
                revision += 1
        return None

    def _deliver(self, index: int) -> None:
        with contextlib.suppress(errors.LeaseNotFound):
            self.apply(self._delayed.pop(index))

    def _clean(self) -> None:
        self._cleanups = [cleanup for cleanup in self._cleanups if not cleanup.done(self._outcome(cleanup.request))]

    def _outcome(self, request: api.Request[Any]) -> Any:
        try:
            return self.apply(request)
        except errors.LeaseNotFound as error:
            return error

    async def run(self, *programs: Awaitable[None]) -> None:
        """Run the programs to their end, and then apply the remaining writes."""
        tasks = asyncio.gather(*programs)
        for _ in range(TICKS_MAX):
            await asyncio.sleep(0)
            if tasks.done():
                break
            if self._delayed and self.random.random() < self._delivery:
                self._deliver(self.random.randrange(len(self._delayed)))
            if self.random.random() < 0.02:
                self._clean()
        assert tasks.done(), f"a recipe hangs, with the keys {self.store.keys()}"
        tasks.result()
        self._clean()
        while self._delayed:
            self._deliver(0)
            self._clean()


def handle(lease_id: int) -> LeaseHandle:
    """A lease as the process that has granted it sees it."""
    return LeaseHandle(HeldLease(lease_id, 60, math.inf), time.monotonic)


async def double_barrier(world: Any) -> None:
    """Nobody passes unless enough different participants were there at one revision during its wait, and nobody
    enters between a call that has returned and the next."""
    count = world.random.choice([2, 3])

    def entries(since: int) -> list[list[pb.KeyValue]]:
        return [world.pairs(b"r/waiting/", at) for at in range(since, world.revision + 1)]

    async def participate() -> None:
        lease = world.own_lease()
        barrier = aio.DoubleBarrier(world, "r", count, lease)
        for _ in range(ROUNDS):
            began = world.revision
            with contextlib.suppress(*FAILURES):
                if await barrier.enter(600):
                    assert max(len({kv.lease for kv in keys}) for keys in entries(began)) >= count
                    await world.pause()
                    await barrier.leave(600)
                    assert lease.id not in [kv.lease for kv in world.pairs(b"r/waiting/")]
                ended = world.revision
                for _ in range(20):
                    await world.pause()
                own = [kv for keys in entries(ended) for kv in keys if kv.lease == lease.id]
                assert all(kv.create_revision <= ended for kv in own)
        while True:
            with contextlib.suppress(*FAILURES):
                await barrier.leave(0)
                return

    await world.run(*(participate() for _ in range(world.random.randint(1, count + 1))))
    assert {kv.key for kv in world.pairs()} <= {b"r/ready"}


async def contenders(world: Any) -> None:
    """Locks and elections have one holder, who keeps its key and its latest value, also if a lease is shared."""
    shared = world.own_lease()
    holders: list[int] = []

    async def hold(token: int, value: bytes) -> None:
        holders.append(token)
        await world.pause()
        first = min(world.pairs(b"r/"), key=lambda kv: kv.create_revision)
        assert holders == [token]
        assert first.create_revision == token
        assert first.value == value if value else is_lock_value(first.value)
        holders.clear()

    async def lock(lease: LeaseHandle | None) -> None:
        async with await aio.Lock(world, "r", lease=lease).take(world.random.choice([0, None])) as held:
            await hold(held.token, b"")

    async def lead(lease: LeaseHandle | None) -> None:
        async with aio.Election(world, "r", lease=lease) as election:
            if await election.campaign("a", world.random.choice([0, None])):
                for value in (b"b", b"c"):
                    await election.proclaim(value)
                    await hold(election.token, value)

    async def contend() -> None:
        for _ in range(ROUNDS):
            lease = world.random.choice([None, shared, handle(shared.id)])
            with contextlib.suppress(*FAILURES):
                await world.random.choice([lock, lead])(lease)

    await world.run(*(contend() for _ in range(3)))
    assert world.pairs() == []


async def counter(world: Any) -> None:
    """An addition counts once, or at most once if it has failed. Each one has a digit of its own."""
    added: list[int] = []
    places = itertools.count()

    async def add() -> None:
        for _ in range(ROUNDS):
            place = next(places)
            with contextlib.suppress(*FAILURES):
                await aio.Counter(world, "r").add(10**place)
                added.append(place)

    await world.run(add(), add(), add())
    digits = (world.store.get(b"r") or b"0").decode()[::-1]
    assert set(digits) <= {"0", "1"}
    assert all(digits[place] == "1" for place in added)


async def barrier(world: Any) -> None:
    """A barrier stays closed from a hold to the next release, whatever happens to earlier releases."""

    async def close_and_open() -> None:
        barrier = aio.Barrier(world, "r")
        for _ in range(2 * ROUNDS):
            with contextlib.suppress(*FAILURES):
                if await barrier.hold():
                    await world.pause()
                    assert world.pairs(b"r")
                await barrier.release()

    await world.run(close_and_open())


async def service(world: Any) -> None:
    """An instance is listed until it is closed, and no late write lists it again."""
    addresses = itertools.count()

    async def serve() -> None:
        for _ in range(ROUNDS):
            with contextlib.suppress(*FAILURES):
                async with await aio.Service(world, "r").register(f"{next(addresses)}:1") as instance:
                    await world.pause()
                    assert world.pairs(instance.key)

    await world.run(serve(), serve())
    assert world.pairs() == []


Scene = Callable[[World], Awaitable[None]]
each_scene = pytest.mark.parametrize("scene", [double_barrier, contenders, counter, barrier, service])


def play(scene: Scene, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(seed)
    with monkeypatch.context() as patch:
        patch.setattr("kvorum.recipes.writes.PAUSE_SECONDS", 0)
        patch.setattr("kvorum._client.aio_steps._watch_once", world.watch_once)
        patch.setattr("kvorum.recipes.queue._random_suffix", lambda: b"-%x" % world.random.getrandbits(64))
        try:
            asyncio.run(scene(world))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


@each_scene
def test_late_writes_are_harmless(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in range(6):
        play(scene, seed, monkeypatch)


@each_scene
@fixed_or_new(range(6, 300))
def test_late_writes_are_harmless_on_further_seeds(scene: Scene, seeds: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in seeds():
        play(scene, seed, monkeypatch)
        if not seed % 100:
            gc.collect()  # the collector does not see how much memory a store holds in C
