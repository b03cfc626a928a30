"""What the apply process notes for the audit log. The lines have their tests in tests/test_audit.py."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from cluster.ipc.message_types import AuditLines
from cluster.ipc.origins import JSON_CALL, Origin
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import METHODS, Kind, Method
from storage.mvcc import range_tombstones
from tests.apply.harness import proposals
from tests.support.logins import Member, get

DENIED = errors.PermissionDenied.text


class Notes:
    def __init__(self) -> None:
        self.taken: list[tuple[Origin, str, Method, str]] = []
        self.requests: list[bytes] = []
        self.lines = ""

    def add(self, origin: Origin, user: str, method: int, request: bytes, error: str) -> None:
        assert isinstance(METHODS[Method(method)].request.FromString(request), Message)
        self.taken.append((origin, user, Method(method), error))
        self.requests.append(request)

    def write(self, lines: str) -> None:
        self.lines += lines

    def take(self) -> list[tuple[Origin, str, Method, str]]:
        taken, self.taken = self.taken, []
        return taken


def audited() -> tuple[Member, Notes]:
    notes = Notes()
    local = (b"gateway", b"node")
    return Member(audit=notes, address=lambda identity: "" if identity in local else "10.0.0.1"), notes


def test_each_answered_call_is_noted_once_wherever_it_was_refused() -> None:
    member, notes = audited()
    member.login("ada")
    for request in (pb.PutRequest(key=b"a"), pb.PutRequest(key=b"x"), get(b"a"), get(b"x"), pb.AuthUserListRequest()):
        member.ask(request)
    member.ask(pb.PutRequest(key=b"a"), slot=0)
    here = Origin("10.0.0.1", "native")
    assert notes.take() == [
        (here, "", Method.AUTHENTICATE, ""),
        (here, "ada", Method.PUT, ""),
        (here, "ada", Method.PUT, DENIED),
        (here, "ada", Method.RANGE, ""),
        (here, "ada", Method.RANGE, DENIED),
        (here, "ada", Method.USER_LIST, DENIED),
        (here, "", Method.PUT, errors.UserEmpty.text),
    ]


def test_the_gateways_clients_have_their_own_addresses_and_its_own_calls_are_not_noted() -> None:
    member, notes = audited()
    member.send(wire.encode(0, Kind.CLIENT, 0, 5 << 32, b"10.0.0.5"), client=b"gateway")
    member.login("ada", client=b"gateway")
    assert notes.take() == []
    for id in (5 << 32 | 1, 5 << 32 | JSON_CALL | 2, JSON_CALL | 3):
        member.send(
            wire.encode(Method.PUT, Kind.CALL, 1, id, pb.PutRequest(key=b"a").SerializeToString()), client=b"gateway"
        )
        member.finish()
    put = "ada", Method.PUT, ""
    assert notes.take() == [(Origin("10.0.0.5", "grpc"), *put), (Origin("10.0.0.5", "json"), *put)]
    member.ask(pb.StatusRequest(), slot=0, client=b"node")
    assert notes.take() == []


def test_a_stream_of_a_range_is_noted_when_it_ends() -> None:
    member, notes = audited()
    member.login("ada")
    notes.take()
    for id, key in ((100, b"a"), (101, b"x")):
        request = get(key, serializable=True).SerializeToString()
        member.send(wire.encode(Method.RANGE_STREAM, Kind.STREAM_OPEN, 1, id, request))
        member.finish()
    assert [note[1:] for note in notes.take()] == [
        ("ada", Method.RANGE_STREAM, ""),
        ("ada", Method.RANGE_STREAM, DENIED),
    ]


def test_lines_of_the_watch_process_are_passed_on() -> None:
    member, notes = audited()
    member.turn(AuditLines(1, b"a line\n"))
    assert notes.lines == "a line\n"


def test_write_is_noted_although_its_long_response_is_cancelled(monkeypatch) -> None:
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 0)
    member, notes = audited()
    member.login("root")
    notes.take()
    deletion = pb.DeleteRangeRequest(key=b"a", range_end=b"z", prev_kv=True)
    member.send(wire.encode(Method.DELETE_RANGE, Kind.CALL, 1, 99, deletion.SerializeToString()))
    member.incoming.append(ClientFrame(b"c", wire.encode(Method.DELETE_RANGE, Kind.STREAM_CLOSE, 0, 99, b"")))
    member.commit(*proposals(member))
    assert 99 not in member.answers(b"c")
    assert [(user, method) for _, user, method, _ in notes.take()] == [("root", Method.DELETE_RANGE)]


@pytest.mark.parametrize("is_plain", [True, False])
def test_each_put_of_a_frame_is_noted_with_its_own_request_and_origin(monkeypatch, is_plain) -> None:
    member, notes = audited()
    for connection in (5, 6):
        member.send(wire.encode(0, Kind.CLIENT, 0, connection << 32, b"10.0.0.%d" % connection), client=b"gateway")
    member.login("ada", client=b"gateway")
    if is_plain:
        monkeypatch.setattr(member.apply._reception, "_accept_records", None)  # they must not be checked one by one
    else:
        monkeypatch.setattr(member.apply._reception, "_accept_plain_puts", lambda client: False)
    calls = [(5, b"a", ""), (6, b"x", DENIED), (6, b"a", "")]
    puts = [pb.PutRequest(key=key, value=bytes(100 * at)).SerializeToString() for at, (_, key, _) in enumerate(calls)]
    records = [wire.encode(Method.PUT, Kind.CALL, 1, calls[at][0] << 32 | at + 1, put) for at, put in enumerate(puts)]
    member.send(*records, client=b"gateway")
    member.finish()
    assert notes.take() == [(Origin(f"10.0.0.{host}", "grpc"), "ada", Method.PUT, error) for host, _, error in calls]
    assert notes.requests == puts
