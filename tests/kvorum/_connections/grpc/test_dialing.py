"""How kvorumctl connects to a client URL, and when it refuses to."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from queue import SimpleQueue
from unittest.mock import Mock

import grpc
import pytest
from cryptography.hazmat.primitives import serialization as pem

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc import dialing, socket_thread
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.sync.client import Client
from tests.support.ctl import ctl
from tests.support.tls_files import TlsFiles
from tests.timing import HANG_SECONDS

PATIENT = f"--dial-timeout={HANG_SECONDS}s", f"--command-timeout={HANG_SECONDS}s"


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles(tmp_path_factory.mktemp("pki") / "files")


class Etcd(grpc.GenericRpcHandler):
    """A member with a TLS port, which advertises its port without TLS. Without `members`, it is a learner."""

    def __init__(self, certificate, key):
        self.grpc, self.plain_calls = grpc.server(ThreadPoolExecutor(2), [self]), 0
        credentials = grpc.ssl_server_credentials([(Path(key).read_bytes(), Path(certificate).read_bytes())])
        self.port = self.grpc.add_secure_port("127.0.0.1:0", credentials)
        self.plain = f"http://127.0.0.1:{self.grpc.add_insecure_port('127.0.0.1:0')}"
        self.id, self.members = 1, [pb.Member(ID=1, name="a", clientURLs=[self.plain])]

    def service(self, details):
        members = self.members
        response = {
            "Authenticate": pb.AuthenticateResponse(token="t"),
            "MemberList": pb.MemberListResponse(header={"member_id": 1}, members=members),
            "MemberAdd": pb.MemberAddResponse(member={"ID": 2}, members=members),
            "Status": pb.StatusResponse(header={"member_id": self.id}),
        }.get(details.method.rpartition("/")[2])

        def call(_, context):
            self.plain_calls += context.auth_context().get("transport_security_type") != [b"ssl"]
            if not (members or details.method.endswith("Status")):
                context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: rpc not supported for learner")
            return response.SerializeToString()

        return response and grpc.unary_unary_rpc_method_handler(call)


@contextmanager
def serving(certificate, key):
    etcd = Etcd(certificate, key)
    etcd.grpc.start()
    try:
        yield etcd
    finally:
        etcd.grpc.stop(None).wait()


@pytest.fixture
def etcd(files, monkeypatch):
    monkeypatch.setenv("ETCDCTL_CACERT", files.ca_file)
    with serving(files.certificate, files.key) as running:
        yield running


@pytest.mark.parametrize(
    ("endpoints", "login", "is_plain"),
    [
        ("https://127.0.0.1:{port}", "--user=a:b", False),
        ("127.0.0.1:{port}", "--auth-jwt-token=t", False),
        ("https://127.0.0.1:{port}", "--write-out=simple", True),
        ("https://127.0.0.1:{port},{plain}", "--user=a:b", True),
    ],
)
def test_credentials_leave_tls_only_on_request(etcd, endpoints, login, is_plain):
    code, _, err = ctl(
        *PATIENT, "--endpoints", endpoints.format(**vars(etcd)), login, "endpoint", "status", "--cluster"
    )
    assert (code, err, etcd.plain_calls > 0) == (0, b"", is_plain)


def test_a_new_member_of_etcd_gets_etcds_variables(etcd):
    out = ctl(*PATIENT, f"--endpoints=https://127.0.0.1:{etcd.port}", "member", "add", "b", "--peer-urls=http://b:1")[1]
    assert (out.count(b"\nETCD_"), b"KVORUM" in out) == (4, False)


def test_a_learner_of_etcd_has_a_status_but_no_member_list(etcd, files):
    with serving(files.certificate, files.key) as learner:
        learner.id, learner.members = 2, []
        etcd.members.append(pb.Member(ID=2, name="b", clientURLs=[learner.plain], isLearner=True))
        status = *PATIENT, "--cacert", files.ca_file, "endpoint", "status", "--cluster"
        code, out, err = ctl(f"--endpoints={learner.plain},{etcd.plain}", *status)
        assert (code, len(out.splitlines()), err) == (0, 2, b"")
        assert b"not supported for learner" in ctl(f"--endpoints={learner.plain}", *status)[2]


def test_a_common_name_is_no_host_name(files):
    with serving(*files.issue_named("localhost")) as etcd:
        code, _, err = ctl(*PATIENT, f"--endpoints=localhost:{etcd.port}", "--cacert", files.ca_file, "member", "list")
    assert (code, b"subject alternative name" in err) == (1, True)


@pytest.mark.parametrize("form", [pem.PrivateFormat.PKCS8, pem.PrivateFormat.TraditionalOpenSSL])
def test_an_encrypted_key_is_refused_without_a_prompt(files, tmp_path, form):
    key, path = pem.load_pem_private_key(Path(files.key).read_bytes(), None), tmp_path / "key"
    path.write_bytes(key.private_bytes(pem.Encoding.PEM, form, pem.BestAvailableEncryption(b"secret")))
    code, _, err = ctl(f"--endpoints=unixs:{tmp_path}/none", "--cert", files.certificate, f"--key={path}", "get", "a")
    assert (code, b"is encrypted" in err) == (128, True)


@contextmanager
def piped(path, content):
    os.mkfifo(path)
    writer = threading.Thread(target=path.write_bytes, args=[content], daemon=True)
    writer.start()
    yield path
    writer.join(HANG_SECONDS)


def test_the_ca_can_come_from_a_pipe(etcd, files, tmp_path):
    with piped(tmp_path / "ca", "# Zürich\n".encode() + Path(files.ca_file).read_bytes()) as ca:
        code, out, err = ctl(*PATIENT, f"--endpoints=https://127.0.0.1:{etcd.port}", f"--cacert={ca}", "member", "list")
    assert (code, etcd.plain in out.decode(), err) == (0, True, b"")


def test_an_empty_pipe_does_not_stand_for_the_systems_cas(tmp_path):
    with piped(tmp_path / "ca", b"") as ca:
        code, _, err = ctl(f"--endpoints=unixs:{tmp_path}/none", f"--cacert={ca}", "get", "a")
    assert (code, b"the pipe is empty" in err) == (128, True)


@pytest.mark.parametrize("flag", ["--cert", "--key"])
def test_a_pipe_is_refused_as_a_certificate_or_key(files, tmp_path, flag):
    os.mkfifo(tmp_path / "pipe")
    given = {"--cert": files.certificate, "--key": files.key, flag: tmp_path / "pipe"}
    code, _, err = ctl(f"--endpoints=unixs:{tmp_path}/none", *(f"{n}={path}" for n, path in given.items()), "get", "a")
    assert (code, f"{flag}: {tmp_path}/pipe is a pipe" in err.decode()) == (128, True)


@pytest.mark.parametrize("scheme", ["https", "tcp"])
def test_an_endpoint_that_stays_silent_is_named(scheme):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"{scheme}://127.0.0.1:{silent.getsockname()[1]}"
        code, _, err = ctl(f"--endpoints={endpoint}", "--dial-timeout=100ms", "get", "a")
    assert (code > 0, f"cannot connect to the cluster: {endpoint}: no answer" in err.decode()) == (True, True)


def test_a_missing_certificate_is_named_at_once_with_tls_1_2(files):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version, context.verify_mode = ssl.TLSVersion.TLSv1_2, ssl.CERT_REQUIRED
    context.load_cert_chain(files.certificate, files.key)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(HANG_SECONDS)

        def refuse():
            connection = context.wrap_socket(listener.accept()[0], server_side=True, do_handshake_on_connect=False)
            with pytest.raises(ssl.SSLError):
                connection.do_handshake()
            return connection

        refused, port = pool.submit(refuse), listener.getsockname()[1]
        code, _, err = ctl(*PATIENT, f"--endpoints=127.0.0.1:{port}", "--cacert", files.ca_file, "get", "a")
        refused.result().close()
    assert (code, b"requires a client certificate" in err) == (1, True)


def test_an_abandoned_dial_leaves_nothing_that_disturbs_the_exit(monkeypatch):
    threads, dials = SimpleQueue(), SimpleQueue()

    def resolve(*_, **__):
        threads.put(threading.current_thread())
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 1))]

    async def hang(*_):
        dials.put(asyncio.current_task())
        await asyncio.Event().wait()

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(asyncio.SelectorEventLoop, "sock_connect", hang)
    abandoned = socket_thread.GrpcSocket(ClientUrl("http://localhost:1", GrpcOptions()))
    task, thread = dials.get(timeout=HANG_SECONDS), threads.get_nowait()
    abandoned.close()
    thread.join(HANG_SECONDS)
    assert (thread.name, asyncio.all_tasks(task.get_loop())) == ("kvorum-grpc", set())


def test_an_idle_connection_notices_a_silent_server(etcd, monkeypatch):
    monkeypatch.setattr("kvorum._connections.grpc.http2.PING_SECONDS_MIN", 0)
    options = GrpcOptions(keepalive_seconds=0.001, keepalive_timeout_seconds=0.001)

    async def idle():
        with closing(await dialing.dial(ClientUrl(etcd.plain, options))) as connection:
            await asyncio.wait_for(connection.keep_alive(), HANG_SECONDS)  # without serve(), nothing is heard

    with pytest.raises(TimeoutError, match="does not respond"):
        asyncio.run(idle())


def test_a_ping_behind_a_request_gets_the_time_of_a_slow_link(etcd, monkeypatch):
    monkeypatch.setattr("kvorum._connections.grpc.http2.PING_SECONDS_MIN", 0)
    monkeypatch.setattr("kvorum._connections.grpc.http2.UPLOAD_BYTES_PER_SECOND_MIN", 1)
    options = GrpcOptions(keepalive_seconds=0.01, keepalive_timeout_seconds=0.001)

    async def upload():
        with closing(await dialing.dial(ClientUrl(etcd.plain, options))) as connection:
            async with connection.call("/etcdserverpb.KV/Put", []) as call:
                await call.send(bytes(1000), last=False)
                pings = asyncio.create_task(connection.keep_alive())  # without serve(), nothing is heard
                await asyncio.sleep(0.1)
                assert not pings.done()
                pings.cancel()

    asyncio.run(upload())


def test_a_timeout_while_connecting_is_no_unknown_outcome(monkeypatch, tmp_path):
    monkeypatch.setattr(Client, "hello", Mock(side_effect=errors.DeadlineExceeded()))
    assert ctl(f"--endpoints=unix:{tmp_path}/none", "put", "a", "b") == (1, b"", b"Error: context deadline exceeded\n")
