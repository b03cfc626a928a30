"""The holes that etcd's users and permissions have had, tried on a node with authentication: the calls that its
published advisories describe, made by a kvorum client and by an etcd client.

Others have their tests elsewhere:

    handshakes, HTTP/2, certificates, weak ciphers        tests/native/test_edge_hostile.py, test_edge_tls.py
    CVE-2020-15106, -15112: broken logs                   tests/native/test_wal_bytes.py
    CVE-2018-1099: DNS rebinding against the JSON API     tests/gateway/http/test_pages.py (--host-whitelist)

Not here: CVE-2020-15114, CVE-2020-15136, GHSA-h8g9-6gvh-5mrc and GHSA-j86v-2vjr-fg8f are about `etcd gateway`, which
kvorum doesn't have. CVE-2020-15115: like etcd, kvorum takes short passwords.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.errors import KvorumError
from kvorum.wire import METHODS, Method
from tests.support.stores import put_op, range_op, txn_op
from tests.system.harness.cluster import Cluster
from tests.system.security.refusals import refusal
from tests.timing import HANG_SECONDS

SECRET = "a secret that nobody else writes"
OTHERS_LEASE = 7


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Ada may read and write a, and only write w. The key x and its lease are somebody else's."""
    data = tmp_path_factory.mktemp("advisories")
    for name in ("node1", "node1/wal"):  # readable by all, which the node must change
        (data / name).mkdir(0o755)
    with Cluster(data, nodes=1, shared=True) as cluster:
        cluster.request(0, Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=3600, ID=OTHERS_LEASE))
        for key, lease in (b"a", 0), (b"w", 0), (b"x", OTHERS_LEASE):
            cluster.request(0, Method.PUT, pb.PutRequest(key=key, value=b"1", lease=lease))
        for name in ("root", "ada"):
            cluster.request(0, Method.ROLE_ADD, pb.AuthRoleAddRequest(name=name))
            cluster.request(0, Method.USER_ADD, pb.AuthUserAddRequest(name=name, password=SECRET))
            cluster.request(0, Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=name))
        for key, type in (b"a", pb.Permission.READWRITE), (b"w", pb.Permission.WRITE):
            grant = pb.AuthRoleGrantPermissionRequest(name="ada", perm=pb.Permission(permType=type, key=key))
            cluster.request(0, Method.ROLE_GRANT_PERMISSION, grant)
        cluster.request(0, Method.AUTH_ENABLE, pb.AuthEnableRequest())
        yield cluster


@pytest.fixture(scope="module")
def ada(node: Cluster) -> str:
    """Her token."""
    answer: Any = node.request(0, Method.AUTHENTICATE, pb.AuthenticateRequest(name="ada", password=SECRET))
    token: str = answer.token
    return token


@pytest.mark.parametrize(
    "request_",
    [
        pytest.param(pb.TxnRequest(success=[txn_op(success=[put_op(b"x")])]), id="CVE-2026-33343: nested put"),
        pytest.param(pb.TxnRequest(failure=[txn_op(failure=[range_op(b"x")])]), id="CVE-2026-33343: nested get"),
        pytest.param(pb.TxnRequest(success=[put_op(b"w", prev_kv=True)]), id="CVE-2026-44283: previous value"),
        pytest.param(pb.TxnRequest(success=[put_op(b"a", lease=OTHERS_LEASE)]), id="CVE-2026-44283: another's lease"),
        pytest.param(pb.CompactionRequest(revision=2), id="CVE-2026-33413: compaction"),
        pytest.param(pb.LeaseRevokeRequest(ID=OTHERS_LEASE), id="CVE-2026-33413: another's lease"),
        pytest.param(
            pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE), id="CVE-2026-33413: alarm"
        ),
        pytest.param(pb.LeaseTimeToLiveRequest(ID=OTHERS_LEASE, keys=True), id="CVE-2023-32082: keys of a lease"),
    ],
)
def test_a_user_cannot_go_beyond_the_own_keys(node: Cluster, ada: str, request_: Message) -> None:
    assert refusal(node, request_, ada) == {errors.PermissionDenied.text}


@pytest.mark.parametrize(
    "request_",
    [
        pb.MemberListRequest(),
        pb.AlarmRequest(),
        pb.LeaseGrantRequest(TTL=60),
        pb.LeaseRevokeRequest(ID=OTHERS_LEASE),
        pb.LeaseLeasesRequest(),
        pb.CompactionRequest(revision=2),
        pb.StatusRequest(),
        pb.HashKVRequest(),
    ],
    ids=lambda request: type(request).__name__,
)
def test_strangers_get_nothing(node: Cluster, request_: Message) -> None:
    """CVE-2026-33413: these calls were open to everybody."""
    assert refusal(node, request_, "") == {errors.UserEmpty.text}


def test_a_watch_from_a_key_on_is_more_than_that_key(node: Cluster, ada: str) -> None:
    """CVE-2026-73499 (GHSA-xg4h-6gfc-h4m8). tests/watch/test_guard.py has the same for kvorum clients."""
    with grpc.insecure_channel(node.gateway(0)) as channel:
        shape = METHODS[Method.WATCH]
        watch = channel.stream_stream(shape.path, shape.request.SerializeToString, shape.response.FromString)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a", range_end=b"\0"))
        answer = next(watch(iter([create]), metadata=[("token", ada)], timeout=HANG_SECONDS))
    assert (answer.created, answer.canceled) == (True, True)
    assert answer.cancel_reason.endswith(errors.PermissionDenied.text)


def test_passwords_are_nowhere_to_be_read(node: Cluster) -> None:
    """CVE-2021-28235 (they were among the debug information), GHSA-528j-9r78-wffx (in the log of entries)."""
    refused = pb.AuthenticateRequest(name="ada", password=SECRET + "!")
    with pytest.raises(KvorumError, match="invalid user ID or password"):
        node.request(0, Method.AUTHENTICATE, refused)
    files = [path for path in node.data_dir(0).parent.rglob("*") if path.is_file()]
    assert any(path.suffix == ".wal" for path in files)
    assert [path for path in files if SECRET.encode() in path.read_bytes()] == []
    for page in ("/metrics", "/", "/health", "/debug/vars", "/debug/requests", "/config/local/log"):
        assert SECRET not in node.http(0, page)[1]


def test_only_its_user_can_read_a_data_directory(node: Cluster) -> None:
    """CVE-2020-15113: one that had been there before kept its permissions."""
    assert node.data_dir(0) == node.directory / "node1"
    assert node.data_dir(0).stat().st_mode & 0o077 == 0
