"""A copy at one point of a random log, plus the change feed from any member, equals the store at every later point."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass
from typing import Any

import pytest
from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage import protobuf, row_keys
from storage.keyspace import Keyspace
from storage.log.configuration import Configuration, encode
from storage.mvcc import range_tombstones
from storage.state import change_feed, journal
from tests.storage.state.timed_member import Member, journal_rows
from tests.support.stores import contents, delete_op, finished, put_op


@dataclass
class Model:
    revision: int
    compacted: int
    keys: dict[bytes, pb.KeyValue]
    leases: dict[int, tuple[int, int]]
    auth: tuple[bool, int]
    users: dict[str, pb.User]
    roles: dict[str, pb.Role]

    @classmethod
    def of(cls, keyspace: Keyspace) -> Model:
        request = pb.RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
        result = finished(keyspace.read(Method.RANGE, request))
        leases, auth = keyspace.leases, keyspace.auth
        return cls(
            keyspace.revision,
            keyspace.compacted,
            {kv.key: kv for kv in pb.RangeResponse.FromString(result.body).kvs},
            {id: (ttl, leases.remaining.get(id, 0)) for id, ttl in leases.granted.items()},
            (auth.on, auth.revision),
            dict(auth.users),
            dict(auth.roles),
        )

    def event(self, event: bytes) -> None:
        kv = protobuf.parse_event(event).kv
        assert kv.mod_revision - self.revision in (0, 1)
        self.revision = kv.mod_revision
        if protobuf.is_range_tombstone(event):
            for key, old in list(self.keys.items()):
                if kv.key <= key and (not kv.value or key < kv.value) and kv.lease in (0, old.lease):
                    del self.keys[key]
        elif protobuf.is_deletion(event):
            del self.keys[kv.key]
        else:
            self.keys[kv.key] = kv

    def other(self, change: pb.Change) -> None:
        assert change.revision == self.revision
        match change.WhichOneof("kind"):
            case "lease":
                self.leases[change.lease.ID] = (change.lease.TTL, change.lease.remaining_TTL)
            case "lease_ended":
                assert all(kv.lease != change.lease_ended for kv in self.keys.values())
                del self.leases[change.lease_ended]
            case "compacted":
                self.compacted = change.compacted
            case "auth":
                auth = change.auth
                self.auth = (auth.enabled, auth.revision)
                self.users |= {user.name.decode(): user for user in auth.users}
                self.roles |= {role.name.decode(): role for role in auth.roles}
                for name in auth.deleted_users:
                    del self.users[name]
                for name in auth.deleted_roles:
                    del self.roles[name]


def random_request(chance: random.Random, keyspace: Keyspace) -> Message:
    def key() -> bytes:
        return b"k%d" % chance.randrange(12)

    lease, name, index = chance.choice([1, 2, -3]), chance.choice(["root", "u"]), keyspace.applied[0]
    keys = sorted({key() for _ in range(8)})
    checkpoint = pb.LeaseCheckpoint(ID=lease, remaining_TTL=chance.randrange(9))
    choices: list[Message] = [
        *[pb.PutRequest(key=key(), value=chance.randbytes(20), lease=chance.choice([0, lease]))] * 4,
        *[pb.TxnRequest(success=[put_op(each, lease=chance.choice([0, lease, lease])) for each in keys])] * 2,
        pb.TxnRequest(success=[put_op(b"a"), delete_op(b"k", b"l"), put_op(b"z")]),
        pb.DeleteRangeRequest(key=key(), range_end=chance.choice([b"", b"\0", key()])),
        *[pb.LeaseGrantRequest(ID=lease, TTL=chance.randrange(10, 99))] * 3,
        pb.LeaseRevokeRequest(ID=lease),
        pb.LeaseExpire(term=1, applied=index, IDs=[lease, 2]),
        pb.LeaseCheckpoints(term=1, applied=index, checkpoints=[checkpoint]),
        pb.CompactionRequest(revision=keyspace.revision - chance.randrange(3)),
        chance.choice([pb.AuthUserAddRequest(name=name)] * 3 + [pb.AuthUserDeleteRequest(name=name)]),
        chance.choice([pb.AuthRoleAddRequest(name=name), pb.AuthRoleDeleteRequest(role=name)]),
        pb.AuthUserGrantRoleRequest(user=name, role=name),
        pb.AuthRoleGrantPermissionRequest(name=name, perm=pb.Permission(key=key())),
        chance.choice([pb.AuthEnableRequest(), pb.AuthDisableRequest()]),
    ]
    return chance.choice(choices)


class Trial:
    """`leader` applies each entry alone, and `follower` in random groups. The backup reads from either."""

    def __init__(self, seed: int, seen: Counter[str]) -> None:
        self.chance, self.seen = random.Random(seed), seen
        self.leader, self.follower = Member(), Member()
        self.leader.write(pb.LeaseLead(term=1))
        self.states = {1: Model.of(self.leader.keyspace)}
        self.snapshot()

    def snapshot(self) -> None:
        keyspace = self.leader.keyspace
        self.model = Model.of(keyspace)
        self.events: list[bytes] = []  # those that the backup has yet to get
        history, index = keyspace.journal.history, keyspace.applied[0]
        start = pb.ChangePosition(history=history, revision=keyspace.revision, index=index)
        self.position = self.chance.choice([start, self.leader.position()])
        self.offset = keyspace.journal.last  # no position needs an older row

    def write(self) -> None:
        chance, keyspace = self.chance, self.leader.keyspace
        first = row_keys.revision_key(keyspace.revision + 1, 0)
        requests = [random_request(chance, keyspace) for _ in range(chance.randint(1, 4))]
        self.leader.write(pb.ActFor(node=True), *requests, after_ms=chance.choice([0, 50, 300, -100]))
        self.events += [event for _, event in keyspace.engine.scan(first, b"s")]
        self.states[keyspace.applied[0]] = Model.of(keyspace)

    def disturb(self) -> None:
        member = self.chance.choice([self.leader, self.follower])
        if self.chance.random() < 0.3:
            member.keyspace = Keyspace(member.keyspace.engine)
        member.keyspace.sweep_limits = {"backup": self.position.revision + 1} if self.chance.random() < 0.6 else {}
        for _ in range(self.chance.randrange(16)):
            member.keyspace.sweep()

    def read(self) -> None:
        self.follower.apply(self.leader.log[len(self.follower.log) :])
        member, seen = self.chance.choice([self.leader, self.follower]), self.seen
        keyspace = member.keyspace
        try:
            response = member.after(self.position, self.chance.choice([1, 60, 300, 0]))
        except errors.ChangesDropped:
            swept = self.position.revision + 1 < keyspace._sweep.target
            assert swept or keyspace.journal.end - self.offset > journal.BYTES_MAX
            seen["swept" if swept else "trimmed"] += 1
            self.snapshot()
            return
        seen["compacted events"] += self.position.revision + 1 < keyspace.compacted
        seen["from a snapshot"] += not self.position.cursor
        assert response.changes or not response.more
        for change in pb.ChangeList.FromString(response.changes).changes:
            self.replay(change)
        self.position = position = response.position
        self.offset = int.from_bytes(position.cursor[:8], "big")
        assert self.model.revision == position.revision + (position.sub_revision > 0)
        seen["within a revision"] += position.sub_revision > 0
        if not response.more:
            assert (self.model, self.events) == (Model.of(keyspace), [])
            assert position.index == keyspace.applied[0]
            seen["complete"] += 1

    def replay(self, change: pb.Change) -> None:
        for event in change.events:
            assert event == self.events.pop(0)  # the same bytes in the same order, so HashKV is the same
            self.model.event(event)
            if protobuf.is_range_tombstone(event):
                self.seen["lease tombstone" if protobuf.parse_event(event).kv.lease else "tombstone"] += 1
        if not change.events:
            kind = str(change.WhichOneof("kind"))
            if kind == "time_ms":  # it precedes everything of its entry
                assert self.model == self.states[change.index - 1]
            self.model.other(change)
            self.seen[kind] += 1
            self.seen["auth enabled"] += change.auth.enabled
            self.seen["checkpoint"] += change.lease.remaining_TTL > 0


@pytest.mark.integration
@pytest.mark.parametrize(
    "seeds", [range(10), pytest.param(range(10, 100), marks=pytest.mark.soak)], ids=["few", "many"]
)
def test_a_copy_and_the_feed_equal_the_store(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 2)
    monkeypatch.setattr(change_feed, "EVENTS_MAX", 12)
    monkeypatch.setattr(change_feed, "ROWS_MAX", 4)
    monkeypatch.setattr(journal, "BYTES_MAX", 600)
    monkeypatch.setattr(journal, "TRIM_BYTES", 100)
    monkeypatch.setattr(journal, "ROW_CHANGES_MAX", 2)
    seen: Counter[str] = Counter()
    for seed in seeds:
        trial = Trial(seed, seen)
        for step in range(400):
            reads = 0.2 if step % 100 > 65 else 5
            trial.chance.choices([trial.write, trial.read, trial.disturb], [4, reads, 1])[0]()
        trial.read()
        rows = journal_rows(trial.leader)
        assert rows == journal_rows(trial.follower)
        assert sum(len(row) for key, row in rows.items() if key[:1] == b"j") < 1000
    wanted = {"swept", "trimmed", "compacted events", "from a snapshot", "within a revision", "complete", "checkpoint"}
    wanted |= {"tombstone", "lease tombstone", "time_ms", "lease", "lease_ended", "compacted", "auth", "auth enabled"}
    assert {name for name in wanted if seen[name] < 3} == set()


def test_a_delayed_sweep_leaves_the_same_store() -> None:
    chance, delayed = random.Random(1), Member()
    for _ in range(300):
        delayed.write(pb.ActFor(node=True), random_request(chance, delayed.keyspace))
        delayed.keyspace.sweep_limits["backup"] = delayed.keyspace.compacted - chance.randrange(4)
        delayed.keyspace.sweep()
    delayed.keyspace.sweep_limits, other = {}, delayed.copy()
    for member in (delayed, other):
        while member.keyspace.sweep():
            pass
    assert contents(delayed.keyspace.engine) == contents(other.keyspace.engine)


def test_a_position_without_an_index_is_just_before_the_next_revision() -> None:
    member = Member()
    for id in (1, 2, 3):
        member.put()
        member.write(pb.LeaseGrantRequest(ID=id, TTL=5))
    response = member.after(pb.ChangePosition(history=member.keyspace.journal.history, revision=3))
    changes = pb.ChangeList.FromString(response.changes).changes
    assert [(len(change.events), change.lease.ID) for change in changes] == [(1, 0), (0, 3)]


def test_puts_add_no_rows_between_two_times() -> None:
    member = Member()
    member.put()
    before = journal_rows(member)
    member.put(after_ms=199)
    member.write(after_ms=5000)  # it changes nothing
    assert journal_rows(member) == before


def test_entries_without_a_time_begin_no_journal() -> None:
    member = Member()
    member.write(pb.LeaseGrantRequest(ID=1, TTL=5), pb.PutRequest(key=b"k"), timed=False)
    assert journal_rows(member) == {}
    member.put()
    with pytest.raises(errors.ChangesDropped):
        member.after(pb.ChangePosition(history=member.keyspace.journal.history, revision=1, index=0))


@pytest.mark.parametrize("cause", ["forced", "old member", "upgraded member"])
def test_a_history_ends(cause: str) -> None:
    member, old = Member(), pb.MemberPublish(member=pb.Member(ID=2))
    new = pb.MemberPublish(member=pb.Member(ID=2), feature_level=journal.LEVEL)
    member.write(old if cause == "upgraded member" else new)
    member.put()
    position = member.position()
    if cause == "forced":
        member.log.append(b"")
        txn = member.keyspace.begin()
        roster = pb.Membership(members=[pb.Member(ID=1)]).SerializeToString()
        txn.configure(len(member.log), 2, encode(Configuration((1,)), roster))
        member.keyspace.commit(txn)
    else:
        member.write(pb.LeaseGrantRequest(ID=1, TTL=5), old if cause == "old member" else new, after_ms=500)
    assert journal_rows(member) == {}
    member.put()
    with pytest.raises(errors.HistoryChanged):
        member.after(position)


def test_a_restart_of_a_member_keeps_the_history() -> None:
    member, publication = Member(), pb.MemberPublish(member=pb.Member(ID=2), feature_level=journal.LEVEL)
    member.write(publication)
    position = member.position()
    member.write(publication)
    assert not member.after(position).more


@pytest.mark.parametrize("writes", [0, 1, 3])
@pytest.mark.parametrize("after_ms", [0, 9000])
@pytest.mark.parametrize("lost", [pb.PutRequest(key=b"lost"), pb.LeaseGrantRequest(ID=1, TTL=5)], ids=["put", "lease"])
def test_a_store_that_was_rolled_back_refuses_a_later_position(writes: int, after_ms: int, lost: Message) -> None:
    member = Member()
    member.put()
    rolled_back, shared = member.copy(), member.position()
    member.write(lost)
    for _ in range(writes):
        rolled_back.put(b"other", after_ms=after_ms)
    for position in (member.position(), member.after(shared).position):
        with pytest.raises(errors.HistoryChanged):
            rolled_back.after(position)
    assert not rolled_back.after(shared).more


@pytest.mark.parametrize("fields", [{"revision": -1}, {"cursor": b"x"}, {"cursor": b"", "sub_revision": 1}])
def test_a_malformed_position_is_refused(fields: dict[str, Any]) -> None:
    member = Member()
    member.put()
    position = member.position()
    for name, value in fields.items():
        setattr(position, name, value)
    with pytest.raises(errors.Malformed):
        member.after(position)


def test_an_invented_position_raises_only_client_errors() -> None:
    member, chance = Member(), random.Random(1)
    for id in range(1, 9):
        member.write(pb.LeaseGrantRequest(ID=id, TTL=5), pb.TxnRequest(success=[put_op(b"a"), put_op(b"b")]))
    outcomes: Counter[str] = Counter()
    for _ in range(2000):
        position = member.position()
        position.revision = chance.choice([chance.randrange(11), 2**63 - 1])
        position.sub_revision, position.index = chance.choice([0, 1, 2, 2**32 - 1]), chance.randrange(3)
        offsets = [chance.choice([chance.randrange(400), 2**64 - 1]).to_bytes(8, "big") for _ in range(2)]
        position.cursor = b"".join(offsets) + chance.choice([bytes(12), chance.randbytes(12)])
        try:
            member.after(position, chance.choice([0, 1]))
            outcomes["served"] += 1
        except errors.KvorumError:
            outcomes["refused"] += 1
    assert len(outcomes) == 2
