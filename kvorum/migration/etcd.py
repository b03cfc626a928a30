"""A client for etcd's JSON API, which every etcd since 3.4 serves on its client port (--enable-grpc-gateway, on by
default).

    calls    POST /v3/kv/range ...  over up to CONNECTIONS persistent connections
    feed     POST /v3/watch         a streamed response with one JSON object per line, read by a thread

It needs nothing but the standard library. gRPC would need grpcio, which is larger than all of kvorumctl. JSON takes a
few microseconds more for a key, a small part of what it takes to store the key.

If a URL refuses connections, times out, or has no leader, the same request goes to the next one.

Only responses prove that a connection works. A new one must respond to GET /version. A request that meets silence for
SILENCE_SECONDS is sent again on a new connection, with twice the time, because it may only be slow. The next request of
its kind starts with twice the time that this one has needed.
"""

from __future__ import annotations

import http.client
import json
import queue
import socket
import ssl
import threading
from binascii import a2b_base64
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from time import monotonic
from typing import Any, cast
from urllib.parse import SplitResult, urlsplit

from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._tls import client_context
from kvorum.core.channel import DIAL_SECONDS
from kvorum.core.watch import Watch
from kvorum.errors import KvorumError
from kvorum.json_codec import message_from, text_of
from kvorum.migration.stores import ALL, Feed, Store
from kvorum.results import WatchResponse
from kvorum.wire import METHODS, Method

DEFAULT_PORT = 2379
CONNECTIONS = 8
SILENCE_SECONDS = 5.0
SILENCE_SECONDS_MAX, UPLOAD_SECONDS_MAX = 20.0, 160.0
"""The longest wait for a response: to a small request, and to an upload, whose progress buffers hide."""
UPLOAD_BYTES = 16 << 10
"""A request of this size is an upload."""
READ_BYTES = 64 << 10
RENEWALS_MAX = 16
"""The maximum of lease renewals per request. This many fit into the 512 bytes that etcd reads before it responds to the
first."""
UNREAD_MAX = 16
"""The maximum of buffered feed responses, each up to 2 MiB. A full buffer applies backpressure to etcd."""

_PATHS = {
    Method.RANGE: "/v3/kv/range",
    Method.TXN: "/v3/kv/txn",
    Method.WATCH: "/v3/watch",
    Method.LEASE_GRANT: "/v3/lease/grant",
    Method.LEASE_KEEP_ALIVE: "/v3/lease/keepalive",
    Method.LEASE_TIME_TO_LIVE: "/v3/lease/timetolive",
    Method.LEASE_LEASES: "/v3/lease/leases",
}
_LOG_IN = {
    "etcdserver: user name is empty",
    "etcdserver: permission denied",  # with --client-cert-auth, etcd treats its own gateway as the user
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
}
"""The errors that a new login can fix."""
_BROKEN = (OSError, http.client.HTTPException)


class Etcd(Store):
    """An etcd cluster as a Store.

    Args:
      urls: http://HOST:PORT or https://HOST:PORT, of one member or several.
      tls: the context for https URLs. With None, certificates are verified against the system's CAs.
      user: name and password, if etcd requires authentication.
      dial_seconds: with several URLs, skip one that does not respond on a new connection within this time.
    Raises:
      ValueError: a URL has another form.
    """

    def __init__(
        self,
        urls: Sequence[str],
        tls: ssl.SSLContext | None = None,
        user: tuple[str, str] | None = None,
        dial_seconds: float = DIAL_SECONDS,
    ) -> None:
        self.name = ",".join(urls)
        self._urls = [_split(url) for url in urls]
        self._tls, self._user, self._dial_seconds = tls or client_context(), user, dial_seconds
        self._at = 0  # the URL for new connections
        self._token = ""
        self._own = threading.local()  # each thread keeps a connection
        self._timed_out_at = float("-inf")  # connections that were last used before this may have stalled too
        self._patience: dict[tuple[str, bool], float] = {}  # seconds, by path and whether the request is an upload
        self._pool = ThreadPoolExecutor(CONNECTIONS)

    def calls(self, method: Method, requests: Sequence[Message]) -> list[Any]:
        if method == Method.LEASE_KEEP_ALIVE:
            return self._renew(requests)
        if len(requests) == 1:
            return [self._call(method, requests[0])]
        return list(self._pool.map(lambda request: self._call(method, request), requests))

    def feed(self, revision: int) -> Feed:
        watch = Watch(ALL, ALL, start_revision=revision)
        request = pb.WatchRequest.FromString(watch.create(broadcast=False))  # etcd does not know this field
        connection = self._dial()
        try:
            line = connection.sock
            response = self._send(connection, _PATHS[Method.WATCH], text_of(request).encode(), SILENCE_SECONDS)
            if response.status != 200:
                refusal = _refusal(response.status, response.read())
                self._leave(connection)
                raise refusal
        except _BROKEN as error:
            raise self._lost(connection, error) from None
        return _Feed(watch, line, response)

    def _call(self, method: Method, request: Message) -> Any:
        """Send one request. Returns the response, or the Refused error instead of raising it."""
        try:
            answer = self._post(_PATHS[method], text_of(request).encode())
        except errors.Refused as refused:
            return refused
        value = _complete(_parsed(answer))
        return _page(value) if method == Method.RANGE else message_from(value, METHODS[method].response)

    def _renew(self, requests: Sequence[Any]) -> list[Any]:
        groups = [requests[at : at + RENEWALS_MAX] for at in range(0, len(requests), RENEWALS_MAX)]
        return [response for responses in self._pool.map(self._renew_group, groups) for response in responses]

    def _renew_group(self, requests: Sequence[pb.LeaseKeepAliveRequest]) -> list[pb.LeaseKeepAliveResponse]:
        """Renew leases in one keep-alive stream, with the requests concatenated in the HTTP body.

        Go's HTTP/1.1 server discards the unread part of a body when it writes the first response, and the stream then
        ends as if it were complete. So the requests without a response are sent again.
        """
        responses: dict[int, pb.LeaseKeepAliveResponse] = {}
        while missing := [request for request in requests if request.ID not in responses]:
            body = b"".join([text_of(request).encode() for request in missing])
            failure: KvorumError = errors.ConnectionLost(
                f"{self.name} has ended a stream of renewals without a response"
            )
            try:
                for line in self._post(_PATHS[Method.LEASE_KEEP_ALIVE], body).splitlines():
                    response = _result(line, pb.LeaseKeepAliveResponse)
                    responses[response.ID] = response
            except KvorumError as error:
                failure = error
            if not any(request.ID in responses for request in missing):
                raise failure
        return [responses[request.ID] for request in requests]

    def _post(self, path: str, body: bytes) -> bytes:
        """Send a request and return the body of the response. All errors are raised."""
        status, answer = self._exchange(path, body)
        if status != 200 and (text := _refusal(status, answer).text) in _LOG_IN:
            if self._user is None:
                raise errors.Refused(f"etcd requires a user: add --user=NAME:PASSWORD ({text})")
            name, password = self._user
            login = json.dumps({"name": name, "password": password}).encode()
            status, answer = self._exchange("/v3/auth/authenticate", login)
            if status == 200:
                self._token = json.loads(answer)["token"]
                status, answer = self._exchange(path, body)
        if status != 200:
            raise _refusal(status, answer)
        return answer

    def _exchange(self, path: str, body: bytes) -> tuple[int, bytes]:
        """The status and the body of the first response that is not "unavailable", or else of the last URL's."""
        for _ in self._urls[1:]:
            with suppress(errors.ConnectionLost):
                status, answer = self._exchange_once(path, body)
                if status != http.HTTPStatus.SERVICE_UNAVAILABLE:
                    return status, answer
                self._leave(self._own.connection)
                self._own.connection = None
        return self._exchange_once(path, body)

    def _exchange_once(self, path: str, body: bytes) -> tuple[int, bytes]:
        is_upload = len(body) >= UPLOAD_BYTES
        longest = UPLOAD_SECONDS_MAX if is_upload else SILENCE_SECONDS_MAX
        seconds = self._patience.get((path, is_upload), SILENCE_SECONDS)
        while True:
            kept = self._take_kept()
            connection = kept or self._dial()
            began = monotonic()
            try:
                response = self._send(connection, path, body, seconds)
                waited = monotonic() - began
                answer = response.read()
            except TimeoutError as error:
                self._timed_out_at = monotonic()
                lost = self._lost(connection, error)
                if seconds >= longest:
                    raise lost from None
                seconds = min(2 * seconds, longest)
            except _BROKEN as error:
                if kept is None:
                    raise self._lost(connection, error) from None
                kept.close()  # perhaps it was only idle for too long
            else:
                self._patience[path, is_upload] = min(max(2 * waited, SILENCE_SECONDS), longest)
                self._own.connection = connection
                self._own.used_at = monotonic()
                return response.status, answer

    def _take_kept(self) -> http.client.HTTPConnection | None:
        kept: http.client.HTTPConnection | None = getattr(self._own, "connection", None)
        self._own.connection = None
        if kept is not None and self._own.used_at < self._timed_out_at:
            kept.close()
            return None
        return kept

    def _connect(self) -> http.client.HTTPConnection:
        url = self._urls[self._at]
        host, port = str(url.hostname), url.port or DEFAULT_PORT
        seconds = self._dial_seconds if len(self._urls) > 1 else max(self._dial_seconds, SILENCE_SECONDS)
        if url.scheme == "https":
            return http.client.HTTPSConnection(host, port, timeout=seconds, context=self._tls)
        return http.client.HTTPConnection(host, port, timeout=seconds)

    def _dial(self) -> http.client.HTTPConnection:
        """Connect, and require a response, because the kernel accepts connections even for a hung member."""
        connection = self._connect()
        try:
            connection.request("GET", "/version")
            connection.getresponse().read()
            if connection.sock is None:
                connection.connect()
        except _BROKEN as error:
            raise self._lost(connection, error) from None
        return connection

    def _send(
        self, connection: http.client.HTTPConnection, path: str, body: bytes, seconds: float
    ) -> http.client.HTTPResponse:
        """`seconds` limits the sending, and each wait for a piece of the response."""
        connection.timeout = seconds  # for the next socket, if the server has closed the last one
        if connection.sock is not None:
            connection.sock.settimeout(seconds)
        headers = {"Content-Type": "application/json"} | ({"Authorization": self._token} if self._token else {})
        if len(self._urls) > 1:  # a member without a leader then fails at once
            headers["Grpc-Metadata-hasleader"] = "true"
        connection.request("POST", path, body, headers)
        return connection.getresponse()

    def _leave(self, connection: http.client.HTTPConnection) -> None:
        """Close the connection and switch to the next URL, unless another thread has already switched."""
        connection.close()
        url = self._urls[at := self._at]
        if (url.hostname, url.port or DEFAULT_PORT) == (connection.host, connection.port):
            self._at = (at + 1) % len(self._urls)

    def _lost(self, connection: http.client.HTTPConnection, error: Exception) -> KvorumError:
        self._leave(connection)
        return errors.ConnectionLost(f"{connection.host}:{connection.port}: {error or type(error).__name__}")


class _Feed:
    """A watch on etcd. `response` is its streamed HTTP response. The copier detects a silent one."""

    def __init__(self, watch: Watch, line: socket.socket, response: http.client.HTTPResponse) -> None:
        self._watch, self._socket, self._response = watch, line, response
        line.settimeout(None)
        self._has_received = False  # a piece of an unfinished line, since get() last reported one
        self._unread: queue.Queue[WatchResponse | KvorumError] = queue.Queue(UNREAD_MAX)
        self._thread = threading.Thread(target=self._read, name="watch", daemon=True)
        self._thread.start()

    def get(self, timeout: float) -> WatchResponse | None:
        try:
            found = self._unread.get(timeout=timeout)
        except queue.Empty:
            if not self._has_received:
                return None
            self._has_received = False
            return WatchResponse(pb.ResponseHeader(), ())
        if isinstance(found, KvorumError):
            raise found
        return found

    def close(self) -> None:
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # ends the thread's read
        while self._thread.is_alive():
            with suppress(queue.Empty):
                self._unread.get(timeout=0.01)
        self._response.close()
        self._socket.close()

    def _read(self) -> None:
        try:
            for line in self._lines():
                answer = _result(line, pb.WatchResponse)
                if answer.canceled:
                    raise errors.Compacted if answer.compact_revision else errors.Unavailable(answer.cancel_reason)
                if not answer.created and (taken := self._watch.take(answer, len(line))) is not None:
                    self._unread.put(taken[0])
            raise errors.ConnectionLost("the watch has ended")
        except KvorumError as error:
            self._unread.put(error)
        except (*_BROKEN, ValueError) as error:
            self._unread.put(errors.ConnectionLost(f"the watch has ended: {error or type(error).__name__}"))

    def _lines(self) -> Iterator[bytes]:
        line = bytearray()
        while piece := self._response.read1(READ_BYTES):
            *ends, rest = piece.split(b"\n")
            for end in ends:
                yield bytes(line + end)
                line.clear()
            line += rest
            self._has_received = bool(line)
        if line:
            yield bytes(line)


def _split(url: str) -> SplitResult:
    found = urlsplit(url if "://" in url else f"http://{url}")
    if found.scheme not in ("http", "https") or not found.hostname or found.path.strip("/") or found.query:
        raise ValueError(f"a URL of etcd has the form http://HOST:PORT or https://HOST:PORT, not {url!r}")
    found.port  # raises ValueError, too  # noqa: B018
    return found


def _page(value: dict[str, Any]) -> pb.RangeResponse:
    """Decode a RangeResponse with only the fields that a copier needs, eight times as fast as message_from()."""
    keys = value.pop("kvs", [])
    page = cast(pb.RangeResponse, message_from(value, pb.RangeResponse))
    for kv in keys:
        page.kvs.add(key=a2b_base64(kv["key"]), value=a2b_base64(kv.get("value", "")), lease=int(kv.get("lease", 0)))
    return page


def _result(line: bytes, kind: type[Message]) -> Any:
    """Decode one line of a streamed response. Raises the error if the line contains one."""
    value = _parsed(line)
    if "result" not in value:
        raise _refusal(500, line)
    return message_from(_complete(value["result"]), kind)


def _parsed(text: bytes) -> dict[str, Any]:
    with suppress(ValueError):
        if isinstance(value := json.loads(text), dict):
            return value
    raise errors.ConnectionLost(f"the response is cut off, or not etcd's: {text[:100]!r}")


def _complete(response: dict[str, Any]) -> dict[str, Any]:
    """etcd gives every response a header.

    Without this check, {} would be mistaken for an empty range or an expired lease.
    """
    if "header" not in response:
        raise errors.ConnectionLost("the response has no header, so it is not etcd's")
    return response


def _refusal(status: int, body: bytes) -> KvorumError:
    """The error in a response. Its form depends on etcd's version, and in a stream it is nested one level deeper."""
    try:
        value = json.loads(body)
        found = value["error"] if isinstance(value.get("error"), dict) else value
        return errors.from_wire(found.get("grpc_code", found.get("code")), found["message"])
    except (ValueError, KeyError, AttributeError):  # it doesn't come from etcd's API
        kind = errors.Unavailable if status >= 500 else errors.Refused
        hint = "; is --enable-grpc-gateway=false?" if status == 404 else ""
        return kind(f"HTTP status {status}: {body[:200].decode('utf-8', 'replace').strip()}{hint}")
