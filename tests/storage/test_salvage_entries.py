"""How the rarer entries of a log spread the losses of a salvaged store."""

from __future__ import annotations

import pytest

from kvorum import etcd_pb2 as pb
from storage.keyspace import Keyspace
from storage.log.configuration import Configuration, encode
from storage.log.entry import Entry, EntryKind
from storage.salvage.entries import EntryReplay
from storage.salvage.losses import AUTH, LEASES, SESSIONS, Losses, only
from tests.support.stores import Store, entry, put_op, range_op

NEXT = 5


@pytest.fixture
def store() -> Store:
    store = Store()
    store.grant(7)
    store.put(b"leased", lease=7)
    store.put(b"plain")
    store.write(pb.AuthRoleAddRequest(name="reader"))
    return store


def replay(store: Store, losses: Losses, data: bytes, kind: int = EntryKind.NORMAL) -> Losses:
    EntryReplay(store.keyspace, losses).apply(Entry(1, NEXT, kind, data))
    return losses


def test_a_put_recovers_the_value_of_an_unknown_key_but_not_its_version(store: Store) -> None:
    losses = Losses()
    losses.unknown.add(only(b"k"))
    replay(store, losses, entry(NEXT, pb.PutRequest(key=b"k", value=b"v")))
    assert (b"k" in losses.unknown, b"k" in losses.inexact, store.get(b"k")) == (False, True, b"v")


def test_a_write_beside_a_read_of_the_history_is_undecided(store: Store) -> None:
    txn = pb.TxnRequest(success=[range_op(b"a", b"z", revision=2), put_op(b"k")])
    losses = replay(store, Losses(), entry(NEXT, txn))
    assert (b"k" in losses.unknown, losses.undecided) == (True, [NEXT])


def test_a_malformed_entry_loses_nothing(store: Store) -> None:
    assert not replay(store, Losses(), entry(NEXT, pb.PutRequest(key=b"k"))[:-1])
    assert (store.keyspace.applied[0], store.get(b"k")) == (NEXT, None)


def test_a_change_of_the_membership_is_applied(store: Store) -> None:
    data = encode(Configuration((3,)), pb.Membership(members=[pb.Member(ID=3)]).SerializeToString())
    assert not replay(store, Losses(), data, EntryKind.CONFIG)
    assert list(store.keyspace.membership.members) == [3]


def test_a_blind_expiry_loses_the_keys_of_the_lease(store: Store) -> None:
    losses = replay(store, Losses(tables={SESSIONS}), entry(NEXT, pb.LeaseExpire(IDs=[7])))
    assert (b"leased" in losses.unknown, b"plain" in losses.unknown) == (True, False)
    assert losses.tables == {SESSIONS, LEASES}


@pytest.mark.parametrize(
    ("change", "is_on", "roles"),
    [(pb.AuthEnableRequest(), True, ["reader"]), (pb.AuthRoleDeleteRequest(role="other"), False, [])],
)
def test_a_blind_change_of_auth_leaves_the_stricter_outcome(store: Store, change, is_on: bool, roles: list) -> None:
    losses = replay(store, Losses(tables={SESSIONS}), entry(NEXT, change))
    auth = Keyspace(store.engine).auth
    assert (auth.on, list(auth.roles)) == (is_on, roles)
    assert (losses.tables, losses.undecided) == ({SESSIONS, AUTH}, [NEXT])
