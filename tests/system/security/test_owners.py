"""Running operations on a real member, after their token has become invalid. The rules have their tests in
tests/gateway/test_owners.py and tests/watch/test_guard.py."""

from __future__ import annotations

from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.users import enable, post


@pytest.mark.parametrize("restarts_apply", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_lock_and_an_observer_outlive_their_token(tmp_path: Path, restarts_apply: bool) -> None:
    """The lock is requested in JSON, and the observer uses gRPC."""
    with ThreadPoolExecutor() as threads, Cluster(tmp_path, nodes=1) as cluster:
        enable(cluster)
        gateway = cluster.gateway(0)
        token = post(gateway, "auth/authenticate", {"name": "ada", "password": "secret"})[1]["token"]
        request = {"name": b64encode(b"b").decode()}
        with (
            kvorum.client(cluster.endpoints, user="root", password="secret", timeout=20.0) as root,
            grpc.insecure_channel(gateway) as channel,
        ):
            root.put("b/holder", "")
            observe = channel.unary_stream(
                "/v3electionpb.Election/Observe", pb.LeaderRequest.SerializeToString, pb.LeaderResponse.FromString
            )
            leaders = observe(pb.LeaderRequest(name=b"b"), metadata=[("token", token)], timeout=60)
            assert next(leaders).kv.key == b"b/holder"
            lock = threads.submit(post, gateway, "lock/lock", request, token)
            eventually(lambda: cluster.metric(0, "etcd_debugging_mvcc_watcher_total") == 2, what="a waiting lock")
            root.change_password("ada", "new")
            if restarts_apply:
                cluster.kill(0, "apply")
            invalid = errors.InvalidAuthToken.text
            eventually(lambda: post(gateway, "election/leader", request, token)[1].get("message") == invalid)
            root.delete("b/holder")
            status, response = lock.result()
            assert status == 200, response
            assert b64encode(next(leaders).kv.key).decode() == response["key"]
