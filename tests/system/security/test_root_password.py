"""--root-password-file on real members. tests/apply/auth/test_root_password.py has the orders of events."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

import grpc
import pytest

import kvorum
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.catch_up import SETTINGS
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import Cluster, eventually

pytestmark = pytest.mark.soak
PASSWORD = "correct horse"


@pytest.fixture
def setting(tmp_path: Path) -> dict[str, str]:
    (tmp_path / "password").write_text(f"{PASSWORD}\r\n")
    return {"root-password-file": str(tmp_path / "password")}


def post(gateway: str, path: str, request: object, token: str = "") -> tuple[int, Any]:
    with closing(HTTPConnection(gateway, timeout=20)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(request), {"Authorization": token} if token else {})
        response = connection.getresponse()
        return response.status, json.load(response)


def root(cluster: Cluster, password: str = PASSWORD, node: int = 0) -> kvorum.Client:
    return kvorum.client([cluster.endpoint(node)], user="root", password=password, timeout=20.0)


@contextmanager
def nobody_is_served(cluster: Cluster) -> Iterator[None]:
    """Anonymous clients keep calling every member. None may be served, and each must be refused as anonymous."""
    served: list[object] = []
    refused: set[object] = set()
    done = threading.Event()

    def read(node: int) -> bool:
        with kvorum.client([cluster.endpoint(node)], timeout=0.5) as client:
            return bool(client.get("a", serializable=True))

    def write(node: int) -> bool:
        status, body = post(cluster.gateway(node), "kv/put", {"key": "YQ=="})
        if status != 200:
            raise errors.Unavailable(str(body))
        return True

    def watch(node: int) -> bool:
        with kvorum.client([cluster.endpoint(node)], timeout=0.5) as client:
            return bool(client.watch_once("a", start_revision=1, timeout=0.5))

    def list_members(node: int) -> bool:
        with grpc.insecure_channel(cluster.gateway(node), [("grpc.use_local_subchannel_pool", 1)]) as channel:
            try:
                return bool(channel.unary_unary(wire.METHODS[Method.MEMBER_LIST].path)(b"", timeout=0.5))
            except grpc.RpcError as error:
                raise errors.Unavailable(str(error)) from error

    attempts = [
        partial(each, node) for node in range(len(cluster.places)) for each in (read, write, watch, list_members)
    ]

    def repeat(attempt: partial[bool]) -> None:
        while not done.wait(0.05):
            with suppress(OSError, HTTPException):
                try:
                    attempt()
                    served.append(attempt)
                except errors.KvorumError as error:
                    if errors.UserEmpty.text in str(error):
                        refused.add(attempt)

    threads = [threading.Thread(target=repeat, args=(attempt,)) for attempt in attempts]
    for thread in threads:
        thread.start()
    try:
        yield
        eventually(lambda: served or len(refused) == len(attempts), what="every client was refused")
    finally:
        done.set()
        for thread in threads:
            thread.join()
    assert served == []


def test_three_members_that_start_together_and_one_that_catches_up(tmp_path: Path, setting: dict[str, str]) -> None:
    with closing(Cluster(tmp_path, settings=SETTINGS | setting)) as cluster, nobody_is_served(cluster):
        for node in range(3):
            cluster.start(node, wait=False)
        cluster.await_ready()
        cluster.stop(2)
        with root(cluster) as client:
            for number in range(60):
                client.put("a", f"{number:1000}")
        cluster.start(2)
        with root(cluster, node=2) as client:
            assert client.get("a")[0].strip() == b"59"
        shown = [cluster.log(0), cluster.http(0, "/")[1], cluster.http(0, "/metrics")[1]]
        pids = [pid for pid in cluster.pids(0).values() if isinstance(pid, int)]
        shown += [Path(f"/proc/{pid}/{name}").read_text() for pid in pids for name in ("cmdline", "environ")]
        assert not any(PASSWORD in text for text in shown)


def test_open_data_stays_closed_until_there_is_a_quorum(tmp_path: Path, setting: dict[str, str]) -> None:
    with Cluster(tmp_path) as cluster:
        with kvorum.client(cluster.endpoints, timeout=20.0) as client:
            client.put("a", "b")
        cluster.request(0, Method.USER_ADD, pb.AuthUserAddRequest(name="root", password="chosen by anyone"))
        for node in range(3):
            cluster.stop(node)
        with nobody_is_served(cluster):
            cluster.start(0, wait=False, settings=setting)
            eventually(lambda: cluster.http(0, "/livez")[0] == 200, what="it is live")
            eventually(lambda: "not enabled yet" in str(post(cluster.gateway(0), "kv/range", {"key": "YQ=="})))
            assert [cluster.http(0, path)[0] for path in ("/health?serializable=true", "/readyz")] == [200, 503]
            cluster.start(1, wait=False, settings=setting)
            cluster.start(2, settings=setting)
            with root(cluster, node=2) as client:
                assert client.get("a")[0] == b"b"


def test_a_member_that_joins_replays_the_time_without_auth(tmp_path: Path, setting: dict[str, str]) -> None:
    with ChangingCluster(tmp_path, nodes=2) as cluster:
        with kvorum.client([cluster.endpoint(0)], timeout=20.0) as client:
            client.put("a", "b")
        cluster.stop(0)
        cluster.settings |= setting
        with nobody_is_served(cluster):
            cluster.begin(0, state="new")
            token = post(cluster.gateway(0), "auth/authenticate", {"name": "root", "password": PASSWORD})[1]["token"]
            assert post(cluster.gateway(0), "cluster/member/add", {"peerURLs": [cluster.url(1)]}, token)[0] == 200
            cluster.begin(1, members=[0, 1])
            with root(cluster, node=1) as client:
                assert client.get("a")[0] == b"b"


@pytest.mark.parametrize("failpoint", ["applyBeforeCommit", "applyAfterCommit"])
def test_crashes_while_auth_is_enabled(tmp_path: Path, setting: dict[str, str], failpoint: str) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        with kvorum.client(cluster.endpoints, timeout=20.0) as client:
            client.put("a", "b")
        cluster.stop(0)
        with nobody_is_served(cluster):
            for count in (1, 2, 3):
                restarts = cluster.log(0).count("was killed")
                cluster.start(0, wait=False, settings=setting, KVORUM_FAILPOINT=f"{failpoint}:{count}*panic")
                eventually(lambda before=restarts: cluster.log(0).count("was killed") > before or cluster.healthy(0))
                cluster.destroy(0)
            cluster.start(0, settings=setting)
            with root(cluster) as client:
                assert client.get("a")[0] == b"b"
        assert "was killed" in cluster.log(0)


def test_a_restart_keeps_a_changed_password_and_undoes_auth_disable(tmp_path: Path, setting: dict[str, str]) -> None:
    def as_root(password: str, path: str, request: object) -> int:
        status, login = post(cluster.gateway(0), "auth/authenticate", {"name": "root", "password": password})
        return post(cluster.gateway(0), path, request, login["token"])[0] if status == 200 else status

    with Cluster(tmp_path, nodes=1, settings=setting) as cluster:
        assert as_root(PASSWORD, "auth/user/changepw", {"name": "root", "password": "new"}) == 200
        cluster.stop(0)
        cluster.start(0)
        assert (as_root(PASSWORD, "auth/disable", {}), as_root("new", "auth/disable", {})) == (400, 200)
        assert post(cluster.gateway(0), "kv/put", {"key": "YQ=="})[0] == 200
        cluster.stop(0)
        with nobody_is_served(cluster):
            cluster.start(0)
        assert as_root(PASSWORD, "kv/put", {"key": "YQ=="}) == 200
