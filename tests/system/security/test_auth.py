"""Users and permissions on a real cluster. The rules have their tests in tests/storage/state/test_permissions.py,
tests/apply/auth/test_logins.py and tests/watch/test_guard.py; etcd's commands in realclients/test_etcdctl.py."""

from __future__ import annotations

import http.client
import json
import urllib.request
from base64 import b64encode
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.message import Message

import kvorum
from cluster.apply.snapshots import fetcher
from cluster.apply.snapshots.catch_up import Source
from cluster.config.node import NodeConfig
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.catch_up import SETTINGS
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.users import enable, post
from tests.system.security.self_signed import SelfSignedCluster
from tests.timing import HANG_SECONDS


def expect_no_snapshot_for_strangers(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    """One who says at the peer port of node 0 that it is node 2, and knows all that isn't secret."""
    run_dir = json.loads((cluster.data_dir(2) / "pids.json").read_text())["run_dir"]
    config = NodeConfig.load(f"{run_dir}/node.json")
    source = next(Source(member.id, member.address) for member in config.members if member.id != config.member_id)
    request = pb.SnapshotRequest(member=config.member_id, applied=1)
    fetcher.Reader(config, source, request)
    patch.setattr(fetcher, "SILENCE_SECONDS", 2.0)
    with pytest.raises(fetcher.SourceFailed, match="it does not answer"):
        fetcher.Reader(config._replace(node_token="guessed"), source, request)
    eventually(
        lambda: "refused a snapshot to an unauthenticated client that claimed to be this member" in cluster.log(2)
    )


@pytest.mark.soak
def test_a_cluster_with_auth(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A token is good on every member, a member that was away gets the store from the others, and the pages for probes
    need no user."""
    with Cluster(tmp_path, settings=SETTINGS) as cluster:
        enable(cluster)
        cluster.stop(2)
        with kvorum.client(cluster.endpoints[:2], user="root", password="secret", timeout=20.0) as root:
            for number in range(60):
                root.put(f"x/{number}", "." * 1000)
            for node in (0, 1):
                with kvorum.client(
                    [cluster.endpoint(node)], discover=False, user="root", password="secret", timeout=30.0
                ) as one:
                    one.snapshot((tmp_path / "snapshot").open("wb"))
                eventually(lambda node=node: cluster.metric(node, "kvorum_raft_log_first_index") > 10)
            cluster.start(2)
            eventually(lambda: "got the snapshot at entry" in cluster.log(2), what="a snapshot for the third member")
        for node in range(3):
            with kvorum.client([cluster.endpoint(node)], discover=False, user="ada", password="secret") as ada:
                ada.put("a", f"{node}")
                assert ada.get("a")[0] == f"{node}".encode()
                for refused in (lambda: ada.get("x/1"), lambda: ada.put("x/1", "")):
                    with pytest.raises(errors.PermissionDenied):
                        refused()
            with pytest.raises(errors.UserEmpty):
                cluster.request(node, Method.MEMBER_LIST, pb.MemberListRequest())
            assert cluster.healthy(node)
            with urllib.request.urlopen(f"http://{cluster.gateway(node)}/health", timeout=10) as answer:
                assert json.load(answer)["health"] == "true"
            call = partial(post, cluster.gateway(node))
            token = call("auth/authenticate", {"name": "ada", "password": "secret"})[1]["token"]
            for name, wanted in ((f"b/{node}", 200), ("x/lock", 500)):  # etcd's code for all errors of locks
                status, _ = call("lock/lock", {"name": b64encode(name.encode()).decode()}, token)
                assert (node, name, status) == (node, name, wanted)
            assert call("cluster/member/list", {})[1]["message"] == errors.UserEmpty.text
            status, page = cluster.http(node, "/")
            assert (status, page.count("class=problem")) == (200, 0)
        expect_no_snapshot_for_strangers(cluster, monkeypatch)


def test_who_guesses_passwords_locks_out_only_the_own_address(tmp_path: Path) -> None:
    """Over every port: etcd's clients share the gateway's connection, but not its address."""

    def log_in(host: str, password: str) -> int:
        address, port = cluster.gateway(0).split(":")
        connection = http.client.HTTPConnection(address, int(port), timeout=20, source_address=(host, 0))
        with closing(connection):
            connection.request("POST", "/v3/auth/authenticate", json.dumps({"name": "ada", "password": password}))
            return connection.getresponse().status

    with Cluster(tmp_path, nodes=1) as cluster:
        enable(cluster)
        assert {log_in("127.0.0.1", "outdated") for _ in range(20)} == {400}, "repeats are not guesses"
        assert log_in("127.0.0.1", "secret") == 200
        statuses = [400]
        while statuses[-1] == 400:
            assert len(statuses) < 100
            statuses.append(log_in("127.0.0.1", f"guess {len(statuses)}"))
        assert statuses[-1] == 429, "too many requests"
        assert log_in("127.0.0.2", "secret") == 200
        assert "refused a login of 'ada' from 127.0.0.1: too many wrong passwords" in cluster.log(0)
        with kvorum.client([cluster.endpoint(0)], user="ada", password="secret", timeout=30.0) as ada:
            ada.put("a", "1")  # when the pause is over
        assert cluster.metric(0, "kvorum_apply_logins_refused_total") >= 1


def test_the_audit_log_names_users_and_addresses_on_every_way(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    with Cluster(tmp_path / "nodes", nodes=1, settings={"audit-log": str(path)}) as cluster:
        enable(cluster)
        call = partial(post, cluster.gateway(0))
        token = call("auth/authenticate", {"name": "ada", "password": "secret"})[1]["token"]
        for name in ("b/json", "x/json"):
            call("kv/put", {"key": b64encode(name.encode()).decode(), "value": "c2VjcmV0"}, token)
        call("lock/lock", {"name": b64encode(b"b/lock").decode()}, token)
        with grpc.insecure_channel(cluster.gateway(0)) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put")
            put(pb.PutRequest(key=b"b/grpc", value=b"secret").SerializeToString(), metadata=[("token", token)])
        with kvorum.client([cluster.endpoint(0)], user="ada", password="secret", timeout=20.0) as ada:
            ada.put("b/native", "secret")
            ada.get("b/native")
            with pytest.raises(errors.PermissionDenied):
                ada.watch("x/native")
        cluster.stop(0)
    text = path.read_text()
    lines = [json.loads(line) for line in text.splitlines()]
    assert "secret" not in text
    assert token not in text
    assert {line["address"] for line in lines} == {"127.0.0.1"}
    found = [
        (line["via"], line["method"], line["request"].get("key"), line["result"]) for line in lines if line["user"]
    ]
    denied = errors.PermissionDenied.text
    assert found[:2] == [("json", "Put", "b/json", "allowed"), ("json", "Put", "x/json", denied)]
    assert ("json", "Txn") in {one[:2] for one in found}, "the steps of the lock"
    assert found[-3:-1] == [("grpc", "Put", "b/grpc", "allowed"), ("native", "Put", "b/native", "allowed")]
    assert found[-1][:2] == ("native", "Watch")
    assert found[-1][3].endswith(denied)


@pytest.mark.soak
def test_signed_tokens_are_good_on_every_member(tmp_path: Path) -> None:
    """--auth-token=jwt: for calls, watches and elections, also after a restart of the member."""
    key = tmp_path / "tokens.key"
    key.write_bytes(b"a key that is long enough for HS256")
    settings = {"auth-token": f"jwt,sign-method=HS256,priv-key={key},ttl=10m"}
    with SelfSignedCluster(tmp_path / "nodes", settings=settings) as cluster:
        enable(cluster)
        status, answer = post(cluster.gateway(0), "auth/authenticate", {"name": "ada", "password": "secret"})
        assert (status, answer["token"].count(".")) == (200, 2)
        cluster.stop(1)
        cluster.start(1)
        metadata = [("token", answer["token"])]

        def call(path: str, request: Message, response: type[Message]) -> Any:
            function = channel.unary_unary(path, type(request).SerializeToString, response.FromString)
            return function(request, metadata=metadata, timeout=HANG_SECONDS)

        with grpc.insecure_channel(cluster.gateway(1)) as channel:
            call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"a", value=b"1"), pb.PutResponse)
            watch = channel.stream_stream(
                "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
            )
            creates = [pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)) for key in (b"a", b"x")]
            for create, allowed in zip(creates, (True, False), strict=True):
                first = next(watch(iter([create]), metadata=metadata, timeout=HANG_SECONDS))
                assert (first.created, first.canceled) == (True, not allowed)
            for name, allowed in (b"b/boss", True), (b"x/boss", False):
                lease = call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=60), pb.LeaseGrantResponse).ID
                campaign = pb.CampaignRequest(name=name, lease=lease, value=b"ada")
                if allowed:
                    won = call("/v3electionpb.Election/Campaign", campaign, pb.CampaignResponse)
                    assert won.leader.name == name
                    call("/v3electionpb.Election/Resign", pb.ResignRequest(leader=won.leader), pb.ResignResponse)
                    continue
                for path, request, response in (
                    ("Campaign", campaign, pb.CampaignResponse),
                    ("Leader", pb.LeaderRequest(name=name), pb.LeaderResponse),
                ):
                    with pytest.raises(grpc.RpcError) as refused:
                        call(f"/v3electionpb.Election/{path}", request, response)
                    assert errors.PermissionDenied.text in refused.value.details()
