"""One node with every kind of listener and with users, and a way to make any call on each protocol."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import wsproto
import zmq
from google.protobuf import json_format
from google.protobuf.message import Message
from wsproto import events

from cluster.cli import local
from cluster.gateway.http.json_gateway import PATHS
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.conftest import PortBlock
from tests.support.tls_files import TlsFiles
from tests.system.harness.batches import next_batch
from tests.system.harness.certificate_client import Client
from tests.system.harness.cluster import Cluster
from tests.system.harness.tls import mutual
from tests.timing import HANG_SECONDS

OK, CLOSED, ABSENT = "ok", "no connection", "no such method"
Ask = Callable[[Method, Message], str]
"""Makes a call, and returns OK, CLOSED, ABSENT or the text of the error."""
LEASE = 7
_JSON_PATHS = {grpc_path: path for path, grpc_path in PATHS.items()}


class Credentials(NamedTuple):
    certificate: tuple[str, str] | None = None
    token: str = ""


class Node:
    """Ada may read and write only the key `own`. The key `secret` has the lease LEASE."""

    def __init__(self, cluster: Cluster, files: TlsFiles, urls: dict[str, str]) -> None:
        self.cluster, self.files, self.urls = cluster, files, urls
        self.foreign = TlsFiles(cluster.directory / "foreign")
        self.root = root = Client(int(urls["https"].rpartition(":")[2]), files, files.issue_named("root"))
        for name in ("root", "ada"):
            root.ask(pb.AuthRoleAddRequest(name=name))
            self.add_user(name, role=name)
        permission = pb.Permission(permType=pb.Permission.READWRITE, key=b"own")
        root.ask(pb.AuthRoleGrantPermissionRequest(name="ada", perm=permission))
        root.ask(pb.PutRequest(key=b"own"))
        self.put_secret()
        root.ask(pb.AuthEnableRequest())

    def add_user(self, name: str, role: str) -> None:
        self.root.ask(pb.AuthUserAddRequest(name=name, password="password"))
        self.root.ask(pb.AuthUserGrantRoleRequest(user=name, role=role))

    def put_secret(self) -> None:
        if self.root.ask(pb.LeaseTimeToLiveRequest(ID=LEASE)).TTL < 0:
            self.root.ask(pb.LeaseGrantRequest(ID=LEASE, TTL=3600))
        self.root.ask(pb.PutRequest(key=b"secret", lease=LEASE))

    def login(self, user: str) -> str:
        return str(self.root.ask(pb.AuthenticateRequest(name=user, password="password")).token)

    @contextmanager
    def grpc(self, listener: str, credentials: Credentials) -> Iterator[Ask]:
        scheme, _, address = self.urls[listener].partition("://")
        target = f"unix:{address}" if scheme.startswith("unix") else address
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.default_authority", "127.0.0.1")]
        if scheme.endswith("s"):
            names = [self.files.ca_file, *reversed(credentials.certificate or ())]
            tls = grpc.ssl_channel_credentials(*(Path(name).read_bytes() for name in names))
            channel = grpc.secure_channel(target, tls, options)
        else:
            channel = grpc.insecure_channel(target, options)
        metadata = (("token", credentials.token),) if credentials.token else ()

        def ask(method: Method, request: Message) -> str:
            stub = channel.unary_stream(wire.METHODS[method].path)
            call = stub(request.SerializeToString(), timeout=HANG_SECONDS, metadata=metadata)
            try:
                return _outcome(method, next(call))
            except grpc.RpcError:
                known = {grpc.StatusCode.UNAVAILABLE: CLOSED, grpc.StatusCode.UNIMPLEMENTED: ABSENT}
                return known.get(call.code(), call.details())
            finally:
                call.cancel()

        with channel:
            yield ask

    @contextmanager
    def json(self, listener: str, credentials: Credentials) -> Iterator[Ask]:
        connect = self._connector(listener, credentials)
        headers = {"Authorization": credentials.token} if credentials.token else {}

        def ask(method: Method, request: Message) -> str:
            with closing(HTTPConnection("127.0.0.1")) as connection:
                try:
                    connection.sock = connect()
                    connection.request("POST", _json_path(method), json_format.MessageToJson(request), headers)
                    response = connection.getresponse()
                except ssl.SSLError, ConnectionError:
                    return CLOSED
                with response:
                    if response.status in (404, 405, 501) and "json" not in response.getheader("Content-Type", ""):
                        return ABSENT
                    return _json_outcome(json.loads(response.readline()))

        yield ask

    @contextmanager
    def websocket(self, listener: str, credentials: Credentials) -> Iterator[Ask]:
        connect = self._connector(listener, credentials)
        cookies = [(b"Cookie", f"token={credentials.token}".encode())] if credentials.token else []

        def ask(method: Method, request: Message) -> str:
            protocol, text = wsproto.WSConnection(wsproto.ConnectionType.CLIENT), ""
            try:
                with connect() as stream:
                    upgrade = events.Request("127.0.0.1", _json_path(method), extra_headers=cookies)
                    stream.sendall(protocol.send(upgrade))
                    while data := stream.recv(1 << 16):
                        protocol.receive_data(data)
                        for event in protocol.events():
                            if isinstance(event, events.RejectConnection):
                                return ABSENT
                            if isinstance(event, events.AcceptConnection):
                                stream.sendall(protocol.send(events.TextMessage(json_format.MessageToJson(request))))
                            elif isinstance(event, events.TextMessage):
                                text += event.data
                                if event.message_finished:
                                    return _json_outcome(json.loads(text))
            except ssl.SSLError, ConnectionError:
                return CLOSED
            return CLOSED

        yield ask

    @contextmanager
    def native(self, listener: str, credentials: Credentials) -> Iterator[Ask]:
        slot = 1 if credentials.token else 0
        login = wire.encode(0, Kind.TOKEN, 0, slot, credentials.token.encode()) if slot else b""

        def ask(method: Method, request: Message) -> str:
            payload, url = request.SerializeToString(), self.urls[listener]
            batch = wire.encode(
                method, Kind.STREAM_OPEN if method is Method.RANGE_STREAM else Kind.CALL, slot, 1, payload
            )
            if method is Method.WATCH:
                url = self.urls["watch"]
                batch = wire.encode(method, Kind.STREAM_OPEN, slot, 1, b"")
                batch += wire.encode(method, Kind.STREAM_MESSAGE, 0, 1, payload)
            with context.socket(zmq.DEALER) as dealer:
                dealer.linger, dealer.rcvtimeo = 0, int(HANG_SECONDS * 1000)
                dealer.connect(url)
                dealer.send(login + batch)
                record = next_batch(dealer)[0]
            return record.payload.decode() if record.status else _outcome(method, record.payload)

        with zmq.Context() as context:
            yield ask

    def _connector(self, listener: str, credentials: Credentials) -> Callable[[], socket.socket]:
        scheme, _, address = self.urls[listener].partition("://")
        tls = ssl.create_default_context(cafile=self.files.ca_file)
        if credentials.certificate:
            tls.load_cert_chain(*credentials.certificate)

        def connect() -> socket.socket:
            if scheme.startswith("unix"):
                stream = socket.socket(socket.AF_UNIX)
                stream.connect(address)
            else:
                stream = socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])))
                stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            stream.settimeout(HANG_SECONDS)
            return tls.wrap_socket(stream, server_hostname="127.0.0.1") if scheme.endswith("s") else stream

        return connect


def _json_path(method: Method) -> str:
    """For a method without a path, the one that it would get by default."""
    path = wire.METHODS[method].path
    return _JSON_PATHS.get(path) or "/v3/" + path.rpartition(".")[2].lower()


def _outcome(method: Method, response: bytes) -> str:
    return _watch_outcome(pb.WatchResponse.FromString(response).cancel_reason) if method is Method.WATCH else OK


def _watch_outcome(cancel_reason: str) -> str:
    return cancel_reason.rpartition("desc = ")[2] or OK


def _json_outcome(response: dict[str, Any]) -> str:
    error = response["error"] if isinstance(response.get("error"), dict) else response
    if "message" in error:
        return ABSENT if error["message"] == "Not Found" else str(error["message"])
    return _watch_outcome(response.get("result", {}).get("cancel_reason", ""))


@contextmanager
def running(directory: Path) -> Iterator[Node]:
    files, block = TlsFiles(directory / "tls"), PortBlock(4)
    cluster = Cluster(directory, 1, mutual(files), shared=True)
    place = cluster.places[0]
    urls = {
        "http": place.url(local.STEP_GATEWAY, "http"),
        "https": f"https://127.0.0.1:{block.base}",
        "unix": f"unix://{directory}/plain",
        "unixs": f"unixs://{directory}/secure",
        "http only": f"http://127.0.0.1:{block.base + 1}",
        "https only": f"https://127.0.0.1:{block.base + 2}",
        "metrics": place.url(local.STEP_METRICS, "http"),
        "https metrics": f"https://127.0.0.1:{block.base + 3}",
        "native": place.url(local.STEP_NATIVE),
        "watch": place.url(local.STEP_WATCH),
    }
    cluster.settings |= {
        "listen-client-urls": ",".join(urls[name] for name in ("http", "https", "unix", "unixs")),
        "listen-client-http-urls": f"{urls['http only']},{urls['https only']}",
        "listen-metrics-urls": f"{urls['metrics']},{urls['https metrics']}",
        "audit-log": str(directory / "audit.log"),
    }
    try:
        with cluster:
            node = Node(cluster, files, urls)
            with node.root.channel:
                yield node
    finally:
        block.release()
