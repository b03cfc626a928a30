"""--root-password-file in the apply process. tests/system/security/test_root_password.py has real members."""

from __future__ import annotations

from base64 import b64encode

import pytest
from google.protobuf.message import Message

from cluster.apply.auth.passwords import hashed
from cluster.apply.auth.root_password import CLOSED
from cluster.ipc.message_types import Committed, Rules, WatchAttach, WatchAttached, WatchLost
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.log.entry import Entry
from storage.proposal_format import pack_proposal
from tests.apply.harness import ELECTION, ApplydHarness, get, proposals

HASH, OTHER = hashed(b"secret", 4), hashed(b"other", 4)


def call(method: Method, request: Message | None = None, id: int = 1, slot: int = 0) -> bytes:
    return wire.encode(method, Kind.CALL, slot, id, b"" if request is None else request.SerializeToString())


ADD_ROOT = call(Method.USER_ADD, pb.AuthUserAddRequest(name="root", hashedPassword=b64encode(OTHER).decode()))
GRANT_ROOT = call(Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root"))
ENABLE = [ADD_ROOT, GRANT_ROOT, call(Method.AUTH_ENABLE)]
DISABLE = [call(Method.ACT_FOR, pb.ActFor(node=True)), call(Method.AUTH_DISABLE)]


class Member(ApplydHarness):
    def __init__(self) -> None:
        self.watch: list[object] = []
        super().__init__(root_password_hash=b64encode(HASH).decode(), secret=b"node")
        self.attach()

    def to_watch(self, message: object) -> None:
        self.watch.append(message)

    def commit_of_peer(self, records: list[bytes]) -> None:
        self.index += 1
        self.turn(Committed(self.session, [Entry(1, self.index, 0, pack_proposal(2, 1, self.index, *records))]))

    def ask(self, frame: bytes) -> tuple[int, bytes]:
        self.turn(ClientFrame(b"c", frame))
        return self.answers()[1]

    def is_closed(self) -> bool:
        status, text = self.ask(get(1, b"a", serializable=True))
        return status == errors.Code.UNAVAILABLE and CLOSED.encode() in text


def current() -> Member:
    member = Member()
    member.catch_up()
    return member


def test_no_call_is_served_before_auth_is_on() -> None:
    member = current()
    (entry,) = proposals(member)
    for method in set(wire.METHODS) - {Method.HELLO, Method.AUTHENTICATE}:
        assert CLOSED.encode() in member.ask(call(method))[1], method
    assert CLOSED.encode() in member.ask(call(Method.PUT, pb.PutRequest(key=b"a", value=b"fast path")))[1]
    member.turn(ClientFrame(b"c", call(Method.AUTHENTICATE, pb.AuthenticateRequest(name="root", password="secret"))))
    member.catch_up()
    assert CLOSED.encode() in member.answers()[1][1]
    assert proposals(member) == []

    member.commit(entry)
    assert (member.keyspace.auth.on, member.keyspace.auth.users["root"].password) == (True, HASH)
    assert member.ask(get(1, b"a", serializable=True))[1] == errors.UserEmpty.text.encode()


def test_the_nodes_own_probes_are_served_meanwhile() -> None:
    read = call(Method.RANGE, pb.RangeRequest(key=b"health", serializable=True), slot=1)
    assert current().ask(wire.encode(0, Kind.TOKEN, 0, 1, b"node") + read)[0] == 0


@pytest.mark.parametrize("no_password", [False, True])
def test_a_root_from_the_time_without_auth_gets_the_password_and_keeps_its_roles(no_password: bool) -> None:
    member = Member()
    passwordless = pb.AuthUserAddRequest(name="root", options=pb.UserAddOptions(no_password=True))
    role = call(Method.ROLE_ADD, pb.AuthRoleAddRequest(name="app"))
    grant = call(Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="app"))
    member.commit_of_peer([call(Method.USER_ADD, passwordless) if no_password else ADD_ROOT, role, grant])
    member.catch_up()
    member.commit_all()
    root = member.keyspace.auth.users["root"]
    assert (member.keyspace.auth.on, root.password, root.roles) == (True, HASH, ["app", "root"])
    assert not root.options.no_password


def test_the_entry_changes_nothing_if_another_member_was_first() -> None:
    member = current()
    (entry,) = proposals(member)
    member.commit_of_peer(ENABLE)
    before = member.keyspace.auth
    member.commit(entry)
    assert member.keyspace.auth == before


def test_a_lost_entry_is_proposed_again() -> None:
    member = current()
    assert proposals(member)
    member.tick(ELECTION)
    member.commit(proposals(member)[-1])
    assert member.keyspace.auth.on


def test_auth_disable_lasts_while_the_process_runs() -> None:
    member = current()
    member.commit_all()
    member.commit_of_peer(DISABLE)
    member.tick(2 * ELECTION)
    member.commit_all()
    assert member.ask(get(1, b"a", serializable=True))[0] == 0


def test_watches_begin_only_with_rules() -> None:
    member = current()
    member.turn(WatchAttach(1, 0))
    assert member.watch == []
    member.commit_all()
    attached, rules = member.watch[:2]
    assert (isinstance(attached, WatchAttached) and attached.guarded, type(rules)) == (True, Rules)


def test_a_member_that_catches_up_with_an_auth_disable_closes_again() -> None:
    member = Member()
    member.commit_of_peer(ENABLE)
    member.tick(4 * ELECTION)  # it serves without a read index after this time
    member.turn(WatchAttach(1, 0))
    assert (member.is_closed(), type(member.watch[0])) == (False, WatchAttached)

    member.watch.clear()
    member.commit_of_peer(DISABLE)
    member.turn(WatchAttach(1, 0))
    assert (member.is_closed(), [type(message) for message in member.watch]) == (True, [WatchLost])
    member.catch_up()
    member.commit_all()
    assert (member.keyspace.auth.on, member.keyspace.auth.users["root"].password) == (True, HASH)
