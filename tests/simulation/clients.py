"""Clients that read and write. They send requests, time out, reconnect, and record all answers.

A client sends real batches of records to one member at a time, one batch after the other. If a call is not answered in
time, or its connection breaks, its outcome stays unknown ("maybe"). The client then continues under a new name, so that
a late answer is dropped. Several clients at several members run at the same time.

Keys are in groups ("g1/a"), and transactions mostly stay within one group. So linearizability.py can check small
groups, and replay.py checks the whole history.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.checkers.history import Operation, Request, brief, pairs_seen
from tests.simulation.world import MILLISECOND, SECOND, World

METHOD_OF = {
    pb.PutRequest: Method.PUT,
    pb.RangeRequest: Method.RANGE,
    pb.DeleteRangeRequest: Method.DELETE_RANGE,
    pb.TxnRequest: Method.TXN,
    pb.CompactionRequest: Method.COMPACT,
    pb.LeaseGrantRequest: Method.LEASE_GRANT,
    pb.LeaseRevokeRequest: Method.LEASE_REVOKE,
    pb.LeaseKeepAliveRequest: Method.LEASE_KEEP_ALIVE,
    pb.LeaseTimeToLiveRequest: Method.LEASE_TIME_TO_LIVE,
    pb.LeaseLeasesRequest: Method.LEASE_LEASES,
}
MAINTENANCE = (
    (Method.STATUS, pb.StatusRequest()),
    (Method.HELLO, pb.HelloRequest(protocol=wire.PROTOCOL)),
    (Method.HASH, pb.HashRequest()),
    (Method.HASH_KV, pb.HashKVRequest()),
    (Method.ALARM, pb.AlarmRequest()),
    (Method.DEFRAGMENT, pb.DefragmentRequest()),
    (Method.AUTH_STATUS, pb.AuthStatusRequest()),
    (Method.MEMBER_LIST, pb.MemberListRequest()),
)


@dataclass(slots=True)
class Habits:
    """How the clients of a run behave."""

    clients: int = 5
    groups: int = 4
    keys: int = 3
    batch_max: int = 3
    think_max: int = 400 * MILLISECOND
    patience_max: int = 8 * SECOND
    roam: float = 0.3
    wander: float = 0.0
    """The probability that a transaction uses another group, too."""
    shared: float = 0.4
    """The probability that a lease client chooses an id that all of them use."""
    lease_ids: int = 3
    """How many such ids there are."""
    leased_keys: int = 4
    """How many keys the lease clients use, at most 9."""
    compaction_lag: int = 30
    """A compaction is at one of so many revisions, up to the newest one that the client has seen."""
    deadline: int = 1 << 62
    """For how long a session client resends a write."""
    gives_up: float = 0.0
    """The probability that a session client reports a write as unavailable where it could also resend it."""
    naps: float = 0.0
    """The probability that a session client pauses for seconds after it has broken its connection."""
    weights: dict[str, int] = field(
        default_factory=lambda: {
            "put": 6,
            "get": 6,
            "group": 3,
            "delete": 2,
            "swap": 5,
            "create": 2,
            "both": 3,
            "peek": 3,
            "past": 2,
            "nested": 1,
            "compact": 1,
            "noise": 1,
        }
    )


class Hub:
    """The connections between clients and members: in order, a little late, broken when the member's process dies."""

    def __init__(self, world: World, send: Callable[[int, bytes, bytes], bool]) -> None:
        self.world, self._send = world, send
        self.clients: dict[bytes, Client] = {}
        self.cut: set[int] = set()
        """Members that clients cannot reach now. Their frames are lost without an error."""
        self._last: dict[bytes, int] = {}

    def to_member(self, member: int, name: bytes, frame: bytes) -> bool:
        """False: the connection was refused."""
        if member in self.cut:
            return True
        return self._send(member, name, frame)

    def to_client(self, member: int, name: bytes, frame: bytes) -> None:
        if name not in self.clients or member in self.cut:
            return
        world = self.world
        self._last[name] = max(self._last.get(name, 0), world.now + world.between(50, 2 * MILLISECOND))
        world.after(self._last[name] - world.now, lambda: self._arrive(name, frame))

    def _arrive(self, name: bytes, frame: bytes) -> None:
        client = self.clients.get(name)
        if client is not None:
            client.receive(frame)

    def broken(self, member: int) -> None:
        """The member's process has died. Most clients notice this soon, some never."""
        for name, client in list(self.clients.items()):
            if client.member == member and self.world.happens(0.8):
                self.world.after(self.world.between(50, 5 * MILLISECOND), lambda n=name, c=client: self._noticed(n, c))

    def _noticed(self, name: bytes, client: Client) -> None:
        if self.clients.get(name) is client:
            client.lost()


class Client:
    """One client. All clients share `history`: the operations in the order of their calls, numbered from `first_id`.
    The number is also the id of the record (a member answers a malformed batch under id 0)."""

    kind = b"client"
    first_id = 1

    def __init__(self, world: World, hub: Hub, habits: Habits, id: int, members: list[int], history: list[Operation]):
        self.world, self.hub, self.habits, self.id, self.members, self.history = (
            world,
            hub,
            habits,
            id,
            members,
            history,
        )
        self.member = members[id % len(members)]
        self.stopped = False
        self._connections = 0
        self._name = b""
        self._waiting: dict[int, Operation] = {}
        self._round = 0
        self._seen: dict[bytes, pb.KeyValue] = {}
        self._revision = 1
        self._values = 0
        self._wanted = list(habits.weights)
        self._weights = list(habits.weights.values())
        self._reconnect()

    def start(self) -> None:
        self.world.after(self.world.between(0, self.habits.think_max), self._ask)

    def _reconnect(self) -> None:
        self.hub.clients.pop(self._name, None)
        self._connections += 1
        self._name = b"%s %d/%d" % (self.kind, self.id, self._connections)
        self.hub.clients[self._name] = self
        if self.world.happens(self.habits.roam):
            self.member = self.world.rng.choice(self.members)

    def _ask(self) -> None:
        if self.stopped:
            return
        rng, frame = self.world.rng, []
        if self.world.happens(0.1):
            self._reconnect()
        if self.world.happens(0.01):
            self.hub.to_member(self.member, self._name, rng.randbytes(rng.randrange(1, 40)))
        first = len(self.history) + self.first_id  # earlier calls may still be under way
        for _ in range(rng.randint(1, self.habits.batch_max)):
            kind = rng.choices(self._wanted, self._weights)[0]
            if kind == "noise":
                frame.append(self._noise())
            elif kind == "maintenance":
                frame.append(self._maintenance())
            else:
                frame += [self._record(request) for request in self._requests(kind)]
        self._round += 1
        batch, name, member, number = b"".join(frame), self._name, self.member, self._round
        delay = self.world.between(50, MILLISECOND)
        self.world.after(delay, lambda: self._leave(member, name, batch, number, first))
        patience = self.world.between(self.habits.patience_max // 20, self.habits.patience_max)
        self.world.after(patience, lambda: self._give_up(number))

    def _record(self, request: Request) -> bytes:
        """Add a call to the history, and encode it."""
        op = Operation(len(self.history) + self.first_id, self.id, self.member, self.world.now, request)
        self.history.append(op)
        self._waiting[op.id] = op
        self.world.tell(lambda: f"{self.kind.decode()} {op.client} to {op.member} #{op.id} {brief(op.request)}")
        return wire.encode(METHOD_OF[type(request)], Kind.CALL, 0, op.id, request.SerializeToString())

    def _leave(self, member: int, name: bytes, batch: bytes, number: int, first: int) -> None:
        """Send a batch. If the connection is refused, its calls, from `first` on, are certainly not done."""
        if number == self._round and not self.hub.to_member(member, name, batch):
            for op in self._waiting.values():
                unsent = op.id >= first
                op.returned, op.error = self.world.now, errors.Unreachable() if unsent else errors.ConnectionLost()
            self._waiting.clear()
            self.member = self.world.rng.choice(self.members)
            self._next()

    def receive(self, frame: bytes) -> None:
        """Take in answers."""
        for record in wire.decode(frame):
            op = self._waiting.pop(record.id, None)
            if op is None:
                continue
            op.returned = self.world.now
            assert record.kind == Kind.REPLY, f"a call got another record than a reply: {record}"
            if record.status:
                op.error = errors.from_wire(record.status, record.payload.decode())
            else:
                op.answer = wire.METHODS[Method(record.method)].response.FromString(record.payload)  # type: ignore[assignment]
                assert op.answer is not None
                self._revision = max(self._revision, op.answer.header.revision)
                for kv in pairs_seen(op.answer):
                    self._seen[kv.key] = kv
                self._answered(op)
            self.world.tell(lambda op=op: f"{self.kind.decode()} {op.client} receives {op}")
        if not self._waiting:
            self._next()

    def _answered(self, op: Operation) -> None:
        """Called for each operation with an answer."""

    def lost(self) -> None:
        """The connection has broken. Calls under way get no answer."""
        for op in self._waiting.values():
            op.returned, op.error = self.world.now, errors.ConnectionLost()
        self._reconnect()
        if self._waiting:
            self._waiting.clear()
            self._next()

    def _give_up(self, number: int) -> None:
        if number == self._round and self._waiting:
            self._waiting.clear()
            self._reconnect()
            self._next()

    def _next(self) -> None:
        self._round += 1
        self.world.after(self.world.between(1, self.habits.think_max), self._ask)

    # ---- the requests

    def _key(self, group: int) -> bytes:
        return b"g%d/%c" % (group, ord("a") + self.world.rng.randrange(self.habits.keys))

    def _value(self) -> bytes:
        """A value that is used only once."""
        self._values += 1
        return b"%d.%d" % (self.id, self._values)

    def _requests(self, kind: str) -> list[Request]:
        """The requests of one kind of operation. They are sent together."""
        return [self._request(kind)]

    def _request(self, kind: str) -> Request:
        rng = self.world.rng
        group = rng.randrange(self.habits.groups)
        key = self._key(group)
        prefix, end = b"g%d/" % group, b"g%d0" % group
        chance = rng.random()
        if kind == "put":
            return pb.PutRequest(key=key, value=self._value(), prev_kv=chance < 0.5)
        if kind == "get":
            return pb.RangeRequest(key=key, keys_only=chance < 0.1)
        if kind == "group":
            return pb.RangeRequest(key=prefix, range_end=end, limit=rng.choice((0, 0, 1, 2)), count_only=chance < 0.1)
        if kind == "peek":
            return pb.RangeRequest(key=prefix, range_end=end, serializable=True)
        if kind == "past":
            revision = max(1, self._revision - rng.randrange(min(20, self.habits.compaction_lag + 2)))
            return pb.RangeRequest(key=prefix, range_end=end, revision=revision, serializable=chance < 0.5)
        if kind == "delete":
            if chance < 0.3:
                return pb.DeleteRangeRequest(key=prefix, range_end=end, prev_kv=True)
            return pb.DeleteRangeRequest(key=key, prev_kv=chance < 0.6)
        if kind == "compact":
            revision = max(1, self._revision - rng.randrange(self.habits.compaction_lag))
            return pb.CompactionRequest(revision=revision, physical=chance < 0.2)
        if kind == "replace":
            below = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=prefix, range_end=key, prev_kv=True))
            put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self._value()))
            return pb.TxnRequest(success=[below, put] if chance < 0.5 else [put, below])
        return self._txn(kind, group, key)

    def _txn(self, kind: str, group: int, key: bytes) -> pb.TxnRequest:
        rng = self.world.rng
        look = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self._value(), prev_kv=rng.random() < 0.3))
        if kind == "create":
            absent = pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=0)
            return pb.TxnRequest(compare=[absent], success=[put], failure=[look])
        seen = self._seen.get(key)
        if kind == "swap":
            if seen is not None and rng.random() < 0.5:
                compare = pb.Compare(key=key, target=pb.Compare.VALUE, value=seen.value)
            else:
                compare = pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=seen.mod_revision if seen else 0)
            return pb.TxnRequest(compare=[compare], success=[put, look], failure=[look])
        elsewhere = rng.randrange(self.habits.groups) if self.world.happens(self.habits.wander) else group
        other = self._key(elsewhere)
        if kind == "nested":
            absent = pb.Compare(key=other, target=pb.Compare.VERSION, version=0)
            inner = pb.TxnRequest(compare=[absent], success=[look], failure=[look, look])
            return pb.TxnRequest(success=[put, pb.RequestOp(request_txn=inner)])
        ops = [put]
        if other != key:
            if rng.random() < 0.3:
                ops.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=other)))
            else:
                ops.append(pb.RequestOp(request_put=pb.PutRequest(key=other, value=self._value())))
        ops.append(pb.RequestOp(request_range=pb.RangeRequest(key=b"g%d/" % group, range_end=b"g%d0" % group)))
        return pb.TxnRequest(success=ops)

    def _maintenance(self) -> bytes:
        """A request about the member. Only the header of its response is checked."""
        rng = self.world.rng
        method, request = rng.choice(MAINTENANCE)
        return wire.encode(method, Kind.CALL, 0, (1 << 60) + rng.randrange(1 << 20), request.SerializeToString())

    def _noise(self) -> bytes:
        """A request that the server must refuse or answer without an effect on other requests."""
        rng = self.world.rng
        id = (1 << 60) + rng.randrange(1 << 20)  # no client waits for this id
        choice = rng.randrange(6)
        if choice == 0:
            return wire.encode(Method.PUT, Kind.CALL, 0, id, pb.PutRequest(value=b"no key").SerializeToString())
        if choice == 1:
            return wire.encode(Method.TXN, Kind.CALL, 0, id, rng.randbytes(12))
        if choice == 2:
            return wire.encode(99, Kind.CALL, 0, id, b"")
        if choice == 3:
            target = pb.MoveLeaderRequest(targetID=rng.choice(self.members))
            return wire.encode(Method.MOVE_LEADER, Kind.CALL, 0, id, target.SerializeToString())
        if choice == 4:
            listing = pb.MemberListRequest(linearizable=rng.random() < 0.5)
            return wire.encode(Method.MEMBER_LIST, Kind.CALL, 0, id, listing.SerializeToString())
        return wire.encode(Method.STATUS, Kind.REPLY, 0, id, b"")
