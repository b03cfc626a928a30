"""`kvorumctl migrate` through each kind of URL that leads to a real etcd, with outages on the way."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import kvorum
from tests import etcd_build, skips
from tests.conftest import PortBlock, environment
from tests.support import etcds
from tests.support.children import Child
from tests.support.relay import Relay
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import etcdctl, kvorumctl_command, kvorumctl_process
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak

ROOT_USER = "--user=root:secret"
FINISH = ("--finish", "--quiet-period=1ms", "--hold=1ms")
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
    access_log off; client_body_temp_path body; proxy_temp_path proxy;
    fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    ssl_certificate {files.certificate}; ssl_certificate_key {files.key};
    proxy_http_version 1.1; proxy_buffering off;
    server {{ listen 127.0.0.1:{port} {listen}; location / {{ {forward}; }} }}
}}
"""
PROXIES = {
    "nginx-http1": ("", "proxy_pass http://{}"),
    "nginx-http1-tls": ("ssl", "proxy_pass http://{}"),
    "nginx-http2-to-http1": ("ssl http2", "proxy_pass http://{}"),
    "nginx-grpc": ("ssl http2", "grpc_pass grpc://{}"),
}


@pytest.fixture
def program(request: pytest.FixtureRequest) -> str:
    """etcd 3.7, unless the test asks for 3.5."""
    return etcds.binary("etcd") if getattr(request, "param", "") == "3.5" else etcd_build.program("etcd")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("kvorum"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[kvorum.Client]:
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        client.delete_prefix("")
        yield client


@contextmanager
def nginx(directory: Path, kind: str, port: int, upstream: str, files: TlsFiles) -> Iterator[str]:
    """Yields its URL."""
    listen, forward = PROXIES[kind]
    settings = directory / "nginx.conf"
    settings.write_text(NGINX.format(files=files, port=port, listen=listen, forward=forward.format(upstream)))
    unpacked = ROOT / ".venv/nginx/usr/sbin/nginx"
    program = str(unpacked) if unpacked.exists() else skips.program("nginx")
    with Child([program, "-p", directory, "-c", settings, "-e", "stderr"], env=environment()) as process:
        try:
            eventually(lambda: socket.create_connection(("127.0.0.1", port)).close() is None, what="nginx listens")
            yield f"{'https' if 'ssl' in listen else 'http'}://127.0.0.1:{port}"
        finally:
            process.kill()


@contextmanager
def following(cluster: Cluster, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    with Child(kvorumctl_command(cluster.endpoint(0), "migrate", *words), cwd=ROOT, env=environment()) as process:
        try:
            yield process
            assert process.poll() is None
        finally:
            process.kill()


def await_value(client: kvorum.Client, key: str, value: bytes) -> None:
    eventually(lambda: client.get(key)[0] == value, what=f"{key} copied")


def enable_auth(address: str, *flags: str) -> None:
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        etcdctl(address, *flags, *words.split(), check=True)


def finish(cluster: Cluster, *words: str) -> str:
    done = kvorumctl_process(cluster.endpoint(0), "migrate", *words, *FINISH)
    assert done.code == 0, done
    return done.out


@pytest.mark.parametrize(
    ("program", "route"),
    [("3.5", "direct"), ("3.7", "direct"), ("3.7", "nginx-grpc")],
    indirect=["program"],
)
def test_there_and_back(
    tmp_path: Path, ports: PortBlock, cluster: Cluster, client: kvorum.Client, program: str, route: str
) -> None:
    files = TlsFiles(tmp_path / "files")
    settings = {"auth-token-ttl": "2", "enable-grpc-gateway": "false"}
    tls = [f"--cacert={files.ca_file}"]
    with ExitStack() as stack:
        address = stack.enter_context(etcds.etcd(tmp_path, ["a"], settings, program=program)).endpoints[0]
        relay = stack.enter_context(Relay(address))
        url = f"http://{relay.address}"
        if route in PROXIES:
            url = stack.enter_context(nginx(tmp_path, route, ports.base, relay.address, files))

        def at_etcd(*words: str) -> str:
            return etcdctl(address, ROOT_USER, *words, check=True).out

        enable_auth(address)
        lease = at_etcd("lease", "grant", "600").split()[1]
        at_etcd("put", "leased", "1", f"--lease={lease}")
        for user, text in (([], "etcd requires a user"), (["--user=root:wrong"], "authentication failed")):
            done = kvorumctl_process(cluster.endpoint(0), "migrate", "--from", url, *tls, *user, "--without-auth")
            assert (done.code, text in done.err) == (1, True), done

        forward = ("--from", url, *tls, ROOT_USER, "--without-auth")
        with following(cluster, *forward):
            await_value(client, "leased", b"1")
            at_etcd("put", "k", "1")
            await_value(client, "k", b"1")
            with relay.outage():
                at_etcd("put", "k", "2")
                time.sleep(4)  # the token expires
            await_value(client, "k", b"2")
            with relay.outage():
                at_etcd("del", "k")
                at_etcd("put", "other", "1")
                at_etcd("put", "other", "2")
                at_etcd("compaction", "7")
            await_value(client, "other", b"2")
        assert "2 keys, 1 lease," in finish(cluster, *forward)
        assert client.get("leased")[1].lease_id == int(lease, 16)

        new_lease = client.lease_grant(600).ID
        client.put("new", "1", lease=new_lease)
        assert "3 keys" in finish(cluster, "--to", url, *tls, ROOT_USER, "--overwrite")
        assert "keys([new])" in at_etcd("lease", "timetolive", f"{new_lease:x}", "--keys")


@pytest.mark.parametrize("route", ["http", "https", "nginx-http1", "nginx-http1-tls", "nginx-http2-to-http1"])
def test_a_url_without_grpc_is_refused_with_the_remedy(
    tmp_path: Path, ports: PortBlock, cluster: Cluster, program: str, route: str
) -> None:
    files = TlsFiles(tmp_path / "files")
    scheme = "https" if route == "https" else "http"
    url = f"{scheme}://127.0.0.1:{ports.base}"
    settings = {"listen-client-http-urls": url, "cert-file": files.certificate, "key-file": files.key}
    with ExitStack() as stack:
        stack.enter_context(etcds.etcd(tmp_path, ["a"], settings, scheme, program))
        if route in PROXIES:
            url = stack.enter_context(nginx(tmp_path, route, ports.base + 1, f"127.0.0.1:{ports.base}", files))
        for flag in ("--from", "--to"):
            done = kvorumctl_process(cluster.endpoint(0), "migrate", flag, url, f"--cacert={files.ca_file}")
            assert done.code == 2, done
            assert "use one of etcd's --listen-client-urls" in done.err


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGSTOP])
def test_the_copy_continues_at_another_member(
    tmp_path: Path, cluster: Cluster, client: kvorum.Client, program: str, stop: signal.Signals
) -> None:
    with etcds.etcd(tmp_path, ["a", "b", "c"], program=program) as running:
        urls = ",".join(running.endpoints)
        with following(cluster, "--from", urls):
            for value in "12":  # the second arrives by the watch
                etcdctl(running.endpoints[2], "put", "k", value, check=True)
                await_value(client, "k", value.encode())
            os.kill(running.pids[0], stop)
            eventually(lambda: etcdctl(running.endpoints[2], "put", "k", "3").code == 0, what="a leader")
            await_value(client, "k", b"3")
        assert ": 1 key," in finish(cluster, "--from", urls)
        client.put("k", "4")
        finish(cluster, "--to", urls, "--overwrite")
        assert etcdctl(running.endpoints[2], "get", "k").out == "k\n4\n"


def test_a_certificate_user_with_the_ca_from_a_pipe(
    tmp_path: Path, cluster: Cluster, client: kvorum.Client, program: str
) -> None:
    files = TlsFiles(tmp_path / "files")
    certificate, key = files.issue("client", name="root")
    settings = {"cert-file": files.certificate, "key-file": files.key}
    settings |= {"trusted-ca-file": files.ca_file, "client-cert-auth": "true"}
    with etcds.etcd(tmp_path, settings=settings, scheme="https", program=program) as running:
        address = running.endpoints[0]
        identity = [f"--cert={certificate}", f"--key={key}"]
        etcdctl(f"https://{address}", f"--cacert={files.ca_file}", *identity, "put", "k", "1", check=True)
        enable_auth(f"https://{address}", f"--cacert={files.ca_file}", *identity)
        script = f'"$@" --cacert <(cat {files.ca_file}) --cert {certificate} --key {key}'
        command = kvorumctl_command(cluster.endpoint(0), "migrate", "--from", address, *FINISH)
        subprocess.run(["bash", "-c", script, "bash", *command], cwd=ROOT, env=environment(), check=True)
        assert client.get("k")[0] == b"1"
        assert ": 1 key," in finish(cluster, "--to", address, *identity, "--insecure-skip-tls-verify", "--overwrite")
        for flags, text in ((identity, "CERTIFICATE_VERIFY_FAILED"), ([f"--cacert={files.ca_file}"], address)):
            done = kvorumctl_process(cluster.endpoint(0), "migrate", "--from", address, *flags)
            assert (done.code, text in done.err) == (2, True), done
