"""etcd's JSON gateway: POST /v3/..., for clients that speak HTTP/1.1 and JSON instead of gRPC.

    POST /v3/kv/put {...} ──▶ a protobuf message ──▶ dispatched like a gRPC call ──▶ a JSON response
    POST /v3/watch {...}{...} ──▶ a stream; each response message is a line {"result":{...}}

This module routes requests; cluster/gateway/http/json_exchange.py has the calls and their errors.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from cluster.gateway.dispatcher import Dispatcher
from cluster.gateway.http import http1, websocket
from cluster.gateway.http.access import Access
from cluster.gateway.http.client_pages import ClientPages
from cluster.gateway.http.handlers import AfterBody, Headers, RawConnection, Request, RequestHandler, ResponseWriter
from cluster.gateway.http.http1 import Connections
from cluster.gateway.http.json_codec import quoted
from cluster.gateway.http.json_exchange import NUMBERS, Context, Stream, Unary, error_text
from cluster.gateway.http.json_headers import DEADLINE_EXCEEDED, BadTimeout, metadata_of
from cluster.gateway.responses import Responses
from cluster.serving import pages
from cluster.serving.pages import JSON, TEXT
from kvorum import errors, wire
from kvorum.errors import Code
from kvorum.wire import Method
from native import edge
from storage.sizes.memory import SIZES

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


PATHS = json_paths(one.shape.path for one in wire.DEFINITIONS.values() if one.served is wire.Served.JSON)
"""The gRPC method for each HTTP path. RangeStream has no HTTP path in etcd either."""

_STREAMS = {Method.WATCH, Method.LEASE_KEEP_ALIVE}
_FOR_OPERATORS = ("/v3/kvorum/hello", "/v3/maintenance/status")
"""The paths that are served even while the member refuses clients."""


class JsonGateway:
    """Serves everything on the client port that isn't gRPC.

    message_max: the size limit of a request as protobuf.
    json_api: whether /v3/ is served in addition to the health and metrics pages (--enable-grpc-gateway).
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        message_max: int,
        metrics_path: str,
        gateways: Sequence[str],
        tick_seconds: float,
        access: Access,
        json_api: bool,
    ) -> None:
        self.dispatcher = dispatcher
        self._access = access
        self._json_api = json_api
        self._context = Context(dispatcher, message_max)
        refused = dispatcher.metrics.refused.add
        self._pages = ClientPages(
            dispatcher.internal,
            dispatcher.leader,
            lambda: dispatcher.cluster_version,
            metrics_path,
            gateways,
            tick_seconds,
            refused,
        )
        self.deadlines = self._context.deadlines
        self._tick_seconds = tick_seconds
        self._http2: dict[int, tuple[RequestHandler, int]] = {}  # pending HTTP/2 requests, with their sizes
        self._http2_held = 0  # the total size of their bodies
        self._connections = Connections(
            dispatcher.responses.to_edge, dispatcher.jobs, self.route, tick_seconds, access, refused
        )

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
            self._http2[id][0].blocked(kind == edge.BLOCKED)
        elif id in self._http2 and kind == edge.CANCELLED:
            self._http2[id][0].on_disconnect()
            self._forget(id)

    def request(self, id: int, head: str, body: bytes) -> None:
        """Route a complete HTTP/2 request that is not gRPC, and queue a job that feeds its body to the handler.

        `head` is "METHOD TARGET" and then each header's name and value, all separated by NUL. A large request gets
        status 429 while the bodies of pending ones exceed their memory budget (SIZES.arriving).
        """
        line, *more = head.split("\0")
        method, _, target = line.partition(" ")
        headers = dict(zip(more[::2], more[1::2], strict=True))
        response = _Http2Response(self.dispatcher.responses, id, self._access.cors(headers), lambda: self._forget(id))
        if len(body) > http1.BODY_SLICE_BYTES and self._http2_held > SIZES.arriving:
            self.dispatcher.metrics.refused.add()
            busy = error_text(errors.TooManyRequests.code, errors.TooManyRequests.text)
            handler: RequestHandler = AfterBody(lambda: response.respond(429, busy))
            body = b""
        else:
            handler = self.route(Request(method, target, headers, True, id), response)
        self._http2[id] = handler, len(body)
        self._http2_held += len(body)
        self.dispatcher.jobs.later(id, lambda: self._feed(id, body, 0))

    def _feed(self, id: int, body: bytes, at: int) -> None:
        """Give the handler of an HTTP/2 request its body from offset `at` on. A stream gets one slice in each step."""
        if id not in self._http2:
            return
        handler = self._http2[id][0]
        end = at + http1.SLICE_BYTES if handler.endless else len(body)
        handler.data(body[at:end])
        if end < len(body):
            self.dispatcher.jobs.later(id, lambda: self._feed(id, body, end))
        else:
            handler.end()

    def _forget(self, id: int) -> None:
        if id in self._http2:
            self._http2_held -= self._http2.pop(id)[1]

    def drain(self) -> None:
        self._connections.drain()

    def close_idle(self) -> None:
        self._connections.close_idle()

    def tick(self) -> None:
        self._connections.tick()
        self._pages.tick()
        self.deadlines.tick()

    def route(self, request: Request, response: ResponseWriter) -> RequestHandler:
        """The handler for a request: a JSON call, a WebSocket, a page such as /health, or a refusal."""
        path = pages.clean(request.target.partition("?")[0])
        for old in ("/v3beta/", "/v3alpha/"):
            if path.startswith(old):
                path = "/v3/" + path.removeprefix(old)
        refused_host = None if request.secure else self._access.refused_host(request.headers)
        if refused_host is not None:
            return AfterBody(lambda: response.respond(421, _misdirected(refused_host), TEXT, _NO_SNIFF))
        if request.method == "OPTIONS":
            return AfterBody(lambda: response.respond(200, b"", ""))
        # Hello is served even with the JSON API off: native clients use it to find the native port.
        if not path.startswith("/v3/") or not (self._json_api or path == "/v3/kvorum/hello"):
            return AfterBody(lambda: self._pages.get(request.method, request.target, response))
        if self._refuses(path):
            # Every client and proxy tries another member after a closed connection, but only some after a status 503.
            self.dispatcher.responses.to_edge(edge.CLOSE, request.connection)
            return AfterBody(lambda: None)
        if "upgrade" in request.headers and websocket.is_requested(request):
            return websocket.Handshake(request, response, lambda post, socket: self._post(path, post, socket))
        return self._post(path, request, response)

    def _refuses(self, path: str) -> bool:
        """Whether a call to `path` is refused because this member sends its clients to the other members."""
        if not self.dispatcher.refuses or path in _FOR_OPERATORS:
            return False
        return not (path == "/v3/lease/keepalive" and self.dispatcher.accepts_renewals)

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
        kind = Stream if NUMBERS[grpc] in _STREAMS else Unary
        return kind(self._context, response, grpc, metadata, request.connection)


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
        self._responses = responses
        self._id = id
        self._cors = cors
        self._on_end = on_end
        self._rest = 0  # bytes still to write of a response that `respond` has begun

    def respond(
        self, status: int, body: bytes, content_type: str = JSON, headers: Iterable[tuple[str, str]] = (), rest: int = 0
    ) -> None:
        if rest:
            self._rest = rest
            headers = [*headers, ("Content-Length", str(len(body) + rest))]
        kind = edge.RESPONSE_BEGUN if rest else edge.RESPONSE
        self._responses.to_edge(kind, self._id, self._head(content_type, headers) + body, status)
        if not rest:
            self._on_end()

    def start(self, headers: Iterable[tuple[str, str]] = ()) -> None:
        self._responses.to_edge(edge.RESPONSE_BEGUN, self._id, self._head(JSON, headers), 200)

    def _head(self, content_type: str, headers: Iterable[tuple[str, str]]) -> bytes:
        fields = [f"{name.lower()}: {text}" for name, text in (*self._cors, *headers)]
        return "\n".join([content_type, *fields]).encode("latin-1") + b"\0"

    def chunk(self, body: bytes, rest: int = 0) -> None:
        if body:
            self._responses.to_edge(edge.SEND, self._id, body)

    def write(self, part: bytes) -> None:
        self.chunk(part)
        if self._rest:
            self._rest -= len(part)
            if not self._rest:
                self.finish()

    def finish(self) -> None:
        self._responses.to_edge(edge.END, self._id)
        self._on_end()

    def switch(self, headers: Iterable[tuple[str, str]], handler: Callable[[RawConnection], RequestHandler]) -> None:
        raise AssertionError("HTTP/2 has no Upgrade")
