"""Client URLs that are Unix sockets, with other clients: etcdctl, curl and Python's gRPC."""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from kvorum import etcd_pb2 as pb
from tests import skips
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import etcdctl, etcdctl_json


class Place:
    def __init__(self, directory: Path, cluster: Cluster, files: TlsFiles) -> None:
        self.plain, self.tls = directory / "plain", directory / "tls"
        self.cluster, self.files = cluster, files


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Place]:
    files = TlsFiles(tmp_path_factory.mktemp("files") / "files")
    certificate, key = files.issue("tls", name="socket")  # etcd's clients take the file name as the server name
    with tempfile.TemporaryDirectory(prefix="sockets-") as short:
        cluster = Cluster(tmp_path_factory.mktemp("node"), nodes=1, shared=True)
        place = Place(Path(short), cluster, files)
        cluster.settings |= {
            "listen-client-urls": f"http://{cluster.gateway(0)},unix://{place.plain},unixs://{place.tls}",
            "gateway-processes": "2",
            "cert-file": certificate,
            "key-file": key,
        }
        with cluster:
            yield place


def test_etcdctl_can_use_both_sockets(place: Place) -> None:
    for endpoint, *tls in ([f"unix://{place.plain}"], [f"unixs://{place.tls}", f"--cacert={place.files.ca_file}"]):
        assert etcdctl(endpoint, *tls, "put", endpoint, "here", check=True).out == "OK\n"
        assert etcdctl(endpoint, *tls, "get", endpoint, "--print-value-only", check=True).out == "here\n"
    received = etcdctl_json(f"unix://{place.plain}", "member", "list")
    urls = received["members"][0]["clientURLs"]
    assert urls == [f"http://{place.cluster.gateway(0)}", f"unix://{place.plain}", f"unixs://{place.tls}"]


def test_curl_and_grpc_too(place: Place) -> None:
    command = [
        skips.program("curl"),
        "-sS",
        "--max-time",
        "20",
        "--unix-socket",
        str(place.plain),
        "http://localhost/health",
    ]
    assert json.loads(subprocess.run(command, capture_output=True, check=True).stdout)["health"] == "true"
    with grpc.insecure_channel(f"unix:{place.plain}") as channel:
        call = channel.unary_unary("/etcdserverpb.KV/Put", response_deserializer=pb.PutResponse.FromString)
        assert call(pb.PutRequest(key=b"k").SerializeToString(), timeout=20).header.revision > 1


def test_the_socket_is_served_again_after_its_process_was_killed(place: Place) -> None:
    """The old socket file was left behind."""
    before = place.cluster.pid(0, "gateway")
    place.cluster.kill(0, "gateway")
    eventually(lambda: place.cluster.pid(0, "gateway") not in (0, before))
    eventually(lambda: place.plain.is_socket())
    put = ["put", "k", "again", "--dial-timeout=20s", "--command-timeout=20s"]
    assert etcdctl(f"unix://{place.plain}", *put, check=True).out == "OK\n"


def test_a_node_that_stops_leaves_no_sockets(place: Place) -> None:
    assert place.plain.is_socket()
    place.cluster.stop(0)
    assert not place.plain.exists()
    assert not place.tls.exists()
    place.cluster.start(0)
    assert place.plain.is_socket()
