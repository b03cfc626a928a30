"""Users, roles and permissions in the store. tests/system/realclients compares the same calls with a real etcd."""

from __future__ import annotations

import base64
import struct
from typing import Any

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.keyspace import Keyspace
from storage.state import auth
from storage.state.auth import ALL, Auth
from tests.support.stores import Store, entry

READ, WRITE, READWRITE = pb.Permission.READ, pb.Permission.WRITE, pb.Permission.READWRITE


@pytest.fixture
def store() -> Store:
    """With the role `reader`, and the user `ada`, who has it."""
    made = Store()
    made.write(pb.AuthRoleAddRequest(name="reader"))
    made.write(user("ada"))
    made.write(pb.AuthUserGrantRoleRequest(user="ada", role="reader"))
    return made


def user(name: str, password: bytes = b"hash", **options: bool) -> pb.AuthUserAddRequest:
    hashed = base64.b64encode(password).decode()
    return pb.AuthUserAddRequest(name=name, hashedPassword=hashed, options=pb.UserAddOptions(**options))


def grant(key: bytes, end: bytes = b"", type: int = READ, role: str = "reader") -> pb.AuthRoleGrantPermissionRequest:
    permission = pb.Permission(permType=type, key=key, range_end=end)  # type: ignore[arg-type]
    return pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)


def revoke(key: bytes, end: bytes = b"", role: str = "reader") -> pb.AuthRoleRevokePermissionRequest:
    return pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)


def permissions(store: Store, role: str = "reader") -> list[tuple[int, bytes, bytes]]:
    return [(p.permType, p.key, p.range_end) for p in store.read(pb.AuthRoleGetRequest(role=role)).perm]


def revision(store: Store) -> int:
    found: int = store.read(pb.AuthStatusRequest()).authRevision
    return found


def test_users_and_roles_are_listed_in_the_order_of_their_names(store: Store) -> None:
    for name in ("zoe", "Bob", "é"):
        store.write(user(name))
        store.write(pb.AuthRoleAddRequest(name=name))
    assert store.read(pb.AuthUserListRequest()).users == ["Bob", "ada", "zoe", "é"]
    assert store.read(pb.AuthRoleListRequest()).roles == ["Bob", "reader", "zoe", "é"]


def test_a_role_that_is_deleted_is_taken_from_its_users(store: Store) -> None:
    store.write(pb.AuthUserGrantRoleRequest(user="ada", role="root"))
    assert store.read(pb.AuthUserGetRequest(name="ada")).roles == ["reader", "root"]
    store.write(pb.AuthRoleDeleteRequest(role="reader"))
    assert store.read(pb.AuthUserGetRequest(name="ada")).roles == ["root"]


def test_permissions_are_sorted_and_replaced_by_those_for_the_same_range(store: Store) -> None:
    store.write(grant(b"m", b"\0"))
    store.write(grant(b"a", b"c"))
    store.write(grant(b"a"))
    store.write(grant(b"a", b"c", READWRITE))
    assert permissions(store) == [(READ, b"a", b""), (READWRITE, b"a", b"c"), (READ, b"m", b"\0")]
    store.write(revoke(b"a", b"c"))
    assert permissions(store) == [(READ, b"a", b""), (READ, b"m", b"\0")]


def test_the_role_root_may_do_everything(store: Store) -> None:
    store.write(pb.AuthRoleAddRequest(name="root"))
    assert list(store.read(pb.AuthRoleGetRequest(role="root")).perm) == [ALL]


def test_a_new_password_replaces_the_old_one(store: Store) -> None:
    store.write(pb.AuthUserChangePasswordRequest(name="ada", hashedPassword=base64.b64encode(b"new").decode()))
    assert store.keyspace.auth.users["ada"].password == b"new"
    assert store.keyspace.auth.users["ada"].roles == ["reader"]
    store.write(user("bob", no_password=True))
    store.write(pb.AuthUserChangePasswordRequest(name="bob", hashedPassword=base64.b64encode(b"new").decode()))
    assert store.keyspace.auth.users["bob"].password == b""


REFUSED: list[tuple[Any, type[errors.KvorumError]]] = [
    (user(""), errors.UserEmpty),
    (user("ada"), errors.UserExists),
    (pb.AuthRoleAddRequest(), errors.RoleEmpty),
    (pb.AuthRoleAddRequest(name="reader"), errors.RoleExists),
    (pb.AuthUserDeleteRequest(name="bob"), errors.UserNotFound),
    (pb.AuthUserChangePasswordRequest(name="bob"), errors.UserNotFound),
    (pb.AuthUserGrantRoleRequest(user="bob", role="reader"), errors.UserNotFound),
    (pb.AuthUserGrantRoleRequest(user="ada", role="writer"), errors.RoleNotFound),
    (pb.AuthUserRevokeRoleRequest(name="bob", role="reader"), errors.UserNotFound),
    (pb.AuthUserRevokeRoleRequest(name="ada", role="writer"), errors.RoleNotGranted),
    (pb.AuthRoleDeleteRequest(role="writer"), errors.RoleNotFound),
    (pb.AuthRoleGrantPermissionRequest(name="reader"), errors.PermissionNotGiven),
    (grant(b"a", role="writer"), errors.RoleNotFound),
    (grant(b""), errors.InvalidAuthManagement),
    (grant(b"", b"\0"), errors.InvalidAuthManagement),
    (grant(b"b", b"a"), errors.InvalidAuthManagement),
    (grant(b"b", b"b"), errors.InvalidAuthManagement),
    (revoke(b"a", role="writer"), errors.RoleNotFound),
    (revoke(b"a"), errors.PermissionNotGranted),
]


@pytest.mark.parametrize(("request_", "error"), REFUSED, ids=lambda one: getattr(one, "__name__", type(one).__name__))
def test_what_is_refused_changes_nothing(store: Store, request_: Any, error: type[errors.KvorumError]) -> None:
    before, rows = store.keyspace.auth, list(store.engine.scan(b"a", b"b"))
    with pytest.raises(error):
        store.write(request_)
    assert (store.keyspace.auth, list(store.engine.scan(b"a", b"b"))) == (before, rows)


def test_reads_find_no_one() -> None:
    store = Store()
    with pytest.raises(errors.UserNotFound):
        store.read(pb.AuthUserGetRequest(name="ada"))
    with pytest.raises(errors.RoleNotFound):
        store.read(pb.AuthRoleGetRequest(role="reader"))
    with pytest.raises(errors.AuthNotEnabled):
        store.read(pb.AuthenticateRequest(name="ada", password="secret"))


def test_each_change_raises_the_auth_revision_and_no_other(store: Store) -> None:
    assert revision(Store()) == 1
    assert revision(store) == 4
    store.write(grant(b"a"))
    assert revision(store) == 5
    store.write(pb.AuthUserGrantRoleRequest(user="ada", role="reader"))  # she has it
    store.write(pb.AuthDisableRequest())  # it is
    assert revision(store) == 5
    assert store.put(b"k").header.revision == 2, "none of it is a revision of the keys"


def test_auth_needs_a_root_who_may_do_everything(store: Store) -> None:
    enable = pb.AuthEnableRequest()
    with pytest.raises(errors.RootUserNotExist):
        store.write(enable)
    store.write(user("root"))
    with pytest.raises(errors.RootRoleNotExist):
        store.write(enable)
    store.write(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    before = revision(store)
    store.write(enable)
    status = store.read(pb.AuthStatusRequest())
    assert (status.enabled, status.authRevision) == (True, before)
    assert store.engine.get(b"asauthEnabled") == b"\x01"
    assert Keyspace(store.engine).auth.on


def test_root_stays_as_long_as_auth_is_enabled(store: Store) -> None:
    def as_root(request: Any) -> errors.KvorumError | None:
        who = pb.ActFor(user="root", auth_revision=store.keyspace.auth.revision)
        (result,) = store.outcome(who, request)[0].results
        return errors.from_wire(result.status, result.body.decode()) if result.status else None

    store.write(user("root"))
    store.write(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    store.write(pb.AuthRoleAddRequest(name="root"))
    store.write(pb.AuthEnableRequest())
    roots = (
        pb.AuthUserRevokeRoleRequest(name="root", role="root"),
        pb.AuthRoleDeleteRequest(role="root"),
        pb.AuthUserDeleteRequest(name="root"),
    )
    for request in roots:
        assert isinstance(as_root(request), errors.InvalidAuthManagement)
    assert as_root(pb.AuthDisableRequest()) is None
    assert store.engine.get(b"asauthEnabled") == b"\x00"
    for request in roots[1:]:
        store.write(request)


def test_the_rows_are_those_of_etcd(store: Store) -> None:
    """Written down from etcd's store/auth: its bytes, in the buckets that row_keys.AUTH names."""
    store.write(grant(b"k", b"l", READWRITE))
    assert dict(store.engine.scan(b"a", b"b")) == {
        b"asauthRevision": struct.pack(">Q", 5),
        b"auada": b'\n\x03ada\x12\x04hash\x1a\x06reader"\x00',
        b"arreader": b"\n\x06reader\x12\x08\x08\x02\x12\x01k\x1a\x01l",
    }


def test_a_turn_that_is_dropped_has_changed_nobody(store: Store) -> None:
    before = store.keyspace.auth
    turn = store.keyspace.begin()
    turn.apply(store.keyspace.applied[0] + 1, 1, entry(99, pb.AuthUserDeleteRequest(name="ada")))
    assert "ada" not in turn.auth.users
    assert store.keyspace.auth is before
    assert "ada" in before.users


def test_a_store_that_is_opened_again_has_the_same_users(store: Store) -> None:
    store.write(grant(b"k", b"\0"))
    opened = store.keyspace.auth._replace(known_since=revision(store), added=Auth().added, password_set=Auth().added)
    assert Keyspace(store.engine).auth == opened == auth.stored(store.engine)
    assert auth.stored(Store().engine) == Auth()
