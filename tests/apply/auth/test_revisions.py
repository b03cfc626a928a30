"""Which requests survive a concurrent change of users or roles."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import bcrypt
import pytest
from google.protobuf.message import Message

from cluster.apply.auth.jwt_tokens import JwtTokens
from cluster.config.tokens import Jwt
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import METHODS, Kind
from tests.apply.harness import proposals
from tests.support.logins import SECRET, Member, get, put_in

ROOT, ADA = 1, 2
OLD = errors.AuthOldRevision.text
DENIED = errors.PermissionDenied.text
OTHER_CHANGE = pb.AuthRoleAddRequest(name="other")
EMPTY_LEASE = 10


def set_password(name: str, password: bytes) -> Message:
    hashed = base64.b64encode(bcrypt.hashpw(password, bcrypt.gensalt(4))).decode()
    return pb.AuthUserChangePasswordRequest(name=name, hashedPassword=hashed)


def call(id: int, slot: int, request: Message) -> bytes:
    method = next(number for number, shape in METHODS.items() if shape.request is type(request))
    return wire.encode(method, Kind.CALL, slot, id, request.SerializeToString())


def logged_in(**options: Any) -> Member:
    member = Member(bcrypt_cost=4, **options)
    member.login("root", ROOT)
    member.login("ada", ADA)
    assert member.ask(pb.LeaseGrantRequest(ID=EMPTY_LEASE, TTL=60), ROOT)[0] == 0
    return member


def error_behind(member: Member, change: Message, slot: int, request: Message) -> str:
    """The error of a request that arrives together with root's change, and is applied after it. "" for success."""
    member.send(call(101, ROOT, change))
    member.send(call(102, slot, request))
    for _ in range(3):
        member.finish()
    answers = member.answers()
    assert answers[101][0] == 0
    status, payload = answers[102]
    return payload.decode() if status else ""


@pytest.fixture
def jwt(tmp_path: Path) -> JwtTokens:
    key = tmp_path / "key"
    key.write_bytes(b"k" * 64)
    return JwtTokens(Jwt(method="HS256", private=str(key), public="", ttl_seconds=300))


CALLS = [
    (ROOT, pb.AuthRoleAddRequest(name="new"), ""),
    (ROOT, pb.AuthRoleDeleteRequest(role="ada"), ""),
    (ROOT, pb.AuthUserAddRequest(name="bob", password="secret"), ""),
    (ROOT, pb.AuthUserChangePasswordRequest(name="ada", password="new"), ""),
    (ROOT, pb.AuthUserDeleteRequest(name="ada"), ""),
    (ROOT, pb.AuthDisableRequest(), ""),
    (ROOT, pb.CompactionRequest(revision=2), ""),
    (ROOT, pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=1, alarm=pb.NOSPACE), ""),
    (ROOT, pb.LeaseRevokeRequest(ID=7), ""),
    (ADA, pb.LeaseGrantRequest(TTL=60), ""),
    (ADA, pb.LeaseRevokeRequest(ID=EMPTY_LEASE), ""),
    (ADA, pb.LeaseRevokeRequest(ID=7), OLD),
    (ADA, pb.PutRequest(key=b"a"), OLD),
    (ROOT, pb.DeleteRangeRequest(key=b"a"), OLD),
    (ROOT, pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a"))]), OLD),
]


@pytest.mark.parametrize(("slot", "request_", "error"), CALLS)
def test_only_writes_of_keys_fail_behind_another_change(slot: int, request_: Message, error: str) -> None:
    assert error_behind(logged_in(), OTHER_CHANGE, slot, request_) == error


@pytest.mark.parametrize(("slot", "request_", "error"), [*CALLS, (ROOT, get(b"a"), OLD)])
def test_an_old_jwt_fails_only_for_keys(jwt: JwtTokens, slot: int, request_: Message, error: str) -> None:
    member = logged_in(jwt=jwt)
    assert member.ask(OTHER_CHANGE, ROOT)[0] == 0
    status, answer = member.ask(request_, slot)
    assert (answer if status else "") == error


@pytest.mark.parametrize(
    ("change", "error"),
    [(pb.AuthUserRevokeRoleRequest(name="ada", role="root"), DENIED), (pb.AuthUserDeleteRequest(name="ada"), OLD)],
)
def test_a_write_in_flight_needs_the_permission_when_it_is_applied(change: Message, error: str) -> None:
    member = logged_in()
    assert member.ask(pb.AuthUserGrantRoleRequest(user="ada", role="root"), ROOT)[0] == 0
    assert error_behind(member, change, ADA, pb.AuthRoleAddRequest(name="new")) == error


@pytest.mark.parametrize(
    "request_",
    [
        pb.AuthRoleAddRequest(name="new"),
        set_password("root", b"stolen"),
        pb.AuthDisableRequest(),
        pb.LeaseRevokeRequest(ID=7),
    ],
)
def test_a_new_password_ends_the_writes_that_a_lagging_member_accepts(request_: Message) -> None:
    member = logged_in()
    assert error_behind(member, set_password("root", b"new"), ROOT, request_) == OLD


def test_a_write_in_flight_does_not_get_the_rights_of_a_new_user_of_its_name() -> None:
    member = logged_in()
    assert member.ask(pb.AuthUserGrantRoleRequest(user="ada", role="root"), ROOT)[0] == 0
    member.send(call(101, ROOT, pb.AuthUserDeleteRequest(name="ada")))
    changes = list(proposals(member))
    for request in (pb.AuthUserAddRequest(name="ada"), pb.AuthUserGrantRoleRequest(user="ada", role="root")):
        member.send(put_in(3, SECRET), call(102, 3, request))
        changes += proposals(member)
    member.send(call(103, ADA, pb.AuthRoleAddRequest(name="new")))
    member.commit(*changes, *proposals(member))
    member.finish()
    assert list(member.keyspace.auth.users["ada"].roles) == ["root"]
    assert member.answers()[103][1].decode() == OLD


def test_a_write_is_repeated_only_once_however_many_changes_overtake_it() -> None:
    member = logged_in()
    member.send(*[call(100 + number, ROOT, pb.AuthRoleAddRequest(name=f"r{number}")) for number in range(50)])
    member.finish()
    member.finish()
    answers = member.answers()
    assert [answers[100 + number][0] for number in range(50)] == [0] * 50


@pytest.mark.parametrize(("by_certificate", "error"), [(False, OLD), (True, "")])
def test_a_new_password_ends_the_writes_that_still_wait_for_bcrypt(by_certificate: bool, error: str) -> None:
    member = logged_in()
    if by_certificate:
        member.send(put_in(ROOT, SECRET + b"\0root"))
    member.send(call(101, ROOT, set_password("root", b"new")))
    change = proposals(member)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(member.apply._auth.passwords, "turn", lambda: None)
        member.send(call(102, ROOT, pb.AuthUserChangePasswordRequest(name="root", password="late")))
        member.commit(*change)
    member.finish()
    status, payload = member.answers()[102]
    assert (payload.decode() if status else "") == error


@pytest.mark.parametrize(
    "changes",
    [
        [set_password("ada", b"new")],
        [pb.AuthUserDeleteRequest(name="ada")],
        [pb.AuthUserDeleteRequest(name="ada"), pb.AuthUserAddRequest(name="ada", password="secret")],
        [pb.AuthDisableRequest(), pb.AuthEnableRequest()],
    ],
)
def test_a_jwt_ends_with_its_password(jwt: JwtTokens, changes: list[Message]) -> None:
    member = logged_in(jwt=jwt)
    for change in changes:
        assert member.ask(change, ROOT)[0] == 0
    assert member.ask(pb.LeaseGrantRequest(TTL=60), ADA)[1] == OLD


def test_a_jwt_from_before_the_store_was_opened_is_too_old(jwt: JwtTokens) -> None:
    """The member cannot know whether the password has changed since."""
    member = Member(jwt=jwt)
    member.send(put_in(ROOT, jwt.sign("root", member.keyspace.auth.revision - 1)))
    assert member.ask(OTHER_CHANGE, ROOT)[1] == OLD


def test_an_old_jwt_does_not_read_keys_behind_another_call_of_its_frame(jwt: JwtTokens) -> None:
    member = logged_in(jwt=jwt)
    assert member.ask(OTHER_CHANGE, ROOT)[0] == 0
    member.send(call(101, ROOT, pb.AuthUserListRequest()), call(102, ROOT, get(b"a")))
    member.finish()
    answers = member.answers()
    assert (answers[101][0], answers[102][1].decode()) == (0, OLD)


@pytest.mark.parametrize("is_proposed", [False, True])
@pytest.mark.parametrize(("password", "error"), [(b"secret", ""), (b"new", errors.AuthFailed.text)])
def test_a_login_in_flight_is_checked_against_the_new_hash(password: bytes, error: str, is_proposed: bool) -> None:
    member = logged_in()
    member.send(call(101, ROOT, set_password("ada", password)))
    entries = list(proposals(member))
    with pytest.MonkeyPatch.context() as patch:
        if not is_proposed:
            patch.setattr(member.apply._auth.passwords, "turn", lambda: None)
        member.send(call(102, 0, pb.AuthenticateRequest(name="ada", password="secret")))
        member.catch_up()
        member.turn()
        entries += proposals(member)
        assert len(entries) == 1 + is_proposed
        member.commit(*entries)
    for _ in range(3):
        member.finish()
    status, payload = member.answers()[102]
    assert (payload.decode() if status else "") == error
