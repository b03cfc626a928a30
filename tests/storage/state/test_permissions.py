"""What users may do: the rules on ranges, and the checks where the log is applied."""

from __future__ import annotations

import base64
from itertools import pairwise

import pytest
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.engine.base import Batch
from storage.state.auth import new_token
from storage.state.permissions import Range, Ranges
from tests.support.permissions import ALLOWED, READ, READWRITE, REFUSED, WRITE, put, txn
from tests.support.stores import Store, range_op

KEYS = [b"", b"a", b"a\0", b"b", b"c", b"c\0", b"d"]


def one(key: bytes) -> Range:
    return key, key + b"\0"


def test_a_range_is_inside_the_union_as_a_whole() -> None:
    ranges = Ranges([(b"c", b"e"), (b"a", b"c"), one(b"x"), (b"z", None), (b"k", b"k"), (b"m", b"l")])
    assert ranges.cover(b"a", b"e")
    assert ranges.cover(b"z", None)
    assert ranges.cover(b"zz", b"zzz")
    assert ranges.cover(*one(b"x"))
    assert not ranges.cover(b"x", b"y"), "a range never counts as its first key"
    assert not ranges.cover(b"x", None)
    assert not ranges.cover(b"a", b"f")
    assert not ranges.cover(b"a", None), "no end only inside no end"
    assert not ranges.cover(b"k", b"k")
    assert not ranges.has(b"l")


@given(st.lists(st.tuples(st.sampled_from(KEYS), st.sampled_from([*KEYS, None])), max_size=5))
def test_the_union_has_the_keys_of_its_ranges(ranges: list[Range]) -> None:
    """A range between two neighbours of KEYS is inside if both ends agree on what is between them."""
    union = Ranges(ranges)
    parts = [*pairwise(KEYS), (KEYS[-1], None)]
    inside = [
        any(start <= low and (end is None or (high is not None and high <= end)) for start, end in ranges)
        for low, high in parts
    ]
    assert [union.has(low) for low, _ in parts] == inside
    for first in range(len(parts)):
        for last in range(first, len(parts)):
            assert union.cover(parts[first][0], parts[last][1]) == all(inside[first : last + 1])


class Guarded:
    """A store with auth. Ada reads and writes a to c, and reads r."""

    def __init__(self) -> None:
        self.store = Store()
        for name, role in (("root", "root"), ("ada", "ada"), ("bob", "bob")):
            self.store.write(pb.AuthRoleAddRequest(name=role))
            self.store.write(pb.AuthUserAddRequest(name=name, hashedPassword=base64.b64encode(b"hash").decode()))
            self.store.write(pb.AuthUserGrantRoleRequest(user=name, role=role))
        for type, key, end in ((READWRITE, b"a", b"c"), (READ, b"r", b""), (WRITE, b"w", b"")):
            permission = pb.Permission(permType=type, key=key, range_end=end)  # type: ignore[arg-type]
            self.store.write(pb.AuthRoleGrantPermissionRequest(name="ada", perm=permission))
        for key in (b"a", b"r", b"w", b"x"):
            self.store.put(key, b"old")
        self.store.grant(7)
        self.store.grant(8)
        self.store.put(b"x", b"old", lease=8)
        batch = Batch()
        batch.put(b"asauthEnabled", b"\x01")
        self.store.engine.write(batch)
        self.store = Store(self.store.engine)

    def write(self, *requests: Message, user: str = "ada", older: int = 0) -> list[int]:
        """The status of each, done in one entry for this user."""
        who = pb.ActFor(user=user, auth_revision=self.store.keyspace.auth.revision - older)
        return [result.status for result in self.store.outcome(who, *requests)[0].results]

    def refused(self, request: Message) -> bool:
        """Asked for by Ada. Root may do it afterwards, so nothing else was wrong."""
        before = self.store.contents()
        (status,) = self.write(request)
        if status:
            assert status == errors.Code.PERMISSION_DENIED
            after = self.store.contents()
            assert {key for key in after if after[key] != before.get(key)} <= {
                b"mstate",
                b"morigin/" + bytes(7) + b"\1",
            }
        assert self.write(request, user="root") == [0]
        return bool(status)


@pytest.fixture
def guarded() -> Guarded:
    return Guarded()


def test_a_permission_of_an_unknown_type_permits_nothing(guarded: Guarded) -> None:
    """As in etcd, which takes it."""
    permission = pb.Permission(permType=7, key=b"x")  # type: ignore[arg-type]
    assert guarded.write(pb.AuthRoleGrantPermissionRequest(name="bob", perm=permission), user="root") == [0]
    assert guarded.write(put(b"x"), txn(range_op(b"x")), user="bob") == 2 * [errors.Code.PERMISSION_DENIED]


@pytest.mark.parametrize("request_", ALLOWED.values(), ids=ALLOWED)
def test_what_a_user_may_write(guarded: Guarded, request_: Message) -> None:
    assert guarded.write(request_) == [0]


@pytest.mark.parametrize("request_", REFUSED.values(), ids=REFUSED)
def test_what_a_user_may_not_write(guarded: Guarded, request_: Message) -> None:
    assert guarded.refused(request_)


def test_records_of_one_entry_are_judged_one_by_one(guarded: Guarded) -> None:
    """Those that C applies at once and the others."""
    denied = errors.Code.PERMISSION_DENIED
    some = [put(b"a"), put(b"x"), put(b"b"), put(b"b", prev_kv=True), put(b"x", prev_kv=True), put(b"a")]
    assert guarded.write(*some) == [0, denied, 0, 0, denied, 0]
    assert guarded.write(*some[::-1]) == [0, denied, 0, 0, denied, 0]
    assert guarded.write(*some, user="root") == [0] * 6
    assert guarded.store.keyspace.revision == 6 + 4 + 4 + 6


def test_several_users_in_one_entry(guarded: Guarded) -> None:
    revision = guarded.store.keyspace.auth.revision
    ada, root, node = (
        pb.ActFor(user="ada", auth_revision=revision),
        pb.ActFor(user="root", auth_revision=revision),
        pb.ActFor(node=True),
    )
    outcome, _ = guarded.store.outcome(put(b"a"), ada, put(b"x"), root, put(b"x"), ada, put(b"a"), node, put(b"x"))
    empty, denied = errors.Code.INVALID_ARGUMENT, errors.Code.PERMISSION_DENIED
    assert [result.status for result in outcome.results] == [empty, denied, 0, 0, 0]
    (next_entry,) = guarded.store.outcome(put(b"a"))[0].results
    assert next_entry.body.decode() == errors.UserEmpty.text


def test_who_was_known_at_an_older_revision_is_refused(guarded: Guarded) -> None:
    guarded.write(pb.AuthRoleAddRequest(name="another"), user="root")
    assert guarded.write(put(b"a"), older=1) == [errors.Code.INVALID_ARGUMENT]
    assert guarded.write(put(b"a"), put(b"a", prev_kv=True)) == [0, 0]


def test_a_revocation_stops_what_is_behind_it_in_the_log(guarded: Guarded) -> None:
    """Also in the same entry, and in the same turn."""
    revision = guarded.store.keyspace.auth.revision
    revoke = pb.AuthRoleRevokePermissionRequest(role="ada", key=b"a", range_end=b"c")
    root = pb.ActFor(user="root", auth_revision=revision)
    later = pb.ActFor(user="ada", auth_revision=revision + 1)
    outcome, changes = guarded.store.outcome(later, put(b"a"), root, revoke, later, put(b"a"), put(b"w"))
    assert [result.status for result in outcome.results] == [0, 0, errors.Code.PERMISSION_DENIED, 0]
    assert len(changes) == 2


def test_a_deleted_user_has_no_permissions(guarded: Guarded) -> None:
    """What needs none may be done, as with etcd: a certificate may name somebody who has never been a user."""
    guarded.write(pb.AuthUserDeleteRequest(name="ada"), user="root")
    denied = errors.Code.PERMISSION_DENIED
    assert guarded.write(put(b"a"), pb.AuthEnableRequest(), pb.LeaseGrantRequest(ID=9, TTL=60)) == [denied, denied, 0]


def test_members_need_no_user_for_what_is_their_own(guarded: Guarded) -> None:
    applied = guarded.store.keyspace.applied[0]
    expire = pb.LeaseExpire(term=1, IDs=[8], applied=applied)
    own = [pb.LeaseLead(term=1), pb.MemberPublish(member=pb.Member(ID=1)), expire]
    assert [result.status for result in guarded.store.outcome(*own)[0].results] == [0, 0, 0]
    assert guarded.store.get(b"x") is None


def test_a_login_makes_a_token_if_the_password_is_still_the_same(guarded: Guarded) -> None:
    store = guarded.store
    (done,) = store.outcome(pb.Login(name="ada", password=b"hash", prefix="p"))[0].results
    assert pb.AuthenticateResponse.FromString(done.body).token == new_token(
        store.keyspace.auth, "p", store.keyspace.applied[0]
    )
    for login in (pb.Login(name="ada", password=b"old", prefix="p"), pb.Login(name="eve", prefix="p")):
        with pytest.raises(errors.AuthFailed):
            store.write(login)


def test_the_first_secret_of_the_cluster_counts(guarded: Guarded) -> None:
    for secret in (b"", b"first", b"second"):
        guarded.store.write(pb.ClusterSecret(secret=secret))
    assert guarded.store.keyspace.auth.secret == b"first"
    assert Store(guarded.store.engine).keyspace.auth.secret == b"first"
