"""GET /version at the peer port, beside ZMTP."""

from __future__ import annotations

import contextlib
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.config.node import resolve
from cluster.ipc import sockets
from native.poller import Poller
from tests.support.tls_files import TlsFiles
from tests.timing import HANG_SECONDS

NO_TLS = resolve({}).peer_tls
BODY = b'{"etcdserver":"3.7.0"}'


class Port:
    def __init__(self, number, files=None):
        self.number, self.url = number, f"{'tls' if files else 'tcp'}://127.0.0.1:{number}"
        self.files, self.poller = files, Poller()
        own = NO_TLS._replace(certificate=files.certificate, key=files.key) if files else NO_TLS
        self.listener = self.poller.add(sockets.peer_listener(self.url, own))
        self.poller.serve_version(self.listener, b"replaced")
        self.poller.serve_version(self.listener, BODY)

    def response(self, *pieces):
        """All that the port sends before it closes the connection."""
        with ThreadPoolExecutor(1) as pool:
            call = pool.submit(self._call, pieces)
            while not call.done():
                assert not self.poller.wait(1 << self.listener, 1), "the owner sees nothing"
        return call.result()

    def _call(self, pieces):
        connection, received = socket.create_connection(("127.0.0.1", self.number), timeout=HANG_SECONDS), b""
        if self.files:
            context = ssl.create_default_context(cafile=self.files.ca_file)
            connection = context.wrap_socket(connection, server_hostname="127.0.0.1", suppress_ragged_eofs=False)
        with connection, contextlib.suppress(ConnectionError):
            for piece in pieces:
                connection.sendall(piece)
            while data := connection.recv(4096):
                received += data
        return received


@pytest.fixture(params=["plain", "tls"])
def port(request, ports, tmp_path):
    return Port(ports.base, TlsFiles(tmp_path / "tls") if request.param == "tls" else None)


def test_responses(port):
    for line, status, body in (
        (b"GET /version", 200, BODY),
        (b"GET //version?x=1", 200, BODY),
        (b"GET /versions", 404, b"404 page not found\n"),
        (b"POST /version", 405, b"Method Not Allowed\n"),
        (b"HEAD /version", 405, b""),
    ):
        head, _, found = port.response(line, b" HTTP/1.1\r\nHost: a\r\n", b"\r", b"\n").partition(b"\r\n\r\n")
        assert (head[:12], found) == (b"HTTP/1.1 %d" % status, body)
        assert not body or b"\r\nContent-Length: %d\r\n" % len(body) in head
    assert port.response(b"GET /version HTTP/1.0\n\n").endswith(BODY)


@pytest.mark.parametrize(
    "sent", [b"GET\n\n", b"SSH-2.0\r\n", b"GET /version HTTP/1.1\r\nA: " + b"a" * 8192, b"A" * 8192]
)
def test_anything_else_ends_the_connection(ports, sent):
    port = Port(ports.base)
    assert port.response(sent) == b""
    assert port.poller.connections(port.listener) == 0


def test_members_connect_as_before(port):
    tls = NO_TLS._replace(ca=port.files.ca_file) if port.files else NO_TLS
    caller = port.poller.add(sockets.peer_request_socket(port.url, tls)._replace(queue_offline=True))
    port.poller.send(caller, b"x")
    while not port.poller.wait(1 << port.listener | 1 << caller, 5000) >> port.listener & 1:
        pass
    assert [message for _, message in port.poller.take(port.listener)[0]] == [b"x"]
