"""`kvorumctl top` and the slow request log name the real clients of a node with two gateways."""

from __future__ import annotations

import json
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import grpc
import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from tests.support.ctl import ctl
from tests.support.curve_cluster import CurveCluster
from tests.support.tls_files import TlsFiles
from tests.system.harness.certificate_client import Client as CertificateClient
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.tls import mutual

ADDRESS = "127.0.0.77"


def enable_auth(*flags: str) -> None:
    users = "role add root", "user add root:hush", "user grant-role root root", "user add ada:hush"
    for command in (*users, "auth enable"):
        assert ctl(*flags, *command.split())[0] == 0


def test_callers_and_slow_requests_of_each_protocol(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, nodes=1, settings={"gateway-processes": "2", "log-format": "json"})
    host, _, port = cluster.gateway(0).rpartition(":")
    socket = tmp_path / "s"
    cluster.settings["listen-client-urls"] = f"http://{host}:{port},unix://{socket}"
    endpoints = f"--endpoints={cluster.endpoint(0)}"
    with cluster:
        enable_auth(endpoints)
        with (
            kvorum.Client(cluster.endpoint(0), user="root", password="hush") as native,
            grpc.insecure_channel(f"unix:{socket}") as channel,
            closing(HTTPConnection(host, int(port), timeout=60, source_address=(ADDRESS, 0))) as http,
        ):
            http.request("POST", "/v3/auth/authenticate", json.dumps({"name": "root", "password": "hush"}))
            token = json.loads(http.getresponse().read())["token"]
            put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)

            def call_all(*, stall: bool = False) -> None:
                native.get("k")
                if stall:
                    cluster.pause(0, "raft")
                http.request("POST", "/v3/kv/put", json.dumps({"key": "Gwo="}), {"Authorization": token})
                future = put.future(pb.PutRequest(key=b"g", value=b"hush"), timeout=60, metadata=[("token", token)])
                if stall:
                    with suppress(kvorum.errors.KvorumError):
                        native.put("n", "hush", timeout=1.0)
                    cluster.resume()
                future.exception()
                http.getresponse().read()

            def named() -> bool:
                call_all()
                callers = json.loads(ctl(endpoints, "--user=root:hush", "top", "-w", "json", "--interval=10ms")[1])
                names = [{each["name"] for each in callers["callers"][kind]} for kind in ("users", "addresses")]
                return names == [{"root"}, {"127.0.0.1", ADDRESS, "unix"}]

            eventually(named)
            code, out, _ = ctl(endpoints, "--user=ada:hush", "top", "--interval=10ms")
            assert (code, b"Only root sees" in out, ADDRESS.encode() in out) == (0, True, False)
            assert ADDRESS not in cluster.http(0, "/")[1] + cluster.http(0, "/metrics")[1]

            def logged() -> bool:
                call_all(stall=True)  # again if an overloaded machine has used up the log's rate limit
                native.get("k")
                lines = [json.loads(line)["msg"] for line in cluster.log(0).splitlines()]
                expected = [
                    (r'Put key="\x1b\n"', f"json client {ADDRESS}"),
                    ('Put key="g"', "grpc client unix"),
                    ('Put key="n"', "native client 127.0.0.1"),
                ]
                return all(any(what in x and f'{who} user="root"' in x for x in lines) for what, who in expected)

            eventually(logged)
        assert "hush" not in cluster.log(0)
        assert token not in cluster.log(0)


@pytest.mark.soak
def test_users_of_certificates_and_curve_keys_are_named(tmp_path: Path) -> None:
    cluster, files = CurveCluster(tmp_path), TlsFiles(tmp_path / "files")
    port = int(cluster.gateway(0).rpartition(":")[2])
    cluster.settings |= {"listen-client-urls": f"https://127.0.0.1:{port}", **mutual(files)}
    root, carl = cluster.key("root", "root"), cluster.key("carl", "carl")
    with cluster, cluster.client(root) as admin, cluster.client(carl) as keyed:
        keys = f"--curve-server-key={cluster.server}", f"--curve-client-key={root}_secret"
        enable_auth(f"--endpoints={cluster.address('native')}", *keys)
        certified = CertificateClient(port, files, files.issue_named("ada"))

        def named() -> bool:
            for _ in range(10):  # all but the first of a connection go through the gateway's C relay
                certified.result(pb.RangeRequest(key=b"k"))
                keyed.status()
            users = {each.name: each.calls for each in admin.busiest_callers().users}
            return min(users.get(b"ada", 0), users.get(b"carl", 0)) >= 20

        with certified.channel:
            eventually(named)
        with pytest.raises(kvorum.errors.UserNotFound):  # the key names a user who does not exist
            keyed.busiest_callers()
