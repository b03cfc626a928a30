"""Clients whose certificates name their users. The same calls must have the same results at kvorum and at a real etcd
3.5.1 with the same files. The rules have their tests in tests/gateway/test_gatewayd.py and
tests/apply/auth/test_logins.py.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from tests.support.tls_files import TlsFiles
from tests.system.harness.certificate_client import OK, Client
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.tls import etcd, kvorum, mutual

DENIED = int(errors.PermissionDenied.code), errors.PermissionDenied.text
NO_USER = int(errors.UserEmpty.code), errors.UserEmpty.text


class Sides:
    """kvorum and etcd, with auth. Ada may read and write the key a."""

    def __init__(self, cluster: Cluster, ports: tuple[int, int], files: TlsFiles) -> None:
        self.cluster, self._ports, self._files = cluster, ports, files
        self.roots = self.clients("root")
        for root in self.roots:
            for name in ("root", "ada"):
                root.ask(pb.AuthRoleAddRequest(name=name))
                root.ask(pb.AuthUserAddRequest(name=name, password="secret"))
                root.ask(pb.AuthUserGrantRoleRequest(user=name, role=name))
            self.permit(root)
            root.ask(pb.LeaseGrantRequest(ID=7, TTL=600))
            for key in (b"a", b"x"):
                root.ask(pb.PutRequest(key=key, lease=7))
            root.ask(pb.AuthEnableRequest())

    def permit(self, root: Client) -> None:
        permission = pb.Permission(permType=pb.Permission.READWRITE, key=b"a")
        root.ask(pb.AuthRoleGrantPermissionRequest(name="ada", perm=permission))

    def clients(self, *names: str) -> list[Client]:
        certificate = self._files.issue_named(*names)
        return [Client(port, self._files, certificate) for port in self._ports]


@pytest.fixture(scope="module")
def sides(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    directory = tmp_path_factory.mktemp("users")
    files = TlsFiles(directory / "files")
    with kvorum(directory, mutual(files)) as (cluster, port), etcd(directory, mutual(files)) as other:
        yield Sides(cluster, (port, other), files)


CALLS: dict[str, Message] = {
    "get a": pb.RangeRequest(key=b"a"),
    "get a here": pb.RangeRequest(key=b"a", serializable=True),
    "get x": pb.RangeRequest(key=b"x"),
    "put a": pb.PutRequest(key=b"a"),
    "put x": pb.PutRequest(key=b"x"),
    "delete x": pb.DeleteRangeRequest(key=b"x"),
    "txn a": pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a"))]),
    "txn x": pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"x"))]),
    "grant": pb.LeaseGrantRequest(TTL=60),
    "revoke": pb.LeaseRevokeRequest(ID=7),
    "members": pb.MemberListRequest(),
    "status": pb.StatusRequest(),
    "users": pb.AuthUserListRequest(),
    "ada": pb.AuthUserGetRequest(name="ada"),
    "eve": pb.AuthUserGetRequest(name="eve"),
    "her role": pb.AuthRoleGetRequest(role="ada"),
    "enable": pb.AuthEnableRequest(),
}


@pytest.mark.soak(except_for=["last is ada", "last is root", "no name", "NUL"])
@pytest.mark.parametrize(
    "names",
    [("ada",), ("root", "ada"), ("ada", "root"), ("eve",), (), ("root\0",), ("root\0ada",), ("Ada",), (" ada",)],
    ids=["ada", "last is ada", "last is root", "no user", "no name", "NUL", "NUL inside", "case", "space"],
)
def test_a_certificate_gets_what_etcd_gives_it(sides: Sides, names: tuple[str, ...]) -> None:
    ours, theirs = sides.clients(*names)
    for _ in range(2):  # the first call identifies the connection
        found, wanted = ({name: side.result(call) for name, call in CALLS.items()} for side in (ours, theirs))
        assert found == wanted
        done = [side.result(pb.DefragmentRequest()) == OK for side in (ours, theirs)]
        assert done == [names[-1:] == ("root",)] * 2, "only the texts differ"
    user = names[-1] if names else ""
    assert found["get a"] == (OK if user in ("ada", "root") else DENIED)
    assert found["get x"] == (OK if user == "root" else DENIED)
    for key in (b"a", b"x"):
        reasons = [next(side.watch(key)).cancel_reason for side in (ours, theirs)]
        assert reasons[0] == reasons[1]
        assert ours.lock(key) == theirs.lock(key)


def test_a_token_counts_more_than_the_certificate(sides: Sides) -> None:
    outcomes = []
    for root, ada in zip(sides.roots, sides.clients("ada"), strict=True):
        token = root.ask(pb.AuthenticateRequest(name="root", password="secret")).token
        outcomes.append(
            [
                ada.result(pb.RangeRequest(key=b"x"), **metadata)
                for metadata in ({}, {"token": token}, {"authorization": token}, {"token": "x.1"})
            ]
        )
        assert ada.result(pb.RangeRequest(key=b"a"), token="") != OK
    assert outcomes[0] == outcomes[1]
    assert outcomes[0][:3] == [DENIED, OK, OK]


def test_a_user_without_a_password_needs_a_certificate(sides: Sides) -> None:
    answers = []
    for root, bob in zip(sides.roots, sides.clients("bob"), strict=True):
        root.ask(pb.AuthUserAddRequest(name="bob", options=pb.UserAddOptions(no_password=True)))
        root.ask(pb.AuthUserGrantRoleRequest(user="bob", role="ada"))
        login = bob.result(pb.AuthenticateRequest(name="bob", password="secret"))
        answers.append((bob.result(pb.PutRequest(key=b"a")), login))
    assert answers[0] == answers[1] == (OK, (int(errors.NoPasswordUser.code), errors.NoPasswordUser.text))


def test_a_json_gateway_does_not_lend_its_certificate(sides: Sides) -> None:
    """CVE-2018-16886. etcd refuses a call in JSON whose certificate has a name; kvorum ignores the name."""
    for root in sides.roots:
        assert root.result(pb.RangeRequest(key=b"a"), grpcgateway_accept="*/*") == NO_USER
        status, answer = root.json("kv/range", {"key": "YQ=="})
        assert (status, "kvs" in answer) == (400, False)
    ours = sides.roots[0]
    assert errors.UserEmpty.text in ours.json("kv/range", {"key": "YQ=="})[1]
    token = ours.ask(pb.AuthenticateRequest(name="ada", password="secret")).token
    assert [ours.json("kv/range", {"key": key}, token)[0] for key in ("YQ==", "eA==")] == [200, 403]


def test_a_watch_ends_with_its_permission(sides: Sides) -> None:
    root, ada = sides.roots[0], sides.clients("ada")[0]
    watch = ada.watch(b"a")
    assert next(watch).created
    root.ask(pb.PutRequest(key=b"a", value=b"before"))
    assert next(watch).events[0].kv.value == b"before"
    root.ask(pb.AuthRoleRevokePermissionRequest(role="ada", key=b"a"))
    root.ask(pb.PutRequest(key=b"a", value=b"after"))
    assert DENIED[1] in next(watch).cancel_reason
    assert ada.result(pb.RangeRequest(key=b"a")) == DENIED
    sides.permit(root)
    assert ada.result(pb.RangeRequest(key=b"a")) == OK


def test_a_connection_keeps_its_user_when_apply_is_started_again(sides: Sides) -> None:
    ada = sides.clients("ada")[0]
    assert ada.result(pb.PutRequest(key=b"a")) == OK
    sides.cluster.kill(0, "apply")
    eventually(lambda: ada.result(pb.PutRequest(key=b"a")) == OK, what="a put over the same connection")
    assert [ada.result(pb.RangeRequest(key=key)) for key in (b"a", b"x")] == [OK, DENIED]
