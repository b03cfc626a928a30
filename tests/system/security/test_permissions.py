"""What users may do, asked of a real node by a kvorum client and by an etcd client. The cases are those of the tests
that run the parts alone (tests/storage/state/test_permissions.py, tests/apply/auth/test_logins.py)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import pytest
from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.support import logins as asking
from tests.support import permissions as writing
from tests.system.harness.cluster import Cluster
from tests.system.security.refusals import refusal

READ, WRITE, READWRITE = writing.READ, writing.WRITE, writing.READWRITE
Grants = list[tuple[int, bytes, bytes]]


def ada(cluster: Cluster, grants: Grants, leases: Mapping[int, bytes]) -> str:
    """Enable authentication. Returns the token of Ada, who has these permissions. `leases`: the key of each, or b""."""
    for id, key in leases.items():
        cluster.request(0, Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=3600, ID=id))
        if key:
            cluster.request(0, Method.PUT, pb.PutRequest(key=key, value=b"1", lease=id))
    for name in ("root", "ada"):
        cluster.request(0, Method.ROLE_ADD, pb.AuthRoleAddRequest(name=name))
        cluster.request(0, Method.USER_ADD, pb.AuthUserAddRequest(name=name, password="secret"))
        cluster.request(0, Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name))
    for type, key, end in grants:
        permission = pb.Permission(permType=type, key=key, range_end=end)  # type: ignore[arg-type]
        cluster.request(0, Method.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="ada", perm=permission))
    cluster.request(0, Method.AUTH_ENABLE, pb.AuthEnableRequest())
    answer: Any = cluster.request(0, Method.AUTHENTICATE, pb.AuthenticateRequest(name="ada", password="secret"))
    return str(answer.token)


@pytest.fixture(scope="module")
def writer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, str]]:
    grants = [(READWRITE, b"a", b"c"), (READ, b"r", b""), (WRITE, b"w", b"")]
    with Cluster(tmp_path_factory.mktemp("writer"), nodes=1, shared=True) as cluster:
        yield cluster, ada(cluster, grants, {7: b"", 8: b"x"})


@pytest.fixture(scope="module")
def asker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, str]]:
    grants = [(READWRITE, b"a", b""), (READ, b"r", b"")]
    with Cluster(tmp_path_factory.mktemp("asker"), nodes=1, shared=True) as cluster:
        yield cluster, ada(cluster, grants, {7: b"a", 8: b"x", 9: b"r"})


def is_denied(at: tuple[Cluster, str], request: Message) -> bool:
    """Both clients must be told the same."""
    said = {text == errors.PermissionDenied.text for text in refusal(at[0], request, at[1])}
    assert len(said) == 1, "a kvorum client and an etcd client have different rights"
    return said.pop()


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize("request_", writing.ALLOWED.values(), ids=writing.ALLOWED)
def test_what_a_user_may_write(writer: tuple[Cluster, str], request_: Message) -> None:
    assert not is_denied(writer, request_)


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize("request_", writing.REFUSED.values(), ids=writing.REFUSED)
def test_what_a_user_may_not_write(writer: tuple[Cluster, str], request_: Message) -> None:
    assert is_denied(writer, request_)


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize(("request_", "allowed"), asking.ADA.values(), ids=asking.ADA)
def test_what_a_user_may_ask(asker: tuple[Cluster, str], request_: Message, allowed: bool) -> None:
    assert is_denied(asker, request_) != allowed
