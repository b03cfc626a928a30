"""etcd's JSON API, for a URL that serves no gRPC: one of --listen-client-http-urls, or an HTTP/1.1 proxy.

    calls    POST /v3/kv/range ...  over up to CONNECTIONS persistent connections
    feed     POST /v3/watch         a streamed response with one JSON object per line, read by a thread

A *feed* is a watch of all keys, which the migration's copier reads. After a failure, kvorum.ctl.migration.etcd replaces
the whole JsonApi, so nothing here reconnects or fails over.
"""

from __future__ import annotations

import http.client
import json
import queue
import socket
import threading
from binascii import a2b_base64
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from time import monotonic
from typing import Any, cast

from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.json_codec import message_from, text_of
from kvorum.core.watch import Watch, without_fragments
from kvorum.ctl.migration.stores import ALL, SILENT_SECONDS, Feed
from kvorum.ctl.migration.urls import BROKEN, Url
from kvorum.errors import KvorumError
from kvorum.results import WatchResponse
from kvorum.wire import METHODS, Method

CONNECTIONS = 8
READ_BYTES = 64 << 10
RENEWALS_MAX = 16
"""The most lease renewals in one HTTP request. This many fit into the 512 bytes of the body that etcd reads before it
responds to the first renewal; the rest of the body can be discarded then."""
UNREAD_MAX = 16
"""The maximum of buffered feed responses. A full buffer applies backpressure to etcd."""

_PATHS = {
    Method.RANGE: "/v3/kv/range",
    Method.TXN: "/v3/kv/txn",
    Method.WATCH: "/v3/watch",
    Method.LEASE_GRANT: "/v3/lease/grant",
    Method.LEASE_KEEP_ALIVE: "/v3/lease/keepalive",
    Method.LEASE_TIME_TO_LIVE: "/v3/lease/timetolive",
    Method.LEASE_LEASES: "/v3/lease/leases",
}
_FIXED_BY_LOGIN = (
    errors.UserEmpty,
    errors.PermissionDenied,  # with --client-cert-auth, etcd treats its own gateway as the user
    errors.InvalidAuthToken,
    errors.AuthOldRevision,
)


def confirm_json(url: Url, seconds: float) -> None:
    """Raise KvorumError unless etcd's JSON API responds at the URL. The request needs no login and no leader."""
    with closing(JsonApi(url, None, requires_leader=False)) as api:
        (response,) = api.calls(Method.RANGE, [pb.RangeRequest()], seconds)
    if isinstance(response, errors.Refused) and not isinstance(response, (errors.EmptyKey, *_FIXED_BY_LOGIN)):
        raise errors.Refused(
            f"{url.address} serves no gRPC, and refuses JSON ({response.text}). Use one of etcd's --listen-client-urls"
        )


class JsonApi:
    """The kvorum.ctl.migration.etcd.Api over JSON. With `requires_leader`, a member without a leader fails at once."""

    def __init__(self, url: Url, user: tuple[str, str] | None, *, requires_leader: bool) -> None:
        self._url = url
        self._user = user
        self._headers = {"Content-Type": "application/json"}
        if requires_leader:
            self._headers["Grpc-Metadata-hasleader"] = "true"
        self._idle: list[http.client.HTTPConnection] = []
        self._limits_responses = False

    def calls(self, method: Method, requests: Sequence[Message], seconds: float) -> list[Any]:
        """Send the requests, and return a response or a refusal for each.
        `seconds` limits each silence of the server."""
        # Each request is one HTTP request, except for lease renewals, which are sent in groups.
        if method != Method.LEASE_KEEP_ALIVE and len(requests) == 1:
            return [self._call(method, seconds, requests[0])]
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            if method != Method.LEASE_KEEP_ALIVE:
                return list(pool.map(partial(self._call, method, seconds), requests))
            groups = [requests[at : at + RENEWALS_MAX] for at in range(0, len(requests), RENEWALS_MAX)]
            return [response for group in pool.map(partial(self._renew, seconds), groups) for response in group]

    def feed(self, revision: int, seconds: float) -> Feed:
        watch = Watch(ALL, ALL, start_revision=revision)
        create = watch.create(broadcast=False)
        # Fragments are slow in etcd, so they are requested only once it has refused a large response (_feed_failed()).
        request = pb.WatchRequest.FromString(create if self._limits_responses else without_fragments(create))
        connection = self._url.http_connection(seconds)
        try:
            connection.request("POST", _PATHS[Method.WATCH], text_of(request).encode(), self._headers)
            # Take the socket now, because getresponse() can detach it from the connection.
            sock = connection.sock
            response = connection.getresponse()
            if response.status == 200:
                return _Feed(watch, sock, response, self._feed_failed)
            failure = _refusal(response.status, response.read())
        except BROKEN as error:
            failure = self._url.failure(error)
        connection.close()
        raise failure

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def _feed_failed(self, error: KvorumError) -> KvorumError:
        """Handle the failure of a feed, and return the error to report.

        An early etcd 3.4 limits JSON responses to 4 MiB, so after that error the next feed asks for fragments.
        """
        if self._limits_responses or not isinstance(error, errors.RequestTooLarge):
            return error
        self._limits_responses = True
        return errors.Unavailable(error.text)

    def _call(self, method: Method, seconds: float, request: Message) -> Any:
        """Send one request. Returns the response, or the Refused error instead of raising it."""
        try:
            body = self._post(_PATHS[method], text_of(request).encode(), seconds)
        except errors.Refused as refused:
            return refused
        value = _complete(_parsed(body))
        return _page(value) if method == Method.RANGE else message_from(value, METHODS[method].response)

    def _renew(self, seconds: float, requests: Sequence[Any]) -> list[pb.LeaseKeepAliveResponse]:
        """Renew leases in one keep-alive stream, with the requests concatenated in the HTTP body.

        Go's HTTP/1.1 server discards the unread part of a body when it writes the first response, and the stream then
        ends as if it were complete. So the requests without a response are sent again.
        """
        responses: dict[int, pb.LeaseKeepAliveResponse] = {}
        while missing := [request for request in requests if request.ID not in responses]:
            body = b"".join([text_of(request).encode() for request in missing])
            failure: KvorumError = errors.ConnectionLost(
                f"{self._url.address} has ended a stream of renewals without a response"
            )
            try:
                for line in self._post(_PATHS[Method.LEASE_KEEP_ALIVE], body, seconds).splitlines():
                    response = _result(line, pb.LeaseKeepAliveResponse)
                    responses[response.ID] = response
            except KvorumError as error:
                failure = error
            if not any(request.ID in responses for request in missing):
                raise failure
        return [responses[request.ID] for request in requests]

    def _post(self, path: str, body: bytes, seconds: float) -> bytes:
        """Send a request, logging in if etcd asks for that, and return the body of the response. If etcd's users keep
        changing until the timeout, that counts as an outage."""
        deadline = monotonic() + seconds
        while True:
            try:
                return self._post_as_user(path, body, seconds)
            except errors.AuthOldRevision as error:
                if monotonic() >= deadline:
                    raise errors.Unavailable(error.text) from None

    def _post_as_user(self, path: str, body: bytes, seconds: float) -> bytes:
        """Send a request with the current auth token. If etcd refuses it for a reason that a login can fix, and there
        is a user, log in and send it once more."""
        try:
            return self._exchange(path, body, seconds)
        except _FIXED_BY_LOGIN:
            if self._user is None:
                raise
        name, password = self._user
        login = json.dumps({"name": name, "password": password}).encode()
        token = _complete(_parsed(self._exchange("/v3/auth/authenticate", login, seconds)))["token"]
        self._headers = self._headers | {"Authorization": token}  # other threads may be reading the old ones
        return self._exchange(path, body, seconds)

    def _exchange(self, path: str, body: bytes, seconds: float) -> bytes:
        """Send a request and return the body of the response. All errors are raised."""
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self._url.http_connection(seconds)
        try:
            connection.timeout = seconds  # for the next socket, if the server has closed the last one
            if connection.sock is not None:
                connection.sock.settimeout(seconds)
            connection.request("POST", path, body, self._headers)
            response = connection.getresponse()
            content = response.read()
        except BROKEN as error:
            connection.close()
            raise self._url.failure(error) from None
        self._idle.append(connection)
        if response.status != 200:
            raise _refusal(response.status, content)
        return content


class _Feed:
    """A watch on etcd. A thread reads its streamed HTTP `response` into a queue. The read has no timeout: the copier
    replaces a feed that stays silent for too long."""

    silent_seconds = SILENT_SECONDS

    def __init__(
        self,
        watch: Watch,
        sock: socket.socket,
        response: http.client.HTTPResponse,
        on_error: Callable[[KvorumError], KvorumError],
    ) -> None:
        self._on_error = on_error
        self._watch = watch
        self._socket = sock
        self._response = response
        sock.settimeout(None)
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
            # A large response is still arriving. An empty one tells the copier that the feed is not silent.
            self._has_received = False
            return WatchResponse(pb.ResponseHeader(), ())
        if isinstance(found, KvorumError):
            raise self._on_error(found)
        return found

    def close(self) -> None:
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # ends the thread's read
        # Drain the queue, because the thread may be blocked on it.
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
                # Skip the confirmation of the watch. take() joins fragments, and returns None until the last one.
                if not answer.created and (taken := self._watch.take(answer, len(line))) is not None:
                    self._unread.put(taken[0])
            raise errors.ConnectionLost("the watch has ended")
        except KvorumError as error:
            self._unread.put(error)
        except (*BROKEN, ValueError) as error:
            self._unread.put(errors.ConnectionLost(f"the watch has ended: {str(error) or type(error).__name__}"))

    def _lines(self) -> Iterator[bytes]:
        """Yield the lines of the streamed response, without their line breaks.

        After each read, set `_has_received` to whether an unfinished line remains. That lets get() tell a large
        response that is still arriving from a silent feed.
        """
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
    """Return `response`, or raise ConnectionLost if it lacks the header that etcd gives every response.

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
    except ValueError, KeyError, AttributeError:  # it doesn't come from etcd's API
        kind = errors.Unavailable if status >= 500 else errors.Refused
        return kind(f"HTTP status {status}: {body[:200].decode('utf-8', 'replace').strip()}")
