"""Every method needs the same permission on every listener and protocol.

The expectations are written out here, and not taken from kvorum.wire.DEFINITIONS, so that a mistake there is noticed.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from typing import Any, NamedTuple

import grpc
import pytest

from cluster.apply.snapshots.sender import SILENCE_ELECTIONS
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.certificate_client import Client
from tests.system.harness.cluster import ELECTION_MS, eventually
from tests.system.security.every_listener import ABSENT, CLOSED, LEASE, OK, Credentials, Node, running

DENIED = errors.PermissionDenied.text
NO_USER, NO_ROLE, NO_MEMBER = errors.UserNotFound.text, errors.RoleNotFound.text, errors.MemberNotFound.text
ANYONE, USER, ROOT = "anyone", "user", "root"
SECRET = {"key": b"secret"}


class Case(NamedTuple):
    """Who may make the request with these fields, and its outcome for them."""

    who: str
    fields: dict[str, Any]
    outcome: str = OK


CASES = {
    Method.HELLO: Case(ANYONE, {"protocol": wire.PROTOCOL}),
    Method.AUTH_STATUS: Case(ANYONE, {}),
    Method.AUTHENTICATE: Case(ANYONE, {"name": "ada", "password": "password"}),
    Method.STATUS: Case(USER, {"metrics": True}),
    Method.MEMBER_LIST: Case(USER, {}),
    Method.LEASE_GRANT: Case(USER, {"TTL": 3600}),
    Method.SESSION_OPEN: Case(USER, {}),
    Method.SESSION_CLOSE: Case(USER, {}, "kvorum: session not found"),
    Method.REVISION_TIME: Case(USER, {"revisions": [2]}),
    Method.RANGE: Case(ROOT, SECRET),
    Method.RANGE_STREAM: Case(ROOT, SECRET),
    Method.WATCH: Case(ROOT, {"create_request": SECRET}),
    Method.KEY_HISTORY: Case(ROOT, SECRET),
    Method.LIST: Case(ROOT, {"prefix": b"secret"}),
    Method.USAGE: Case(ROOT, {"prefix": b"secret"}),
    Method.CHANGES: Case(ROOT, {}),
    Method.CALLERS: Case(ROOT, {}),
    Method.LEASE_KEEP_ALIVE: Case(ROOT, {"ID": LEASE}),
    Method.LEASE_TIME_TO_LIVE: Case(ROOT, {"ID": LEASE, "keys": True}),
    Method.LEASE_LEASES: Case(ROOT, {}),
    Method.LEASE_REVOKE: Case(ROOT, {"ID": LEASE}),
    Method.PUT: Case(ROOT, SECRET),
    Method.DELETE_RANGE: Case(ROOT, SECRET),
    Method.TXN: Case(ROOT, {"success": [{"request_put": SECRET}]}),
    Method.COMPACT: Case(ROOT, {"revision": 1 << 40}, errors.FutureRevision.text),
    Method.MEMBER_ADD: Case(ROOT, {}, "etcdserver: given member URLs are invalid"),
    Method.MEMBER_REMOVE: Case(ROOT, {"ID": 1}, NO_MEMBER),
    Method.MEMBER_UPDATE: Case(ROOT, {"ID": 1}, "etcdserver: given member URLs are invalid"),
    Method.MEMBER_PROMOTE: Case(ROOT, {"ID": 1}, NO_MEMBER),
    Method.DEFRAGMENT: Case(ROOT, {}),
    Method.HASH: Case(ROOT, {}),
    Method.HASH_KV: Case(ROOT, {}),
    Method.SNAPSHOT: Case(ROOT, {}),
    Method.MOVE_LEADER: Case(ROOT, {"targetID": 1}, "etcdserver: bad leader transferee"),
    Method.DOWNGRADE: Case(ROOT, {"action": "CANCEL"}, errors.NoInflightDowngrade.text),
    Method.ALARM: Case(ROOT, {"action": "DEACTIVATE", "alarm": "NOSPACE", "memberID": 1}),
    Method.USER_ADD: Case(ROOT, {"name": "ada", "password": "other"}, "etcdserver: user name already exists"),
    Method.USER_GET: Case(ROOT, {"name": "root"}),
    Method.USER_LIST: Case(ROOT, {}),
    Method.USER_DELETE: Case(ROOT, {"name": "none"}, NO_USER),
    Method.USER_CHANGE_PASSWORD: Case(ROOT, {"name": "none", "password": "other"}, NO_USER),
    Method.USER_GRANT_ROLE: Case(ROOT, {"user": "none", "role": "root"}, NO_USER),
    Method.USER_REVOKE_ROLE: Case(ROOT, {"name": "none", "role": "root"}, NO_USER),
    Method.ROLE_ADD: Case(ROOT, {"name": "ada"}, "etcdserver: role name already exists"),
    Method.ROLE_GET: Case(ROOT, {"role": "root"}),
    Method.ROLE_LIST: Case(ROOT, {}),
    Method.ROLE_DELETE: Case(ROOT, {"role": "none"}, NO_ROLE),
    Method.ROLE_GRANT_PERMISSION: Case(ROOT, {"name": "none", "perm": SECRET}, NO_ROLE),
    Method.ROLE_REVOKE_PERMISSION: Case(ROOT, {"role": "none", **SECRET}, NO_ROLE),
    Method.AUTH_ENABLE: Case(ROOT, {}),
    Method.AUTH_DISABLE: Case(ROOT, {}),
}
"""In the order of the calls. AuthDisable must be the last."""

NOT_IN_GRPC = {Method.SESSION_OPEN, Method.SESSION_CLOSE}
NOT_IN_JSON = {
    *NOT_IN_GRPC,
    *(Method.RANGE_STREAM, Method.CHANGES, Method.REVISION_TIME, Method.CALLERS),
    *(Method.KEY_HISTORY, Method.LIST, Method.USAGE),
}
MISSING = {"native": set(), "grpc": NOT_IN_GRPC, "json": NOT_IN_JSON, "websocket": NOT_IN_JSON}
WEBSOCKET_METHODS = {Method.WATCH, Method.LEASE_KEEP_ALIVE, *NOT_IN_JSON}
"""The other calls wait for the end of the request body, which a WebSocket does not have."""
PLAIN = "http", "unix", "http only", "metrics"
TLS = "https", "unixs", "https only", "https metrics"
WAYS = ["native at native"]
WAYS += [f"{protocol} at {listener}" for protocol in ("grpc", "json", "websocket") for listener in PLAIN + TLS]
TOKENS = "wrong token", "ada token", "root token"
CERTIFICATES = "no certificate", "wrong certificate", "ada certificate", "root certificate"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with running(tmp_path_factory.mktemp("all")) as started:
        yield started


def credentials_of(node: Node, client: str) -> Credentials:
    """A token comes with another user's certificate, which it overrides. A wrong certificate is for root, from another
    CA, and comes with root's token."""
    name, kind = client.split()
    if kind == "token":
        token = node.login(name) if name in ("ada", "root") else {"no": "", "wrong": "wrong.1"}[name]
        return Credentials(node.files.issue_named("ada" if name == "root" else "root"), token)
    if name == "wrong":
        return Credentials(node.foreign.issue_named("root"), node.login("root"))
    return Credentials(None if name == "no" else node.files.issue_named(name))


def expected(method: Method, protocol: str, listener: str, client: str) -> str:
    case, (name, kind) = CASES[method], client.split()
    if client in ("no certificate", "wrong certificate"):
        return CLOSED
    if protocol == "grpc" and listener.endswith(("only", "metrics")):
        return ABSENT if listener.endswith("only") else CLOSED
    if listener.endswith("metrics") or method in MISSING[protocol]:
        return ABSENT
    if case.who == ANYONE:
        return case.outcome
    if name == "no" or (kind == "certificate" and protocol != "grpc"):
        return errors.UserEmpty.text
    if name == "wrong":
        return errors.InvalidAuthToken.text
    return case.outcome if name == "root" or case.who == USER else DENIED


def test_every_method_has_a_case() -> None:
    assert set(CASES) == set(wire.METHODS)


@pytest.mark.soak(except_for=["native at native", "grpc at https", "grpc at http only", "json at http only"])
@pytest.mark.parametrize("way", WAYS)
def test_a_client_gets_only_what_its_user_may(node: Node, way: str) -> None:
    protocol, listener = way.split(" at ")
    methods = [method for method in CASES if protocol != "websocket" or method in WEBSOCKET_METHODS]
    wrong = []
    for client in TOKENS + (CERTIFICATES if listener in TLS else ("no token",)):
        node.put_secret()
        with getattr(node, protocol)(listener, credentials_of(node, client)) as ask:
            for method in methods:
                found = ask(method, wire.METHODS[method].request(**CASES[method].fields))
                if found != (wanted := expected(method, protocol, listener, client)):
                    wrong.append(f"{client}, {method.name}: {found!r} instead of {wanted!r}")
        node.root.ask(pb.AuthEnableRequest())
    assert not wrong, "\n".join(wrong)


def test_a_limited_user_learns_nothing_of_other_keys(node: Node) -> None:
    node.put_secret()
    ada = Client(node.root.port, node.files, node.files.issue_named("ada"))
    with ada.channel:
        for request in (pb.ListRequest(), pb.UsageRequest(largest=10)):
            assert b"secret" in node.root.ask(request).SerializeToString()
            page = ada.ask(request).SerializeToString()
            assert b"own" in page
            assert b"secret" not in page
        assert ada.ask(pb.KeyHistoryRequest(key=b"own")) == node.root.ask(pb.KeyHistoryRequest(key=b"own"))
        assert ada.ask(pb.StatusRequest(metrics=True)).metrics
        assert ada.result(pb.StatusRequest(changes=10))[1] == DENIED
        assert node.root.ask(pb.StatusRequest(changes=10)).changes


def test_a_proxy_does_not_lend_its_certificate(node: Node) -> None:
    assert node.root.result(pb.ChangesRequest(), grpcgateway_accept="*/*")[1] == errors.UserEmpty.text


def test_a_refused_call_is_audited(node: Node) -> None:
    assert node.root.result(pb.KeyHistoryRequest(key=b"audited"), token=node.login("ada"))[1] == DENIED
    log = node.cluster.directory / "audit.log"
    (line,) = eventually(lambda: [line for line in log.read_text().splitlines() if "audited" in line])
    wanted = {"user": "ada", "address": "127.0.0.1", "via": "grpc", "method": "KeyHistory", "result": DENIED}
    assert wanted.items() <= json.loads(line).items()


@pytest.mark.parametrize("protocol", ["grpc", "json"])
def test_hello_does_not_change_the_connection_that_clients_share(node: Node, protocol: str) -> None:
    value = bytes(1 << 20)
    node.root.ask(pb.PutRequest(key=b"large", value=value))
    with getattr(node, protocol)("http", Credentials()) as ask:
        for _ in range(3):  # a connection's first call is not the first record of its batch
            assert ask(Method.HELLO, pb.HelloRequest(protocol=wire.PROTOCOL, chunks=True, parts=True)) == OK
        assert "a Hello with watches" in ask(Method.HELLO, pb.HelloRequest(protocol=wire.PROTOCOL, watches=True))
    assert node.root.ask(pb.RangeRequest(key=b"large")).kvs[0].value == value


@contextmanager
def paused_snapshot(node: Node, user: str) -> Iterator[Iterator[bytes]]:
    """The pieces of a snapshot that a new user with the root role has begun, and that no buffer can hold."""
    node.add_user(user, role="root")
    for _ in range(6):
        node.root.ask(pb.PutRequest(key=b"large", value=bytes(1 << 20)))
    with grpc.insecure_channel(node.cluster.gateway(0), [("grpc.http2.bdp_probe", 0)]) as channel:
        stub = channel.unary_stream(wire.METHODS[Method.SNAPSHOT].path)
        call = stub(b"", metadata=(("token", node.login(user)),))
        yield (pb.SnapshotResponse.FromString(message).blob for message in chain([next(call)], call))


@pytest.mark.soak(except_for=["0"])
@pytest.mark.parametrize("seconds", [0, 2 * SILENCE_ELECTIONS * ELECTION_MS // 1000])
def test_a_snapshot_outlives_a_pause_and_its_token(node: Node, seconds: int) -> None:
    user = f"backup{seconds}"
    with paused_snapshot(node, user) as pieces:
        node.root.ask(pb.AuthUserChangePasswordRequest(name=user, password="invalidates the token"))
        time.sleep(seconds)
        data = b"".join(pieces)
    assert hashlib.sha256(data[:-32]).digest() == data[-32:]


@pytest.mark.soak
def test_a_snapshot_does_not_pass_to_a_later_user_of_the_same_name(node: Node) -> None:
    with paused_snapshot(node, "reused") as pieces:
        node.root.ask(pb.AuthUserDeleteRequest(name="reused"))
        node.add_user("reused", role="root")
        with pytest.raises(grpc.RpcError, match=DENIED):
            list(pieces)


def test_a_snapshot_ends_when_its_user_loses_the_root_role(node: Node) -> None:
    with paused_snapshot(node, "former") as pieces:
        node.root.ask(pb.AuthUserRevokeRoleRequest(name="former", role="root"))
        with pytest.raises(grpc.RpcError, match=DENIED):
            list(pieces)
