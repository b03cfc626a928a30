"""Random writes in client sessions, checked against a model that never forgets a result.

Three stores see each entry. The *proposer* answers. The *peer* builds no results of its own, groups entries at random,
restarts, discards transactions and has no fast path; its rows must be the same. The *reference* has no sessions, and
gets each write only when the proposer reports its first application; its results and its keys must be the same.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field

import pytest
from google.protobuf.message import Message

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage import row_keys
from storage.keyspace import Keyspace, Result
from storage.mvcc import limits, range_tombstones
from storage.proposal_format import pack_proposal
from storage.state import client_sessions, result_blocks
from storage.state.results import RecordedError
from storage.state.session_writes import NO_SESSION, in_session
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import METHOD_OF, Store, complete, contents, delete_op, exists, put_op, range_op

STEPS = 150
IDLE_PERIODS = 2
USERS = ("ada", "bob")
RARE = (
    *("repeated", "repeated error", "repeated mass deletion", "repeated in one entry", "out of order", "cut"),
    *("acknowledged", "evicted result", "evicted session", "expired", "closed", "other user", "deleted user"),
    *("lost permission", "old login", "repeated after an eviction and an expiry"),
)
_METHODS = METHOD_OF | {
    pb.SessionCreate: Method.SESSION_CREATE,
    pb.SessionCloseRequest: Method.SESSION_CLOSE,
    pb.SessionTick: Method.SESSION_TICK,
}
_EVERYTHING = pb.Permission(permType=pb.Permission.READWRITE, key=b"\0", range_end=b"\0")


def record(request: Message, id: int = 0) -> bytes:
    return wire.encode(_METHODS[type(request)], Kind.CALL, 0, id, request.SerializeToString())


def is_error(result: Result, error: type[errors.KvorumError]) -> bool:
    return result.status != 0 and result.body == error.text.encode()


@dataclass
class Session:
    name: bytes
    owner: str
    used: int
    ended: str = ""
    acknowledged: int = 0
    requests: dict[int, Message] = field(default_factory=dict)
    results: dict[int, Result] = field(default_factory=dict)
    mass_deletions: set[int] = field(default_factory=set)
    entries: dict[int, int] = field(default_factory=dict)
    hidden: set[int] = field(default_factory=set)
    lost: set[int] = field(default_factory=set)


Write = tuple[Session, str, int, int]
"""The session, the user, the acknowledgement and the ID of one attempt."""


class Trial:
    """With an even seed the limits are out of reach, so every result must be kept."""

    def __init__(self, seed: int, patch: pytest.MonkeyPatch) -> None:
        self.random, self.tight = random.Random(seed), seed % 2 == 1
        self.limits = (5, 3000, 5000, 150) if self.tight else (1 << 30,) * 4
        names = ("SESSIONS_MAX", "SESSION_BYTES_MAX", "TOTAL_BYTES_MAX", "RESULT_BYTES_MAX")
        for name, value in zip(names, self.limits, strict=True):
            patch.setattr(client_sessions, name, value)
        patch.setattr(client_sessions, "IDLE_PERIODS", IDLE_PERIODS)
        patch.setattr(client_sessions, "INLINE_BYTES_MAX", 60)
        patch.setattr(result_blocks, "RESULTS_MAX", 4)
        patch.setattr(range_tombstones, "KEYS_MAX", 3)
        patch.setattr(limits, "ENTRY_BYTES", self.random.choice([20_000, 64 << 20]))
        self.proposer, self.reference, self.peer_engine = Store(), Store(), MemoryEngine()
        self.log: list[bytes] = []
        self.sessions: list[Session] = []
        self.delayed: list[Write] = []
        self.period = 1
        self.seen: Counter[str] = Counter()

    def run(self) -> None:
        for name in ("root", *USERS):
            self.both(pb.AuthRoleAddRequest(name=name))
            self.add_user(name)
        if self.random.random() < 0.6:
            self.both(pb.AuthEnableRequest())
        self.open()
        steps = [self.write, self.open, self.close, self.tick, self.change_auth, self.follow]
        for step in self.random.choices(steps, [30, 4, 0.5, 2, 1.5, 2], k=STEPS):
            step()
            table = self.proposer.keyspace.sessions
            sizes = [sum(block.size for block in each.blocks) for each in table.by_name.values()]
            assert len(sizes) <= self.limits[0]
            assert max(sizes, default=0) <= self.limits[1]
            assert table.size == sum(sizes) <= self.limits[2]
        self.follow()
        history = [list(store.engine.scan(b"r", b"s")) for store in (self.proposer, self.reference)]
        assert history[0] == history[1]
        for _ in range(IDLE_PERIODS + 1):
            self.apply(record(pb.SessionTick(period=self.proposer.keyspace.sessions.period)))
        assert list(self.proposer.engine.scan_keys(row_keys.SESSIONS, row_keys.SESSIONS_END)) == [row_keys.SESSIONS]

    # ---- the stores

    def apply(self, batch: bytes) -> tuple[list[Result], bytes]:
        keyspace, index = self.proposer.keyspace, len(self.log) + 1
        self.log.append(pack_proposal(1, 1, index, limits.MARK, batch))
        txn = keyspace.begin()
        outcome = txn.apply(index, 1, self.log[-1])
        keyspace.commit(txn)
        return [complete(keyspace, result) for result in outcome.results], outcome.rest

    def follow(self) -> None:
        peer = Keyspace(self.peer_engine)
        peer._fast.apply = lambda *arguments: None  # type: ignore[method-assign]
        while (applied := peer.applied[0]) < len(self.log):
            txn = peer.begin(prev=False)
            for index in range(applied + 1, min(applied + self.random.randint(1, 5), len(self.log)) + 1):
                txn.apply(index, 1, self.log[index - 1], needs_results=False)
            if self.random.random() < 0.8:
                peer.commit(txn)
        assert contents(self.peer_engine) == self.proposer.contents()

    def as_user(self, user: str, age: int = 0) -> pb.ActFor:
        return pb.ActFor(user=user, auth_revision=self.proposer.keyspace.auth.revision - age)

    def both(self, request: Message) -> None:
        (result,), _ = self.apply(record(pb.ActFor(node=True)) + record(request))
        assert result.status == 0, result
        self.reference.outcome(pb.ActFor(node=True), request)

    @property
    def auth_on(self) -> bool:
        return self.proposer.keyspace.auth.on

    # ---- the life of sessions

    def pick(self) -> Session:
        live = [each for each in self.sessions if not each.ended]
        return self.random.choice(live if live and self.random.random() < 0.9 else self.sessions)

    def end(self, sessions: list[Session], reason: str) -> None:
        for session in sessions:
            session.ended = session.ended or reason

    def open(self) -> None:
        session = Session(self.random.randbytes(16), self.random.choice(USERS), self.period)
        live = [each for each in self.sessions if not each.ended]
        (result,), _ = self.apply(record(self.as_user(session.owner)) + record(pb.SessionCreate(session=session.name)))
        assert pb.SessionOpenResponse.FromString(result.body).session == session.name
        self.sessions.append(session)
        if len(live) == self.limits[0]:
            (evicted,) = [each for each in live if each.name not in self.proposer.keyspace.sessions.by_name]
            counts = Counter(each.owner for each in live)
            assert not self.auth_on or counts[evicted.owner] == max(counts.values())
            evicted.ended = "evicted session"

    def close(self) -> None:
        session, user = self.pick(), self.random.choice(USERS)
        (result,), _ = self.apply(record(self.as_user(user)) + record(pb.SessionCloseRequest(session=session.name)))
        if session.ended or (self.auth_on and user != session.owner):
            assert is_error(result, errors.SessionNotFound)
        else:
            session.ended = "closed"

    def tick(self) -> None:
        self.apply(record(pb.SessionTick(period=self.period)) * 2)
        self.period += 1
        self.end([each for each in self.sessions if self.period - each.used > IDLE_PERIODS], "expired")

    def add_user(self, name: str) -> None:
        self.both(pb.AuthUserAddRequest(name=name))
        self.both(pb.AuthUserGrantRoleRequest(user=name, role=name))
        self.both(pb.AuthRoleGrantPermissionRequest(name=name, perm=_EVERYTHING))

    def change_auth(self) -> None:
        user, choice = self.random.choice(USERS), self.random.random()
        owned = [each for each in self.sessions if each.owner == user and self.auth_on]
        if choice < 0.15:
            self.both(pb.AuthDisableRequest() if self.auth_on else pb.AuthEnableRequest())
            self.end(self.sessions, "closed")
        elif choice < 0.4:
            self.both(pb.AuthUserDeleteRequest(name=user))
            self.add_user(user)
            self.end(owned, "deleted user")
        else:
            self.both(pb.AuthUserRevokeRoleRequest(name=user, role=user))
            self.both(pb.AuthUserGrantRoleRequest(user=user, role=user))
            for session in owned:
                session.hidden |= {id for id, result in session.results.items() if result.body and not result.status}

    # ---- writes

    def request(self) -> Message:
        dice = self.random
        key, value, lease = b"%d" % dice.randrange(8), dice.randbytes(dice.choice([1, 1, 60, 200])), dice.randint(1, 2)
        choices: list[Message] = [
            pb.PutRequest(key=key, value=value),
            pb.PutRequest(key=key, value=value, prev_kv=True, lease=dice.choice([0, lease])),
            pb.TxnRequest(compare=[exists(key)], success=[range_op(key), delete_op(key)], failure=[put_op(key, value)]),
            pb.DeleteRangeRequest(key=b"0", range_end=b"9", prev_kv=dice.random() < 0.3),
            pb.LeaseGrantRequest(ID=lease, TTL=60),
            pb.LeaseRevokeRequest(ID=lease),
        ]
        return dice.choices(choices, [10, 4, 4, 1.5, 1, 1])[0]

    def attempts(self) -> list[Write]:
        """One client's batch: new writes, of which some are delayed, and retries."""
        dice, session = self.random, self.pick()
        found: list[Write] = []
        user = session.owner if dice.random() < 0.9 else dice.choice(USERS)
        ids = list(session.requests)
        acknowledged = dice.choice(ids[:-4]) if len(ids) > 4 and dice.random() < 0.3 else 0
        for _ in range(dice.randint(1, 7)):
            if ids and dice.random() < 0.35:
                id = dice.choice(ids[-12:])
            else:
                id = (ids[-1] if ids else 0) + dice.randint(1, 3)
                ids.append(id)
                session.requests[id] = self.request()
            (self.delayed if dice.random() < 0.15 else found).append((session, user, acknowledged, id))
        return found

    def write(self) -> None:
        dice = self.random
        writes = self.attempts() + (self.attempts() if dice.random() < 0.3 else [])
        while self.delayed and dice.random() < 0.5:
            writes.insert(dice.randint(0, len(writes)), self.delayed.pop(dice.randrange(len(self.delayed))))
        age, batch, last = int(self.auth_on and dice.random() < 0.05), b"", None
        for session, user, acknowledged, id in writes:
            if last != (session.name, user, acknowledged):
                last = (session.name, user, acknowledged)
                batch += in_session(session.name, acknowledged) + record(self.as_user(user, age))
            batch += record(session.requests[id], id)
        batch += NO_SESSION
        while batch:
            results, batch = self.apply(batch)
            for write, result in zip(writes, results, strict=False):
                self.check(write, result, old_login=age > 0)
            writes = writes[len(results) :]
            self.seen["cut"] += bool(writes)
        assert not writes

    def check(self, write: Write, result: Result, *, old_login: bool) -> None:
        session, user, acknowledged, id = write
        other_user = self.auth_on and user != session.owner
        if old_login or session.ended or other_user:
            assert is_error(result, errors.AuthOldRevision if old_login else errors.SessionNotFound)
            assert not isinstance(result, RecordedError)
            self.seen["old login" if old_login else session.ended or "other user"] += 1
            return
        session.used, session.acknowledged = self.period, max(session.acknowledged, acknowledged)
        assert isinstance(result, RecordedError) == (result.status != 0)
        result, request = Result(result.status, result.revision, result.body), session.requests[id]
        if id < session.acknowledged or id in session.hidden or id in session.lost:
            assert is_error(result, errors.ResultNotKept)
            self.seen["acknowledged"] += id < session.acknowledged
            self.seen["lost permission"] += id in session.hidden
        elif is_error(result, errors.ResultNotKept):
            assert self.tight or (id in session.mass_deletions and request.prev_kv)  # type: ignore[attr-defined]
            session.lost.add(id)
            self.seen["evicted result"] += self.tight
        elif id in session.results:
            assert result == session.results[id]
            self.seen["repeated error" if result.status else "repeated"] += 1
            self.seen["repeated mass deletion"] += id in session.mass_deletions
            self.seen["repeated in one entry"] += session.entries[id] == len(self.log)
            self.seen["repeated after an eviction and an expiry"] += bool(session.lost and self.seen["expired"])
        else:
            tombstones = len(self.reference.keyspace.tombstones.all)
            assert [result] == self.reference.outcome(self.as_user(user), request)[0].results
            self.seen["out of order"] += id < max(session.results, default=0)
            session.results[id], session.entries[id] = result, len(self.log)
            if isinstance(request, pb.DeleteRangeRequest) and len(self.reference.keyspace.tombstones.all) > tombstones:
                session.mass_deletions.add(id)
