"""A --root-password-file that does not match, and `kvorum reset-root-password`, on real members."""

from __future__ import annotations

import io
import json
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import grpc
import pytest

import kvorum
from cluster.cli import reset_root_password, running_node
from cluster.cli.main import main
from cluster.runtime import running
from cluster.runtime.exits import Exit
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster, eventually

MISMATCH = "does not have root's password"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "password").write_text("first\n")
    return tmp_path / "password"


@pytest.fixture
def reset(capsys, monkeypatch):
    """Runs the command, and returns its exit code and all its output."""

    def run(*words: str, stdin: bytes = b"") -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = main(["reset-root-password", *words])
        return code, "".join(capsys.readouterr())

    return run


def logs_in(cluster: Cluster, password: str, node: int = 0) -> bool:
    with kvorum.client([cluster.endpoint(node)], user="root", password=password, timeout=30.0) as client:
        try:
            client.put("a", "b")
        except errors.AuthFailed:
            return False
    return True


def post(cluster: Cluster, path: str, request: object, token: str = "") -> tuple[int, dict]:
    with closing(HTTPConnection(cluster.gateway(0), timeout=30)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(request), {"Authorization": token} if token else {})
        response = connection.getresponse()
        return response.status, json.load(response)


def hide_other_nodes(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command must never find a node of this machine that is not the test's."""
    own = []
    for node in range(len(cluster.places)):
        own.append(json.loads((cluster.data_dir(node) / "pids.json").read_text())["run_dir"] + "/")
    lines = Path("/proc/net/unix").read_text(errors="replace").splitlines(keepends=True)
    sockets = cluster.directory / "sockets"
    sockets.write_text("".join(line for line in lines if any(run_dir in line for run_dir in own)))
    monkeypatch.setattr(running, "UNIX_SOCKETS", sockets)
    monkeypatch.setattr(running_node, "has_unit", lambda: False)
    monkeypatch.delenv("KVORUM_DATA_DIR", raising=False)
    monkeypatch.delenv("KVORUM_CONFIG_FILE", raising=False)


def test_a_changed_file_is_reported_and_the_printed_command_repairs_it(tmp_path, file, reset, monkeypatch) -> None:
    audit = tmp_path / "audit.log"
    with Cluster(tmp_path, 1, {"root-password-file": str(file), "audit-log": str(audit)}) as cluster:
        assert logs_in(cluster, "first")
        cluster.stop(0)
        assert MISMATCH not in cluster.log(0)
        code, text = reset(f"--data-dir={cluster.data_dir(0)}")
        assert (code, "is not running" in text) == (1, True)

        file.write_text("second\n")
        cluster.start(0)
        eventually(lambda: MISMATCH in cluster.log(0) or None, what="the warning")
        eventually(lambda: cluster.metric(0, "kvorum_root_password_file_mismatch") == 1)
        token = post(cluster, "auth/authenticate", {"name": "root", "password": "first"})[1]["token"]
        hide_other_nodes(cluster, monkeypatch)
        code, text = reset()
        assert (code, str(file) in text) == (0, True)
        assert (logs_in(cluster, "first"), logs_in(cluster, "second")) == (False, True)
        assert post(cluster, "kv/put", {"key": "YQ=="}, token)[0] == 401
        eventually(lambda: "has root's password again" in cluster.log(0) or None, what="the end of the warning")
        eventually(lambda: cluster.metric(0, "kvorum_root_password_file_mismatch") == 0)
        line = '"via":"local","method":"UserChangePassword","request":{"name":"root"},"result":"allowed"'
        eventually(lambda: line in audit.read_text() or None, what="the audit line")

        for empty in (b"", b" \n"):
            code, text = reset("--password-file=-", stdin=empty)
            assert (code, "the password is empty" in text) == (Exit.USAGE, True)
        assert reset("--prompt")[0] == Exit.USAGE
        assert reset("--password-file=-", stdin="thïrd one\r\n".encode())[0] == 0

        change = pb.AuthUserChangePasswordRequest(name="root", password="from the network")
        with kvorum.client([cluster.endpoint(0)], timeout=30.0) as client, pytest.raises(errors.UserEmpty):
            client.change_password("root", change.password)
        with grpc.insecure_channel(cluster.gateway(0)) as channel, pytest.raises(grpc.RpcError, match="name is empty"):
            channel.unary_unary(wire.METHODS[Method.USER_CHANGE_PASSWORD].path)(change.SerializeToString(), timeout=30)
        status, body = post(cluster, "auth/user/changepw", {"name": "root", "password": change.password})
        assert (status, body["message"]) == (400, errors.UserEmpty.text)
        assert logs_in(cluster, "thïrd one")
        assert "second" not in audit.read_text()


@pytest.mark.soak
def test_a_follower_resets_the_password_only_with_a_quorum(tmp_path, file, reset, monkeypatch) -> None:
    with Cluster(tmp_path, 3, {"root-password-file": str(file)}) as cluster:
        hide_other_nodes(cluster, monkeypatch)
        code, text = reset()
        assert (code, "several members" in text) == (1, True)
        leader = cluster.leader()
        follower, other = (node for node in range(3) if node != leader)
        flag = f"--data-dir={cluster.data_dir(follower)}"
        file.write_text("second")
        assert reset(flag)[0] == 0
        assert all(logs_in(cluster, "second", node) for node in range(3))

        cluster.stop(leader)
        cluster.stop(other)
        file.write_text("third")
        monkeypatch.setattr(reset_root_password, "QUORUM_SECONDS", 3.0)
        code, text = reset(flag)
        assert (code, "does not reach a quorum" in text) == (1, True)
        cluster.start(other)
        assert logs_in(cluster, "second", other)


@pytest.mark.soak
def test_what_cannot_be_reset_is_refused(tmp_path, file, reset, monkeypatch) -> None:
    with Cluster(tmp_path, 1) as cluster, kvorum.client([cluster.endpoint(0)], timeout=30.0) as client:
        hide_other_nodes(cluster, monkeypatch)
        code, text = reset(f"--password-file={file}")
        assert (code, "authentication is off" in text) == (1, True)
        assert post(cluster, "auth/user/add", {"name": "root", "options": {"no_password": True}})[0] == 200
        client.grant_role("root", "root")
        client.enable_auth()
        code, text = reset()
        assert (code, "has no root-password-file" in text) == (Exit.USAGE, True)
        code, text = reset(f"--password-file={file}")
        assert (code, "--no-password" in text) == (1, True)
        cluster.stop(0)
        code, text = reset()
        assert (code, "no member is running" in text) == (1, True)
