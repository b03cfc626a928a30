"""Ordinary uses of both clients. tests/kvorum/test_types.py gives this file to mypy, and nothing runs it."""

import asyncio
import contextlib
import gzip
import io
import queue
import tempfile
from pathlib import Path
from typing import assert_type

import kvorum
import kvorum.testing
from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum.results import DeleteEvent, Event, KVMetadata, Member, TxnResult, WatchResponse


def connect(key_file: Path) -> None:
    kvorum.client(["a:2381", "b:2381"], timeout=3, curve_server_key=key_file).close()
    with contextlib.closing(kvorum.client(host="a", port=2379)) as client:
        assert_type(client.namespace(b"shop/"), kvorum.Client)
    with kvorum.testing.cluster(members=3) as cluster:
        cluster.members[0].stop()
        assert_type(cluster.client(timeout=1), kvorum.Client)


def keys(client: kvorum.Client, with_response: bool) -> None:
    assert_type(client.get("key", serializable=True, timeout=1), tuple[bytes | None, KVMetadata | None])
    assert_type(client.put(key=b"key", value="text", prev_kv=True).prev_kv.value, bytes)
    assert_type(client.get_prefix("a", sort_order="descend", limit=1), list[tuple[bytes, KVMetadata]])
    with contextlib.closing(client.stream_prefix(b"a")) as pairs:
        assert_type(next(pairs), tuple[bytes, KVMetadata])
    client.stream(txn.range_request("a", "b")).close()
    assert_type(client.delete("key"), bool)
    assert_type(client.delete("key", prev_kv=True, return_response=True), pb.DeleteRangeResponse)
    assert_type(client.delete("key", True, True), pb.DeleteRangeResponse)
    assert_type(client.delete("key", return_response=with_response), bool | pb.DeleteRangeResponse)
    with client.pipeline() as pipe:
        assert_type(pipe.delete("key").result(), bool)
        assert_type(pipe.delete("key", return_response=True).result(), pb.DeleteRangeResponse)
        assert_type(pipe.put("key", "value").result(), pb.PutResponse)


def transactions(client: kvorum.Client) -> None:
    compare = [txn.value("a") == "x", txn.mod(b"a") != 3, txn.version("a") > 0, client.transactions.create("a") < 9]
    succeeded, responses = client.transaction(compare, [txn.get("a"), txn.txn([], [txn.delete("a")])], failure=[])
    assert_type(succeeded, bool)
    assert_type(responses.get(0)[0][0], bytes)
    assert_type(client.txn().if_(*compare).then(client.transactions.put("a", b"b")).commit(), TxnResult)
    client.grant_permission("role", "read", *txn.prefix_range("config/"))


def watches_and_leases(client: kvorum.Client) -> None:
    events, cancel = client.watch_prefix("a", filters=["noput"], start_revision=3)
    try:
        if isinstance(event := next(events), DeleteEvent):
            assert_type(event.prev_value, bytes | None)
    except errors.Compacted as error:
        assert_type(error.compact_revision, int)
    cancel()
    received: queue.Queue[WatchResponse | kvorum.KvorumError] = queue.Queue()
    client.cancel_watch(client.add_watch_callback("a", received.put))
    client.add_watch_prefix_callback("a", lambda _: client.put("seen", "yes"))
    with client.lease(10, on_lost=lambda lease: client.delete(f"workers/{lease.id}")) as lease:
        client.put("a", "b", lease=lease)
        client.put("a", "b", lease=client.lease_grant(5).ID)


def maintenance(client: kvorum.Client, log: io.StringIO) -> None:
    with Path("snapshot").open("wb") as file:
        client.snapshot(file, progress=lambda written, total: log.write(f"{written}/{total}"))
    with tempfile.NamedTemporaryFile() as temporary, gzip.open("snapshot.gz", "wb") as compressed:
        client.snapshot(temporary)
        client.snapshot(compressed)
    client.du("a", on_child=lambda usage: log.write(str(usage)), progress=lambda done, _: log.write(str(done)))
    with client.plan_undo("a", to_revision=3, state_file=Path("state")) as plan:
        plan.apply(progress=lambda done, _: log.write(str(done)))
    print([difference.key for difference in client.diff("a", 1)], client.history("a").versions, list(client.ls()))


def python_etcd3(client: kvorum.Etcd3Client) -> None:
    assert_type(client.lock("lock"), kvorum.Lock)
    assert_type(client.lease(5), kvorum.Lease)
    assert_type(client.members[0], kvorum.Member)
    assert_type(kvorum.Transactions().put("a", "b"), kvorum.etcdrpc.RequestOp)
    with contextlib.suppress(kvorum.exceptions.ConnectionFailedError, kvorum.Etcd3Exception):
        assert_type(client.watch_once(kvorum.utils.to_bytes("a")), kvorum.events.Event)


async def with_asyncio(client: kvorum.aio.Client, log: io.StringIO) -> None:
    assert_type(await asyncio.create_task(client.get("key")), tuple[bytes | None, KVMetadata | None])
    await asyncio.gather(*(client.namespace("shop/").put(key, b"value") for key in "ab"))
    assert_type(await client.delete("key"), bool)
    assert_type(await client.delete(b"key", return_response=True), pb.DeleteRangeResponse)
    async with contextlib.aclosing(client.stream_prefix("a")) as pairs:
        assert_type(await anext(pairs), tuple[bytes, KVMetadata])
    assert_type(await client.txn().if_(txn.value("a") == "b").then(txn.delete("a")).commit(), TxnResult)
    assert_type(await client.members(), list[Member])
    async with client.watch_prefix("a", prev_kv=True) as events:
        async for event in events:
            assert_type(event, Event)
    async with client.watch_response(b"a") as responses:
        assert_type(await asyncio.wait_for(anext(responses), 1), WatchResponse)
    async with await client.lease(10, on_lost=lambda lease: client.delete(str(lease.id))) as lease:
        assert_type(await lease.info(), pb.LeaseTimeToLiveResponse)
    with gzip.open("snapshot.gz", "wb") as compressed:
        await client.snapshot(compressed, progress=lambda written, _: log.write(str(written)))
    await client.du("a", on_child=lambda usage: log.write(str(usage)))
    with await client.plan_undo("a", to_revision=3) as plan:
        await plan.apply()


async def subclasses() -> None:
    class Blocking(kvorum.Client): ...

    class Asynchronous(kvorum.aio.Client): ...

    with Blocking() as blocking:
        assert_type(blocking, Blocking)
    async with Asynchronous() as asynchronous:
        assert_type(asynchronous, Asynchronous)
