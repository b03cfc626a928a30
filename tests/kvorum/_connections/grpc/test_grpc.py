"""The transport to a client URL (kvorum._connections.grpc), against grpcio's server."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import grpc
import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc.bridge import Bridge
from kvorum._connections.waiting import Wakeup
from kvorum._shared.overview.addresses import addresses
from kvorum.core.client_urls import ClientUrl, NativeFirst
from kvorum.ctl.base.protocols import Protocols
from tests.support.ctl import ctl
from tests.support.relay import Relay
from tests.timing import HANG_SECONDS


class Server(grpc.GenericRpcHandler):
    """Serves Put and Range behind a relay. The first of them calls `fault(context)`."""

    def __init__(self):
        self.calls, self.fault = [], lambda _: None
        self.grpc = grpc.server(ThreadPoolExecutor(2), [self])
        self.relay = Relay(f"127.0.0.1:{self.grpc.add_insecure_port('127.0.0.1:0')}")
        self.grpc.start()

    def service(self, details):
        return grpc.unary_unary_rpc_method_handler(self._call) if "KV/" in details.method else None

    def _call(self, request, context):
        self.calls.append(dict(context.invocation_metadata()))
        if len(self.calls) == 1:
            self.fault(context)
        return b""

    def ctl(self, *words):
        patient = f"--dial-timeout={HANG_SECONDS}s", f"--command-timeout={HANG_SECONDS}s"
        return ctl(f"--endpoints=http://{self.relay.address}", *patient, *words)


@pytest.fixture
def server():
    made = Server()
    with made.relay:
        yield made
    made.grpc.stop(None).wait()


@pytest.fixture(params=["connection lost", "timed out"])
def failing(server, request):
    if request.param == "connection lost":
        server.fault = lambda _: server.relay.reset()
    else:
        server.fault = lambda context: context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
    return server


@pytest.mark.parametrize("command", ["put a b", "del a", "compaction 5"])
def test_a_write_is_sent_once_and_its_unknown_outcome_is_reported(failing, command):
    code, out, err = failing.ctl(*command.split())
    assert (code, out, len(failing.calls)) == (1, b"", 1)
    assert b"may have been done" in err


def test_the_timeout_of_a_signal_handler_is_not_swallowed_while_a_call_is_sent(server, monkeypatch):
    send = socket.socket.send

    def interrupted_send(self, *arguments):
        sent = send(self, *arguments)
        if threading.current_thread() is threading.main_thread():
            monkeypatch.undo()
            raise TimeoutError("from the handler")
        return sent

    with kvorum.client(f"http://{server.relay.address}", timeout=HANG_SECONDS) as client:
        client.get("connects")
        monkeypatch.setattr(socket.socket, "send", interrupted_send)
        with pytest.raises(TimeoutError, match="from the handler"):
            client.get("a")
        assert client.get("a") == (None, None)


def test_the_timeout_of_a_signal_handler_is_not_swallowed_while_the_thread_ends(monkeypatch):
    wakeup = Wakeup()

    def interrupted_send(*_):
        monkeypatch.undo()
        wakeup.close()
        raise TimeoutError

    monkeypatch.setattr(wakeup, "_in", Mock(send=interrupted_send))
    with pytest.raises(TimeoutError):
        wakeup.notify()
    wakeup.notify()


def test_the_thread_of_a_connection_raises_no_sigpipe(server, monkeypatch):
    handle, signals = Bridge.handle, []

    def handle_after_a_broken_pipe(self, record):
        ours, theirs = socket.socketpair()
        theirs.close()
        with ours, pytest.raises(BrokenPipeError):
            ours.send(b"x")
        handle(self, record)

    with kvorum.client(f"http://{server.relay.address}", timeout=HANG_SECONDS) as client:
        client.get("connects")
        monkeypatch.setattr(Bridge, "handle", handle_after_a_broken_pipe)
        before = signal.signal(signal.SIGPIPE, lambda number, _: signals.append(number))
        try:
            client.get("a")
        finally:
            signal.signal(signal.SIGPIPE, before)
    assert not signals


def test_a_read_is_sent_again(failing):
    assert failing.ctl("get", "a") == (0, b"", b"")
    assert len(failing.calls) == 2


def test_a_server_that_is_stopping_completes_a_write(server, monkeypatch):
    told, announce = threading.Event(), Bridge.server_is_stopping
    monkeypatch.setattr(Bridge, "server_is_stopping", lambda self: (announce(self), told.set()))
    server.fault = lambda _: (server.grpc.stop(HANG_SECONDS), told.wait(HANG_SECONDS))
    assert server.ctl("put", "a", "b") == (0, b"OK\n", b"")
    assert told.is_set()


def test_a_given_token_is_sent_and_not_shown(server):
    code, _, err = server.ctl("--debug", "--auth-jwt-token=a.b.c\n", "put", "a", "b")
    assert (code, server.calls[0]["token"], b"a.b.c" in err) == (0, "a.b.c", False)


def test_a_native_command_does_not_import_the_transport():
    program = "import sys, kvorum.ctl.main, kvorum.ctl.kv.commands\n"
    program += "print({'h2', 'kvorum._connections.grpc'} & sys.modules.keys())"
    assert subprocess.check_output([sys.executable, "-c", program]) == b"set()\n"


@pytest.mark.parametrize(
    ("text", "settings", "native", "url"),
    [
        ("tcp://h:1", {"has_tls": True}, "tcp://h:1", None),
        ("h:1", {}, "tcp://h:1", "http://h:1"),
        ("h:1", {"has_tls": True}, "tcp://h:1", "https://h:1"),
        ("h", {"has_tls": True, "requires_tls": True}, None, "https://h:2379"),
        ("http://h/", {"has_tls": True}, "http://h:2379", "http://h:2379"),
        ("http://h:1", {"has_curve": True}, "http://h:1", None),
        ("h:1", {"has_curve": True}, "tcp://h:1", None),
        ("HTTPS://[::1]:1/v3", {}, None, "https://[::1]:1"),
        (":1", {}, "tcp://localhost:1", "http://localhost:1"),
        ("unix://etcd.sock:0", {}, None, "unix://etcd.sock:0"),
        ("127.0.0.1:2381", {"has_tls": True, "is_default": True}, "tcp://127.0.0.1:2381", "https://127.0.0.1:2379"),
    ],
)
def test_the_protocols_of_an_endpoint(text, settings, native, url):
    chosen = Protocols(**settings).endpoint(text)
    if isinstance(chosen, NativeFirst):
        assert (chosen, chosen.url) == (native, url)
    else:
        assert ((None, chosen) if isinstance(chosen, ClientUrl) else (chosen, None)) == (native, url)


@pytest.mark.parametrize(
    ("via", "native", "expected"),
    [
        ("a:2381", "tcp://b:2381", ["tcp://b:2381"]),
        ("a:2379", "tcp://b:2381", ["tcp://b:2381", "https://b:2379"]),
        ("https://a:2379", "", ["https://b:2379"]),
        ("https://balancer:443", "", ["https://b:2379", "https://balancer:443#b"]),
    ],
)
def test_the_addresses_of_another_member(via, native, expected):
    members = [pb.Member(ID=int(name, 16), clientURLs=[f"https://{name}:2379"]) for name in "ab"]
    hello = pb.HelloResponse(header={"member_id": 0xA}, members=[{"member_id": 0xB, "native": native}])
    assert addresses(hello, members, via)[0xB] == expected


@pytest.mark.parametrize(("flags", "code"), [([], 1), (["--user=a:b"], 2)])
def test_an_unreachable_url_has_etcdctls_exit_code(tmp_path, flags, code):
    assert ctl(f"--endpoints=unix://{tmp_path}/missing", "--dial-timeout=50ms", *flags, "get", "a")[0] == code
