"""No client library resends a write that may still be applied, however the gateway ends the call.

`resenders` holds the retry rules of the libraries. They come from:

    clientv3 3.5 and 3.7   retry.go and retry_interceptor.go
    grpc-go 1.83           shouldRetry in stream.go; handleRSTStream and handleGoAway in http2_client.go
    grpc-java              onRstStreamRead in NettyClientHandler
    jetcd 0.8.6            Errors.java, and the predicate that each call passes to `execute`

The server cannot prevent two kinds of resends. A broken connection is UNAVAILABLE to every library. And jetcd resends
Put, DeleteRange and Txn after UNAVAILABLE before version 0.8.5, and in later versions if the call has `autoRetry`.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import NamedTuple

import h2.events
import pytest
from h2.errors import ErrorCodes

from cluster.gateway.gateway_link import Disconnected
from cluster.gateway.internal_calls import CONNECTION_LOST
from cluster.gateway.local_calls import LOCAL
from cluster.gateway.outgoing import UNSENT_TICKS
from cluster.ipc.message_types import Tick
from cluster.ipc.owners import FIND_OWNER
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from tests.gateway.real_edge import Client, Node, running
from tests.kvorum.harness import A, B, Harness
from tests.native.edges import frame
from tests.timing import eventually

PATHS = {shape.path.rpartition("/")[2]: shape.path for shape in [*wire.METHODS.values(), *LOCAL.values()]}
READS = {
    *("Range", "RangeStream", "Watch", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status"),
    *("Hash", "HashKV", "Snapshot", "Defragment", "AuthStatus", "Authenticate", "UserGet", "UserList", "RoleGet"),
    *("RoleList", "Leader", "Observe", "Check", "List", "Hello"),
    *("Changes", "RevisionTime", "KeyHistory", "Usage", "Callers"),
}
"""Calls that may be repeated. A new method counts as a write until it is listed here."""
WRITES = sorted(PATHS.keys() - READS - {"SessionOpen", "SessionClose"})
TOKEN_ERRORS = {errors.InvalidAuthToken.text, errors.AuthOldRevision.text}


class Ending(NamedTuple):
    """What a client sees of a failed call. `unprocessed`: HTTP/2 says that the server has not looked at the stream."""

    code: int
    text: str = ""
    unprocessed: bool = False


def resenders(name: str, ending: Ending) -> list[str]:
    """The libraries that send the write `name` again after this ending."""
    unavailable = ending.code == Code.UNAVAILABLE
    rules = {
        "grpc-go and grpc-java": ending.unprocessed,
        "clientv3, while its context is alive": ending.code in (Code.DEADLINE_EXCEEDED, Code.CANCELLED),
        "clientv3, with a new token": ending.text in {*TOKEN_ERRORS, errors.UserEmpty.text},
        "clientv3, at another endpoint": ending.text == "etcdserver: rpc not supported for learner",
        "clientv3, without a connection": unavailable and ending.text.startswith("there is no "),
        "clientv3, repeatable": unavailable and name in ("LeaseGrant", "LeaseRevoke", "Alarm", "MoveLeader"),
        "jetcd, with a new token": ending.text in TOKEN_ERRORS,
        "jetcd, safe to redo": unavailable and name in ("LeaseGrant", "LeaseRevoke", "Compact", "Lock", "Unlock"),
    }
    return [library for library, resends in rules.items() if resends]


def ending_of(client: Client, stream: int) -> Ending:
    """Wait for the end of a call."""
    client.until(
        lambda: client.of(h2.events.StreamEnded, stream) or client.of(h2.events.StreamReset, stream) or client.ended
    )
    if client.of(h2.events.StreamEnded, stream):
        return Ending(*client.result(stream)[:2])
    for reset in client.of(h2.events.StreamReset, stream):
        code = {ErrorCodes.REFUSED_STREAM: Code.UNAVAILABLE, ErrorCodes.CANCEL: Code.CANCELLED}.get(reset.error_code)
        return Ending(code or Code.INTERNAL, "", reset.error_code == ErrorCodes.REFUSED_STREAM)
    refused = any(stream > goaway.last_stream_id for goaway in client.of(h2.events.ConnectionTerminated))
    return Ending(Code.UNAVAILABLE, "the connection has ended", refused)


@pytest.fixture
def node() -> Iterator[Node]:
    with running() as started:
        yield started


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    with closing(Client(node)) as connected:
        yield connected


def request_of(name: str) -> bytes:
    """A request that reaches apply."""
    if name in ("Proclaim", "Resign"):
        return pb.ResignRequest(leader=pb.LeaderKey(key=b"k", rev=2, lease=7)).SerializeToString()
    return pb.LockRequest(name=b"l", lease=7).SerializeToString() if name in ("Lock", "Campaign") else b""


def deadline_passes(node: Node, requests: list[wire.Record]) -> None:
    """The calls have a timeout."""


def apply_times_out(node: Node, requests: list[wire.Record]) -> None:
    for request in requests:
        node.respond(request, errors.TimedOut.text.encode(), errors.TimedOut.code)


def apply_dies(node: Node, requests: list[wire.Record]) -> None:
    node.link.arriving.append(Disconnected("apply"))


def apply_hangs(node: Node, requests: list[wire.Record]) -> None:
    node.link.room = False
    for _ in range(2 * UNSENT_TICKS):
        node.link.arriving.append(Tick())
        node.gateway.turn()
    node.link.room = True


def apply_dies_within_a_response(node: Node, requests: list[wire.Record]) -> None:
    for request in requests:
        if not request.id & 1 << 31:  # the gateway's own calls get no parts
            node.respond(request, (100).to_bytes(4, "little") + b"half", 1, Kind.PART)
    apply_dies(node, requests)


def gateway_stops(node: Node, requests: list[wire.Record]) -> None:
    node.gateway.dispatcher.stop()
    node.gateway.turn()
    node.edge.drain(0)


@pytest.mark.parametrize("metadata", [{}, {"token": "t", "hasleader": "true"}], ids=["plain", "metadata"])
@pytest.mark.parametrize(
    "fault", [deadline_passes, apply_times_out, apply_dies, apply_hangs, apply_dies_within_a_response, gateway_stops]
)
def test_no_library_resends_a_write_that_has_reached_apply(
    node: Node, client: Client, fault: Callable[[Node, list[wire.Record]], None], metadata: dict[str, str]
) -> None:
    if fault is deadline_passes:
        metadata = {**metadata, "grpc_timeout": "500m"}
    streams = {name: client.call(request_of(name), PATHS[name], **metadata) for name in WRITES}

    def writes() -> list[wire.Record]:
        return [record for record in node.link.apply if record.kind == Kind.CALL and record.method != FIND_OWNER]

    client.until(lambda: len(writes()) == len(WRITES))
    client.h2.receive_data = without_goaway(client.h2.receive_data)  # type: ignore[method-assign]
    fault(node, writes())
    endings = {name: ending_of(client, stream) for name, stream in streams.items()}
    assert {name: resenders(name, ending) for name, ending in endings.items() if resenders(name, ending)} == {}
    for ending in endings.values():
        assert isinstance(errors.from_wire(ending.code, ending.text), errors.Ambiguous), ending


def frames_of(data: bytes) -> Iterator[tuple[int, bytes]]:
    """The type and all bytes of each HTTP/2 frame."""
    at = 0
    while at < len(data):
        end = at + 9 + int.from_bytes(data[at : at + 3], "big")
        yield data[at + 3], data[at:end]
        at = end


GOAWAY, NO_LAST_STREAM = 7, (1 << 31) - 1


def without_goaway(receive: Callable[[bytes], list[h2.events.Event]]) -> Callable[[bytes], list[h2.events.Event]]:
    """The package h2 accepts no frame after a GOAWAY, not even after one that refuses no stream."""
    notice = frame(GOAWAY, 0, 0, NO_LAST_STREAM.to_bytes(4, "big") + bytes(4))
    return lambda data: receive(data.replace(notice, b""))


@pytest.mark.integration
@pytest.mark.parametrize("name", ["Put", "DeleteRange", "Txn", "MemberAdd"])
def test_a_write_that_times_out_has_etcds_error(node: Node, client: Client, name: str) -> None:
    stream = client.call(b"", PATHS[name], grpc_timeout="200m")
    assert ending_of(client, stream) == Ending(Code.UNAVAILABLE, "etcdserver: request timed out")


def test_a_write_that_was_certainly_not_applied_may_be_resent(node: Node, client: Client) -> None:
    stream = client.call(b"", PATHS["LeaseGrant"])
    node.respond(client.at_apply(), errors.NoLeader.text.encode(), errors.NoLeader.code)
    assert ending_of(client, stream) == Ending(Code.UNAVAILABLE, errors.NoLeader.text)
    incomplete = client.open(PATHS["Put"], grpc_timeout="1m")
    assert ending_of(client, incomplete) == Ending(Code.DEADLINE_EXCEEDED, "context deadline exceeded")


def test_a_read_whose_response_breaks_off_is_resent(node: Node, client: Client) -> None:
    stream = client.call(b"", PATHS["Range"])
    apply_dies_within_a_response(node, [client.at_apply()])
    assert ending_of(client, stream).unprocessed


@pytest.mark.parametrize("timeout", ["0n", "0S"])
def test_a_write_whose_deadline_has_passed_does_not_reach_apply(node: Node, client: Client, timeout: str) -> None:
    stream = client.call(b"", PATHS["Put"], grpc_timeout=timeout)
    assert ending_of(client, stream).code == Code.DEADLINE_EXCEEDED
    assert node.link.apply == []


def test_a_deadline_is_never_reported_early(node: Node, client: Client) -> None:
    rng = random.Random(1)
    for _ in range(100):
        microseconds = rng.choice([1000, 2000, rng.randrange(1, 3000)])
        stream = client.call(b"", PATHS["Range"], grpc_timeout=f"{microseconds}u")
        sent = time.monotonic_ns()
        client.flush()
        assert ending_of(client, stream).code == Code.DEADLINE_EXCEEDED
        assert time.monotonic_ns() - sent >= 1000 * microseconds
        client.seen.clear()


def test_no_write_behind_the_last_stream_of_a_goaway_reaches_apply(node: Node) -> None:
    """The GOAWAY waits behind a response that the client does not read, and meanwhile the client sends a put."""
    with closing(Client(node, window=1 << 30)) as client, closing(Client(node)) as idle:
        client.h2.increment_flow_control_window(1 << 30)
        read = client.call(b"", PATHS["Range"])
        node.respond(client.at_apply(), bytes(4 << 20))
        node.edge.drain(60)
        # Both connections get their last GOAWAY in the same turn, and the idle one ends with it.
        eventually(lambda: receive_or_turn(idle) == b"", what="the last GOAWAY", tolerated=())
        write = client.call(b"", PATHS["Put"])
        client.flush()
        node.gateway.turn()
        received = bytearray()
        while (more := receive_or_turn(client)) != b"":
            received += more or b""
    last = [int.from_bytes(data[9:13], "big") for kind, data in frames_of(bytes(received)) if kind == GOAWAY]
    assert last == [NO_LAST_STREAM, read]
    assert write > read
    assert node.link.apply == []


def receive_or_turn(client: Client) -> bytes | None:
    """Raw bytes; b"" at the end of the connection; None if there are none yet."""
    try:
        return client.socket.recv(1 << 20)
    except BlockingIOError:
        client.work()
        return None


def test_a_goaway_for_a_flood_refuses_no_write_that_has_reached_apply(node: Node, client: Client) -> None:
    before = client.call(b"", PATHS["Put"])
    flood = client.h2.data_to_send() + frame(6, 0, 0, b"12345678") * 5
    client.call(b"", PATHS["Put"])
    client.send(flood + client.h2.data_to_send())
    assert client.goaway()[1] == b"too_many_pings"
    assert not ending_of(client, before).unprocessed
    assert [record.id & 0xFFFFFFFF for record in node.link.apply] == [before]


def test_a_loss_of_the_leader_ends_no_write_with_no_leader(node: Node, client: Client) -> None:
    """That error says that nothing was done."""
    stream = client.call(b"", PATHS["Put"], hasleader="true")
    put = client.at_apply()
    node.link.reports.raft = {"leader": 0, "leaderless": 1000}
    for _ in range(100):
        node.link.arriving.append(Tick())
        client.turn()
        while node.link.apply:
            status = node.link.apply.pop()
            assert status.method == Method.STATUS
            node.respond(status, pb.StatusResponse(leader=0).SerializeToString())
    assert not node.gateway.dispatcher.leader.known
    node.respond(put, b"")
    assert ending_of(client, stream) == Ending(Code.OK)


@pytest.mark.parametrize("code", [code for code in Code if code])
def test_kvorums_own_client_resends_no_write_that_may_be_applied(code: Code) -> None:
    for text in (errors.TimedOut.text, errors.Stopped.text, errors.DeadlineExceeded.text, CONNECTION_LOST.text, ""):
        harness = Harness(A, B)
        call = harness.call(Method.LEASE_GRANT)
        harness.connect()
        harness.answer(harness.sent()[0], errors.KvorumError(text, code))
        assert call.finished
        assert harness.core.load == 0
