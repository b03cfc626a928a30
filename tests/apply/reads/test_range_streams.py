"""Ranges told in parts: what comes, of which revision, and what is held meanwhile."""

from __future__ import annotations

import pytest

from cluster.apply.calls.clients import Client
from cluster.apply.proposer.callers import Caller
from cluster.apply.reads import range_streams
from cluster.apply.reads.range_streams import RangeStreams
from cluster.ipc.transport import ClientFrame
from cluster.scheduler import Scheduler
from cluster.serving import budget
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.keyspace import Keyspace, Scan
from storage.mvcc import reads
from storage.protobuf import field, varint
from tests.apply.harness import ApplydHarness
from tests.support.memory_engine import MemoryEngine
from tests.support.sizes import scale_budget
from tests.support.stores import Store

ALL = {"key": b"\0", "range_end": b"\0"}


class Host:
    """The reader, the replies, the outbox and the clients of the apply process. A turn runs one slice."""

    def __init__(self) -> None:
        self.store = Store(MemoryEngine())
        self.keyspace: Keyspace = self.store.keyspace
        self.asked: list[Caller] = []
        self.reads: list[tuple[Caller, Scan | None]] = []
        self.said: dict[int, list[wire.Record]] = {}
        self.on_gone, self.on_forget = [], []
        scheduler = Scheduler(float)
        self.client = Client(b"c", 0, "", "", budget.Budget(scheduler, int).open("", None), scheduler)
        self.replies = self.outbox = self.clients = self
        self.streams = RangeStreams(self.keyspace, self, self)  # type: ignore[arg-type]

    def header(self, revision: int) -> bytes:
        return field(b"\x0a", b"\x18" + varint(revision))

    def add(self, caller: Caller, payload: bytes, *, serializable: bool) -> None:
        if serializable:
            self.read(caller, payload)
        else:
            self.asked.append(caller)

    def read(self, caller: Caller, payload: bytes) -> None:
        self.reads.append((caller, None))

    def cancel(self, caller: Caller) -> None:
        self.reads = [read for read in self.reads if read[0] != caller]

    def turn(self) -> None:
        caller, scan = self.reads.pop(0)
        work = self.streams.read_part(caller, b"") if scan is None else scan.step() or scan
        if isinstance(work, Scan):
            self.reads.append((caller, work))
        elif work is not None:
            self.streams.send_part(caller, work)

    def put_to(self, identity: bytes, record: bytes) -> None:
        (one,) = wire.decode(record)
        self.said.setdefault(one.id, []).append(one)

    def end_stream(self, caller: Caller, status: int, text: bytes) -> None:
        self.put_to(caller.identity, wire.encode(caller.method, Kind.STREAM_CLOSE, status, caller.id, text))

    def of(self, caller: Caller) -> Client:
        return self.client

    # What the test says.

    def say(self, kind: Kind, id: int = 1, payload: bytes = b"") -> None:
        self.streams.handle_record(Caller(b"c", id, Method.RANGE_STREAM), kind, payload)

    def open(self, id: int = 1, **request: object) -> None:
        self.say(Kind.STREAM_OPEN, id, pb.RangeRequest(**request).SerializeToString())  # type: ignore[arg-type]

    def confirm(self) -> None:
        for caller in self.asked:
            self.read(caller, b"")
        self.asked.clear()

    def run(self) -> None:
        while self.reads:
            self.turn()

    def parts(self, id: int = 1) -> list[pb.RangeResponse]:
        """Of a stream that has come to its end."""
        *parts, end = self.said.pop(id)
        assert (end.kind, end.status) == (Kind.STREAM_CLOSE, 0), end
        assert {part.kind for part in parts} <= {Kind.STREAM_MESSAGE}
        return [pb.RangeStreamResponse.FromString(part.payload).range_response for part in parts]


@pytest.fixture
def host() -> Host:
    return Host()


def fill(host: Host, count: int) -> None:
    for number in range(count):
        host.store.put(b"k%03d" % number, b"%d" % number)


def joined(parts: list[pb.RangeResponse]) -> pb.RangeResponse:
    whole = pb.RangeResponse()
    for part in parts:
        whole.MergeFrom(part)
    return whole


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize("past", [False, True])
@pytest.mark.parametrize(
    "request_",
    [
        {},
        {"limit": 5},
        {"limit": 10},
        {"limit": 11},
        {"limit": 37},
        {"limit": 50},
        {"limit": 51},
        {"limit": -1},
        {"keys_only": True},
        {"count_only": True},
        {"count_only": True, "limit": 3},
        {"key": b"k007", "range_end": b""},
        {"key": b"none", "range_end": b""},
        {"key": b"k010", "range_end": b"k020"},
        {"key": b"k020", "range_end": b"k010"},
        {"sort_order": pb.RangeRequest.ASCEND},
    ],
)
def test_the_parts_are_what_a_range_would_have_said(
    host: Host, monkeypatch: pytest.MonkeyPatch, request_: dict[str, object], past: bool, compacted: bool
) -> None:
    monkeypatch.setattr(range_streams, "PART_BYTES", 250)
    monkeypatch.setattr(reads, "SLICE_BYTES", 3 * reads.KEY_COST)
    fill(host, 50)
    host.store.delete(b"k011", b"k014")
    host.store.put(b"k012", b"again")
    revision = host.keyspace.revision if past else 0
    if past:
        host.store.delete(b"k0", b"k01")
        host.store.put(b"k012", b"later")
    if compacted:
        host.store.compact(host.keyspace.revision - 2)
        host.store.sweep()
    asked = {**ALL, "revision": revision, **request_}
    wanted = host.store.read(pb.RangeRequest(**asked))  # type: ignore[arg-type]
    host.open(serializable=True, **asked)
    host.run()
    parts = host.parts()
    assert joined(parts) == wanted
    assert not any(part.HasField("header") or part.count or part.more for part in parts[:-1]), "only in the last"
    assert all(len(part.kvs) for part in parts[:-1])
    if len(wanted.kvs) > 10:
        assert len(parts) > (1 if asked.get("limit") == 11 else 2)
        assert len(parts[0].kvs) == 10
    assert len(host.streams) == 0


def test_all_parts_are_of_the_revision_of_the_first(host: Host) -> None:
    """Whatever is written meanwhile; the revision is fixed when the read index is confirmed, not before."""
    fill(host, 30)
    host.open(**ALL)
    host.store.put(b"k999", b"before the read index")
    host.run()
    assert host.said == {}
    host.confirm()
    before = host.store.range(b"\0", b"\0")
    host.turn()
    assert len(host.said[1]) == 1
    host.store.delete(b"k01", b"k03")
    host.store.put(b"k005", b"later")
    host.store.put(b"k9999", b"later")
    host.run()
    assert joined(host.parts()) == before


def test_a_compaction_of_its_revision_ends_it(host: Host) -> None:
    fill(host, 30)
    host.open(serializable=True, **ALL)
    host.turn()
    host.store.put(b"k000", b"later")
    host.store.compact(host.keyspace.revision)
    host.run()
    *parts, end = host.said[1]
    assert len(parts) == 1
    assert (end.kind, end.status, end.payload) == (
        Kind.STREAM_CLOSE,
        errors.Compacted.code,
        errors.Compacted.text.encode(),
    )
    assert len(host.streams) == 0


@pytest.mark.parametrize(
    ("request_", "error", "text"),
    [
        ({}, errors.EmptyKey, "etcdserver: key is not provided"),
        ({"key": b"a", "sort_order": 9}, errors.InvalidSortOption, "etcdserver: invalid sort option"),
        ({"key": b"a", "sort_order": 2}, errors.Unimplemented, "RangeStream does not support custom sort orders"),
        (
            {"key": b"a", "sort_order": 1, "sort_target": 2},
            errors.Unimplemented,
            "RangeStream does not support custom sort orders",
        ),
        ({"key": b"a", "min_mod_revision": 1}, errors.Unimplemented, "RangeStream does not support revision filters"),
        (
            {"key": b"a", "max_create_revision": 1},
            errors.Unimplemented,
            "RangeStream does not support revision filters",
        ),
    ],
)
def test_what_cannot_be_streamed_is_refused(
    host: Host, request_: dict[str, object], error: type[errors.KvorumError], text: str
) -> None:
    with pytest.raises(error, match=text):
        host.open(**request_)
    assert (len(host.streams), host.client.holder.held) == (0, 0)


def test_a_revision_that_is_not_there_ends_it(host: Host) -> None:
    host.open(key=b"a", revision=99, serializable=True)
    host.run()
    (end,) = host.said[1]
    assert (end.kind, end.status) == (Kind.STREAM_CLOSE, errors.FutureRevision.code)


def test_a_paused_stream_says_nothing_until_it_is_resumed(host: Host) -> None:
    fill(host, 30)
    host.open(1, serializable=True, **ALL)
    host.say(Kind.STREAM_PAUSE)
    host.open(2, serializable=True, **ALL)
    host.run()
    assert len(joined(host.parts(2)).kvs) == 30, "others go on"
    assert host.said == {}
    host.say(Kind.STREAM_RESUME)
    host.say(Kind.STREAM_RESUME)
    host.turn()
    host.say(Kind.STREAM_PAUSE)
    host.run()
    assert len(host.said[1]) == 1
    host.say(Kind.STREAM_RESUME)
    host.run()
    assert len(joined(host.parts()).kvs) == 30


def parts(count: int) -> bytes:
    return count.to_bytes(4, "little")


def test_whoever_says_how_many_parts_he_takes_gets_no_more(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_streams, "PART_BYTES", 20)
    fill(host, 100)
    host.open(1, serializable=True, **ALL)
    host.say(Kind.STREAM_RESUME, 1, parts(2))
    host.open(2, serializable=True, **ALL)
    host.run()
    assert len(joined(host.parts(2)).kvs) == 100, "others go on"
    assert len(host.said[1]) == 2
    host.say(Kind.STREAM_RESUME, 1, parts(3))
    host.run()
    assert len(host.said[1]) == 5
    host.say(Kind.STREAM_PAUSE)
    host.say(Kind.STREAM_RESUME, 1, parts(1))
    host.say(Kind.STREAM_RESUME, 1, parts(1))
    host.run()
    assert len(host.said[1]) == 7
    host.say(Kind.STREAM_RESUME, 1, parts(1000))
    host.say(Kind.STREAM_PAUSE)
    host.run()
    assert len(host.said[1]) == 7
    host.say(Kind.STREAM_RESUME)
    host.run()
    assert len(joined(host.parts()).kvs) == 100


@pytest.mark.parametrize(("kind", "payload"), [(Kind.STREAM_RESUME, b"\1"), (Kind.STREAM_PAUSE, parts(1))])
def test_what_says_no_number_of_parts_is_refused(host: Host, kind: Kind, payload: bytes) -> None:
    host.open(1, **ALL)
    with pytest.raises(errors.Malformed):
        host.say(kind, 1, payload)


def test_streams_take_turns(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_streams, "PART_BYTES", 20)
    fill(host, 40)
    host.open(1, serializable=True, **ALL)
    host.open(2, serializable=True, **ALL)
    for _ in range(4):
        host.turn()
    assert [len(said) for said in host.said.values()] == [2, 2]


def test_a_stream_that_was_closed_is_forgotten_whatever_it_was_doing(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reads, "SLICE_BYTES", 3 * reads.KEY_COST)
    fill(host, 30)
    host.open(1, **ALL)
    host.say(Kind.STREAM_CLOSE)
    host.confirm()
    host.run()
    host.open(2, serializable=True, **ALL)
    host.turn()
    assert host.reads[-1][1] is not None, "in the middle of a part"
    host.say(Kind.STREAM_CLOSE, 2)
    host.open(3, serializable=True, **ALL)
    host.say(Kind.STREAM_PAUSE, 3)
    host.say(Kind.STREAM_CLOSE, 3)
    host.say(Kind.STREAM_CLOSE, 4)
    assert not host.reads
    assert (host.said, len(host.streams), host.client.holder.held) == ({}, 0, 0)


class Member(ApplydHarness):
    """A whole apply process with 30 keys, whose clients can disconnect."""

    def __init__(self) -> None:
        self.away: set[bytes] = set()
        store = Store(MemoryEngine())
        for number in range(30):
            store.put(b"k%03d" % number, b"v")
        super().__init__(engine=store.engine, address=lambda name: None if name in self.away else name.decode())
        self.index = self.keyspace.applied[0]
        self.attach()
        self.catch_up()

    def open(self, identity: bytes, id: int, kind: Kind, payload: bytes = b"", key: bytes = b"k") -> None:
        """Open a stream, and follow it with a record of this kind."""
        request = pb.RangeRequest(key=key, range_end=b"l", serializable=True).SerializeToString()
        records = [wire.encode(Method.RANGE_STREAM, Kind.STREAM_OPEN, 0, id, request)]
        self.turn(ClientFrame(identity, b"".join([*records, wire.encode(Method.RANGE_STREAM, kind, 0, id, payload)])))


@pytest.mark.parametrize(("kind", "payload"), [(Kind.STREAM_PAUSE, b""), (Kind.STREAM_RESUME, parts(1))])
def test_who_is_gone_has_no_streams(kind: Kind, payload: bytes) -> None:
    """Nothing is sent for such a stream, so the socket does not report the end."""
    member = Member()
    for identity in (b"gone", b"stays"):
        member.open(identity, 1, kind, payload)
    streams, total = member.apply._reads.ranges, member.apply._calls.budget.total
    held = total.held
    assert len(streams) == 2
    member.away.add(b"gone")
    member.tick(1)
    assert (len(streams), total.held) == (1, held // 2)


def test_records_that_have_no_place_here_are_refused(host: Host) -> None:
    host.open(1, **ALL)
    with pytest.raises(errors.Refused) as refused:
        host.open(1, **ALL)
    assert refused.value.code is errors.Code.ALREADY_EXISTS
    for kind in (Kind.CALL, Kind.STREAM_MESSAGE, Kind.REPLY):
        with pytest.raises(errors.Unimplemented):
            host.say(kind, 9)


@pytest.mark.parametrize(("key", "streams"), [(b"k", 5), (bytes(1000), 3)])
def test_open_streams_are_bounded_by_their_connections_share(monkeypatch, key: bytes, streams: int) -> None:
    scale_budget(monkeypatch, 0)
    monkeypatch.setattr(budget, "SMALL_BYTES", 5000)
    member = Member()
    for id in range(1, 9):
        member.open(b"c", id, Kind.STREAM_PAUSE, key=key)
    refusal = (errors.TooManyRequests.code, errors.TooManyRequests.text.encode())
    assert member.answers() == dict.fromkeys(range(streams + 1, 9), refusal)
    member.open(b"other", 1, Kind.STREAM_PAUSE)
    assert len(member.apply._reads.ranges) == streams + 1


@pytest.mark.parametrize("options", [{}, {"limit": 12}, {"keys_only": True}, {"count_only": True}])
@pytest.mark.parametrize("target", ["VERSION", "CREATE", "MOD", "VALUE"])
def test_a_sort_target_without_an_order_sorts_all_keys(host: Host, target: str, options: dict[str, object]) -> None:
    for number in (*reversed(range(30)), *range(7)):
        host.store.put(b"k%02d" % number, b"%02d" % (number * 7 % 30))
    asked = {**ALL, "sort_target": target, **options}
    wanted = host.store.read(pb.RangeRequest(**asked))  # type: ignore[arg-type]
    host.open(serializable=True, **asked)
    host.run()
    assert host.parts() == [wanted]
    assert options or wanted.kvs != host.store.read(pb.RangeRequest(key=b"\0", range_end=b"\0")).kvs
    assert len(host.streams) == 0
