"""A lock or election call belongs to the user who began it. A gateway talks to a real apply process here, and the test
plays the watch process, whose part is in tests/watch/test_guard.py."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from google.protobuf.message import Message

from cluster.apply.auth.jwt_tokens import JwtTokens
from cluster.apply.auth.logins import PURGE_TICKS
from cluster.config.tokens import Jwt
from cluster.gateway.gateway_link import ResponseFrame, WatchFrame
from cluster.ipc import owners
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from native import edge
from storage.state import auth
from tests.gateway.harness import CALL, Said, World, local
from tests.support.logins import INVALID, SECRET, TTL, Member, get, put_in

QUEUE = pb.Permission(permType=pb.Permission.READWRITE, key=b"n/", range_end=b"n0")
READ_QUEUE = pb.Permission(permType=pb.Permission.READ, key=b"n/", range_end=b"n0")
WAITING = {
    "lock": ("/v3lockpb.Lock/Lock", pb.LockRequest(name=b"n", lease=7)),
    "campaign": ("/v3electionpb.Election/Campaign", pb.CampaignRequest(name=b"n", lease=7)),
}
OBSERVE = "/v3electionpb.Election/Observe", pb.LeaderRequest(name=b"n")
DENIED = Said(edge.END, Code.UNKNOWN, errors.PermissionDenied.text.encode())
DELETE_USER = pb.AuthUserDeleteRequest(name="ada")
LOSSES = {
    "permission": [pb.AuthRoleRevokePermissionRequest(role="ada", key=b"n/", range_end=b"n0")],
    "permission to write": [pb.AuthRoleGrantPermissionRequest(name="ada", perm=READ_QUEUE)],
    "user": [DELETE_USER],
    "user, whose name is reused": [
        DELETE_USER,
        pb.AuthUserAddRequest(name="ada", password="secret"),
        pb.AuthUserGrantRoleRequest(user="ada", role="ada"),
    ],
}


class Node:
    """Ada may use the queue n, in which another client's key n/1 is the first."""

    def __init__(self, jwt: Jwt | None = None) -> None:
        started = time.time()
        self.member = Member(jwt=jwt and JwtTokens(jwt, lambda: started + self.member.now))
        self.gateway = World(node_token=SECRET)
        self.member.send(put_in(9, SECRET))
        self.admin(pb.AuthRoleGrantPermissionRequest(name="ada", perm=QUEUE), pb.PutRequest(key=b"n/1"))
        self.token = self.member.login("ada")

    def admin(self, *requests: Message) -> None:
        for request in requests:
            assert self.member.ask(request, 9)[0] == 0

    def begin(self, path: str, request: Message) -> None:
        self.gateway.gateway.dispatcher.on_call(CALL, local(path), request.SerializeToString(), edge.TOKEN, self.token)
        self.settle()

    def settle(self) -> None:
        self.gateway.run()
        while calls := self.gateway.link.apply:
            self.gateway.link.apply = []
            self.member.send(*(wire.encode(*call) for call in calls), client=b"gateway")
            self.member.finish()
            responses = self.member.inbox.pop(b"gateway", [])
            self.gateway.arrives(ResponseFrame(b"".join(wire.encode(*response) for response in responses)))

    def release(self, key: bytes) -> None:
        """Delete the key that the call watches."""
        self.admin(pb.DeleteRangeRequest(key=key))
        deleted = pb.WatchResponse(events=[pb.Event(type=pb.Event.DELETE)]).SerializeToString()
        stream = self.gateway.link.watch[-1].id
        self.gateway.arrives(WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, deleted)))
        self.settle()

    def expire_token(self) -> None:
        self.member.now += TTL + 1
        self.member.tick(PURGE_TICKS)
        self.member.catch_up()
        assert self.member.ask(get(b"a")) == INVALID

    def watching_user(self) -> str:
        """What apply tells the watch process about the token of the call's watch."""
        tokens = [record.payload for record in self.gateway.link.watch if record.kind == Kind.TOKEN]
        return self.member.apply._auth.logins.user_of(tokens[-1])

    def queue(self) -> list[bytes]:
        return [kv.key for kv in self.member.ask(get(b"n/", b"n0"), 9)[1].kvs]

    def said(self) -> list[Said]:
        return self.gateway.front.said.get(CALL, [])

    def has_won(self) -> bool:
        return [said.kind for said in self.said()] == [edge.REPLY] and self.queue() == [b"n/7"]


@pytest.fixture(params=["simple token", "JWT"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Node:
    if request.param == "simple token":
        return Node()
    key = tmp_path / "key"
    key.write_bytes(b"a key that is long enough for it")
    return Node(Jwt("HS256", str(key), "", TTL))


@pytest.mark.parametrize("call", WAITING)
def test_a_waiting_call_outlives_its_token(node: Node, call: str) -> None:
    node.admin(pb.PutRequest(key=b"n/2"))
    node.begin(*WAITING[call])
    node.expire_token()
    node.release(b"n/2")
    assert node.watching_user() == "ada"
    assert not node.said()
    node.release(b"n/1")
    assert node.has_won()


@pytest.mark.parametrize(
    "changes",
    [
        [pb.AuthUserAddRequest(name="bob", password="secret")],
        [pb.AuthUserChangePasswordRequest(name="ada", password="new")],
        [pb.AuthDisableRequest(), pb.AuthEnableRequest()],
    ],
    ids=["another user", "a new password", "auth off and on"],
)
def test_a_waiting_call_survives_changes_that_keep_its_permission(node: Node, changes: list[Message]) -> None:
    node.begin(*WAITING["lock"])
    for change in changes:
        node.admin(change)
        node.member.tick(1)
    node.release(b"n/1")
    assert node.has_won()


def test_observe_follows_a_change_of_leader_after_its_token_has_expired(node: Node) -> None:
    node.admin(pb.PutRequest(key=b"n/2"))
    node.begin(*OBSERVE)
    node.expire_token()
    node.release(b"n/1")
    assert [pb.LeaderResponse.FromString(said.payload).kv.key for said in node.said()] == [b"n/1", b"n/2"]
    assert node.watching_user() == "ada"


@pytest.mark.parametrize("call", [*WAITING.values(), OBSERVE], ids=[*WAITING, "observe"])
def test_an_expired_token_begins_nothing(node: Node, call: tuple[str, Message]) -> None:
    node.expire_token()
    node.begin(*call)
    assert node.said() == [Said(edge.END, Code.UNKNOWN, errors.InvalidAuthToken.text.encode())]
    assert node.queue() == [b"n/1"]


def test_a_cancelled_call_withdraws_its_key_after_its_token_has_expired(node: Node) -> None:
    node.begin(*WAITING["lock"])
    node.expire_token()
    assert node.queue() == [b"n/1", b"n/7"]
    node.gateway.event(edge.CANCELLED, CALL, status=1)
    node.settle()
    assert node.queue() == [b"n/1"]


@pytest.mark.parametrize("call", WAITING)
@pytest.mark.parametrize("loss", LOSSES)
def test_a_call_that_loses_access_fails_and_leaves_no_key(call: str, loss: str) -> None:
    node = Node()
    node.begin(*WAITING[call])
    node.admin(*LOSSES[loss])
    node.release(b"n/1")
    assert node.said() == [DENIED]
    assert node.queue() == []


def test_a_call_does_not_watch_as_a_later_user_of_the_same_name() -> None:
    node = Node()
    node.begin(*OBSERVE)
    node.admin(*LOSSES["user, whose name is reused"])
    assert node.watching_user() == auth.NOBODY


@pytest.mark.parametrize("has_certificate", [False, True])
def test_a_call_from_before_auth_continues_only_with_a_user(has_certificate: bool) -> None:
    node = Node()
    node.token = SECRET + b"\0ada" if has_certificate else b""
    node.admin(pb.AuthDisableRequest())
    node.begin(*WAITING["lock"])
    node.admin(pb.AuthEnableRequest())
    node.release(b"n/1")
    if has_certificate:
        assert node.has_won()
    else:
        assert node.said() == [Said(edge.END, Code.UNKNOWN, errors.UserEmpty.text.encode())]
        assert node.queue() == []


@pytest.mark.parametrize("secret", [b"", b"of the cluster", SECRET[:-1], SECRET + b"x"])
def test_only_this_nodes_processes_can_name_an_owner(secret: bytes) -> None:
    member = Member()
    member.send(put_in(1, secret + owners.SEPARATOR + owners.encode(owners.Owner("root", 1))))
    assert member.ask(get(b"a")) == INVALID


def test_a_client_cannot_ask_for_an_owner() -> None:
    member = Member(address=lambda identity: "10.0.0.1")
    member.login("ada")
    assert member.ask(pb.HelloRequest(), method=owners.FIND_OWNER)[0] == Code.UNIMPLEMENTED
