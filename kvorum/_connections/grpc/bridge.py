"""Plays a node's part of the native protocol (docs/internals/protocol.md), by making a gRPC call for each request.

The *channel* is the client's state machine for calls or for watches (kvorum.core). It speaks only the native protocol,
in which requests and replies are *records*, a message is a *batch* of them, and a connection begins with the call
Hello. GOAWAY is the HTTP/2 frame by which a server stops taking new calls on a connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, NamedTuple

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc import streams
from kvorum._connections.grpc.calls import Metadata, Outcome, Unary
from kvorum._connections.grpc.http2 import Http2
from kvorum._connections.grpc.renewals import Renewals
from kvorum._connections.grpc.snapshots import Snapshots
from kvorum._connections.grpc.statuses import NOT_GRPC, Unprocessed
from kvorum._connections.grpc.watches import Watches
from kvorum.core.client_urls import ClientUrl
from kvorum.core.connection import GOING_AWAY, SNAPSHOT_ID, UNPROCESSED
from kvorum.core.endpoints import LEARNER
from kvorum.core.hello import NOT_KVORUM
from kvorum.errors import Code, KvorumError
from kvorum.wire import METHODS, Kind, Method, Record

_NO_CALLS = "has sent GOAWAY before the first request: it is stopping, or allows fewer than 5 requests per connection"
_NO_CLUSTER = "does not tell its cluster before a login: to use it, name it with --endpoints"
_NO_HASHES = "a password hash needs kvorum, but the server is etcd or a gRPC proxy"
_NOT_UNARY = frozenset({Method.HELLO, Method.SNAPSHOT, Method.LEASE_KEEP_ALIVE})
"""The calls of the channel that are not a single unary gRPC call."""


class _NotKvorum(KvorumError):
    """Raised if the client needs kvorum's own methods and the server lacks them. The channel gets NOT_KVORUM."""


class _Running(NamedTuple):
    task: asyncio.Task[None]
    inbox: asyncio.Queue[bytes]
    is_call: bool


class Bridge:
    """Serves a channel's records with gRPC calls on one HTTP/2 connection.

    A unary gRPC call ends in a callback. Each other call or stream is a task of `tasks`. `respond` passes a batch to
    the channel.
    """

    def __init__(
        self, url: ClientUrl, connection: Http2, tasks: asyncio.TaskGroup, respond: Callable[[bytes], None]
    ) -> None:
        self._url = url
        self._connection = connection
        self._tasks = tasks
        self._respond = respond
        self._unary: dict[int, Unary] = {}
        self._running: dict[int, _Running] = {}
        self._snapshots = Snapshots(connection, tasks, self._announce_remainder)
        self._watches = Watches(connection, tasks)
        self._renewals = Renewals(connection, tasks)
        self._token = b""
        self._is_kvorum = True  # until Hello turns out to be unknown
        self._is_for_watches = False
        self._setup_id = 0  # the last stream of the first Hello and a login after it; 0 until Hello has succeeded
        self._is_draining = False  # the channel has been told of GOAWAY

    @property
    def is_finished(self) -> bool:
        """Whether the connection has ended, and the channel has not been told of a GOAWAY before.

        serve() then raises, and handle() must not be called any more.
        """
        return self._connection.has_ended and not self._is_draining

    async def serve(self) -> None:
        """Read the connection and ping the server until the connection ends.

        Then this raises OSError or EOFError, once each call with a known outcome has its reply. After GOAWAY it returns
        instead: the server may close the connection as soon as it has sent everything, but the channel still fetches
        the rest of its streams.
        """
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._connection.serve(self.server_is_stopping))
                tasks.create_task(self._connection.keep_alive())
        except* OSError, EOFError:
            self._connection.end()
            if self.is_finished:
                if calls := [running.task for running in self._running.values() if running.is_call]:
                    await asyncio.wait(calls)
                raise

    def handle(self, record: Record) -> None:
        """Process a record of the channel: store its auth token, start a call or a stream, or pass it on.

        A record for a running task goes to that task's inbox. STREAM_CLOSE cancels a unary call or a task.
        """
        if record.kind == Kind.TOKEN:
            self._token = record.payload
        elif record.kind in (Kind.CALL, Kind.STREAM_OPEN):
            # In a request, the status field is the token slot, and 0 means no token.
            metadata = [(b"token", self._token)] if record.status else []
            if record.kind == Kind.CALL and record.method not in _NOT_UNARY:
                self._start_unary(record, metadata)
            else:
                self._start_task(record, metadata)
        elif record.kind == Kind.STREAM_CLOSE and record.id in self._unary:
            self._connection.release(self._unary.pop(record.id))
        elif record.id not in self._running:
            pass  # it has just ended
        elif record.kind == Kind.STREAM_CLOSE:
            self._running.pop(record.id).task.cancel()
        else:
            self._running[record.id].inbox.put_nowait(record.payload)

    def server_is_stopping(self) -> None:
        """Handle a GOAWAY: tell the channel to make no new calls here, or end the connection if it is for watches.

        If GOAWAY has an error code, or the server has accepted no call but Hello and the login, the channel is told of
        a failure, so that it backs off before it dials again.
        """
        connection = self._connection
        if not self._setup_id:
            return  # Hello reports it
        if self._is_for_watches:  # they resume on the next connection
            raise ConnectionError(connection.complaint or "is stopping")
        self._is_draining = True
        if connection.complaint or connection.accepted_id <= self._setup_id:
            self._respond(wire.encode(0, Kind.REPLY, 0, 0, (connection.complaint or _NO_CALLS).encode()))
        else:
            self._announce_remainder()

    def _announce_remainder(self) -> None:
        """After GOAWAY, send the channel a GOING_AWAY record with the IDs of the snapshots that are still open here."""
        if self._is_draining:
            snapshots = b"".join(map(SNAPSHOT_ID.pack, self._snapshots.open))
            self._respond(wire.encode(0, Kind.REPLY, GOING_AWAY, 0, snapshots))

    def _start_unary(self, record: Record, metadata: Metadata) -> None:
        method = Method(record.method)
        # A login right after Hello belongs to the connection's setup (see server_is_stopping).
        if method is Method.AUTHENTICATE and self._connection.accepted_id == self._setup_id:
            self._setup_id += 2  # a client's streams have odd IDs
        done = partial(self._finish, record)
        if method is Method.USER_ADD and not self._is_kvorum and _has_hash(record.payload):
            done(errors.Refused(_NO_HASHES, Code.UNIMPLEMENTED))  # etcd 3.5 would make the hash itself the password
            return
        try:
            self._unary[record.id] = self._connection.start_unary(METHODS[method].path, record.payload, metadata, done)
        except errors.RequestTooLarge as error:
            done(error)

    def _start_task(self, record: Record, metadata: Metadata) -> None:
        inbox: asyncio.Queue[bytes] = asyncio.Queue()
        task = self._tasks.create_task(self._run(record, metadata, inbox))
        self._running[record.id] = _Running(task, inbox, record.kind == Kind.CALL)

    async def _run(self, record: Record, metadata: Metadata, inbox: asyncio.Queue[bytes]) -> None:
        """Serve a stream, or a call that is not unary, to its end."""
        outcome: Outcome = b""
        try:
            if record.kind == Kind.CALL:
                outcome = await self._call(Method(record.method), record.payload, metadata)
            else:
                await self._stream(record, metadata, inbox)
        except KvorumError as error:
            outcome = error
        finally:
            self._running.pop(record.id, None)
        self._finish(record, outcome)

    def _finish(self, record: Record, outcome: Outcome) -> None:
        """Send the channel the reply to a call, or the STREAM_CLOSE of a stream, with any error."""
        self._unary.pop(record.id, None)
        kind = Kind.REPLY if record.kind == Kind.CALL else Kind.STREAM_CLOSE
        if isinstance(outcome, bytes):
            self._respond(wire.encode(record.method, kind, 0, record.id, outcome))
            return
        if isinstance(outcome, errors.ConnectionLost) and self.is_finished:
            return  # the socket's end tells the channel, with the reason
        if self._url.options.is_library and isinstance(outcome, errors.RequestTooLarge):
            outcome = errors.RequestTooLarge()  # as over the native protocol; a command prints what etcdctl prints
        self._respond(wire.encode(record.method, kind, _status_of(outcome), record.id, outcome.text.encode()))

    async def _call(self, method: Method, request: bytes, metadata: Metadata) -> bytes:
        """Serve a call that is not unary, and return its encoded response."""
        if method is Method.HELLO:
            return (await self._hello(pb.HelloRequest.FromString(request), metadata)).SerializeToString()
        if method is Method.SNAPSHOT:
            return await self._snapshots.respond(pb.SnapshotRequest.FromString(request), metadata)
        return await self._renewals.renew(request, metadata)

    def _stream(self, record: Record, metadata: Metadata, inbox: asyncio.Queue[bytes]) -> Coroutine[Any, Any, None]:
        def deliver(message: bytes) -> None:
            self._respond(wire.encode(record.method, Kind.STREAM_MESSAGE, 0, record.id, message))

        if record.method == Method.WATCH:
            return self._watches.serve(metadata, inbox, deliver, is_kvorum=self._is_kvorum)
        return streams.range_stream(self._connection, record.payload, metadata, inbox, deliver)

    async def _hello(self, request: pb.HelloRequest, metadata: Metadata) -> pb.HelloResponse:
        """Build the response to Hello from kvorum's own Hello or, for etcd, from the header of another response.

        The response names no native address, so that the members are reached by their client URLs.
        """
        self._is_for_watches = request.watches
        if self._url.options.is_discovered:
            metadata = ()  # the server has yet to show its cluster, so it gets no token
        try:
            hello = await self._kvorums_hello(metadata) or pb.HelloResponse(header=await self._etcds_header(metadata))
            if self._url.options.is_discovered and not hello.header.cluster_id:
                hello.header.CopyFrom(await self._header_without_login())
        except Unprocessed:
            self._require_first_call()
            raise
        self._require_first_call()
        self._setup_id = self._setup_id or self._connection.accepted_id
        hello.protocol = wire.PROTOCOL
        hello.sessions = False
        hello.cancellation = True
        hello.watches = request.watches
        del hello.members[:]
        hello.members.add(member_id=hello.header.member_id, name=hello.name)
        return hello

    def _require_first_call(self) -> None:
        """Fail the first Hello if the connection has ended or got GOAWAY before the channel could make a call."""
        if self._setup_id or self._connection.takes_calls:
            return
        if self._connection.has_gone_away:
            raise errors.Unavailable(self._connection.complaint or _NO_CALLS)
        raise errors.ConnectionLost

    async def _kvorums_hello(self, metadata: Metadata) -> pb.HelloResponse | None:
        """The server's response to kvorum's Hello, or None if it lacks that method, as etcd does.

        Raises _NotKvorum instead of returning None if the client needs kvorum's own methods.
        """
        if self._is_kvorum:
            request = pb.HelloRequest(protocol=wire.PROTOCOL).SerializeToString()
            try:
                response = await self._connection.unary(METHODS[Method.HELLO].path, request, metadata, limited=False)
            except KvorumError as error:
                if not _is_unknown_method(error):
                    raise
                self._is_kvorum = False
            else:
                return pb.HelloResponse.FromString(response)
        if self._url.options.needs_kvorum:
            found = f"{self._url} is etcd or a gRPC proxy"
            if self._url.options.is_default:
                raise _NotKvorum(f"{found}: to use it, name it with --endpoints")
            raise _NotKvorum(f"this command needs kvorum, but {found}")
        return None

    async def _etcds_header(self, metadata: Metadata) -> pb.ResponseHeader:
        """A response header with etcd's cluster and member IDs, which are 0 if etcd tells them only after a login.

        It comes from MemberList or else from Status, because etcd's learners serve only Status.
        """
        for method in (Method.MEMBER_LIST, Method.STATUS):
            try:
                response = await self._connection.unary(METHODS[method].path, b"", metadata, limited=False)
            except KvorumError as error:
                if error.code is Code.UNAVAILABLE and not error.text.endswith(LEARNER):
                    raise  # without the IDs, a member of another cluster would be accepted
                continue  # if the cause matters, the command's own request reports it
            kind = pb.StatusResponse if method is Method.STATUS else pb.MemberListResponse
            return kind.FromString(response).header
        return pb.ResponseHeader()

    async def _header_without_login(self) -> pb.ResponseHeader:
        """The header with which etcd refuses a watch.

        Raises Unavailable if it names no cluster, because a login would then send the password to an unknown one.
        """
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"\0"))
        async with self._connection.call(METHODS[Method.WATCH].path, (), limited=False) as call:
            await call.send(request.SerializeToString(), last=False)
            header = pb.WatchResponse.FromString(await call.receive() or b"").header
        if not header.cluster_id:
            raise errors.Unavailable(_NO_CLUSTER)
        return header


def _has_hash(user_add: bytes) -> bool:
    return pb.AuthUserAddRequest.FromString(user_add).is_hashed


def _status_of(error: KvorumError) -> int:
    if isinstance(error, Unprocessed):
        return UNPROCESSED
    if isinstance(error, _NotKvorum):
        return NOT_KVORUM
    if error.text.endswith(LEARNER):  # etcd 3.4 reports this refusal as an outage
        return Code.FAILED_PRECONDITION
    return error.code


def _is_unknown_method(error: KvorumError) -> bool:
    """Whether the error means that kvorum's own methods are not available at this URL.

    A proxy that passes on only etcd's services may deny the others, or serve a web site for them.
    """
    if error.code is Code.UNIMPLEMENTED:
        return True
    is_from_server = error.text.startswith(("etcdserver:", "kvorum:")) and not error.text.startswith(NOT_GRPC)
    return not is_from_server and error.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.UNKNOWN)
