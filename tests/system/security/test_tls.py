"""TLS at the gateway of a real node, with other clients: etcdctl 3.5, curl and Python's ssl. A real etcd 3.5.1 with the
same settings must treat them the same."""

from __future__ import annotations

import json
import os
import shutil
import socket
import ssl
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from cluster.runtime.exits import Exit
from tests import skips
from tests.conftest import environment
from tests.support.children import Child
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import etcdctl, etcdctl_command, etcdctl_json
from tests.system.harness.tls import connect, etcd, http, kvorum, mutual
from tests.timing import HANG_SECONDS


class Place(NamedTuple):
    """A server whose clients must have a certificate, with the files that they need."""

    port: int
    files: TlsFiles
    client: tuple[str, str]


@pytest.fixture(scope="module", params=["kvorum", pytest.param("etcd", marks=pytest.mark.soak)])
def place(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Place]:
    directory = tmp_path_factory.mktemp("tls")
    files = TlsFiles(directory / "files")
    client = files.issue("client", name="alice")
    if request.param == "kvorum":
        with kvorum(directory, mutual(files)) as (_, port):
            yield Place(port, files, client)
        return
    with etcd(directory, mutual(files)) as port:
        yield Place(port, files, client)


def context(place: Place, *, alpn: tuple[str, ...] = ("http/1.1",), certified: bool = True) -> ssl.SSLContext:
    made = ssl.create_default_context(cafile=place.files.ca_file)
    made.set_alpn_protocols(list(alpn))
    if certified:
        made.load_cert_chain(*place.client)
    return made


def over_tls(place: Place, client: tuple[str, str] | None, ca: str = "", wait: int = 40) -> list[str]:
    """The endpoint and the flags for etcdctl."""
    flags = [f"--cacert={ca or place.files.ca_file}", f"--command-timeout={wait}s"]
    flags += [f"--cert={client[0]}", f"--key={client[1]}"] if client else []
    return [f"https://127.0.0.1:{place.port}", *flags]


def test_etcdctl(place: Place) -> None:
    assert etcdctl(*over_tls(place, place.client), "put", "a", "b") == (0, "OK\n", "")
    assert etcdctl(*over_tls(place, place.client), "get", "a") == (0, "a\nb\n", "")
    listed = etcdctl_json(*over_tls(place, place.client), "member", "list")
    assert listed["members"][0]["clientURLs"] == [f"https://127.0.0.1:{place.port}"]
    code, out, err = etcdctl(*over_tls(place, place.client), "endpoint", "health", "--cluster")
    assert (code, "is healthy" in out + err) == (0, True), err


@pytest.mark.parametrize("which", ["kvorum", pytest.param("etcd", marks=pytest.mark.soak)])
def test_only_allowed_hostnames_can_connect(which: str, tmp_path: Path) -> None:
    files = TlsFiles(tmp_path / "files")
    settings = {**mutual(files), "client-cert-allowed-hostname": "web.host.example"}
    right, star = files.issue("web.host.example", name="right"), files.issue("*.host.example", name="star")
    wrong = files.issue("other.host.example", name="web.host.example")
    with kvorum(tmp_path, settings) if which == "kvorum" else etcd(tmp_path, settings) as found:
        place = Place(found[1] if isinstance(found, tuple) else found, files, right)
        eventually(lambda: etcdctl(*over_tls(place, right, wait=5), "put", "a", "b").code == 0)
        assert etcdctl(*over_tls(place, star), "put", "a", "b") == (0, "OK\n", "")
        assert etcdctl(*over_tls(place, wrong, wait=2), "put", "a", "b").code == 1


def test_etcdctl_is_refused(place: Place, tmp_path: Path) -> None:
    """Without a certificate, with a certificate of another CA, and if it does not trust the server's certificate."""
    stranger = TlsFiles(tmp_path / "other")
    for client, ca in (
        (None, ""),
        (stranger.issue("client", name="mallory"), ""),
        (place.client, stranger.ca_file),
    ):
        code, out, err = etcdctl(*over_tls(place, client, ca=ca, wait=2), "put", "a", "never")
        assert (code, "context deadline exceeded" in out + err) == (1, True), err


def test_watch_over_tls(place: Place) -> None:
    command = etcdctl_command(*over_tls(place, place.client), "watch", "w", "--rev=1")
    with Child(command, stdout=subprocess.PIPE, text=True, env=environment(ETCDCTL_API="3")) as watching:
        try:
            assert etcdctl(*over_tls(place, place.client), "put", "w", "1").code == 0
            assert watching.stdout is not None
            assert [watching.stdout.readline() for _ in range(3)] == ["PUT\n", "w\n", "1\n"]
        finally:
            watching.kill()


def test_json(place: Place) -> None:
    """With Python's ssl over HTTP/1.1, and by curl over HTTP/2."""
    way = context(place)
    assert http(place.port, way, "/version")[0] == 200
    assert http(place.port, way, "/v3/kv/put", {"key": "anM=", "value": "b24="})[0] == 200
    status, found = http(place.port, way, "/v3/kv/range", {"key": "anM="})
    assert isinstance(found, dict)
    assert (status, found["kvs"][0]["value"]) == (200, "b24=")
    files = ["--cacert", place.files.ca_file, "--cert", place.client[0], "--key", place.client[1]]
    more = ["-d", '{"key":"anM="}', "-w", "\n%{http_version} %{http_code}", "--http2", "-sS"]
    url = f"https://127.0.0.1:{place.port}/v3/kv/range"
    reported = subprocess.run(
        [skips.program("curl"), *files, *more, url], capture_output=True, text=True, timeout=HANG_SECONDS, check=True
    )
    body, _, last = reported.stdout.strip().rpartition("\n")
    assert (json.loads(body)["kvs"][0]["value"], last) == ("b24=", "2 200")


@pytest.mark.soak(except_for=["kvorum---http2"])
@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_timeouts_of_json_are_the_same_over_both_versions_of_http(place: Place, version: str) -> None:
    files = ["--cacert", place.files.ca_file, "--cert", place.client[0], "--key", place.client[1]]

    def asked(path: str, body: object, timeout: str) -> tuple[str, list[Any]]:
        """Status, and the JSON of each line."""
        words = ["-sS", version, "--max-time", "20", "-w", "\n%{http_code}", "-H", f"Grpc-Timeout: {timeout}"]
        url = f"https://127.0.0.1:{place.port}/v3/{path}"
        done = subprocess.run(
            [skips.program("curl"), *files, *words, "-d", json.dumps(body), url], capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        *lines, status = done.stdout.split("\n")
        return status, [json.loads(line) for line in lines if line]

    get, watch = {"key": "anM="}, {"create_request": {"key": "anM="}}
    for timeout in ("20S", "0n"):
        status, (answer,) = asked("kv/range", get, timeout)
        assert (status, "header" in answer) == ("200", True)
    for path, body in (("kv/range", get), ("watch", watch)):
        for timeout in ("x", "5"):
            status, (answer,) = asked(path, body, timeout)
            assert (status, answer["code"], answer["message"]) == ("400", 3, f"invalid grpc-timeout: {timeout}")
    status, (answer,) = asked("kv/range", get, "-1S")
    assert (status, answer["code"], answer["message"]) == ("504", 4, "context deadline exceeded")
    status, (created, late) = asked("watch", watch, "700m")
    assert (status, created["result"]["created"]) == ("200", True)
    assert late["error"]["message"] == "context deadline exceeded"


def test_alpn(place: Place) -> None:
    """A client without ALPN gets HTTP/1.1."""
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])
    with connect(place.port, context(place, alpn=("h2", "http/1.1"))) as secure:
        assert secure.selected_alpn_protocol() == "h2"
        secure.sendall(preface)
        assert secure.recv(9)[3] == 4, "SETTINGS"
    for alpn in (("http/1.1",), ()):
        way = context(place, alpn=alpn) if alpn else ssl.create_default_context(cafile=place.files.ca_file)
        way.load_cert_chain(*place.client)
        assert http(place.port, way, "/version")[0] == 200


def test_json_needs_a_certificate_too(place: Place) -> None:
    with pytest.raises((ssl.SSLError, ConnectionError)):
        http(place.port, context(place, certified=False), "/version")


def test_plain_text_gets_nothing(place: Place) -> None:
    with socket.create_connection(("127.0.0.1", place.port), timeout=HANG_SECONDS) as plain:
        plain.sendall(b"GET /version HTTP/1.0\r\n\r\n")
        reported = b""
        try:
            while got := plain.recv(4096):
                reported += got
        except ConnectionError:
            pass
    assert b"etcdserver" not in reported


def test_a_new_certificate_needs_no_restart(tmp_path: Path) -> None:
    """The files are overwritten in place. While they do not match, the node uses the old ones, and the log says why. It
    also names a client that does not accept the new one."""
    files, renewed = TlsFiles(tmp_path / "files"), TlsFiles(tmp_path / "renewed")
    with kvorum(tmp_path, {"cert-file": files.certificate, "key-file": files.key}) as (cluster, port):
        old, new = (ssl.create_default_context(cafile=one.ca_file) for one in (files, renewed))
        assert http(port, old, "/version")[0] == 200
        pid = cluster.pid(0, "gateway")
        shutil.copy(renewed.certificate, files.certificate)
        assert http(port, old, "/version")[0] == 200
        eventually(lambda: f"TLS: key {files.key}" in cluster.log(0), what="a word in the log")
        shutil.copy(renewed.key, files.key)
        assert http(port, new, "/version")[0] == 200
        eventually(lambda: "usable again" in cluster.log(0), what="a second word")
        with pytest.raises(ssl.SSLCertVerificationError):
            http(port, old, "/version")
        eventually(lambda: "TLS: no connection with 127.0.0.1:" in cluster.log(0), what="a word about that client")
        assert cluster.pid(0, "gateway") == pid


def test_a_gateway_that_finds_bad_files_is_started_again_until_they_are_good(tmp_path: Path) -> None:
    """Only the gateway ends. The node itself had started with good files."""
    files = TlsFiles(tmp_path / "files")
    with kvorum(tmp_path, {"cert-file": files.certificate, "key-file": files.key}) as (cluster, port):
        way = ssl.create_default_context(cafile=files.ca_file)
        os.rename(files.key, f"{files.key}.away")
        cluster.kill(0, "gateway")
        eventually(lambda: f"key {files.key}: No such file" in cluster.log(0), what="a gateway that says why not")
        assert cluster.http(0, "/health?serializable=true")[0] == 200
        assert not cluster.healthy(0), "a member is ready only if every port serves"
        os.rename(f"{files.key}.away", files.key)
        eventually(lambda: http(port, way, "/version")[0] == 200, what="a gateway that serves")
        eventually(lambda: cluster.healthy(0))


def test_a_self_signed_certificate(tmp_path: Path) -> None:
    """--auto-tls: the certificate is made once, for the address, and only its owner may read the key."""
    with kvorum(tmp_path, {"auto-tls": "true", "self-signed-cert-validity": "2"}) as (cluster, port):
        made = cluster.data_dir(0) / "fixtures" / "client"
        way = ssl.create_default_context(cafile=str(made / "cert.pem"))
        assert http(port, way, "/version")[0] == 200
        assert stat.S_IMODE((made / "key.pem").stat().st_mode) == 0o600
        before = (made / "cert.pem").read_bytes()
        assert cluster.stop(0) == 0
        cluster.start(0)
        assert (made / "cert.pem").read_bytes() == before
        assert http(port, way, "/version")[0] == 200


def _missing(files: TlsFiles) -> tuple[dict[str, str], str]:
    return {"cert-file": files.certificate, "key-file": "/nowhere.key"}, "key /nowhere.key: No such file or directory"


def _another_key(files: TlsFiles) -> tuple[dict[str, str], str]:
    other = files.issue("x", name="other")[1]
    return {"cert-file": files.certificate, "key-file": other}, f"key {other}: key values mismatch"


def _no_certificate(files: TlsFiles) -> tuple[dict[str, str], str]:
    return {"cert-file": files.key, "key-file": files.key}, f"certificate {files.key}: no start line"


def _no_ca(files: TlsFiles) -> tuple[dict[str, str], str]:
    return mutual(files) | {"trusted-ca-file": files.key}, f"CA {files.key}: "


def _no_crl(files: TlsFiles) -> tuple[dict[str, str], str]:
    return mutual(files) | {"client-crl-file": files.ca_file}, f"CRL {files.ca_file}: "


@pytest.mark.soak(except_for=["_another_key"])
@pytest.mark.parametrize("wrong", [_missing, _another_key, _no_certificate, _no_ca, _no_crl])
def test_a_node_with_wrong_files_does_not_start(
    tmp_path: Path, wrong: Callable[[TlsFiles], tuple[dict[str, str], str]]
) -> None:
    settings, reason = wrong(TlsFiles(tmp_path / "files"))
    cluster = Cluster(tmp_path, nodes=1)
    try:
        cluster.start(0, wait=False, settings={"listen-client-urls": f"https://{cluster.gateway(0)}", **settings})
        assert cluster.wait(0) == (Exit.UNAVAILABLE if wrong is _missing else Exit.USAGE)
        assert f": TLS: {reason}" in cluster.log(0)
    finally:
        cluster.close()


def test_a_flag_alone_means_true(tmp_path: Path) -> None:
    """As etcd's flags are written."""
    words = ["--listen-client-urls=https://127.0.0.1:1", "--client-cert-auth", "--data-dir", str(tmp_path / "d")]
    words += ["--cert-file=/c", "--key-file=/k"]
    command = [sys.executable, "-m", "cluster.cli.main", "node", *words]
    without_cas = environment(SSL_CERT_FILE=str(tmp_path / "missing"))
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS, env=without_cas)
    assert done.returncode == Exit.USAGE
    assert done.stderr.startswith("kvorum: --client-cert-auth needs --trusted-ca-file: the system has no file of CAs")
