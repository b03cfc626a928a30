"""An apply process with authentication, and the table of the calls that its user Ada may and may not make."""

from __future__ import annotations

import base64
from typing import Any

from google.protobuf.message import Message

from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import METHODS, Kind, Method
from storage.engine.base import Batch
from tests.apply.harness import ApplydHarness, proposals
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, range_op, txn_op

HASH = b"$2a$04$YKSFP0iRTrJKpfRkqrB/8.grykW9y9eSG92Ks0Y40IN/a/K.uGngq"
SECRET = b"of this node"
TTL = 300
READ = pb.Permission.READ


def engine() -> MemoryEngine:
    """Of a cluster with auth. Ada reads and writes a, and reads r."""
    store = Store(MemoryEngine())
    for name, role in (("root", "root"), ("ada", "ada")):
        store.write(pb.AuthRoleAddRequest(name=role))
        store.write(pb.AuthUserAddRequest(name=name, hashedPassword=base64.b64encode(HASH).decode()))
        store.write(pb.AuthUserGrantRoleRequest(user=name, role=role))
    for type, key in ((pb.Permission.READWRITE, b"a"), (READ, b"r")):
        permission = pb.Permission(permType=type, key=key)
        store.write(pb.AuthRoleGrantPermissionRequest(name="ada", perm=permission))
    for id, key in ((7, b"a"), (8, b"x"), (9, b"r")):
        store.grant(id)
        store.put(key, b"value", lease=id)
    batch = Batch()
    batch.put(b"asauthEnabled", b"\x01")
    batch.put(b"mauth-secret", b"of the cluster")
    store.engine.write(batch)
    assert isinstance(store.engine, MemoryEngine)
    return store.engine


OPEN = (Method.HELLO, Method.AUTHENTICATE, Method.AUTH_STATUS)
"""The methods that need no user."""


class Member(ApplydHarness):
    def __init__(self, **options: Any) -> None:
        self.now = 0.0
        super().__init__(engine=engine(), secret=SECRET, token_seconds=TTL, clock=lambda: self.now, **options)
        self.index = self.keyspace.applied[0]
        self.attach()
        self.catch_up()
        self._last = 0
        self.apply.raft.propose(Method.LEASE_LEAD, pb.LeaseLead(term=1))
        self.commit(*proposals(self))

    def send(self, *records: bytes, client: bytes = b"c") -> None:
        self.turn(ClientFrame(client, b"".join(records)))

    def ask(self, request: Message, slot: int = 1, client: bytes = b"c", method: int = 0) -> tuple[int, Any]:
        """Make the call, and let raft do its part. Returns the status, and the answer or the error's text."""
        self._last += 1
        found = method or next(number for number, shape in METHODS.items() if shape.request is type(request))
        self.send(wire.encode(found, Kind.CALL, slot, self._last, request.SerializeToString()), client=client)
        self.finish()
        status, payload = self.answers(client)[self._last]
        return status, payload.decode() if status else METHODS[Method(found)].response.FromString(payload)

    def finish(self) -> None:
        self.catch_up()
        self.turn()  # passwords that were checked
        self.commit(*proposals(self))

    def login(self, user: str, slot: int = 1, client: bytes = b"c") -> bytes:
        status, answer = self.ask(pb.AuthenticateRequest(name=user, password="secret"), 0, client)
        assert status == 0, answer
        token: bytes = answer.token.encode()
        self.send(put_in(slot, token), client=client)
        return token


def put_in(slot: int, token: bytes) -> bytes:
    return wire.encode(0, Kind.TOKEN, 0, slot, token)


def get(key: bytes, end: bytes = b"", **options: Any) -> pb.RangeRequest:
    return pb.RangeRequest(key=key, range_end=end, **options)


EMPTY, INVALID = (Code.INVALID_ARGUMENT, errors.UserEmpty.text), (Code.UNAUTHENTICATED, errors.InvalidAuthToken.text)

ADA: dict[str, tuple[Message, bool]] = {
    "a get": (get(b"a"), True),
    "a get of what she only reads": (get(b"r", serializable=True), True),
    "a get of another key": (get(b"x"), False),
    "a get of another key here": (get(b"x", serializable=True), False),
    "a range from her key on": (get(b"a", b"\0"), False),
    "a count": (get(b"a", b"b", count_only=True), False),
    "a txn that reads": (pb.TxnRequest(success=[pb.RequestOp(request_range=get(b"a"))]), True),
    "a txn that reads too much": (pb.TxnRequest(failure=[pb.RequestOp(request_range=get(b"x"))]), False),
    "a nested txn that reads too much": (
        pb.TxnRequest(success=[txn_op(failure=[range_op(b"x")])]),
        False,
    ),
    "a txn that compares": (pb.TxnRequest(compare=[pb.Compare(key=b"x")]), False),
    "a put": (pb.PutRequest(key=b"a"), True),
    "a put of another key": (pb.PutRequest(key=b"x"), False),
    "alarms": (pb.AlarmRequest(), True),
    "members": (pb.MemberListRequest(linearizable=True), True),
    "the status": (pb.StatusRequest(), True),
    "the status with changed prefixes": (pb.StatusRequest(changes=5), False),
    "herself": (pb.AuthUserGetRequest(name="ada"), True),
    "root": (pb.AuthUserGetRequest(name="root"), False),
    "her role": (pb.AuthRoleGetRequest(role="ada"), True),
    "the role root": (pb.AuthRoleGetRequest(role="root"), False),
    "the keys of a lease": (pb.LeaseTimeToLiveRequest(ID=9, keys=True), True),
    "the keys of a lease with another's key": (pb.LeaseTimeToLiveRequest(ID=8, keys=True), False),
    "the time of a lease with another's key": (pb.LeaseTimeToLiveRequest(ID=8), True),
    "all leases": (pb.LeaseLeasesRequest(), False),
    "the renewal of a lease": (pb.LeaseKeepAliveRequest(ID=7), True),
    "the renewal of a lease with another's key": (pb.LeaseKeepAliveRequest(ID=8), False),
    **{
        METHODS[method].request.DESCRIPTOR.name: (METHODS[method].request(), False)
        for method in (
            Method.HASH,
            Method.HASH_KV,
            Method.SNAPSHOT,
            Method.MOVE_LEADER,
            Method.DOWNGRADE,
            Method.COMPACT,
        )
    },
    **{
        METHODS[method].request.DESCRIPTOR.name: (METHODS[method].request(), False)
        for method in (Method.MEMBER_ADD, Method.MEMBER_REMOVE, Method.MEMBER_UPDATE, Method.MEMBER_PROMOTE)
    },
    **{
        METHODS[method].request.DESCRIPTOR.name: (METHODS[method].request(), False)
        for method in METHODS
        if METHODS[method].path.startswith("/etcdserverpb.Auth/")
        and method not in (*OPEN, Method.USER_GET, Method.ROLE_GET)
    },
}
