"""Trying another protocol never changes which server is reached, and never weakens what the user has asked for."""

from __future__ import annotations

import copy
import gc
import itertools
import pickle
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import grpc
import pytest

import kvorum
import kvorum.aio
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections import call_transport, resolver
from kvorum._connections.call_transport import CallTransport
from kvorum._connections.etcd3 import endpoints_of, rule_of
from kvorum.core.call import Call
from kvorum.core.channel import Channel
from kvorum.core.client_urls import ClientUrl, GrpcOptions, NativeFirst
from kvorum.core.endpoints import Endpoints, parse
from kvorum.core.hello import Identity
from kvorum.core.protocols import DEFAULT_ENDPOINT, ProtocolRule
from kvorum.keys import Keyring, Referral
from kvorum.wire import PROTOCOL, Method
from tests.kvorum.client_port import client_port
from tests.kvorum.fake import CLUSTER, FakeNode
from tests.support.ctl import ctl
from tests.support.relay import Relay
from tests.support.tls_files import TlsFiles
from tests.timing import HANG_SECONDS, eventually

PATIENT = f"--dial-timeout={HANG_SECONDS}s", f"--command-timeout={HANG_SECONDS}s"
ZEROMQ_GREETING = b"\xff" + bytes(8) + b"\x7f"
FORMS = [
    *(DEFAULT_ENDPOINT, "h", "h:2379", "h:2381", "[::1]:7", "tcp://h:2379", "ipc://path"),
    *("http://h", "http://h:7", "https://h", "https://h:2381", "unix://path", "unixs://path"),
]


def ways(chosen: str) -> list[str]:
    """Every address to which a transport may send requests. "named://" is the native port that a lookup names."""
    if isinstance(chosen, ClientUrl):
        return [chosen]
    if not isinstance(chosen, NativeFirst):
        return [chosen.replace("http://", "named://"), "named://"]
    return [chosen.replace("http://", "named://"), chosen.url, *(["named://"] if chosen.may_look_up else [])]


def is_tls(address: str) -> bool:
    return address.startswith(("https://", "unixs://"))


def authority(address: str) -> str:
    return address.rpartition("://")[2]


def test_the_rule_holds_for_every_combination():
    combinations = itertools.product(FORMS, ("none", "variable", "flag"), (False, True), (False, True), (0, 0xA))
    for case in combinations:
        text, tls, has_curve, is_default, member_id = case
        rule = ProtocolRule(has_tls=tls != "none", requires_tls=tls == "flag", has_curve=has_curve)
        rule.is_default = is_default
        scheme = text.rpartition("://")[0]
        if tls == "flag" and scheme in ("tcp", "ipc"):
            with pytest.raises(ValueError, match="has CURVE instead of TLS"):
                rule.choose(text, member_id)
            continue
        possible = ways(rule.choose(text, member_id))
        urls = [address for address in possible if isinstance(address, ClientUrl)]

        # The same server.
        ports = {authority(text), f"{authority(text)}:2379", f"{authority(text)}:2381"}
        named = {authority(address) for address in possible} - {""}
        if (text, tls, is_default, member_id) == (DEFAULT_ENDPOINT, "variable", True, 0):
            assert named == {"127.0.0.1:2381", "127.0.0.1:2379"}, case
        else:
            assert len(named) == 1, case
            assert named <= ports, case
        assert all(url.options.needs_kvorum == is_default for url in urls), case

        # No weaker protection.
        if has_curve:
            assert not any(url.startswith("http://") for url in urls), case
        if scheme in ("https", "unixs") or (tls == "flag" and scheme != "http"):
            assert all(map(is_tls, possible)), case
        if tls == "variable" and not scheme:
            assert all(map(is_tls, urls)), case
            is_named = not (is_default and text == DEFAULT_ENDPOINT)
            assert has_curve or not is_named or "named://" not in possible, case

        # The native protocol is first wherever it is allowed.
        if scheme in ("", "http", "tcp", "ipc") and tls != "flag" and not member_id:
            assert not isinstance(possible[0], ClientUrl), case
        if scheme in ("tcp", "ipc"):
            assert not urls, case


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles(tmp_path_factory.mktemp("pki") / "files")


def test_a_program_gets_its_encryption_or_an_error(files):
    certificates = [(None, None, None), (files.ca_file, None, None), (files.ca_file, files.certificate, files.key)]
    assert rule_of(None, files.certificate, files.key, None, has_curve=False).requires_tls
    earlier = kvorum.client("http://h:7").via
    for case in itertools.product([*FORMS, earlier], certificates, (False, True)):
        text, given, has_curve = case
        scheme, has_tls = text.rpartition("://")[0], any(given)
        rule = rule_of(*given, None, has_curve=has_curve)
        lacks_tls = scheme in ("tcp", "ipc", "http") or (not scheme and text.endswith(":2381"))
        lacks_curve = has_tls or scheme in ("https", "unix", "unixs")
        if (has_tls and lacks_tls) or (has_curve and lacks_curve):
            with pytest.raises(ValueError, match=r"has no (TLS|CURVE)"):
                endpoints_of(text, None, None, rule)
            continue
        (chosen,) = endpoints_of(text, None, None, rule)
        if has_tls:
            assert all(map(is_tls, ways(chosen))), case
        elif has_curve or text is DEFAULT_ENDPOINT:
            assert not any(isinstance(address, ClientUrl) for address in ways(chosen)), case
        if not lacks_curve:
            assert [chosen] == parse(text), case
        # The client that renews leases is given the chosen endpoints, but neither certificates nor keys.
        (again,) = endpoints_of([chosen], None, None, rule_of(None, None, None, None, has_curve=False))
        assert ways(again) == ways(chosen), case


@pytest.mark.parametrize("client", [kvorum.client, kvorum.aio.client])
@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"ca_cert": ""}, "ca_cert is empty"),
        ({"ca_cert": "missing.pem"}, "ca_cert.*missing.pem"),
        ({"cert_key": __file__}, "cert_key needs cert_cert"),
        ({"ca_cert": Path(__file__)}, "ca_cert: .* has no certificate"),
    ],
)
def test_an_unusable_tls_argument_is_named(client, options, error):
    with pytest.raises(ValueError, match=error):
        client(host="h", **options)


@pytest.mark.parametrize("text", [":1", "http://h:1/v3", "h:1#a", "ftp://h", "https://", "https://h:x", "a:1,"])
def test_a_malformed_endpoint_is_refused_at_once(text):
    with pytest.raises(ValueError, match="endpoint"):
        kvorum.client(text)


@pytest.mark.parametrize("form", ["https://::1:{}", "https://[::1:{}", "https://ada:secret@127.0.0.1:{}"])
def test_a_url_that_cannot_be_dialed_is_named(closed_port, form):
    url = form.format(closed_port.partition(":")[2])
    with (
        kvorum.client(url, timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as client,
        pytest.raises(errors.Refused, match="expected HOST:PORT"),
    ):
        client.put("a", "b")


@pytest.mark.parametrize("text", ["h:1", "https://h:1"])
def test_the_name_of_an_endpoint_can_be_copied(text):
    via = kvorum.client(text).via
    assert ways(copy.deepcopy(via)) == ways(pickle.loads(pickle.dumps(via))) == ways(via)


class Server(grpc.GenericRpcHandler):
    """A server of gRPC alone, with and without TLS. It records its puts."""

    def __init__(self, files):
        self.is_kvorum = False
        self.puts = []
        self.grpc = grpc.server(ThreadPoolExecutor(2), [self])
        identity = Path(files.key).read_bytes(), Path(files.certificate).read_bytes()
        self.secure = f"127.0.0.1:{self.grpc.add_secure_port('127.0.0.1:0', grpc.ssl_server_credentials([identity]))}"
        self.plain = f"127.0.0.1:{self.grpc.add_insecure_port('127.0.0.1:0')}"

    def service(self, details):
        def call(request, context):
            if details.method.endswith("/Put"):
                self.puts.append(pb.PutRequest.FromString(request).key)
            elif details.method.startswith("/kvorum.") and not self.is_kvorum:
                context.abort(grpc.StatusCode.UNIMPLEMENTED, "unknown service kvorum.Node")
            elif details.method.endswith("/Hello"):
                hello = pb.HelloResponse(header={"cluster_id": CLUSTER, "member_id": 1}, protocol=PROTOCOL, name="a")
                return hello.SerializeToString()
            return b""

        return grpc.unary_unary_rpc_method_handler(call)


@pytest.fixture
def server(files):
    made = Server(files)
    made.grpc.start()
    yield made
    made.grpc.stop(None).wait()


@pytest.fixture
def closed_port():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{closed.getsockname()[1]}"


@pytest.fixture
def defaults(server, closed_port, monkeypatch):
    """The default native port is closed, and `server` has the default client port."""
    for module in ("core.protocols", "ctl.base.protocols"):
        monkeypatch.setattr(f"kvorum.{module}.DEFAULT_ENDPOINT", closed_port)
    for module in ("core.protocols", "ctl.base.protocols", "ctl.base.options"):
        monkeypatch.setattr(f"kvorum.{module}.DEFAULT_CLIENT_PORT", server.secure)
    monkeypatch.setattr("kvorum.ctl.base.environment.of_this_member", lambda _: {})
    monkeypatch.setattr("kvorum.ctl.base.options.Endpoints.convert", lambda *_: [closed_port])


@pytest.mark.usefixtures("defaults")
def test_the_default_endpoint_waits_for_kvorum_beside_an_etcd(server, files, monkeypatch):
    monkeypatch.setenv("ETCDCTL_CACERT", files.ca_file)
    refusals, service = threading.Semaphore(0), server.service
    monkeypatch.setattr(server, "service", lambda details: (refusals.release(), service(details))[1])
    with ThreadPoolExecutor(1) as pool:
        put = pool.submit(ctl, *PATIENT, "put", "a", "b")
        assert all(refusals.acquire(timeout=HANG_SECONDS) for _ in range(3))
        assert not server.puts
        server.is_kvorum = True
        assert (put.result(), server.puts) == ((0, b"OK\n", b""), [b"a"])
    assert ctl(*PATIENT, "endpoint", "status")[1].startswith(f"{server.secure}, ".encode())


@pytest.mark.usefixtures("defaults")
def test_a_tls_flag_does_not_name_an_etcd(server, files):
    code, _, err = ctl(*PATIENT, f"--cacert={files.ca_file}", "put", "a", "b")
    assert (code, server.puts) == (1, [])
    assert b"to use it, name it with --endpoints" in err


@pytest.mark.parametrize("variable", ["ETCDCTL_CACERT", "KVORUMCTL_CACERT"])
def test_with_a_tls_variable_a_client_port_needs_tls(node, files, monkeypatch, variable):
    monkeypatch.setenv(variable, files.ca_file)
    with client_port() as port:
        port.names(node.endpoint.native)
        code, _, err = ctl(*PATIENT, f"--endpoints={port.authority}", "--dial-timeout=1s", "put", "a", "b")
        assert (code > 0, node.batches) == (True, []), err
        assert ctl(*PATIENT, f"--endpoints=http://{port.authority}", "put", "a", "b") == (0, b"OK\n", b"")


def test_a_tls_variable_does_not_keep_a_command_from_a_native_port_on_loopback(node, files, monkeypatch):
    monkeypatch.setenv("ETCDCTL_CACERT", files.ca_file)
    assert ctl(*PATIENT, f"--endpoints={authority(node.address)}", "put", "a", "b") == (0, b"OK\n", b"")


@pytest.mark.parametrize("variable", ["ETCDCTL_CACERT", "KVORUMCTL_CACERT"])
def test_with_a_tls_variable_another_machine_is_not_reached_in_plain_text(files, monkeypatch, variable):
    chosen = []

    def record(endpoints, **_):
        chosen.extend(endpoints)
        raise ValueError("not connected")

    monkeypatch.setenv(variable, files.ca_file)
    monkeypatch.setattr("kvorum.ctl.base.options.Client", record)
    err = ctl("--endpoints=db.test:2381", "get", "a")[2].decode()
    assert (chosen, f"{variable} asks for TLS" in err) == ([], True)
    for endpoint in ("db.test:12381", err.split()[-1]):
        ctl(f"--endpoints={endpoint}", "get", "a")
    assert chosen == ["https://db.test:12381", "tcp://db.test:2381"]


def test_host_and_port_reach_a_server_without_http_1(server):
    assert ctl(*PATIENT, f"--endpoints={server.plain}", "put", "a", "b") == (0, b"OK\n", b"")
    host, _, port = server.plain.partition(":")
    with kvorum.client(host=host, port=port, timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as client:
        client.put("c", "d")
        with pytest.raises(errors.Refused, match="this call needs kvorum") as refusal:
            client.changes()
    assert (server.puts, refusal.value.code) == ([b"a", b"c"], errors.Code.UNIMPLEMENTED)


@pytest.mark.parametrize(("named", "native"), [("a", "b"), ("", "b"), ("a", "")], ids=["new", "old URL", "old port"])
def test_a_native_port_with_equal_ids_in_another_process_is_not_used(server, node, monkeypatch, named, native):
    node.instance_id = native
    monkeypatch.setattr("kvorum._connections.lookup.look_up", lambda _: (node.address, Identity(0xA1, CLUSTER, named)))
    assert ctl(*PATIENT, f"--endpoints=http://{server.plain}", "put", "a", "b") == (0, b"OK\n", b"")
    assert (server.puts, node.batches) == ([b"a"], [])


def test_a_referral_does_not_replace_the_node_of_the_lookup(server, node, monkeypatch):
    """The named port is the metrics port of another node."""
    node.instance_id = "b"
    with FakeNode() as metrics_port:
        metrics_port.hello = lambda _: errors.Refused(f"kvorum: {Referral(node.address, 0xA1).encode().decode()}")
        monkeypatch.setattr(
            "kvorum._connections.lookup.look_up", lambda _: (metrics_port.address, Identity(0xA1, CLUSTER, "a"))
        )
        assert ctl(*PATIENT, f"--endpoints=http://{server.plain}", "put", "a", "b") == (0, b"OK\n", b"")
    assert (server.puts, node.batches) == ([b"a"], [])


def test_a_refusal_names_the_clients_arguments(server):
    with (
        kvorum.client(f"https://{server.secure}", timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as client,
        pytest.raises(errors.Refused, match="name its CA with ca_cert"),
    ):
        client.put("a", "b")


class LateNativePort(Relay):
    """A balancer that closes its first connections. The fake node gets only ZeroMQ's, because it cannot bear others."""

    def __init__(self, target, outage):
        self._is_down = itertools.chain([True] * outage, itertools.repeat(False))
        super().__init__(target)

    def _serve(self, near):
        with near, suppress(OSError):
            if next(self._is_down):
                return
            if near.recv(1, socket.MSG_PEEK) == ZEROMQ_GREETING[:1]:
                super()._serve(near)
            else:
                near.recv(4096)
                near.sendall(ZEROMQ_GREETING)


@pytest.mark.parametrize("outage", range(1, 6))
def test_a_native_port_that_comes_up_at_any_step_of_the_choice_is_used(node, outage):
    with (
        LateNativePort(authority(node.address), outage) as balancer,
        kvorum.client(balancer.address, timeout=HANG_SECONDS) as client,
    ):
        assert client.put("k", "v").header.revision == 2


@pytest.mark.integration
def test_green_threads_are_refused_grpc(server):
    program = f"""
import kvorum
early = kvorum.client("{server.plain}", dial_timeout={HANG_SECONDS})
import eventlet
eventlet.monkey_patch()
try:
    kvorum.client("https://{server.secure}")
except ValueError as error:
    print(error)
while True:
    try:
        early.put("a", "b", timeout=0.1)
    except kvorum.Unavailable as error:
        if "monkey patch" in error.text:
            break
"""
    output = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=HANG_SECONDS)
    assert ("monkey patch" in output, server.puts) == (True, [])


def test_a_dropped_client_ends_its_thread(server):
    before = set(threading.enumerate())
    client = kvorum.client(f"http://{server.plain}", timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS)
    client.put("a", "b")
    (thread,) = (thread for thread in set(threading.enumerate()) - before if thread.name == "kvorum-grpc")
    del client
    gc.collect()
    thread.join(HANG_SECONDS)
    assert not thread.is_alive()


def test_a_pause_between_pumps_does_not_make_a_named_native_port_look_silent(monkeypatch):
    """An idle client is pumped once a second, and each pump takes one step of the dial."""
    with FakeNode() as node:
        named = node.address.replace("127.0.0.1", "localhost")
        monkeypatch.setattr(call_transport, "look_up_any", lambda *_: (named, None))
        is_paused = threading.Event()
        monkeypatch.setattr(resolver, "addresses_of", lambda *_: is_paused.wait(10) and ["127.0.0.1"])
        endpoint = ProtocolRule(GrpcOptions(is_library=True)).choose("http://127.0.0.1:1")
        channel = Channel(Endpoints([endpoint], Random(0)), Random(0))
        transport = CallTransport(channel, id, id, Keyring())
        channel.submit(Call(Method.RANGE, b"", 1000.0), 0.0)
        with closing(transport):
            transport.pump(0.0)
            eventually(lambda: all(one.result for one in transport._lookups.values()))
            transport.pump(1.0)
            (resolving,) = transport._resolving.values()
            is_paused.set()
            eventually(lambda: resolving.lookup.result)
            transport.pump(2.5)
            assert channel.address == named
