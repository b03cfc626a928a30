"""Scenarios of clients that write much (F1 and F2). Revisions tell in which order the member has applied the writes."""

from __future__ import annotations

import asyncio
import bisect
from collections import Counter
from collections.abc import Callable

from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.sharing.stage import MANY, OWN, Stage
from tests.system.sharing.transports import Failed, Transport, revision_of

Call = tuple[Method, Message]

_PUT = {"request_put": {"key": OWN + b"txn"}}
_THREE_KEYS = MANY._replace(count=3)
_SORTED = {"request_range": MANY.range(limit=1, sort_target="VALUE", sort_order="DESCEND")}
IMPORTED, IMPORTED_END = OWN + b"imported/", OWN + b"imported0"


def _bulk(puts: int, value_bytes: int) -> Call:
    requests = [{"key": b"%b%03d" % (IMPORTED, number), "value": bytes(value_bytes)} for number in range(puts)]
    return Method.TXN, pb.TxnRequest(success=[{"request_put": request} for request in requests])


PUT = Method.PUT, pb.PutRequest(key=OWN + b"put")
PUT_OF_3_KB = Method.PUT, pb.PutRequest(key=OWN + b"put", value=bytes(3000))
CHEAP_RANGE = Method.TXN, pb.TxnRequest(success=[_PUT, {"request_range": _THREE_KEYS.range()}])
BULK = _bulk(128, 4)
SORTING = Method.TXN, pb.TxnRequest(success=[_PUT, _SORTED, _SORTED])


def untaken_list(revision: int) -> Call:
    return Method.TXN, pb.TxnRequest(success=[_PUT], failure=[{"request_range": MANY.range()}])


def past_range(revision: int) -> Call:
    return Method.TXN, pb.TxnRequest(success=[_PUT, {"request_range": _THREE_KEYS.range(revision=revision)}])


async def _until_accepted(client: Transport, call: Call) -> int:
    """Returns the write's revision. A write that has waited for the request timeout is refused, and on a busy machine
    a whole import takes longer."""
    while True:
        try:
            return await revision_of(client, *call)
        except Failed as error:
            if "too many requests" not in str(error):
                raise


async def overtakes(stage: Stage, heavy: Call, count: int, light: Call, ahead_max: int) -> None:
    """One client sends `count` heavy writes at once, and another its light write again and again. At most `ahead_max`
    heavy writes may be applied between two light ones.

    A pause of the test's own process looks like a long wait. So the check fails only if long waits cover half of the
    heavy writes. In a queue that is served in order, they cover nearly all."""
    loader, other = await stage.connect(), await stage.connect()
    revisions = [(await other.call(*light)).header.revision]
    load = [stage.start(_until_accepted(loader, heavy)) for _ in range(count)]

    async def repeat() -> None:
        last = False
        while not last:
            last = all(task.done() for task in load)
            revisions.append((await other.call(*light)).header.revision)

    await stage.finish("the writes", repeat(), *load, steps=3)
    ahead = Counter(bisect.bisect(revisions, task.result()) for task in load)
    long = [number for number in ahead.values() if number > ahead_max]
    assert sum(long) < count / 2, f"light writes have waited for {long} of {count} heavy ones"


async def keeps_up(stage: Stage, make: Callable[[int], Call]) -> None:
    """Two clients have 16 workers each. `make` returns a cheap transaction, given a past revision."""
    putter, other, done, puts = await stage.connect(), await stage.connect(), Counter(), 1000
    txn = make((await putter.call(*PUT)).header.revision)

    async def work(client: Transport, call: Call) -> None:
        while done[Method.PUT] < puts:
            await client.call(*call)
            done[call[0]] += 1

    await stage.finish("the writes", *(work(*each) for each in [(putter, PUT), (other, txn)] * 16))
    assert done[Method.TXN] >= puts / 3, f"{done[Method.TXN]} transactions beside {puts} puts"


async def resumed_watches(stage: Stage) -> None:
    """An import keeps 64 transactions in flight. Two clients resume a watch 400 of them back: one of the imported keys,
    and one of another key. Each must come within 128 of the last acknowledged one before 2,000 more are written."""
    loader, putter = await stage.connect(), await stage.connect()
    bulk, start = _bulk(100, 200), (await putter.call(*PUT)).header.revision + 1
    watches = {"import": {"key": IMPORTED, "range_end": IMPORTED_END}, "key": {"key": PUT[1].key}}
    written, seen = ({name: list[int]() for name in watches} for _ in range(2))
    imported, behind = written["import"], set(watches)

    def goes_on() -> bool:
        return bool(behind) and len(imported) < 2400

    async def write(client: Transport, call: Call, name: str, pause: float) -> None:
        while goes_on():
            bisect.insort(written[name], (await client.call(*call)).header.revision)
            await asyncio.sleep(pause)

    def lag(name: str) -> int:
        """The imported transactions that were acknowledged from the watch's first missing event on."""
        missing = written[name][len(seen[name]) :]
        return len(imported) - bisect.bisect_left(imported, missing[0]) if missing else 0

    async def follow(name: str) -> None:
        client = await stage.connect()
        async for response in client.watch(pb.WatchCreateRequest(start_revision=start, **watches[name])):
            assert not response.canceled, response.cancel_reason
            seen[name] += sorted({event.kv.mod_revision for event in response.events})
            if seen[name] and goes_on() and lag(name) <= 128:
                behind.discard(name)

    writers = [stage.start(write(loader, bulk, "import", 0)) for _ in range(64)]
    writers.append(stage.start(write(putter, PUT, "key", 0.02)))
    await stage.until("the import's beginning", lambda: len(imported) >= 400, steps=3)
    for name in watches:
        stage.start(follow(name))
    await stage.finish("the import", *writers, steps=6)
    lags = {name: lag(name) for name in behind}
    assert not lags, f"the watches are still behind after {len(imported)} transactions"
    await stage.until("the last events", lambda: all(len(seen[name]) >= len(written[name]) for name in watches))
    assert seen == written
