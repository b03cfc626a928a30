"""Scenarios of clients that read much, slowly or not at all (F3 and F4)."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.sharing.links import Link
from tests.system.sharing.stage import DROPPED, HELD, LARGE, MANY, OWN, Stage
from tests.system.sharing.transports import Failed, Transport

LIMIT_BYTES = 1 << 30
"""The unread responses that a process holds before one client can affect another."""
PATIENCE_SECONDS = 3.0
"""Longer than the 2 s for which a process at its limit waits for a reader."""
SLOW_BYTES_PER_SECOND = 300_000
BEGUN_BYTES = 100_000
"""A client that has received this much is in the middle of a large response."""
GET = pb.RangeRequest(key=MANY.key(0))


async def _begin(stage: Stage, links: list[Link]) -> None:
    await stage.until("every response begins", lambda: all(link.passed >= BEGUN_BYTES for link in links))


async def _read_late(
    stage: Stage, links: list[Link], tasks: list[asyncio.Task], pause: float = PATIENCE_SECONDS
) -> None:
    """Hold the responses back for another `pause` seconds, and then expect all of them."""
    await stage.finish("the pause", asyncio.sleep(pause))
    assert not all(task.done() for task in tasks), "the links have held nothing back"
    for link in links:
        link.release()
    await stage.finish("the responses that are read late", *tasks, steps=3)


async def slow_list(stage: Stage) -> None:
    link = Link(SLOW_BYTES_PER_SECOND)
    slow = stage.start(LARGE.list(await stage.connect(link)))
    await _begin(stage, [link])
    await stage.finish("the list on the fast link", LARGE.list(await stage.connect()))
    assert not slow.done(), "the fast list has waited for the slow one"
    await _read_late(stage, [link], [slow])


async def call_behind_slow_list(stage: Stage, lists: int = 1) -> None:
    """The link passes two thirds of a list. The sockets' buffers hold a few megabytes of it in front of the calls."""
    link = Link(limit=BEGUN_BYTES)
    client = await stage.connect(link)
    slow = [stage.start(LARGE.list(client)) for _ in range(lists)]
    await _begin(stage, [link])
    if lists > 1:
        await stage.finish("the lists fill their share", asyncio.sleep(PATIENCE_SECONDS))
    link.release(rate=5_000_000, limit=LARGE.count * LARGE.value_bytes * 2 // 3)
    calls = (Method.RANGE, GET), (Method.RANGE, MANY.range(limit=200)), (Method.PUT, pb.PutRequest(key=OWN))
    await stage.finish("the calls behind the lists", *(client.call(*call) for call in calls))
    assert not any(task.done() for task in slow)
    link.release()
    await stage.finish("the lists", *slow)


async def withheld_lists(stage: Stage) -> None:
    """The client starts twelve lists, and reads them one at a time, from the last to the first."""
    client = await stage.connect()
    for call in reversed([client.start(Method.RANGE, LARGE.range()) for _ in range(12)]):
        (response,) = await stage.finish("a list beside unread ones", call.read())
        assert len(pb.RangeResponse.FromString(response).kvs) == LARGE.count


async def unread_lists(stage: Stage, clients: int, lists: int) -> None:
    links = [Link(limit=BEGUN_BYTES) for _ in range(clients)]
    idle = [await stage.connect(link) for link in links]
    unread = [stage.start(LARGE.list(client)) for client in idle for _ in range(lists)]
    await _begin(stage, links)
    await stage.finish("the list of a client that reads", LARGE.list(await stage.connect()))
    await stage.finish("the pause", asyncio.sleep(PATIENCE_SECONDS))
    assert max(await stage.metrics(*HELD)) < clients * LIMIT_BYTES / 3
    await _read_late(stage, links, unread, pause=0)


async def unread_lists_beyond_the_limit(stage: Stage) -> None:
    """One client leaves 15 MB unread, and ever more leave 30 MB. Another client lists until the member has made
    room."""
    stage.drops_clients, dropped, peak = True, await stage.metrics(*DROPPED), 0.0
    link, reader = Link(limit=BEGUN_BYTES), await stage.connect()
    modest = stage.start(LARGE._replace(count=LARGE.count // 2).list(await stage.connect(link)))
    await _begin(stage, [link])

    async def hold(client: Transport) -> None:
        with contextlib.suppress(Failed):  # it may be disconnected
            await LARGE.list(client)

    async def measure() -> None:
        nonlocal peak
        while await stage.metrics(*DROPPED) == dropped:
            peak = max(peak, *await stage.metrics(*HELD))
            await asyncio.sleep(0.2)

    async def read() -> None:
        while not measuring.done():
            await LARGE.list(reader)
            await asyncio.sleep(1.0)

    async def add_holders() -> None:
        while not measuring.done():
            stalled = Link(limit=BEGUN_BYTES)
            stage.start(hold(await stage.connect(stalled)))
            await _begin(stage, [stalled])

    measuring = stage.start(measure())
    await stage.finish("a holder is disconnected, and the reader's lists", measuring, add_holders(), read(), steps=6)
    assert 0.75 * LIMIT_BYTES < peak < 2.1 * LIMIT_BYTES, f"the first client was disconnected at {peak / 1e6:.0f} MB"
    link.release()
    await stage.finish("the list of the smallest holder", modest, steps=3)


async def many_listers(stage: Stage) -> None:
    light, listers = await stage.connect(), [await stage.connect() for _ in range(40)]
    unlocked = {"key": OWN + b"lock/", "range_end": OWN + b"lock0", "target": "CREATE", "create_revision": 0}
    txn = pb.TxnRequest(compare=[unlocked], success=[{"request_put": {"key": OWN + b"state", "value": bytes(30_000)}}])

    async def burst() -> None:
        calls = [(Method.TXN, txn)] * 8 + [(Method.RANGE, pb.RangeRequest(key=b"none"))] * 500
        await stage.finish("the light client's calls", *(light.call(*call) for call in calls))

    async def bursts() -> None:
        while not all(task.done() for task in lists):
            await burst()
            await asyncio.sleep(0.05)

    await burst()
    lists = [stage.start(MANY.list(client)) for client in listers]
    await stage.finish("the lists", *lists, bursts(), steps=3)


async def unread_previous_values(stage: Stage) -> None:
    """600 small puts return 100 KB each."""
    link, other, key, count = Link(limit=BEGUN_BYTES), await stage.connect(), OWN + b"replaced", 600
    await other.call(Method.PUT, pb.PutRequest(key=key, value=bytes(100_000)))
    writer, put = await stage.connect(link), pb.PutRequest(key=key, ignore_value=True, prev_kv=True)
    puts = [stage.start(writer.call(Method.PUT, put)) for _ in range(count)]

    async def applied() -> None:
        while (await other.call(Method.RANGE, pb.RangeRequest(key=key, keys_only=True))).kvs[0].version <= count:
            await asyncio.sleep(0.1)

    await stage.finish("the puts are applied", applied(), steps=3)
    await stage.finish("the list of a client that reads", LARGE.list(other))
    await _read_late(stage, [link], puts)
    assert sorted(task.result().prev_kv.version for task in puts) == list(range(1, count + 1))


async def abandoned_reads(stage: Stage, disconnect: bool) -> None:
    """Each read sorts about 4,000 keys. The client gives up when the first has been answered."""
    names, count = ("kvorum_apply_abandoned_reads_total", "etcd_server_range_duration_seconds_count"), 200
    link = Link()
    client, before = await stage.connect(link), await stage.metrics(*names)
    requests = [MANY.range(first, limit=1, sort_target="VALUE", sort_order="DESCEND") for first in range(count)]

    async def read(request: pb.RangeRequest) -> None:
        try:
            await client.call(Method.RANGE, request)
        except Failed:
            if not given_up:
                raise

    reads, given_up = [stage.start(read(request)) for request in requests], False
    await stage.until("the first response", lambda: any(task.done() for task in reads))
    pending = sum(not task.done() for task in reads)
    assert pending > count / 2, "the reads are too cheap to be abandoned"
    given_up = True
    if disconnect:
        link.close()
    for task in reads:
        task.cancel()

    async def settle() -> list[float]:
        while True:
            grown = [now - first for now, first in zip(await stage.metrics(*names), before, strict=True)]
            if grown[0] and await stage.metrics("etcd_mvcc_db_open_read_transactions") == [0]:
                return grown
            await asyncio.sleep(0.2)

    ((_, executed),) = await stage.finish("the member drops a read, and ends the others", settle())
    assert executed < count - pending / 2


async def snapshots(stage: Stage) -> None:
    async def fetch(client: Transport) -> None:
        digest, last = hashlib.sha256(), b""
        async for piece in client.snapshot():
            digest.update(last)
            last = piece
        assert last == digest.digest()

    links, operator = [Link(limit=BEGUN_BYTES) for _ in range(4)], await stage.connect()
    revision = (await operator.call(Method.RANGE, GET)).header.revision
    compaction = operator.call(Method.COMPACT, pb.CompactionRequest(revision=revision, physical=True))
    await stage.finish("the compaction of earlier scenarios' history", compaction, steps=6)
    fetches = [stage.start(fetch(await stage.connect(link))) for link in links]
    await stage.until("every snapshot begins", lambda: all(link.passed >= BEGUN_BYTES for link in links), steps=3)
    await _read_late(stage, links, fetches, pause=0)


EVENTS = 120
"""Of 100 KB each, which is more than the sockets' buffers take."""


async def _watch(stage: Stage, client: Transport, key: bytes):
    responses = client.watch(pb.WatchCreateRequest(key=key))
    (first,) = await stage.finish("the creation of a watch", anext(responses))
    assert first.created
    assert not first.canceled, first.cancel_reason
    return responses


async def _receive(responses, count: int) -> None:
    versions = []
    while len(versions) < count:
        response = await anext(responses)
        assert not response.canceled, response.cancel_reason
        versions += [event.kv.version for event in response.events]
    assert versions == list(range(1, count + 1))


async def _write_events(client: Transport, key: bytes) -> None:
    for _ in range(EVENTS):
        await client.call(Method.PUT, pb.PutRequest(key=key, value=bytes(100_000)))


async def lagging_watchers(stage: Stage, **pace: float) -> None:
    links, key = [Link(**pace) for _ in range(8)], OWN + b"watched"
    watches = [await _watch(stage, await stage.connect(link), key) for link in links]
    lagging, client = [stage.start(_receive(watch, EVENTS)) for watch in watches], await stage.connect()
    prompt = _receive(await _watch(stage, client, key), EVENTS)
    await stage.finish("the events of a watcher that reads", prompt, _write_events(client, key))
    await _read_late(stage, links, lagging)


async def unread_stream(stage: Stage) -> None:
    client, key = await stage.connect(), OWN + b"watched"
    unread, read = await _watch(stage, client, key), await _watch(stage, client, key)
    await stage.finish("the other stream and the puts", _receive(read, EVENTS), _write_events(client, key))
    await stage.finish("the events that are read late", _receive(unread, EVENTS))


async def many_streams(stage: Stage) -> None:
    """A stream for each watch, as jetcd opens them."""
    client, watches, keys = await stage.connect(), [], [b"%bwatched/%d" % (OWN, number) for number in range(10_050)]
    for first in range(0, len(keys), 250):
        opening = [_watch(stage, client, key) for key in keys[first : first + 250]]
        watches += await stage.finish(f"the watches after the first {first}", *opening)
    for number in (0, -1):
        put = client.call(Method.PUT, pb.PutRequest(key=keys[number]))
        await stage.finish("a put on the same connection, and its event", put, _receive(watches[number], 1))
