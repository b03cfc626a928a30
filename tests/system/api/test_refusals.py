"""Requests that a real node refuses, with the code and text of each, natively and through the gateway.

One table has the requests for both protocols. A refusal with a definite code has no effect (K10), so the test checks
the revision after each. test_refused_watches.py has watches and leases, test_bad_input.py the errors of one protocol
only. realclients/test_answers.py shows that etcd gives the same errors.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
import zmq

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.refusals import (
    BAD_TRANSFEREE,
    DONE,
    IS,
    LARGEST,
    METHODS,
    ROWS,
    TOO_LARGE,
    Delete,
    Put,
    Range,
    puts,
    txn,
)

NO_ROOM = (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
BUSY = (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
NOT_LEADER = (Code.FAILED_PRECONDITION, "etcdserver: not leader")
CORRUPT = (Code.DATA_LOSS, "etcdserver: corrupt cluster")
JUNK = (Code.INTERNAL, "grpc: error unmarshalling request")


class Way:
    """A connection that returns the code and the payload of an answer."""

    def ask(self, method: int, payload: bytes, seconds: float = 15.0) -> tuple[int, bytes]:
        raise NotImplementedError

    def told(self, request: Any, seconds: float = 15.0) -> tuple[int, str]:
        """The code and text of an error; no text if there was none."""
        status, payload = self.ask(METHODS[type(request)], request.SerializeToString(), seconds)
        return status, payload.decode() if status else ""

    def answer(self, request: Any) -> Any:
        method = METHODS[type(request)]
        status, payload = self.ask(method, request.SerializeToString())
        assert status == 0, payload
        return wire.METHODS[method].response.FromString(payload)

    def revision(self) -> int:
        return int(self.answer(Range(key=b"revision")).header.revision)

    def close(self) -> None:
        raise NotImplementedError


class Gate(Way):
    """Through the gateway."""

    def __init__(self, cluster: Cluster, node: int = 0) -> None:
        self._channel = grpc.insecure_channel(cluster.gateway(node), [("grpc.max_receive_message_length", -1)])

    def ask(self, method: int, payload: bytes, seconds: float = 15.0) -> tuple[int, bytes]:
        try:
            return 0, self._channel.unary_unary(wire.METHODS[Method(method)].path)(payload, timeout=seconds)
        except grpc.RpcError as error:
            return error.code().value[0], error.details().encode()

    def close(self) -> None:
        self._channel.close()


class Wire(Way):
    """By the native protocol."""

    def __init__(self, cluster: Cluster, node: int = 0) -> None:
        self._socket = zmq.Context.instance().socket(zmq.DEALER)  # one of its own could block when it is collected
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.connect(f"tcp://{cluster.endpoint(node)}")
        self._id = 0
        self._come: list[wire.Record] = []

    def send(self, method: int, payload: bytes) -> None:
        self._id += 1
        self._socket.send(wire.encode(method, Kind.CALL, 0, self._id, payload))

    def receive(self, seconds: float = 15.0) -> wire.Record:
        if not self._come:
            assert self._socket.poll(int(seconds * 1000)), "no answer"
            self._come = wire.decode(self._socket.recv())
        return self._come.pop(0)

    def ask(self, method: int, payload: bytes, seconds: float = 15.0) -> tuple[int, bytes]:
        self.send(method, payload)
        record = self.receive(seconds)
        assert (record.id, record.method, record.kind) == (self._id, method, Kind.REPLY)
        return record.status, record.payload

    def close(self) -> None:
        self._socket.close()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("refusals"), nodes=1, shared=True) as cluster:
        at = Wire(cluster)
        for request in (Put(key=b"seen"), *puts(4, b"old"), pb.CompactionRequest(revision=4)):
            assert at.told(request) == DONE
        at.close()
        yield cluster


WAYS = {"native": Wire, "gateway": Gate}


@pytest.fixture(params=WAYS)
def at(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[Way]:
    at = WAYS[request.param](cluster)
    yield at
    at.close()


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize("row", ROWS)
def test_an_invalid_request_gets_etcds_error_and_changes_nothing(at: Way, row: str) -> None:
    """K10."""
    request, wanted = ROWS[row]
    before = at.revision()
    assert at.told(request) == wanted
    if wanted != DONE:
        assert at.revision() == before, "a refused request has no effect"


@pytest.mark.parametrize("method", [Method.RANGE, Method.PUT, Method.DELETE_RANGE, Method.TXN, Method.COMPACT])
def test_bytes_that_are_no_message_are_an_internal_error(at: Way, method: Method) -> None:
    """INTERNAL with any text. The request neither hangs nor ends a process."""
    for junk in (b"\xff", b"\x0a\x05a", b"\x08\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01"):
        status, text = at.ask(method, junk)
        assert (status, text.decode()) == JUNK


def test_an_unknown_method_is_unimplemented(cluster: Cluster) -> None:
    at = Wire(cluster)
    for method in (0, 62, 63, 65, 255):
        assert at.ask(method, b"") == (Code.UNIMPLEMENTED, b"unknown method %d" % method)
    at.close()
    with grpc.insecure_channel(cluster.gateway(0)) as channel:
        for path, text in (
            ("/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
            ("/nobody.Nothing/At", "unknown service nobody.Nothing"),
            ("/kvorum.Node/Nothing", "unknown method Nothing for service kvorum.Node"),
        ):
            with pytest.raises(grpc.RpcError) as refused:
                channel.unary_unary(path)(b"", timeout=15)
            assert (refused.value.code(), refused.value.details()) == (grpc.StatusCode.UNIMPLEMENTED, text)


def test_a_message_over_the_limit_of_the_transport_is_refused_by_it(cluster: Cluster) -> None:
    """The limit is 1.5 MiB and 512 KiB, with grpc-go's text. The native protocol limits frames (test_bad_input.py)."""
    at = Gate(cluster)
    code, text = at.told(Put(key=b"a", value=bytes(LARGEST)))
    size = len(Put(key=b"a", value=bytes(LARGEST)).SerializeToString())
    assert (code, text) == (
        Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {LARGEST})",
    )  # fmt: skip
    assert at.told(Put(key=b"a", value=bytes(LARGEST - 100))) == TOO_LARGE
    at.close()


@pytest.mark.parametrize("what", ["below the compaction", "before time", "an empty range", "an id twice"])
def test_an_invalid_watch_is_created_and_cancelled_with_the_reason(cluster: Cluster, what: str) -> None:
    """W9: `created` comes first, and nothing comes after the cancellation."""
    creates = {
        "below the compaction": [pb.WatchCreateRequest(key=b"a", start_revision=2)],
        "before time": [pb.WatchCreateRequest(key=b"a", start_revision=-1)],
        "an empty range": [pb.WatchCreateRequest(key=b"b", range_end=b"a")],
        "an id twice": [pb.WatchCreateRequest(key=b"a", watch_id=5)] * 2,
    }[what]
    with zmq.Context() as context:
        stream = context.socket(zmq.DEALER)
        stream.setsockopt(zmq.LINGER, 0)
        stream.connect(cluster.places[0].url(3))
        stream.send(wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 1, b""))
        for create in creates:
            request = pb.WatchRequest(create_request=create).SerializeToString()
            stream.send(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, request))
        output: list[pb.WatchResponse] = []
        while not output or not output[-1].canceled:
            assert stream.poll(5000)
            output += [pb.WatchResponse.FromString(record.payload) for record in wire.decode(stream.recv())]
        stream.close()
    last = output[-1]
    if what == "below the compaction":
        assert [each.created for each in output] == [True, False]
        assert (last.watch_id, last.compact_revision) == (output[0].watch_id, 4)
    else:
        assert (last.created, last.watch_id) == (True, -1)
        reason = {
            "before time": "required revision has been compacted",
            "an empty range": "mvcc: watcher range is empty",
            "an id twice": "mvcc: duplicate watch ID provided on the WatchStream",
        }[what]
        assert reason in last.cancel_reason


Alarm = pb.AlarmRequest
LIST = Alarm()


def listed(at: Way) -> list[tuple[int, int]]:
    return [(alarm.memberID, alarm.alarm) for alarm in at.answer(LIST).alarms]


def fill(at: Way) -> None:
    """Write until the node refuses."""
    for number in range(200):
        told = at.told(Put(key=b"fill%d" % number, value=random.Random(number).randbytes(100_000)))
        if told != DONE:
            assert told == NO_ROOM
            return
    raise AssertionError("the quota was never reached")


@pytest.mark.soak(except_for=["1"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_the_nospace_alarm_refuses_writes_until_it_is_disarmed(
    tmp_path_factory: pytest.TempPathFactory, nodes: int
) -> None:
    """Put, txn with put and lease grant are refused on every member, also after restarts. Reads, deletions, compaction
    and revocation still work, so that space can be freed."""
    settings = {"quota-backend-bytes": str(4 << 20), "heartbeat-interval": "10"}  # flushed every 3 s
    with Cluster(tmp_path_factory.mktemp("quota"), nodes=nodes, settings=settings) as cluster:
        at, elsewhere = Gate(cluster, 0), Wire(cluster, nodes - 1)
        lease = at.answer(pb.LeaseGrantRequest(TTL=600)).ID
        assert at.told(Put(key=b"leased", lease=lease)) == DONE
        fill(at)
        member = at.answer(LIST).header.member_id
        assert (member, pb.NOSPACE) in listed(elsewhere), "a client with this error can find the alarm"
        text = f"memberID:{member} alarm:NOSPACE "
        for node, way in ((0, at), (nodes - 1, elsewhere)):
            assert text in way.answer(pb.StatusRequest()).errors
            assert way.told(Put(key=b"a")) == NO_ROOM
            assert way.told(txn(Put(key=b"a"))) == NO_ROOM
            assert way.told(txn(otherwise=(Put(key=b"a"),), compare=(IS,))) == NO_ROOM
            assert way.told(txn(txn(Put(key=b"a")))) == NO_ROOM
            assert way.told(pb.LeaseGrantRequest(TTL=60)) == NO_ROOM
            assert way.told(Range(key=b"fill0")) == DONE
            assert way.told(txn(Range(key=b"fill0"))) == DONE
            assert way.told(txn(Delete(key=b"no such key"), compare=(IS,))) == DONE
            assert cluster.http(node, "/health") == (503, '{"health":"false","reason":"ALARM NOSPACE"}\n')
            assert cluster.http(node, "/health?exclude=NOSPACE")[0] == 200
            assert cluster.http(node, "/readyz")[0] == 200
            assert cluster.metric(node, f'etcd_debugging_server_alarms{{alarm_type="NOSPACE",server_id="{member:x}"}}')
        assert at.told(pb.LeaseRevokeRequest(ID=lease)) == DONE
        assert at.told(Delete(key=b"fill", range_end=b"g")) == DONE
        stands = listed(at)  # other members may have raised theirs, too
        assert at.told(pb.CompactionRequest(revision=at.revision(), physical=True), 60.0) == DONE
        at.close()
        for node in range(nodes):
            cluster.destroy(node)
        for node in range(nodes):
            cluster.start(node, wait=False)
        at.close()
        at = Gate(cluster, 0)
        eventually(lambda: at.told(Range(key=b"fill0")) == DONE, what="ready again")
        assert listed(at) == stands
        assert at.told(Put(key=b"a")) == NO_ROOM, "also when there is room"
        for of, kind in stands:
            gone = at.answer(Alarm(action=Alarm.DEACTIVATE, memberID=of, alarm=kind)).alarms  # type: ignore[arg-type]
            assert [(one.memberID, one.alarm) for one in gone] == [(of, kind)]
        elsewhere.close()
        elsewhere = Wire(cluster, nodes - 1)
        for way in (at, elsewhere):
            assert listed(way) == []
            assert way.told(Put(key=b"a", value=bytes(1000))) == DONE
        at.close()
        elsewhere.close()


@pytest.mark.soak(except_for=["1"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_etcds_way_out_of_a_full_quota_works(tmp_path_factory: pytest.TempPathFactory, nodes: int) -> None:
    """Compact, defragment each member, disarm: then there is room again, and the sizes say so. The newest value counts
    once, as in etcd, though the store holds it twice."""
    settings = {"quota-backend-bytes": str(16 << 20)}
    with Cluster(tmp_path_factory.mktemp("full"), nodes=nodes, settings=settings) as cluster:
        at = Gate(cluster, 0)
        value, written = random.Random(1).randbytes(1 << 20), 0
        while (told := at.told(Put(key=b"one", value=value))) == DONE:
            written += 1
        assert (told, written) == (NO_ROOM, 15)
        status = at.answer(pb.StatusRequest())
        assert 15 << 20 < status.dbSizeInUse <= status.dbSize
        assert at.told(pb.CompactionRequest(revision=at.revision())) == DONE
        for node in range(nodes):
            each = Gate(cluster, node)
            assert each.told(pb.DefragmentRequest()) == DONE
            status = each.answer(pb.StatusRequest())
            assert 1 << 20 < status.dbSizeInUse <= status.dbSize < 2 << 20
            eventually(lambda each=each: 1 << 20 < store_size(each) < 3 << 20)
            each.close()
        for alarm in at.answer(LIST).alarms:
            assert at.told(Alarm(action=Alarm.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm)) == DONE
        for _ in range(14):
            assert at.told(Put(key=b"one", value=value)) == DONE
        at.close()


def test_the_corrupt_alarm_refuses_writes_until_it_is_disarmed(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    """The CORRUPT alarm refuses all writes."""
    with Cluster(tmp_path_factory.mktemp("corrupt"), nodes=1) as cluster:
        at = Gate(cluster)
        lease = at.answer(pb.LeaseGrantRequest(TTL=1)).ID
        assert at.told(Put(key=b"leased", lease=lease)) == DONE
        assert at.told(Alarm(action=Alarm.ACTIVATE, memberID=7, alarm=pb.CORRUPT)) == DONE
        before = at.revision()
        writes = (Put(key=b"a"), Delete(key=b"a"), txn(Put(key=b"a")), txn(Delete(key=b"a")))
        others = (pb.CompactionRequest(revision=2), pb.LeaseGrantRequest(TTL=60), pb.LeaseRevokeRequest(ID=lease))
        native = Wire(cluster)
        for way in (at, native):
            for request in (*writes, *others):
                assert way.told(request) == CORRUPT
            assert way.told(Range(key=b"leased")) == DONE
            assert way.told(txn(Range(key=b"leased"))) == DONE
            assert way.told(pb.HashKVRequest()) == DONE
        native.close()
        assert cluster.http(0, "/health") == (503, '{"health":"false","reason":"ALARM CORRUPT"}\n')
        assert cluster.http(0, "/readyz/data_corruption") == (
            503,
            "[-]data_corruption failed: alarm activated: CORRUPT\n",
        )
        assert at.revision() == before, "nor has the lease ended"
        assert at.told(Alarm(action=Alarm.DEACTIVATE, memberID=7, alarm=pb.CORRUPT)) == DONE
        assert at.told(Put(key=b"a")) == DONE
        eventually(lambda: not at.answer(Range(key=b"leased")).kvs, what="the end of the lease")
        at.close()


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("pair"), nodes=2, shared=True) as cluster:
        yield cluster


@pytest.mark.parametrize("way", WAYS)
def test_only_the_leader_transfers_leadership(pair: Cluster, way: str) -> None:
    leader = pair.leader()
    ends = [WAYS[way](pair, node) for node in (leader, 1 - leader)]
    ids = [end.answer(Range(key=b"a")).header.member_id for end in ends]
    assert ends[1].told(pb.MoveLeaderRequest(targetID=ids[1])) == NOT_LEADER
    assert ends[1].told(pb.MoveLeaderRequest(targetID=12345)) == NOT_LEADER
    assert ends[0].told(pb.MoveLeaderRequest(targetID=12345)) == BAD_TRANSFEREE
    assert ends[0].told(pb.MoveLeaderRequest(targetID=ids[0])) == DONE
    assert ends[0].told(pb.MoveLeaderRequest(targetID=ids[1])) == DONE
    eventually(lambda: pair.leader() != leader, what="the new leader in the metrics")
    for end in ends:
        end.close()


def test_without_a_quorum_every_write_gets_an_error(pair: Cluster) -> None:
    """D6: "too many requests" if too many are under way, and UNAVAILABLE for the others after a timeout. Serializable
    reads continue."""
    leader = pair.leader()
    at = Wire(pair, leader)
    assert at.told(Put(key=b"a", value=b"before")) == DONE
    pair.pause(1 - leader, "raft")
    large = Put(key=b"a", value=bytes(1 << 20)).SerializeToString()
    for _ in range(150):  # 64 MiB may be under way
        at.send(Method.PUT, large)
    told = set()
    for _ in range(150):
        record = at.receive(30.0)
        told.add((record.status, record.payload.decode() if record.status else ""))
    assert BUSY in told
    assert DONE not in told
    assert {code for code, _ in told} == {Code.RESOURCE_EXHAUSTED, Code.UNAVAILABLE}
    assert at.told(Range(key=b"a"))[0] == Code.UNAVAILABLE
    status, payload = at.ask(Method.RANGE, Range(key=b"a", serializable=True).SerializeToString())
    assert (status, pb.RangeResponse.FromString(payload).kvs[0].value) == (0, b"before")
    pair.resume()
    eventually(lambda: at.told(Put(key=b"a", value=b"after")) == DONE, timeout=80, what="service")
    at.close()


def store_size(gate: Gate) -> float:
    metrics = gate.answer(pb.StatusRequest(metrics=True)).metrics
    return next(one.value for one in metrics if one.name == "kvorum_store_size_bytes")
