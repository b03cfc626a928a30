"""Permissions of broadcasts: the shipped client core against the shipped watch process, while permissions change."""

from __future__ import annotations

import random

import pytest

from cluster.ipc.subscribers import Exposed
from cluster.watch.broadcast import ENDED, HEAD
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import State, Watch
from kvorum.wire import Method
from tests.watch.broadcast_world import BroadcastWorld, Subscriber, heal
from tests.watch.guarded import Guarded


class Members(BroadcastWorld, Guarded):
    """Ada and Bob may read a to c, each by a role of the same name."""

    def __init__(self) -> None:
        super().__init__(random.Random(1))
        self.admin(Method.ROLE_ADD, pb.AuthRoleAddRequest(name="bob"))
        self.admin(Method.USER_ADD, pb.AuthUserAddRequest(name="bob"))
        self.admin(Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="bob", role="bob"))
        self.admin(Method.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="bob", perm=self.permission))

    def topics(self) -> list[bytes]:
        return list(self.watchd._groups._by_topic)

    def subscribed(self, *names: str) -> list[Subscriber]:
        """Clients that watch a to c by broadcast."""
        made = [Subscriber(self, b"token of " + name.encode() if name else b"") for name in names]
        for one in made:
            one.watch(Watch(b"a", b"c"))
            one.turn()
            self.addresses[one.identity] = "10.0.0.1"
        heal(self, made, 60)
        assert [watch.state for one in made for watch in one.given] == [State.SUBSCRIBED] * len(made)
        return made

    def eavesdropper(self) -> Subscriber:
        """Hears all topics that there are now, for ever."""
        spy = Subscriber(self)
        spy.topics = set(self.topics())
        self.subscribers[b"eavesdropper"] = spy
        return spy


def values(subscriber: Subscriber) -> list[bytes]:
    return [event.value for events in subscriber.given.values() for event in events]


REVOKE_PERMISSION = (
    Method.ROLE_REVOKE_PERMISSION,
    pb.AuthRoleRevokePermissionRequest(role="bob", key=b"a", range_end=b"c"),
)
REVOKE_ROLE = Method.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="bob", role="bob")
DELETE_ROLE = Method.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="bob")
DELETE_USER = Method.USER_DELETE, pb.AuthUserDeleteRequest(name="bob")
NEW_PASSWORD = Method.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="bob", hashedPassword="bmV3")


@pytest.mark.parametrize("change", [REVOKE_PERMISSION, REVOKE_ROLE, DELETE_ROLE, DELETE_USER])
def test_who_may_no_longer_read_gets_nothing_written_after_and_the_others_everything_once(
    change: tuple[Method, object],
) -> None:
    """All of it arrives in one turn: the order of apply's messages decides."""
    world = Members()
    world.enable()
    ada, bob, root = clients = world.subscribed("ada", "bob", "root")
    spy = world.eavesdropper()
    (old,) = world.topics()
    world.put(b"a", b"before")
    world.admin(*change)
    if change is DELETE_USER:
        del world.users[b"token of bob"]
    world.put(b"a", b"after")
    heal(world, clients, 60)
    assert [values(one) for one in clients] == [[b"before", b"after"], [b"before"], [b"before", b"after"]]
    (ended,) = bob.ended.values()
    assert isinstance(ended, errors.PermissionDenied | errors.InvalidAuthToken)
    heard = list(spy.publications)
    assert [b"before" in frame for frame in heard] == [True, False]
    assert heard[1] == HEAD.pack(old, ENDED, ENDED)
    assert [watch.state for one in (ada, root) for watch in one.given] == [State.SUBSCRIBED] * 2
    assert world.topics() != [old]


def test_a_new_password_leaves_the_topic_alone() -> None:
    world = Members()
    world.enable()
    clients = world.subscribed("bob", "bob")
    before = world.topics()
    world.admin(*NEW_PASSWORD)
    del world.users[b"token of bob"]
    world.put(b"a", b"after")
    heal(world, clients, 10)
    assert [values(one) for one in clients] == [[b"after"]] * 2
    assert world.topics() == before


@pytest.mark.parametrize("cause", ["gap", "broken broadcast", "another reader", "another watch's login"])
def test_a_subscriber_returns_to_a_stream_after_its_password_has_changed(cause: str) -> None:
    world = Members()
    world.enable()
    _, bob = clients = world.subscribed("ada", "bob")
    world.admin(*NEW_PASSWORD)
    del world.users[b"token of bob"]
    if cause == "gap":
        world.loss = 1.0
    elif cause == "broken broadcast":
        bob.break_broadcast()
    elif cause == "another reader":
        world.admin(Method.USER_DELETE, pb.AuthUserDeleteRequest(name="ada"))
    else:
        bob.core.refused_token = b"token of bob"
        bob.break_broadcast()
        bob.core.refuse(errors.AuthFailed())
    world.put(b"a", b"permitted")
    world.settle(1)
    heal(world, clients, 100)
    assert [watch.state for watch in bob.given] == [State.SUBSCRIBED]
    world.admin(*REVOKE_ROLE)
    world.put(b"a", b"revoked")
    heal(world, clients, 20)
    assert values(bob) == [b"permitted"]
    assert bob.ended


def test_a_change_that_takes_nothing_from_its_readers_leaves_a_topic_alone() -> None:
    world = Members()
    world.enable()
    clients = world.subscribed("ada", "root")  # Bob was not told the topic
    before = world.topics()
    streams = [one.core._next_stream for one in clients]
    world.admin(*REVOKE_ROLE)
    world.admin(
        Method.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="ada", perm=pb.Permission(key=b"x"))
    )
    heal(world, clients, 20)
    assert (world.topics(), [one.core._next_stream for one in clients]) == (before, streams)


def test_topics_from_before_auth_are_taken_back_when_it_is_enabled() -> None:
    world = Members()
    nobody, ada = clients = world.subscribed("", "ada")
    spy = world.eavesdropper()
    world.put(b"a", b"public")
    world.enable()
    world.put(b"a", b"secret")
    heal(world, clients, 60)
    assert [values(one) for one in clients] == [[b"public"], [b"public", b"secret"]]
    assert [isinstance(error, errors.UserEmpty) for error in nobody.ended.values()] == [True]
    assert not any(b"secret" in frame for frame in spy.publications)
    assert [watch.state for watch in ada.given] == [State.SUBSCRIBED]


def test_a_permission_that_ended_while_apply_was_away_is_noticed_before_anything_is_published() -> None:
    world = Members()
    world.enable()
    clients = world.subscribed("ada", "bob")
    spy = world.eavesdropper()
    world.watchd._session.detach()
    world.apply_turn()
    world.admin(*REVOKE_ROLE)
    world.put(b"a", b"unheard")
    world.watchd._session.attach()
    world.apply_turn()
    world.put(b"a", b"after")
    heal(world, clients, 60)
    assert [values(one) for one in clients] == [[b"unheard", b"after"], []]
    assert not any(b"after" in frame for frame in spy.publications)


def test_nobody_is_told_a_topic_without_the_permission_for_the_whole_range() -> None:
    world = Members()
    world.enable()
    world.subscribed("root")
    eve = [Subscriber(world, token) for token in (b"", b"stolen", b"token of ada")]
    for one in eve:
        one.watch(Watch(b"a", b"d"))
    heal(world, eve, 20)
    assert [len(one.ended) for one in eve] == [1, 1, 1]
    assert [one.topics for one in eve] == [set(), set(), set()]


def test_an_exposed_topic_is_renamed_at_once() -> None:
    """cluster/ipc/subscribers.py: a stranger may receive it."""
    world = Members()
    world.enable()
    clients = world.subscribed("ada")
    spy = world.eavesdropper()
    world.put(b"a", b"secret")
    world.to_watch.appendleft(Exposed(world.topics()[0]))
    heal(world, clients, 60)
    assert not any(b"secret" in frame for frame in spy.publications)
    assert [values(one) for one in clients] == [[b"secret"]]
    assert [watch.state for one in clients for watch in one.given] == [State.SUBSCRIBED]


def test_a_topic_that_was_exposed_without_auth_is_renamed_when_auth_begins() -> None:
    world = Members()
    world.enable()
    clients = world.subscribed("ada")
    (old,) = world.topics()
    world.keyspace.auth = world.keyspace.auth._replace(on=False)
    world.feed._send_rules()
    heal(world, clients, 5)
    world.to_watch.append(Exposed(old))
    heal(world, clients, 5)
    assert world.topics() == [old]
    world.enable()
    heal(world, clients, 5)
    assert world.topics() != [old]


def test_a_topic_does_not_pass_to_a_later_user_of_the_same_name() -> None:
    """Neither user has a password, as is usual with CURVE keys."""
    world = Members()
    world.enable()
    clients = world.subscribed("ada", "bob")
    before = world.topics()
    world.replace_user("bob")
    del world.users[b"token of bob"]
    world.put(b"a", b"after")
    heal(world, clients, 60)
    assert [values(client) for client in clients] == [[b"after"], []]
    assert world.topics() != before
