"""etcd's JSON gateway: POST /v3/..., for clients that speak HTTP/1.1 and JSON instead of gRPC.

    POST /v3/kv/put {...} ──▶ a protobuf message ──▶ dispatched like a gRPC call ──▶ a JSON response
    POST /v3/watch {...}{...} ──▶ a stream; each response message is a line {"result":{...}}

An error has the HTTP status that corresponds to its gRPC code, and etcd 3.6's body
{"code":N,"message":"...","details":[]}. The text is repeated in "error", where clients written for etcd 3.5 and earlier
read it. In a stream, the error is the last line and has the fields of both versions. Undocumented error texts follow
etcd 3.5.1.

As in etcd, a stream ignores all input after the first invalid message, but keeps sending responses. If the client
disconnects, its stream ends. A call that was already dispatched still runs, and its response is dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from http import HTTPStatus

from google.protobuf.message import Message

from cluster.gateway.dispatcher import Dispatcher
from cluster.gateway.local_calls import LOCAL, STREAMS
from cluster.gateway.methods import NATIVE_ONLY
from cluster.gateway.responses import Responses
from cluster.http import pages
from cluster.http.access import Access
from cluster.http.client_pages import ClientPages
from cluster.http.http1 import AfterBody, Connections, Headers, RawConnection, Request, RequestHandler, ResponseWriter
from cluster.http.json_headers import DEADLINE_EXCEEDED, BadTimeout, Deadlines, Metadata, metadata_of
from cluster.http.pages import JSON, TEXT
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.json_codec import BadJson, JsonSplitter, message_of, quoted, text_of
from kvorum.wire import Method
from native import edge

_SERVICES = {
    "etcdserverpb.KV": {
        "kv/range": "Range",
        "kv/put": "Put",
        "kv/deleterange": "DeleteRange",
        "kv/txn": "Txn",
        "kv/compaction": "Compact",
    },
    "etcdserverpb.Watch": {"watch": "Watch"},
    "etcdserverpb.Lease": {
        "lease/grant": "LeaseGrant",
        "lease/revoke": "LeaseRevoke",
        "kv/lease/revoke": "LeaseRevoke",
        "lease/keepalive": "LeaseKeepAlive",
        "lease/timetolive": "LeaseTimeToLive",
        "kv/lease/timetolive": "LeaseTimeToLive",
        "lease/leases": "LeaseLeases",
        "kv/lease/leases": "LeaseLeases",
    },
    "etcdserverpb.Cluster": {
        "cluster/member/add": "MemberAdd",
        "cluster/member/remove": "MemberRemove",
        "cluster/member/update": "MemberUpdate",
        "cluster/member/list": "MemberList",
        "cluster/member/promote": "MemberPromote",
    },
    "etcdserverpb.Maintenance": {
        "maintenance/alarm": "Alarm",
        "maintenance/status": "Status",
        "maintenance/defragment": "Defragment",
        "maintenance/hash": "Hash",
        "maintenance/hashkv": "HashKV",
        "maintenance/snapshot": "Snapshot",
        "maintenance/transfer-leadership": "MoveLeader",
        "maintenance/downgrade": "Downgrade",
    },
    "etcdserverpb.Auth": {
        "auth/enable": "AuthEnable",
        "auth/disable": "AuthDisable",
        "auth/status": "AuthStatus",
        "auth/authenticate": "Authenticate",
        "auth/user/add": "UserAdd",
        "auth/user/get": "UserGet",
        "auth/user/list": "UserList",
        "auth/user/delete": "UserDelete",
        "auth/user/changepw": "UserChangePassword",
        "auth/user/grant": "UserGrantRole",
        "auth/user/revoke": "UserRevokeRole",
        "auth/role/add": "RoleAdd",
        "auth/role/get": "RoleGet",
        "auth/role/list": "RoleList",
        "auth/role/delete": "RoleDelete",
        "auth/role/grant": "RoleGrantPermission",
        "auth/role/revoke": "RoleRevokePermission",
    },
    "kvorum.Node": {"kvorum/hello": "Hello"},
    "v3lockpb.Lock": {"lock/lock": "Lock", "lock/unlock": "Unlock"},
    "v3electionpb.Election": {
        "election/campaign": "Campaign",
        "election/proclaim": "Proclaim",
        "election/leader": "Leader",
        "election/observe": "Observe",
        "election/resign": "Resign",
    },
}


def json_paths(grpc_paths: Iterable[str]) -> dict[str, str]:
    """Map HTTP paths to gRPC paths. A method that _SERVICES does not list gets /v3/<service>/<method>, in lower case
    and without the package."""
    paths = {f"/v3/{path}": f"/{service}/{name}" for service, rows in _SERVICES.items() for path, name in rows.items()}
    listed = set(paths.values())
    for grpc_path in grpc_paths:
        if grpc_path not in listed:
            path = "/v3/" + grpc_path.rpartition(".")[2].lower()
            if path in paths:
                raise ValueError(f"{grpc_path} needs a row in _SERVICES: {path} already serves {paths[path]}")
            paths[path] = grpc_path
    return paths


_WITHOUT_PATH = (Method.RANGE_STREAM, *NATIVE_ONLY)
PATHS = json_paths(shape.path for method, shape in wire.METHODS.items() if method not in _WITHOUT_PATH)
"""The gRPC method for each HTTP path. RangeStream has no HTTP path in etcd either."""

_STREAMS = {Method.WATCH, Method.LEASE_KEEP_ALIVE}
_NUMBERS = {shape.path: int(number) for number, shape in wire.METHODS.items()}
_NUMBERS |= {local.path: number for number, local in LOCAL.items()}

_STATUS: dict[int, int] = {
    Code.OK: 200,
    Code.CANCELLED: 499,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}
_GRPC_HEADERS = [("Grpc-Metadata-Content-Type", "application/grpc")]


def status_of(code: int) -> int:
    return _STATUS.get(code, 500)


def error_text(code: int, text: str) -> bytes:
    message = quoted(text)
    return f'{{"error":{message},"code":{code},"message":{message},"details":[]}}'.encode()


def error_line(code: int, text: str) -> bytes:
    """Encode an error as the last line of a stream."""
    status, message = status_of(code), quoted(text)
    phrase = "" if status == 499 else HTTPStatus(status).phrase
    old = f'"grpc_code":{code},"http_code":{status},"message":{message},"http_status":"{phrase}"'
    return f'{{"error":{{{old},"code":{code},"details":[]}}}}\n'.encode()


def _response_of(path: str) -> type[Message]:
    """The response class of a method. Responses that contain only a header share HeaderResponse."""
    name = path.rpartition("/")[2]
    same = {"Observe": "Leader", "Compact": "Compaction", "Campaign": "Campaign"}.get(name, name)
    found: type[Message] = getattr(pb, f"{same}Response", pb.HeaderResponse)
    return found


class _Unary:
    """A call with a single request message and a unary or streaming response."""

    endless = False

    def __init__(
        self, json: JsonGateway, response: ResponseWriter, path: str, metadata: Metadata, connection: int
    ) -> None:
        self._json, self._response, self._path, self._metadata = json, response, path, metadata
        self._connection = connection
        self._deadline = json.deadlines.add(self, metadata.ticks)
        self._body = bytearray()
        self._id = 0
        self._streaming = False  # the streaming response has started

    def __len__(self) -> int:
        return len(self._body)

    def data(self, chunk: bytes) -> None:
        self._body += chunk
        if len(self._body) > self._json.body_max:
            self._body.clear()
            self._refuse(Code.RESOURCE_EXHAUSTED, _too_large(self._json.body_max + 1, self._json.body_max))

    def end(self) -> None:
        number = _NUMBERS.get(self._path, 0)
        if not number:
            self._refuse(Code.UNIMPLEMENTED, f"unknown service {self._path.lstrip('/').rpartition('/')[0]}")
            return
        request = LOCAL[number].request if number in LOCAL else wire.METHODS[Method(number)].request
        try:
            payload = message_of(bytes(self._body), request).SerializeToString()
        except BadJson as error:
            self._refuse(Code.INVALID_ARGUMENT, str(error))
            return
        self._body.clear()
        if len(payload) > self._json.message_max:
            self._refuse(Code.RESOURCE_EXHAUSTED, _too_large(len(payload), self._json.message_max))
            return
        self._id = self._json.dispatcher.open_json_call(self._on_response, self._connection)
        self._json.dispatcher.on_call(self._id, number, payload, self._metadata.flags, self._metadata.token)

    def blocked(self, blocked: bool) -> None:
        if self._id:
            self._json.dispatcher.on_blocked(self._id, blocked)

    def on_disconnect(self) -> None:
        self._body.clear()
        self._json.deadlines.remove(self, self._deadline)
        if self._id:
            self._json.dispatcher.close_json_call(self._id)

    def on_deadline(self) -> None:
        self.on_disconnect()
        self._on_response(edge.END, Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED)

    def _on_response(self, kind: int, status: int, body: bytes | Message) -> None:
        if kind != edge.SEND:
            self._json.deadlines.remove(self, self._deadline)
        if status:
            text = body.decode("utf-8", "replace") if isinstance(body, bytes) else ""
            if self._streaming:
                self._response.chunk(error_line(status, text))
                self._response.finish()
            elif self._path in STREAMS:
                self._response.respond(status_of(status), error_line(status, text))
            else:
                self._refuse(status, text)
        elif self._path in STREAMS:
            if not self._streaming:
                self._response.start(_GRPC_HEADERS)
                self._streaming = True
            if kind == edge.END:
                self._response.finish()
            else:
                self._response.chunk(_line(_message(body, self._path)))
                if kind == edge.REPLY:
                    self._response.finish()
        else:
            self._response.respond(200, text_of(_message(body, self._path)).encode(), headers=_GRPC_HEADERS)

    def _refuse(self, code: int, text: str) -> None:
        self._json.deadlines.remove(self, self._deadline)
        self._response.respond(status_of(code), error_text(code, text))


class _Stream:
    """A bidirectional stream (Watch, LeaseKeepAlive). It starts at the first message, or at the end of an empty
    body."""

    endless = True

    def __init__(
        self, json: JsonGateway, response: ResponseWriter, path: str, metadata: Metadata, connection: int
    ) -> None:
        self._json, self._response, self._path, self._metadata = json, response, path, metadata
        self._connection = connection
        self._deadline = json.deadlines.add(self, metadata.ticks)
        self._method = Method(_NUMBERS[path])
        self._splitter = JsonSplitter()
        self._id = 0
        self._streaming = False  # the streaming response has started
        self._ignore_input = self._ended = False

    def __len__(self) -> int:
        return len(self._splitter)

    def data(self, chunk: bytes) -> None:
        if self._ignore_input or self._ended:
            return
        kind = wire.METHODS[self._method].request
        try:
            for text in self._splitter.feed(chunk):
                payload = message_of(text, kind).SerializeToString()
                if len(payload) > self._json.message_max:
                    raise BadJson(_too_large(len(payload), self._json.message_max))
                self._on_message(payload)
            if len(self._splitter) > self._json.body_max:
                raise BadJson(_too_large(len(self._splitter), self._json.body_max))
        except BadJson as error:
            self._on_bad_input(str(error))

    def end(self) -> None:
        if self._ended:
            return
        if len(self._splitter) and not self._ignore_input:
            self._on_bad_input("unexpected EOF")
        elif not self._id:
            self._begin()
        if self._id and not self._ended:
            self._json.dispatcher.on_half_closed(self._id)

    def blocked(self, blocked: bool) -> None:
        if self._id and not self._ended:
            self._json.dispatcher.on_blocked(self._id, blocked)

    def on_disconnect(self) -> None:
        self._ended = True
        self._splitter = JsonSplitter()
        self._json.deadlines.remove(self, self._deadline)
        if self._id:
            self._json.dispatcher.close_json_call(self._id)

    def on_deadline(self) -> None:
        self.on_disconnect()
        self._on_response(edge.END, Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED)

    def _begin(self) -> None:
        self._id = self._json.dispatcher.open_json_call(self._on_response, self._connection)
        self._json.dispatcher.on_stream(self._id, self._method, self._metadata.flags, self._metadata.token)

    def _on_message(self, payload: bytes) -> None:
        if not self._id:
            self._begin()
        if not self._ended:
            self._json.dispatcher.on_message(self._id, payload)

    def _on_bad_input(self, text: str) -> None:
        self._splitter = JsonSplitter()
        self._ignore_input = True
        if self._id:
            self._json.dispatcher.on_half_closed(self._id)
        elif not self._ended:
            self._ended = True
            self._json.deadlines.remove(self, self._deadline)
            self._response.respond(500, error_text(Code.UNKNOWN, text))

    def _on_response(self, kind: int, status: int, body: bytes | Message) -> None:
        if kind == edge.SEND:
            if not self._streaming:
                self._response.start(_GRPC_HEADERS)
                self._streaming = True
            self._response.chunk(_line(_message(body, self._path)))
            return
        self._ended = True
        self._json.deadlines.remove(self, self._deadline)
        text = body.decode("utf-8", "replace") if isinstance(body, bytes) else ""
        if status and not self._streaming:
            self._response.respond(status_of(status), error_line(status, text))
            return
        if not self._streaming:
            self._response.start()
        if status:
            self._response.chunk(error_line(status, text))
        self._response.finish()


def _message(body: bytes | Message, path: str) -> Message:
    if not isinstance(body, bytes):
        return body
    number = _NUMBERS[path]
    kind = _response_of(path) if number in LOCAL else wire.METHODS[Method(number)].response
    return kind.FromString(body)


def _line(message: Message) -> bytes:
    return f'{{"result":{text_of(message)}}}\n'.encode()


def _too_large(size: int, size_max: int) -> str:
    return f"grpc: received message larger than max ({size} vs. {size_max})"


class JsonGateway:
    """Serves everything on the client port that isn't gRPC.

    message_max: the size limit of a request as protobuf. Its JSON form, with base64 and field names, can be twice that.
    json_api: whether /v3/ is served in addition to the health and metrics pages (--enable-grpc-gateway).
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        message_max: int,
        metrics_path: str,
        tick_seconds: float,
        access: Access,
        json_api: bool,
    ) -> None:
        self.dispatcher, self._access, self._json_api = dispatcher, access, json_api
        self.message_max, self.body_max = message_max, 2 * message_max
        self._pages = ClientPages(
            dispatcher.internal, dispatcher.leader, lambda: dispatcher.cluster_version, metrics_path, tick_seconds
        )
        self.deadlines = Deadlines()
        self._tick_seconds = tick_seconds
        self._http2: dict[int, RequestHandler] = {}  # pending HTTP/2 requests
        self._connections = Connections(dispatcher.responses.to_edge, self.route, tick_seconds, access)

    def __len__(self) -> int:
        """The number of connections."""
        return len(self._connections)

    @property
    def unused(self) -> bool:
        """Whether there are no connections or requests that need ticks."""
        return not (self._connections or self._http2)

    @property
    def held(self) -> int:
        """The buffered bytes of pending requests."""
        return self._connections.held

    def event(self, id: int, kind: int, data: bytes) -> None:
        self._connections.event(id, kind, data)
        if id in self._http2 and kind in (edge.BLOCKED, edge.WRITABLE):
            self._http2[id].blocked(kind == edge.BLOCKED)
        elif id in self._http2 and kind == edge.CANCELLED:
            self._http2.pop(id).on_disconnect()

    def request(self, id: int, head: str, body: bytes) -> None:
        """Handle a complete HTTP/2 request. `head` has the format of EDGE_REQUEST's extra data."""
        line, *more = head.split("\0")
        method, _, target = line.partition(" ")
        headers = dict(zip(more[::2], more[1::2], strict=True))
        response = _Http2Response(
            self.dispatcher.responses, id, self._access.cors(headers), lambda: self._http2.pop(id, None)
        )
        handler = self._http2[id] = self.route(Request(method, target, headers, True, id), response)
        handler.data(body)
        handler.end()

    def drain(self) -> None:
        self._connections.drain()

    def tick(self) -> None:
        self._connections.tick()
        self._pages.tick()
        self.deadlines.tick()

    def route(self, request: Request, response: ResponseWriter) -> RequestHandler:
        path = pages.clean(request.target.partition("?")[0])
        for old in ("/v3beta/", "/v3alpha/"):
            if path.startswith(old):
                path = "/v3/" + path.removeprefix(old)
        refused_host = None if request.secure else self._access.refused_host(request.headers)
        if refused_host is not None:
            return AfterBody(lambda: response.respond(421, _misdirected(refused_host), TEXT, _NO_SNIFF))
        if request.method == "OPTIONS":
            return AfterBody(lambda: response.respond(200, b"", ""))
        if not path.startswith("/v3/") or not (self._json_api or path == "/v3/kvorum/hello"):
            return AfterBody(lambda: self._pages.get(request.method, request.target, response))
        if "upgrade" in request.headers:
            from cluster.http import websocket  # imported lazily to save 1 MB

            if websocket.is_requested(request):
                return websocket.Handshake(request, response, lambda post, socket: self._post(path, post, socket))
        return self._post(path, request, response)

    def _post(self, path: str, request: Request, response: ResponseWriter) -> RequestHandler:
        if path not in PATHS:
            return AfterBody(lambda: response.respond(404, _NOT_FOUND))
        if request.method != "POST":
            return AfterBody(lambda: response.respond(501, _NOT_ALLOWED))
        grpc = PATHS[path]
        try:
            metadata = metadata_of(request.headers, self._tick_seconds)
        except BadTimeout as error:
            text = error_text(Code.INVALID_ARGUMENT, str(error))
            return AfterBody(lambda: response.respond(400, text))
        if metadata.ticks == 0:
            expired = error_text(Code.DEADLINE_EXCEEDED, DEADLINE_EXCEEDED.decode())
            return AfterBody(lambda: response.respond(504, expired))
        if _NUMBERS.get(grpc) in _STREAMS:
            return _Stream(self, response, grpc, metadata, request.connection)
        return _Unary(self, response, grpc, metadata, request.connection)


_NOT_FOUND = b'{"code":5,"message":"Not Found","details":[]}'
_NOT_ALLOWED = b'{"code":12,"message":"Method Not Allowed","details":[]}'
_NO_SNIFF = [("X-Content-Type-Options", "nosniff")]


def _misdirected(host: str) -> bytes:
    """The body of a 421 response. The host name is client input, so it is quoted as a JSON string."""
    return (
        f"kvorum received a request for the host {quoted(host)}, which is not in --host-whitelist.\n\n"
        "If this is a name of this machine, add it there, or use TLS. The check protects against DNS rebinding, in\n"
        "which a web page's host name is pointed at this machine after the page has loaded.\n"
    ).encode()


class _Http2Response:
    """Writes the response to an HTTP/2 request."""

    def __init__(self, responses: Responses, id: int, cors: Headers, on_end: Callable[[], object]) -> None:
        self._responses, self._id, self._cors, self._on_end = responses, id, cors, on_end

    def respond(
        self, status: int, body: bytes, content_type: str = JSON, headers: Iterable[tuple[str, str]] = ()
    ) -> None:
        self._responses.to_edge(edge.RESPONSE, self._id, self._head(content_type, headers) + body, status)
        self._on_end()

    def start(self, headers: Iterable[tuple[str, str]] = ()) -> None:
        self._responses.to_edge(edge.RESPONSE_BEGUN, self._id, self._head(JSON, headers), 200)

    def _head(self, content_type: str, headers: Iterable[tuple[str, str]]) -> bytes:
        fields = [f"{name.lower()}: {text}" for name, text in (*self._cors, *headers)]
        return "\n".join([content_type, *fields]).encode("latin-1") + b"\0"

    def chunk(self, body: bytes) -> None:
        self._responses.to_edge(edge.SEND, self._id, body)

    def finish(self) -> None:
        self._responses.to_edge(edge.END, self._id)
        self._on_end()

    def switch(self, headers: Iterable[tuple[str, str]], handler: Callable[[RawConnection], RequestHandler]) -> None:
        raise AssertionError("HTTP/2 has no Upgrade")
