"""Streamed ranges, with nodes that may do anything (kvorum.core.range_stream)."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.connection import Connection, Phase
from kvorum.core.range_stream import WINDOW_PARTS, Stream
from kvorum.wire import BATCH_BYTES_MAX, Kind, Method, Record
from tests.kvorum.harness import A, B, Harness


def parts(count: int) -> bytes:
    return count.to_bytes(4, "little")


class Reader(Harness):
    """A harness with one stream."""

    def __init__(self, *addresses: str, **options: bool) -> None:
        super().__init__(*addresses, **options)
        self.stream = Stream()
        self.first = True

    def next(self, timeout: float = 5.0) -> Call:
        call = Call(Method.RANGE_STREAM, b"range", self.now + timeout, idempotent=self.first, stream=self.stream)
        self.core.submit(call, self.now)
        return call

    def open(self) -> Record:
        """Connect, open the stream and read one part."""
        call = self.next()
        self.connect()
        record = self.opening()
        self.part(record, b"first")
        assert call.finished
        assert (call.reply, call.error) == (b"first", None)
        self.first = False
        return record

    def opening(self) -> Record:
        """Check that the stream was opened with the first grant."""
        record, window = self.sent()
        assert (record.method, record.kind, record.payload) == (Method.RANGE_STREAM, Kind.STREAM_OPEN, b"range")
        assert window == Record(Method.RANGE_STREAM, Kind.STREAM_RESUME, 0, record.id, parts(WINDOW_PARTS))
        return record

    def part(self, record: Record, payload: bytes, connection: Connection | None = None) -> None:
        self.say(record, Kind.STREAM_MESSAGE, 0, payload, connection)

    def end(self, record: Record, error: errors.KvorumError | None = None) -> None:
        self.say(record, Kind.STREAM_CLOSE, error.code if error else 0, error.text.encode() if error else b"")

    def say(
        self, record: Record, kind: Kind, status: int, payload: bytes, connection: Connection | None = None
    ) -> None:
        batch = wire.encode(Method.RANGE_STREAM, kind, status, record.id, payload)
        self.core.received(connection or self.connection, batch, self.now)

    def read(self, timeout: float = 5.0) -> Call:
        """Read a part that has arrived."""
        call = self.next(timeout)
        assert call.finished
        return call


def told(records: list[Record]) -> list[tuple[int, int]]:
    return [(record.kind, record.id) for record in records]


def test_parts_are_read_in_order_whether_they_come_before_or_after_the_read() -> None:
    harness = Reader(A)
    record = harness.open()
    waiting = harness.next()
    assert not waiting.finished
    assert harness.sent() == []
    harness.part(record, b"second")
    harness.part(record, b"third")
    harness.end(record)
    assert waiting.reply == b"second"
    assert harness.read().reply == b"third"
    assert not harness.stream.ended
    last = harness.read()
    assert (last.error, harness.stream.ended) == (None, True)
    assert harness.core.load == 0
    harness.core.close_stream(harness.stream)
    assert harness.sent() == []


def test_an_error_is_raised_after_the_parts_before_it() -> None:
    harness = Reader(A)
    record = harness.open()
    harness.part(record, b"second")
    harness.end(record, errors.Compacted())
    assert harness.read().reply == b"second"
    assert isinstance(harness.read().error, errors.Compacted)


def test_an_error_ends_the_waiting_call() -> None:
    harness = Reader(A)
    record = harness.open()
    waiting = harness.next()
    harness.end(record, errors.Compacted())
    assert isinstance(waiting.error, errors.Compacted)
    assert harness.core.load == 0


def test_a_node_is_granted_more_parts_as_they_are_read() -> None:
    harness = Reader(A)
    record = harness.open()
    for _ in range(WINDOW_PARTS - 1):
        harness.part(record, b"part")
    for _ in range(WINDOW_PARTS // 2 - 2):
        harness.read()
    assert harness.sent() == []
    harness.read()
    assert [(said.kind, said.id, said.payload) for said in harness.sent()] == [
        (Kind.STREAM_RESUME, record.id, parts(WINDOW_PARTS // 2))
    ]
    harness.end(record)
    while not harness.stream.ended:
        harness.read()
    assert harness.sent() == []


def test_closing_a_stream_tells_the_node_and_drops_later_parts() -> None:
    harness = Reader(A)
    record = harness.open()
    harness.part(record, b"second")
    harness.core.close_stream(harness.stream)
    assert told(harness.sent()) == [(Kind.STREAM_CLOSE, record.id)]
    harness.part(record, b"third")
    harness.end(record)
    assert harness.connection.phase is Phase.READY
    assert harness.sent() == []


def test_cancelling_a_waiting_read_leaves_nothing_behind() -> None:
    harness = Reader(A)
    record = harness.open()
    waiting = harness.next()
    harness.core.cancel(waiting)
    harness.core.close_stream(harness.stream)
    assert told(harness.sent()) == [(Kind.STREAM_CLOSE, record.id)]
    assert harness.core.load == 0


def test_before_the_first_part_a_stream_is_opened_again_elsewhere() -> None:
    harness = Reader(A, B)
    call = harness.next()
    harness.connect()
    before = harness.opening()
    harness.lose()
    harness.connect()
    record = harness.opening()
    assert record.id != before.id
    harness.part(record, b"first")
    assert call.reply == b"first"


@pytest.mark.parametrize("error", [errors.NoLeader(), errors.TimedOut()])
def test_a_stream_that_a_node_cannot_serve_is_opened_elsewhere(error: errors.KvorumError) -> None:
    harness = Reader(A, B)
    call = harness.next()
    harness.connect()
    before = harness.opening()
    harness.end(before, error)
    assert not call.finished
    harness.advance(0.1)
    harness.connect()
    record = harness.opening()
    harness.part(record, b"first")
    assert call.reply == b"first"


def test_after_the_first_part_a_lost_connection_ends_the_stream() -> None:
    """No other node knows the revision of the parts."""
    harness = Reader(A, B)
    record = harness.open()
    harness.part(record, b"second")
    harness.lose()
    assert harness.read().reply == b"second"
    broken = harness.read().error
    assert isinstance(broken, errors.Unavailable)
    assert "the stream of the range ended early: connection lost" in broken.text
    harness.core.close_stream(harness.stream)


def test_a_waiting_read_ends_at_once_when_the_stream_ends_early() -> None:
    harness = Reader(A, B)
    harness.open()
    waiting = harness.next()
    harness.lose()
    assert isinstance(waiting.error, errors.Unavailable)
    assert harness.core.load == 0


def test_a_stream_ends_when_its_connection_is_drained() -> None:
    """The client no longer sends to that connection, so it could not grant more parts."""
    harness = Reader(A, B)
    record = harness.open()
    waiting = harness.next()
    late = harness.call(Method.RANGE, idempotent=True)
    old = harness.connection
    (asked,) = harness.sent()
    harness.answer(asked, errors.NoLeader())
    assert isinstance(waiting.error, errors.Unavailable)
    assert old.phase is Phase.CLOSED
    harness.advance(0.1)
    harness.connect()
    (again,) = harness.sent()
    harness.part(record, b"from the dead", old)
    harness.answer(again)
    assert late.error is None


def test_a_deadline_only_counts_while_a_read_waits() -> None:
    harness = Reader(A)
    record = harness.open()
    harness.advance(60)
    waiting = harness.next(timeout=2)
    harness.advance(1.9)
    assert not waiting.finished
    harness.advance(0.2)
    assert isinstance(waiting.error, errors.DeadlineExceeded)
    harness.core.close_stream(harness.stream)
    assert told(harness.sent()) == [(Kind.STREAM_CLOSE, record.id)]


def test_stream_records_that_zeromq_does_not_accept_are_sent_again() -> None:
    harness = Reader(A)
    harness.next()
    harness.connect()
    harness.core.requeue(harness.core.next_batch())
    record = harness.opening()
    for _ in range(WINDOW_PARTS // 2):
        harness.part(record, b"part")
    for _ in range(WINDOW_PARTS // 2 - 1):
        harness.first = False
        harness.read()
    harness.core.requeue(harness.core.next_batch())
    assert told(harness.sent()) == [(Kind.STREAM_RESUME, record.id)]
    harness.core.close_stream(harness.stream)
    harness.core.requeue(harness.core.next_batch())
    assert told(harness.sent()) == [(Kind.STREAM_CLOSE, record.id)]


@pytest.mark.parametrize(
    "method_kind", [(Method.RANGE_STREAM, Kind.STREAM_RESUME), (Method.RANGE_STREAM, Kind.REPLY), (Method.WATCH, 3)]
)
def test_an_unexpected_stream_record_ends_the_connection(method_kind: tuple[Method, int]) -> None:
    harness = Reader(A)
    record = harness.open()
    waiting = harness.next()
    connection = harness.connection
    method, kind = method_kind
    harness.core.received(connection, wire.encode(method, kind, 0, record.id, b""), harness.now)
    assert connection.phase is Phase.CLOSED
    assert isinstance(waiting.error, errors.Unavailable)


def test_closing_the_client_ends_its_streams() -> None:
    harness = Reader(A)
    harness.open()
    waiting = harness.next()
    harness.core.end(harness.now, "the client was closed")
    assert isinstance(waiting.error, errors.Unavailable)


class Judge:
    """One random run of readers and nodes. A reader must get the first parts that one node sent on one stream, and all
    of them if it has read the end."""

    def __init__(self, seed: int) -> None:
        self.dice = Random(seed)
        self.harness = Harness(A, B, seed=seed)
        self.readers: list[tuple[Stream, list[Call]]] = []
        self.sent: dict[int, list[bytes]] = {}
        self.ended: set[int] = set()
        self.open: dict[int, Connection] = {}
        self.window: dict[int, int] = {}
        self.outcomes: set[str] = set()

    def run(self) -> None:
        steps = [self.begin, self.read, self.read, self.node, self.node, self.node, self.lose, self.close, self.requeue]
        for _ in range(300):
            self.dice.choices(steps, [2, 8, 8, 8, 8, 8, 1, 1, 1])[0]()
            self.settle()
        self.harness.advance(20)
        assert all(call.finished for _, calls in self.readers for call in calls)
        for stream, calls in self.readers:
            self.judge(stream, calls)
        assert self.harness.core.load == 0

    def judge(self, stream: Stream, calls: list[Call]) -> None:
        given = [call for call in calls if call.error is None]
        read = [call.reply for call in given if call.reply]
        assert [call for call in calls if call.error][1:] == [], "read on after an error"
        if not read:
            return
        id = int(read[0].split(b" ")[0])
        assert read == self.sent[id][: len(read)], "not a beginning of what came"
        if stream.ended and calls[-1].error is None:
            assert id in self.ended
            assert read == self.sent[id]
            self.outcomes.add("end")
        elif calls[-1].error is not None:
            self.outcomes.add("error")
        else:
            self.outcomes.add("open")

    def begin(self) -> None:
        self.readers.append((Stream(), []))

    def read(self) -> None:
        ready = [one for one in self.readers if not one[1] or self.done(one)]
        if ready:
            stream, calls = self.dice.choice(ready)
            payload = b"%d" % len(self.readers)
            call = Call(Method.RANGE_STREAM, payload, self.harness.now + 3, idempotent=not calls, stream=stream)
            calls.append(call)
            self.harness.core.submit(call, self.harness.now)

    def done(self, reader: tuple[Stream, list[Call]]) -> bool:
        stream, calls = reader
        return calls[-1].finished and calls[-1].error is None and not stream.ended and not stream.over

    def close(self) -> None:
        for stream, calls in self.readers:
            if calls and self.dice.random() < 0.2:
                if not calls[-1].finished:
                    self.harness.core.cancel(calls[-1])
                self.harness.core.close_stream(stream)
                stream.over = True

    def node(self) -> None:
        for id, connection in list(self.open.items()):
            what = self.dice.random()
            if what < 0.6 and self.window[id] > len(self.sent[id]):
                part = b"%d part %d" % (id, len(self.sent[id]))
                self.sent[id].append(part)
                self.say(connection, id, Kind.STREAM_MESSAGE, 0, part)
            elif what < 0.63:
                del self.open[id]
                self.ended.add(id)
                self.say(connection, id, Kind.STREAM_CLOSE, 0, b"")
            elif what < 0.65:
                del self.open[id]
                error = self.dice.choice([errors.NoLeader(), errors.Compacted()])
                self.say(connection, id, Kind.STREAM_CLOSE, error.code, error.text.encode())

    def say(self, connection: Connection, id: int, kind: Kind, status: int, payload: bytes) -> None:
        if connection.phase is not Phase.CLOSED:
            self.harness.core.received(
                connection, wire.encode(Method.RANGE_STREAM, kind, status, id, payload), self.harness.now
            )

    def lose(self) -> None:
        if self.harness.core.current is not None:
            self.harness.lose()

    def requeue(self) -> None:
        batch = self.harness.core.next_batch()
        if batch:
            self.harness.core.requeue(batch)

    def settle(self) -> None:
        core = self.harness.core
        self.harness.advance(self.dice.choice([0, 0, 0.1]))
        core.closing.clear()
        if core.opening:
            connection = core.opening.pop()
            core.opening.clear()
            if core.current is connection:
                core.connected(connection, self.harness.now)
        while batch := core.next_batch():
            assert len(batch) <= BATCH_BYTES_MAX
            for record in wire.decode(batch):
                self.heard(record)

    def heard(self, record: Record) -> None:
        connection = self.harness.connection
        if record.method == Method.HELLO:
            hello = pb.HelloResponse(header=pb.ResponseHeader(cluster_id=1), protocol=wire.PROTOCOL)
            self.harness.answer(record, hello.SerializeToString())
        elif record.kind == Kind.STREAM_OPEN:
            self.open[record.id], self.sent[record.id], self.window[record.id] = connection, [], 0
        elif record.kind == Kind.STREAM_CLOSE:
            self.open.pop(record.id, None)
        else:
            assert record.kind == Kind.STREAM_RESUME
            self.window[record.id] += int.from_bytes(record.payload, "little")


@settings(max_examples=60, deadline=None, derandomize=True)
@given(st.integers(0, 2**32))
def test_a_reader_gets_what_one_node_sent(seed: int) -> None:
    Judge(seed).run()


def test_the_runs_reach_every_ending() -> None:
    outcomes: set[str] = set()
    for seed in range(20):
        judge = Judge(seed)
        judge.run()
        outcomes |= judge.outcomes
    assert outcomes == {"end", "error", "open"}
