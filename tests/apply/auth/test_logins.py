"""Who may do what at a member: tokens, slots, reads, and the calls that don't go through the log."""

from __future__ import annotations

import bcrypt
import pytest
from google.protobuf.message import Message

from cluster.apply.auth import logins
from cluster.apply.writes.reception import DEFER_SECONDS
from cluster.ipc.token_limits import HIGHEST_SLOT, SLOTS_MAX
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import METHODS, Kind, Method
from storage.state import auth
from tests.apply.auth.slow_worker import Slow
from tests.apply.harness import proposals
from tests.support.logins import ADA, EMPTY, HASH, INVALID, OPEN, SECRET, TTL, Member, get, put_in


@pytest.fixture
def member() -> Member:
    return Member()


DENIED = (Code.PERMISSION_DENIED, errors.PermissionDenied.text)


def test_a_login_of_nobody_takes_as_long_as_one_with_a_wrong_password(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the time would tell who is a user. The hashes are older than the setting."""
    member, costs, check = Member(bcrypt_cost=5), [], bcrypt.hashpw
    monkeypatch.setattr(bcrypt, "hashpw", lambda word, hash: costs.append(hash[:7]) or check(word, hash))
    for name in ("ada", "nobody", "another"):
        assert member.ask(pb.AuthenticateRequest(name=name, password="wrong"), 0)[1] == errors.AuthFailed.text
    assert costs == [HASH[:7]] * 3


@pytest.mark.parametrize("method", [one for one in METHODS if one not in (Method.WATCH, Method.RANGE_STREAM)])
def test_without_a_token_nothing_is_answered(member: Member, method: Method) -> None:
    """etcd answered the member list, alarms and more to anybody, once."""
    status, text = member.ask(METHODS[method].request(), 0, method=method)
    if method not in OPEN:
        assert (status, text) == EMPTY
    else:
        assert text != errors.UserEmpty.text


def test_hello_tells_strangers_no_other_endpoint(member: Member) -> None:
    for id in (1, 2):
        published = pb.MemberPublish(member=pb.Member(ID=id), endpoint=pb.Endpoint(member_id=id))
        member.apply.raft.propose(Method.MEMBER_PUBLISH, published)
    member.commit(*proposals(member))
    member.login("ada")
    for slot, told in (0, [1]), (7, [1]), (1, [1, 2]):
        status, answer = member.ask(pb.HelloRequest(protocol=wire.PROTOCOL), slot)
        assert (status, [one.member_id for one in answer.members]) == (0, told)


@pytest.mark.parametrize(("request_", "allowed"), ADA.values(), ids=ADA)
def test_what_a_user_may_ask(member: Member, request_: Message, allowed: bool) -> None:
    member.login("ada")
    answer = member.ask(request_)
    if allowed:
        assert answer[0] == 0, answer
    else:
        assert answer == DENIED


def test_root_may_do_everything(member: Member) -> None:
    member.login("root")
    for request in (get(b"\0", b"\0"), pb.LeaseLeasesRequest(), pb.AuthUserListRequest(), pb.PutRequest(key=b"x")):
        assert member.ask(request)[0] == 0


def test_a_login_fails_with_the_same_words_whatever_is_wrong(member: Member) -> None:
    failed = (Code.INVALID_ARGUMENT, errors.AuthFailed.text)
    assert member.ask(pb.AuthenticateRequest(name="ada", password="wrong"), 0) == failed
    assert member.ask(pb.AuthenticateRequest(name="ada"), 0) == failed
    assert member.ask(pb.AuthenticateRequest(name="eve", password="secret"), 0) == failed


def test_the_password_of_a_login_is_not_in_the_log(member: Member) -> None:
    """etcd before 3.5 wrote it there (etcd-io/etcd#11943)."""
    request = pb.AuthenticateRequest(name="ada", password="secret").SerializeToString()
    member.send(wire.encode(Method.AUTHENTICATE, Kind.CALL, 0, 1, request))
    member.catch_up()
    member.turn()
    (login,) = proposals(member)
    assert b"ada" in login.data
    assert b"secret" not in login.data


def test_a_user_without_a_password_cannot_log_in(member: Member) -> None:
    member.login("root")
    options = pb.UserAddOptions(no_password=True)
    assert member.ask(pb.AuthUserAddRequest(name="bob", options=options))[0] == 0
    for password in ("", "secret"):
        refused = member.ask(pb.AuthenticateRequest(name="bob", password=password), 0)
        assert refused == (errors.NoPasswordUser.code, errors.NoPasswordUser.text)


def test_a_slot_is_of_one_connection_and_can_be_freed(member: Member) -> None:
    token = member.login("ada", slot=5)
    assert member.ask(get(b"a"), 5)[0] == 0
    assert member.ask(get(b"a"), 4) == INVALID
    assert member.ask(get(b"a"), 5, b"another") == INVALID
    member.send(put_in(5, b""))
    assert member.ask(get(b"a"), 5) == INVALID
    member.send(put_in(5, token[:-1]))
    assert member.ask(get(b"a"), 5) == INVALID


def test_a_slot_that_no_call_can_name_takes_no_memory(member: Member) -> None:
    token = member.login("ada")
    member.send(put_in(HIGHEST_SLOT, token), *(put_in(HIGHEST_SLOT + more, token) for more in range(1, 100)))
    assert member.apply._auth.logins._slots[b"c"].keys() == {1, HIGHEST_SLOT}


def test_a_frame_may_have_calls_of_several_users(member: Member) -> None:
    member.login("ada", 1)
    member.login("root", 2)
    puts = [(1, b"a"), (2, b"x"), (1, b"x"), (0, b"a"), (2, b"x")]
    member.send(
        *(
            wire.encode(Method.PUT, Kind.CALL, slot, 100 + id, pb.PutRequest(key=key).SerializeToString())
            for id, (slot, key) in enumerate(puts)
        )
    )
    member.finish()
    assert [status for _, (status, _) in sorted(member.answers().items())] == [0, 0, DENIED[0], EMPTY[0], 0]


def test_a_token_ends_when_it_is_not_used(member: Member) -> None:
    member.login("ada")
    for _ in range(3):
        member.now += TTL
        member.tick(1)
        assert member.ask(get(b"a"))[0] == 0
    member.now += TTL + 1
    member.tick(1)
    assert member.ask(get(b"a")) == INVALID


@pytest.mark.parametrize(
    "change",
    [
        pb.AuthUserDeleteRequest(name="ada"),
        pb.AuthUserChangePasswordRequest(name="ada", password="new"),
    ],
    ids=["deleted", "another password"],
)
def test_a_token_ends_with_its_user_and_the_password(member: Member, change: Message) -> None:
    member.login("ada", 1)
    member.login("root", 2)
    assert member.ask(change, 2)[0] == 0
    assert member.ask(get(b"a"), 1) == INVALID
    assert member.ask(get(b"a"), 2)[0] == 0


def test_a_token_ends_with_auth(member: Member) -> None:
    member.login("root")
    assert member.ask(pb.AuthDisableRequest())[0] == 0
    member.tick(1)
    assert member.ask(pb.AuthEnableRequest())[0] == 0
    assert member.ask(get(b"a")) == INVALID


def test_a_password_from_before_auth_needs_a_user(member: Member) -> None:
    """It is hashed when auth is enabled, and would travel in the log behind the writes of another user."""
    member.login("root")
    assert member.ask(pb.AuthDisableRequest())[0] == 0
    worker = member.apply._auth.passwords._worker = Slow()
    add = pb.AuthUserAddRequest(name="eve", password="secret").SerializeToString()
    member.send(wire.encode(Method.USER_ADD, Kind.CALL, 0, 1, add), client=b"early")
    assert member.ask(pb.AuthEnableRequest())[0] == 0
    worker.free = True
    put = wire.encode(Method.PUT, Kind.CALL, 9, 2, pb.PutRequest(key=b"a").SerializeToString())
    member.send(put_in(9, SECRET), put)
    member.finish()
    assert member.answers(b"early")[1][0] == EMPTY[0]


def test_a_read_under_way_is_judged_when_it_is_done(member: Member) -> None:
    """A revocation that was answered before holds for it."""
    member.login("ada", 1)
    member.login("root", 2)
    read = wire.encode(Method.RANGE, Kind.CALL, 1, 99, get(b"a").SerializeToString())
    revoke = pb.AuthRoleRevokePermissionRequest(role="ada", key=b"a")
    member.send(read, wire.encode(Method.ROLE_REVOKE_PERMISSION, Kind.CALL, 2, 98, revoke.SerializeToString()))
    member.commit(*proposals(member))
    member.catch_up()
    assert {id: status for id, (status, _) in member.answers().items()} == {98: 0, 99: DENIED[0]}


def test_the_nodes_own_processes_may_do_everything(member: Member) -> None:
    member.send(put_in(9, SECRET))
    assert member.ask(get(b"x"), 9)[0] == 0
    assert member.ask(pb.PutRequest(key=b"x"), 9)[0] == 0
    member.send(put_in(9, b""))
    assert member.ask(get(b"x"), 9) == INVALID


def certificate(name: str, secret: bytes = SECRET) -> bytes:
    """What this node's gateway says of a client with a certificate."""
    return put_in(1, secret + b"\0" + name.encode())


@pytest.mark.parametrize(("request_", "allowed"), ADA.values(), ids=ADA)
def test_a_certificate_has_the_rights_of_its_user(member: Member, request_: Message, allowed: bool) -> None:
    member.send(certificate("ada"))
    answer = member.ask(request_)
    if allowed:
        assert answer[0] == 0, answer
    else:
        assert answer == DENIED


@pytest.mark.parametrize("secret", [b"", b"of the cluster", SECRET[:-1], SECRET + b"x"])
def test_only_this_nodes_processes_can_name_a_user(member: Member, secret: bytes) -> None:
    """Not a client, nor a process of another member."""
    member.send(certificate("root", secret))
    assert member.ask(get(b"a")) == INVALID
    assert member.apply._auth.logins.user_of(secret + b"\0root") == ""


def test_without_a_secret_nobody_can_name_a_user() -> None:
    keyspace = Member().keyspace
    without_secret = logins.Logins(
        keyspace, lambda: 0.0, TTL, b"", lambda client: False, lambda client: False, None, lambda client: ""
    )
    assert without_secret.user_of(b"\0root") == ""


def test_a_certificate_does_not_end(member: Member) -> None:
    """Other than a token, which has a time and belongs to a password."""
    member.send(certificate("ada"), put_in(2, SECRET))
    member.now += 100 * TTL
    member.tick(logins.PURGE_TICKS)
    member.catch_up()
    assert member.ask(get(b"a"))[0] == 0
    assert member.ask(pb.AuthUserChangePasswordRequest(name="ada", password="new"), 2)[0] == 0
    assert member.ask(get(b"a"))[0] == 0
    revoke = pb.AuthRoleRevokePermissionRequest(role="ada", key=b"a")
    assert member.ask(revoke, 2)[0] == 0
    assert member.ask(get(b"a")) == DENIED
    assert member.ask(pb.PutRequest(key=b"a")) == DENIED


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("eve", errors.UserNotFound),
        ("", errors.UserEmpty),
        ("root\0", errors.UserNotFound),
        (auth.NODE, errors.UserNotFound),
    ],
)
def test_a_certificate_of_somebody_who_is_no_user(member: Member, name: str, error: type[errors.KvorumError]) -> None:
    """As etcd: what needs no permission is answered, and calls for root are refused with another text."""
    member.send(certificate(name))
    for request in (get(b"a"), get(b"a", serializable=True), pb.PutRequest(key=b"a"), pb.LeaseLeasesRequest()):
        assert member.ask(request) == DENIED
    for request in (pb.MemberListRequest(), pb.AlarmRequest(), pb.StatusRequest(), pb.LeaseGrantRequest(TTL=60)):
        assert member.ask(request)[0] == 0
    assert member.ask(pb.AuthUserListRequest()) == (error.code, error.text)
    watcher = member.apply._auth.logins.user_of(SECRET + b"\0" + name.encode())
    assert watcher == (auth.NOBODY if name in ("", auth.NODE) else name), "he is neither invalid nor the node"


def test_a_token_that_is_not_known_here_yet_is_waited_for(member: Member) -> None:
    later = auth.new_token(member.keyspace.auth, "new", member.keyspace.applied[0] + 1)
    read = wire.encode(Method.RANGE, Kind.CALL, 1, 77, get(b"a", serializable=True).SerializeToString())
    member.send(put_in(1, later.encode()), read, client=b"late")
    member.send(read.replace(b"\x4d", b"\x4e", 1), client=b"late")
    assert member.answers(b"late") == {}
    member.apply.raft.propose(Method.LOGIN, pb.Login(name="ada", password=HASH, prefix="new"))
    member.commit(*proposals(member))
    member.turn()
    assert {id: status for id, (status, _) in member.answers(b"late").items()} == {77: 0, 78: 0}


def test_a_token_that_never_comes_is_invalid_in_the_end(member: Member) -> None:
    read = wire.encode(Method.RANGE, Kind.CALL, 1, 77, get(b"a", serializable=True).SerializeToString())
    member.send(put_in(1, auth.new_token(member.keyspace.auth, "x", 99999).encode()), read, client=b"late")
    member.turn()
    assert member.answers(b"late") == {}
    member.now += DEFER_SECONDS
    member.turn()
    assert member.answers(b"late")[77][0] == Code.UNAUTHENTICATED


def log_in_elsewhere(member, prefix):
    member.apply.raft.propose(Method.LOGIN, pb.Login(name="ada", password=HASH, prefix=prefix))
    member.commit(*proposals(member))


def refused_token(member, slot, prefix="new"):
    """Put the token of the next entry into a slot, and let the wait for that entry end."""
    token = auth.new_token(member.keyspace.auth, prefix, member.keyspace.applied[0] + 1)
    member.send(put_in(slot, token.encode()))
    member.now += DEFER_SECONDS
    member.turn()
    assert member.ask(get(b"a"), slot) == INVALID


@pytest.mark.parametrize("request_", [get(b"a"), pb.PutRequest(key=b"a")], ids=["read", "write"])
def test_a_token_that_was_refused_works_once_its_entry_is_applied(member, request_):
    refused_token(member, 1)
    log_in_elsewhere(member, "new")
    assert member.ask(request_)[0] == 0


def test_a_token_from_before_the_clusters_secret_works_once_its_entry_is_applied(member):
    """Directly after `auth enable`, a member cannot tell such a token from a forged one, so it does not wait."""
    member.keyspace.auth = member.keyspace.auth._replace(secret=b"")
    token = auth.new_token(member.keyspace.auth, "new", member.keyspace.applied[0] + 1)
    member.send(put_in(1, token.encode()))
    assert member.ask(get(b"a")) == INVALID
    log_in_elsewhere(member, "new")
    assert member.ask(get(b"a"))[0] == 0


@pytest.mark.parametrize("replacement", [b"", b"other"])
def test_a_refused_token_that_was_replaced_does_not_return(member, replacement):
    refused_token(member, 1)
    member.send(put_in(1, replacement))
    log_in_elsewhere(member, "new")
    assert member.ask(get(b"a")) == INVALID


@pytest.mark.parametrize(("is_local", "limit"), [(False, logins.UNRESOLVED_MAX), (True, SLOTS_MAX)])
def test_a_connection_keeps_a_limited_number_of_invalid_tokens(member, is_local, limit):
    gone = set()
    table = logins.Logins(member.keyspace, lambda: 0.0, TTL, b"", gone.__contains__, lambda _: is_local, None, str)
    for slot in range(1, 2 * limit):
        table.bind(b"c", slot, b"forged")
    assert list(table._unresolved[b"c"]) == list(range(limit, 2 * limit))
    gone.add(b"c")
    for _ in range(logins.PURGE_TICKS):
        table.tick()
    assert not table._unresolved


@pytest.mark.parametrize("forged", [b"x.99999", b"." * 33 + b"99999", b"\xff" * 40 + b".99999", b"x.\xb2"])
def test_nobody_waits_for_a_forged_token(member: Member, forged: bytes) -> None:
    """All clients of a gateway share one connection, so one of them could hold up all others with it."""
    member.login("ada", 2)
    read = get(b"a", serializable=True).SerializeToString()
    member.send(put_in(1, forged), *(wire.encode(Method.RANGE, Kind.CALL, slot, slot, read) for slot in (1, 2)))
    assert {id: status for id, (status, _) in member.answers().items()} == {1: INVALID[0], 2: 0}


def test_without_auth_tokens_and_slots_do_not_matter() -> None:
    member = Member()
    member.login("root")
    assert member.ask(pb.AuthDisableRequest())[0] == 0
    member.send(put_in(1, b"anything"))
    for slot in (0, 1, 2):
        assert member.ask(get(b"x"), slot)[0] == 0
        assert member.ask(pb.PutRequest(key=b"x"), slot)[0] == 0
    assert member.ask(pb.AuthenticateRequest(name="ada", password="secret"), 0)[1] == errors.AuthNotEnabled.text


def test_calls_without_a_token_are_for_the_user_of_the_connections_key() -> None:
    """A token wins over the key. A key may name somebody who is not a user."""
    users = {b"hers": "ada", b"other": "eve"}
    member = Member(key_user=lambda identity: users.get(identity, ""))
    assert member.ask(get(b"a"), 0, b"hers")[0] == 0
    assert member.ask(pb.PutRequest(key=b"a"), 0, b"hers")[0] == 0
    assert member.ask(pb.PutRequest(key=b"x"), 0, b"hers") == DENIED
    assert member.ask(get(b"x"), 0, b"hers") == DENIED
    assert member.ask(get(b"a"), 0, b"other") == DENIED
    assert member.ask(get(b"a"), 0, b"without") == EMPTY
    member.login("root", 1, b"hers")
    assert member.ask(get(b"x"), 1, b"hers")[0] == 0
    del users[b"hers"]  # the key was removed
    assert member.ask(get(b"a"), 0, b"hers") == EMPTY


def test_range_stream_ends_when_its_user_loses_the_permission(member: Member) -> None:
    member.login("ada")
    member.login("root", 2)
    opened = wire.encode(Method.RANGE_STREAM, Kind.STREAM_OPEN, 1, 99, get(b"r").SerializeToString())
    member.send(opened, wire.encode(Method.RANGE_STREAM, Kind.STREAM_PAUSE, 1, 99, b""))
    assert member.ask(pb.AuthRoleRevokePermissionRequest(role="ada", key=b"r"), 2)[0] == 0
    member.send(wire.encode(Method.RANGE_STREAM, Kind.STREAM_RESUME, 1, 99, b""))
    records = [(one.kind, one.status, one.payload.decode()) for one in member.inbox[b"c"] if one.id == 99]
    assert records == [(Kind.STREAM_CLOSE, *DENIED)]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_range_stream_outlives_its_token_but_not_its_user(member: Member, is_replaced: bool) -> None:
    member.login("ada")
    member.send(put_in(2, SECRET))
    opened = wire.encode(Method.RANGE_STREAM, Kind.STREAM_OPEN, 1, 99, get(b"r").SerializeToString())
    member.send(opened, wire.encode(Method.RANGE_STREAM, Kind.STREAM_PAUSE, 1, 99, b""))
    member.finish()
    changes: list[Message] = [pb.AuthUserChangePasswordRequest(name="ada", password="new")]
    if is_replaced:
        changes = [
            pb.AuthUserDeleteRequest(name="ada"),
            pb.AuthUserAddRequest(name="ada", password="secret"),
            pb.AuthUserGrantRoleRequest(user="ada", role="ada"),
        ]
    for change in changes:
        assert member.ask(change, 2)[0] == 0
    assert member.ask(get(b"r")) == INVALID
    member.send(wire.encode(Method.RANGE_STREAM, Kind.STREAM_RESUME, 1, 99, b""))
    records = [(record.kind, record.status) for record in member.inbox[b"c"] if record.id == 99]
    if is_replaced:
        assert records == [(Kind.STREAM_CLOSE, Code.PERMISSION_DENIED)]
    else:
        assert records == [(Kind.STREAM_MESSAGE, 0), (Kind.STREAM_CLOSE, 0)]
