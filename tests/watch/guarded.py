"""A watch process with authentication. The test plays the apply process's part in it."""

from __future__ import annotations

from cluster.ipc.message_types import Identified, Identify
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.proposal_format import pack_proposal
from storage.state import auth
from tests.watch.harness import World

USERS = {
    b"token of ada": "ada",
    b"token of bob": "bob",
    b"token of root": "root",
    b"certificate of eve": auth.NOBODY,
}


class Guarded(World):
    """Ada may read a to c. Apply's part in Identify is played here."""

    def __init__(self, response_bytes_max: int = 1 << 20) -> None:
        super().__init__(response_bytes_max)
        self.users = dict(USERS)  # by their tokens
        for name, role in (("root", "root"), ("ada", "ada")):
            self.admin(Method.ROLE_ADD, pb.AuthRoleAddRequest(name=role))
            self.admin(Method.USER_ADD, pb.AuthUserAddRequest(name=name))
            self.admin(Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=role))
        self.permission = pb.Permission(permType=pb.Permission.READ, key=b"a", range_end=b"c")
        grant = pb.AuthRoleGrantPermissionRequest(name="ada", perm=self.permission)
        self.admin(Method.ROLE_GRANT_PERMISSION, grant)

    def enable(self) -> None:
        self.keyspace.auth = self.keyspace.auth._replace(on=True)
        self.feed._send_rules()

    def admin(self, method: Method, request: object) -> None:
        record = wire.encode(Method.ACT_FOR, Kind.CALL, 0, 0, pb.ActFor(node=True).SerializeToString())
        self.number += 1
        turn = self.keyspace.begin()
        batch = record + wire.encode(method, Kind.CALL, 0, 1, request.SerializeToString())  # type: ignore[attr-defined]
        outcome = turn.apply(self.keyspace.applied[0] + 1, 1, pack_proposal(1, 1, self.number, batch))
        assert outcome.results[0].status == 0
        self.keyspace.commit(turn)
        self.feed._send_rules()

    def replace_user(self, name: str) -> None:
        """Delete the user, and add another one with the same name and role, while the feed has no session."""
        self.feed.end_session()
        self.admin(Method.USER_DELETE, pb.AuthUserDeleteRequest(name=name))
        self.admin(Method.USER_ADD, pb.AuthUserAddRequest(name=name))
        self.admin(Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name))
        self.settle(3)

    def put(self, key: bytes, value: bytes) -> None:
        record = wire.encode(Method.ACT_FOR, Kind.CALL, 0, 0, pb.ActFor(node=True).SerializeToString())
        put = wire.encode(Method.PUT, Kind.CALL, 0, 1, pb.PutRequest(key=key, value=value).SerializeToString())
        self.number += 1
        turn = self.keyspace.begin(prev=self.feed.wants_prev)
        turn.apply(self.keyspace.applied[0] + 1, 1, pack_proposal(1, 1, self.number, record + put))
        self.feed.changed(self.keyspace.commit(turn).changes)

    def apply_turn(self) -> None:
        asked = [message for message in self.to_apply if isinstance(message, Identify)]
        for message in asked:
            self.to_apply.remove(message)
            self.to_watch.append(
                Identified(message.session, message.number, self.users.get(message.token, "").encode())
            )
        super().apply_turn()

    def watch_as(self, token: bytes | None, **create: object) -> None:
        """A new stream of the client named like the token."""
        identity = token or b"nobody"
        if token is not None:
            self.ask(identity, wire.encode(0, Kind.TOKEN, 0, 3, token))
        opened = wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0 if token is None else 3, 1, b"")
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(**create))  # type: ignore[arg-type]
        self.ask(identity, opened, wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, request.SerializeToString()))
        self.settle(3)


def reason(code: str, error: type[errors.KvorumError]) -> str:
    return f"rpc error: code = {code} desc = {error.text}"


DENIED = reason("PermissionDenied", errors.PermissionDenied)
