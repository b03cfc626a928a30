"""A read that no one waits for is cancelled at its node (docs/internals/protocol.md, "Cancelling a read")."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

import pytest

import kvorum
import kvorum.aio
from kvorum import errors, wire
from kvorum.core.call import Call
from kvorum.core.channel import SUSPECT_CALLS, SUSPECT_SECONDS
from kvorum.core.connection import Connection
from kvorum.core.range_stream import Stream
from kvorum.wire import Kind, Method, Record
from tests.kvorum.fake import FakeNode
from tests.kvorum.harness import A, B, Harness
from tests.timing import HANG_SECONDS


def cancellation(record: Record) -> Record:
    return Record(record.method, Kind.STREAM_CLOSE, 0, record.id, b"")


def cancellations(harness: Harness) -> dict[Connection, list[Record]]:
    found = {}
    for connection in harness.core.cancelling(harness.now):
        found[connection] = wire.decode(b"".join(connection.cancellations))
        connection.cancellations.clear()
    return found


@pytest.mark.parametrize("supported", [True, False])
@pytest.mark.parametrize("expires", [True, False])
def test_only_a_read_is_cancelled_and_only_at_a_node_that_supports_it(supported: bool, expires: bool) -> None:
    harness = Harness(A)
    calls = [harness.read(timeout=0.3), harness.call(timeout=0.3)]
    connection = harness.connect(cancellation=supported)
    read, write = harness.sent()
    if expires:
        harness.advance(0.3)
    else:
        for call in calls:
            harness.core.cancel(call)
    assert cancellations(harness) == ({connection: [cancellation(read)]} if supported else {})
    assert read.id not in connection.pending
    harness.answer(read, errors.NoLeader())
    harness.answer(write)
    assert all(isinstance(call.error, errors.Ambiguous) for call in calls)
    assert (harness.core.current, harness.core.load, harness.sent()) == (connection, 0, [])


def test_a_read_that_was_not_sent_needs_no_cancellation() -> None:
    harness = Harness(A)
    call = harness.read()
    harness.connect(cancellation=True)
    harness.core.requeue(harness.core.next_batch())
    harness.core.cancel(call)
    assert (cancellations(harness), harness.sent()) == ({}, [])


def test_reads_and_streams_that_move_are_cancelled_on_a_draining_connection() -> None:
    harness = Harness(A, B)
    harness.call()  # a write without a session keeps the connection open
    harness.read()
    harness.read()
    harness.core.submit(Call(Method.RANGE_STREAM, b"", 200, idempotent=True, stream=Stream()), harness.now)
    first = harness.connect(cancellation=True)
    _, failed, moved, stream, _ = harness.sent()
    harness.answer(failed, errors.NoLeader())
    assert cancellations(harness) == {first: [cancellation(stream), cancellation(moved)]}


def test_a_draining_connection_does_not_wait_for_a_cancelled_read() -> None:
    harness = Harness(A, B)
    call = harness.read()
    first = harness.connect(cancellation=True)
    harness.sent()
    harness.answer(Record(0, Kind.CALL, 0, 0, b""))  # the node is stopping
    harness.core.cancel(call)
    assert (cancellations(harness), harness.core.closing) == ({}, [first])


@pytest.mark.parametrize(("seconds", "leaves"), [(0, False), (SUSPECT_SECONDS / 2, True)])
def test_a_node_is_left_if_reads_are_cancelled_for_long_without_a_response(seconds: float, leaves: bool) -> None:
    """A caller that enforces its own deadlines by cancelling needs failover too."""
    harness = Harness(A, B)
    for number in range(SUSPECT_CALLS):
        call = harness.read()
        if not number:
            harness.connect(cancellation=True)
        harness.sent()
        harness.now += seconds
        harness.core.cancel(call)
        cancellations(harness)
    assert (harness.core.current is None) == leaves


# ---- over ZeroMQ


@pytest.fixture
def silent(start: Callable[..., FakeNode]) -> FakeNode:
    node = start(lambda _: None)
    node.cancellation = True
    return node


def assert_cancelled(node: FakeNode, count: int = 1) -> None:
    """Blocks, so an event loop must have sent the records already."""
    deadline = time.monotonic() + HANG_SECONDS
    while sum(map(len, node.batches)) < 2 * count and time.monotonic() < deadline:
        time.sleep(0.002)
    records = [record for batch in node.batches for record in batch]
    assert records[count:] == [cancellation(read) for read in records[:count]] != []


@pytest.mark.integration
def test_the_synchronous_client_cancels_at_the_deadline(silent: FakeNode) -> None:
    with kvorum.client(silent.address) as client:
        client.hello()
        with pytest.raises(errors.DeadlineExceeded):
            client.get("k", timeout=0.05)
        assert_cancelled(silent)


def test_the_synchronous_client_cancels_when_it_is_interrupted(
    silent: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: float) -> None:
        raise KeyboardInterrupt

    with kvorum.client(silent.address) as client:
        client.hello()
        monkeypatch.setattr(client._engine, "_sleep", interrupt)
        with pytest.raises(KeyboardInterrupt):
            client.get("k")
        assert_cancelled(silent)


def test_cancelled_tasks_cancel_their_reads_in_bounded_batches(
    silent: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum._connections.call_transport.BATCH_RECORDS_MAX", 2)

    async def main() -> None:
        async with kvorum.aio.client(silent.address) as client:
            tasks = [asyncio.create_task(client.get("k")) for _ in range(5)]
            while not silent.batches:
                await asyncio.sleep(0.002)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            assert_cancelled(silent, 5)

    asyncio.run(main())
    assert [len(batch) for batch in silent.batches] == [5, 2, 2, 1]
