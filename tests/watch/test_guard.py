"""Who may watch what: when a watch is created, and while it runs."""

from __future__ import annotations

import pytest

from cluster.ipc.token_limits import SLOTS_MAX
from cluster.watch.clients import WAIT_TICKS
from cluster.watch.guard import TOKEN_CACHE_TICKS, Guard
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.watch.guarded import DENIED, Guarded, reason


@pytest.fixture
def world() -> Guarded:
    made = Guarded()
    made.enable()
    made.settle(2)
    return made


@pytest.mark.parametrize(
    ("token", "key", "end", "refusal"),
    [
        (None, b"a", b"", reason("InvalidArgument", errors.UserEmpty)),
        (b"stolen", b"a", b"", reason("Unauthenticated", errors.InvalidAuthToken)),
        (b"certificate of eve", b"a", b"", DENIED),
        (b"token of ada", b"x", b"", DENIED),
        (b"token of ada", b"a", b"d", DENIED),
        (b"token of ada", b"a", b"\0", DENIED),
        (b"token of ada", b"", b"", DENIED),
        (b"token of ada", b"", b"\0", DENIED),
        (b"token of ada", b"a", b"c", ""),
        (b"token of ada", b"b", b"", ""),
        (b"token of root", b"", b"\0", ""),
    ],
)
def test_a_watch_needs_the_permission_to_read_its_range(
    world: Guarded, token: bytes | None, key: bytes, end: bytes, refusal: str
) -> None:
    world.watch_as(token, key=key, range_end=end)
    (created,) = world.responses(token or b"nobody")
    assert created.created
    assert (created.canceled, created.cancel_reason) == (bool(refusal), refusal)
    assert created.watch_id == (-1 if refusal else 0)


def test_a_connection_whose_slots_are_all_taken_can_change_their_tokens() -> None:
    """As a gateway does, after a client without a user has sent it thousands of tokens."""
    guard = Guard(lambda number, token: None)
    for slot in range(1, SLOTS_MAX + 2):
        guard.set_token(b"gateway", slot, b"old")
    guard.set_token(b"gateway", 1, b"new")
    logins = [guard.login(b"gateway", slot) for slot in (1, SLOTS_MAX, SLOTS_MAX + 1)]
    assert [login and login.token for login in logins] == [b"new", b"old", b""]


def test_a_token_is_looked_up_again_when_the_rules_have_changed(world: Guarded) -> None:
    """A new password ends the tokens of its user. An answer from before must not count for a new watch."""
    world.watch_as(b"token of ada", key=b"a")
    world.admin(Method.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="ada", hashedPassword="bmV3"))
    del world.users[b"token of ada"]
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"b", watch_id=7)).SerializeToString()
    world.ask(b"token of ada", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, create))
    world.settle(1)
    _, refused = world.responses(b"token of ada")
    assert (refused.canceled, refused.cancel_reason) == (True, reason("Unauthenticated", errors.InvalidAuthToken))


def test_only_permitted_watches_make_writes_dearer(world: Guarded) -> None:
    """The previous values of all changed keys are looked up if a watcher wants them."""
    world.watch_as(b"token of root", key=b"a")
    for token, wanted in ((None, False), (b"stolen", False), (b"token of ada", True)):
        world.watch_as(token, key=b"a", prev_kv=True)
        assert (token, world.feed.wants_prev) == (token, wanted)


def test_a_watch_ends_when_its_permission_does_and_gets_nothing_written_after(world: Guarded) -> None:
    for token in (b"token of ada", b"token of root"):
        world.watch_as(token, key=b"a", range_end=b"c")
    world.put(b"a", b"before")
    revoke = pb.AuthRoleRevokePermissionRequest(role="ada", key=b"a", range_end=b"c")
    world.admin(Method.ROLE_REVOKE_PERMISSION, revoke)
    world.put(b"a", b"after")
    world.settle(3)
    _, event, canceled = world.responses(b"token of ada")
    assert [one.kv.value for one in event.events] == [b"before"]
    assert (canceled.watch_id, canceled.canceled, canceled.cancel_reason) == (0, True, DENIED)
    assert [one.kv.value for each in world.responses(b"token of root") for one in each.events] == [b"before", b"after"]


def test_a_deleted_user_watches_nothing(world: Guarded) -> None:
    world.watch_as(b"token of ada", key=b"a")
    world.admin(Method.USER_DELETE, pb.AuthUserDeleteRequest(name="ada"))
    world.put(b"a", b"after")
    world.settle(3)
    assert [each.cancel_reason for each in world.responses(b"token of ada")] == ["", DENIED]


def test_watches_from_before_auth_end_with_it() -> None:
    world = Guarded()
    world.watch_as(None, key=b"a")
    world.enable()
    world.put(b"a", b"secret")
    world.settle(3)
    created, canceled = world.responses(b"nobody")
    assert not created.canceled
    assert canceled.cancel_reason == reason("InvalidArgument", errors.UserEmpty)


def test_a_watch_from_before_auth_goes_on_if_its_user_may_read_it() -> None:
    """A client can have a certificate before there is auth."""
    world = Guarded()
    for key in (b"a", b"x"):
        world.watch_as(b"token of ada", key=key)
        world.enable()
        world.put(key, b"secret")
        world.settle(3)
        _, last = world.responses(b"token of ada")[-2:]
        assert (last.cancel_reason, len(last.events)) == (("", 1) if key == b"a" else (DENIED, 0))
        world = Guarded()


def test_a_watcher_that_is_behind_gets_no_history_that_it_may_not_read(world: Guarded) -> None:
    """The permission is revoked while the watch process has no session with apply."""
    world.watch_as(b"token of ada", key=b"a")
    world.stall(b"token of ada")
    world.put(b"a", b"1")
    world.settle(2 + WAIT_TICKS)
    world.watchd._session.restart()
    world.to_apply.clear()  # lost
    revoke = pb.AuthRoleRevokePermissionRequest(role="ada", key=b"a", range_end=b"c")
    world.admin(Method.ROLE_REVOKE_PERMISSION, revoke)
    world.put(b"a", b"2")
    world.stalled.clear()
    world.watchd._session.attach()
    world.settle(5)
    assert [one.kv.value for each in world.responses(b"token of ada") for one in each.events] == []
    assert world.responses(b"token of ada")[-1].cancel_reason == DENIED


def test_a_stream_without_a_token_is_for_the_user_of_the_connections_key() -> None:
    guard = Guard(lambda number, token: None, lambda identity: {b"hers": "ada"}.get(identity, ""))
    login = guard.login(b"hers", 0)
    assert login is not None
    assert login.user == "ada"
    assert not guard.must_wait(login, 0), "nobody is asked who that is"
    assert guard.login(b"another", 0) is None


def send_as_ada(world: Guarded, request: pb.WatchRequest) -> None:
    world.ask(b"token of ada", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, request.SerializeToString()))
    world.settle(2)


def expire_adas_token(world: Guarded) -> None:
    del world.users[b"token of ada"]
    world.settle(TOKEN_CACHE_TICKS + 1)


@pytest.mark.parametrize(
    "later",
    [
        pb.WatchRequest(progress_request=pb.WatchProgressRequest()),
        pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=5)),
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"b")),
    ],
    ids=["progress", "cancel", "create"],
)
def test_a_watch_outlives_its_token_but_not_its_permission(world: Guarded, later: pb.WatchRequest) -> None:
    """A later request makes the watch process notice that the stream's token has expired."""
    world.watch_as(b"token of ada", key=b"a")
    expire_adas_token(world)
    send_as_ada(world, later)
    world.admin(Method.USER_ADD, pb.AuthUserAddRequest(name="bob"))
    world.admin(Method.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="ada", hashedPassword="bmV3"))
    world.watchd._session.restart()
    world.settle(3)
    world.put(b"a", b"permitted")
    world.put(b"b", b"not watched")
    world.admin(Method.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="ada", role="ada"))
    world.put(b"a", b"revoked")
    world.settle(3)
    responses = world.responses(b"token of ada")
    assert [event.kv.value for response in responses for event in response.events] == [b"permitted"]
    assert (responses[-1].watch_id, responses[-1].cancel_reason) == (0, DENIED)


def test_a_watch_from_before_auth_gets_its_owner_when_auth_is_enabled() -> None:
    world = Guarded()
    world.watch_as(b"token of ada", key=b"a")
    world.enable()
    expire_adas_token(world)
    send_as_ada(world, pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
    world.admin(Method.USER_ADD, pb.AuthUserAddRequest(name="bob"))
    world.put(b"a", b"permitted")
    world.settle(3)
    assert [event.kv.value for event in world.responses(b"token of ada")[-1].events] == [b"permitted"]


def test_a_watch_does_not_pass_to_a_later_user_of_the_same_name(world: Guarded) -> None:
    """The watch process never sees the rules without the user. A watch of the new user on the same stream continues."""
    world.watch_as(b"token of ada", key=b"a")
    world.replace_user("ada")
    send_as_ada(world, pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a", watch_id=7)))
    world.admin(Method.USER_ADD, pb.AuthUserAddRequest(name="bob"))
    world.put(b"a", b"1")
    world.settle(3)
    responses = world.responses(b"token of ada")
    assert [(response.watch_id, response.cancel_reason) for response in responses if response.canceled] == [(0, DENIED)]
    assert [response.watch_id for response in responses if response.events] == [7]
