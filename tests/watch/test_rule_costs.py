"""A change of one user or role costs the same with many users as with few, in the store and in the watch process."""

from __future__ import annotations

import random
import sys
import tracemalloc
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.engine.base import Batch
from storage.state import auth, permissions
from tests.watch.guarded import Guarded

READ = pb.Permission(permType=pb.Permission.READ, key=b"k")
CHANGES = [
    (Method.USER_ADD, pb.AuthUserAddRequest(name="new")),
    (Method.ROLE_ADD, pb.AuthRoleAddRequest(name="new")),
    (Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="new", role="new")),
    (Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="new", role="all")),
    (Method.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="new", hashedPassword="aGFzaA==")),
    (Method.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="new", perm=READ)),
    (Method.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="all", perm=READ)),
    (Method.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role="all", key=b"k")),
    (Method.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="new", role="all")),
    (Method.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="new")),
    (Method.USER_DELETE, pb.AuthUserDeleteRequest(name="new")),
]


def populated(users: int, watches: int) -> Guarded:
    """A world in which each further user has an own role, and the role `all`."""
    world = Guarded()
    names = [f"user{number}" for number in range(users)]
    roles: dict[str, pb.Role | None] = {name: pb.Role(name=name.encode()) for name in [*names, "all"]}
    rows: dict[str, pb.User | None] = {name: pb.User(name=name.encode(), roles=["all", name]) for name in names}
    world.keyspace.auth = auth.edited(world.keyspace.auth, (rows, roles), Batch())
    world.enable()
    for number in range(watches):
        token = b"token %d" % number
        world.users[token] = "ada"
        world.watch_as(token, key=b"a")
    return world


def work_of(action: Callable[[], object]) -> tuple[int, int]:
    """The lines that the action executes, and its peak of allocated bytes, which reveals copies made in C."""
    lines = 0

    def count(frame: Any, event: str, argument: Any) -> Any:
        nonlocal lines
        lines += 1
        return count

    tracer = sys.gettrace()
    tracemalloc.start()
    sys.settrace(count)
    try:
        action()
        return lines, tracemalloc.get_traced_memory()[1]
    finally:
        sys.settrace(tracer)
        tracemalloc.stop()


def work_of_change(world: Guarded, method: Method, request: object) -> tuple[int, int]:
    def change() -> None:
        world.admin(method, request)
        world.settle(1)

    return work_of(change)


@pytest.mark.parametrize("watches", [0, 1])
def test_work_does_not_grow_with_the_users(watches: int) -> None:
    few = populated(20, watches)
    many = populated(2000, watches)
    for method, request in CHANGES:
        few_lines, few_bytes = work_of_change(few, method, request)
        many_lines, many_bytes = work_of_change(many, method, request)
        # The margins allow for the two further levels of the maps, and are far below what a pass over them takes.
        assert many_lines < few_lines + 2000, method
        assert many_bytes < few_bytes + 20_000, method


def test_a_change_that_takes_nothing_away_checks_no_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    world = populated(20, 3)
    checked = Mock(return_value="")
    monkeypatch.setattr(world.watchd._guard, "owner_refusal", checked)
    for method, request in CHANGES[:7]:
        world.admin(method, request)
        world.settle(1)
    assert checked.call_count == 0
    world.admin(*CHANGES[7])
    world.settle(1)
    assert checked.call_count == 3


def test_rights_of_other_users_stay_cached() -> None:
    world = populated(20, 0)
    keyspace = world.keyspace
    rights = keyspace.permissions.of(keyspace.auth, "ada")
    for method, request in CHANGES:
        world.admin(method, request)
        assert keyspace.permissions.of(keyspace.auth, "ada") is rights


@pytest.mark.parametrize("seed", range(3))
def test_incremental_state_equals_the_state_computed_from_scratch(seed: int) -> None:
    """The model: a cache without a past, and `reads_less` for every user."""
    rng = random.Random(seed)
    names = ["a", "b", "c", "root"]
    state = rules = sent = auth.Auth()
    cache = permissions.Permissions()
    for _ in range(500):
        user, role = rng.choices(names, k=2)
        key = rng.choice([b"k", b"l"])
        permission = pb.Permission(permType=rng.choice(["READ", "WRITE", "READWRITE"]), key=key)
        edits: list[tuple[auth.Edit, object]] = [
            (auth.user_add, pb.AuthUserAddRequest(name=user)),
            (auth.role_add, pb.AuthRoleAddRequest(name=role)),
            (auth.user_grant_role, pb.AuthUserGrantRoleRequest(user=user, role=role)),
            (auth.role_grant_permission, pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)),
            (auth.role_revoke_permission, pb.AuthRoleRevokePermissionRequest(role=role, key=key)),
            (auth.user_revoke_role, pb.AuthUserRevokeRoleRequest(name=user, role=role)),
            (auth.role_delete, pb.AuthRoleDeleteRequest(role=role)),
            (auth.user_delete, pb.AuthUserDeleteRequest(name=user)),
        ]
        ((edit, request),) = rng.choices(edits, [4, 4, 6, 6, 2, 2, 1, 1])
        try:
            changes = edit(state, request)
        except errors.Refused:
            continue
        state = auth.edited(state, changes or ({}, {}), Batch())
        holders = {name: [one for one, row in state.users.items() if name in row.roles] for name in names}
        assert {name: list(state.holders.get(name, ())) for name in names} == holders
        if rng.random() < 0.3:  # several changes in one commit
            continue
        earlier = rules
        rules = auth.unpacked(earlier, auth.packed(sent, state))
        losses = permissions.Losses(earlier, rules)
        for name in names:
            cached = cache.of(rules, name)
            fresh = permissions.Permissions().of(state, name)
            assert (cached.roles, cached.read.pairs) == (fresh.roles, fresh.read.pairs)
            assert cached.write.pairs == fresh.write.pairs
            is_gone = name in sent.users and sent.added[name] != state.added.get(name)
            if is_gone or permissions.reads_less(sent, state, name):
                assert losses.concern(name)
        sent = state
