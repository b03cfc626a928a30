"""Carries the watches of a connection on one gRPC stream for each auth token, as etcd's clientv3 does.

The *channel*, the client's state machine for watches (kvorum.core.watch_channel), opens a stream for each watch. A
proxy allows only about 100 at a time, and a further one would wait for ever. So here they share a gRPC stream, and the
responses are told apart by the IDs that the server assigns. Only the order relates a `created` response to its request,
and etcd's gRPC proxy does not keep it. So one watch is created at a time.

The channel also opens one stream without a watch. On it, it sends *probes*: progress requests that test whether the
server responds, and that ask for the progress of all watches at once.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc import progress, statuses
from kvorum._connections.grpc.calls import Metadata, Stream
from kvorum._connections.grpc.http2 import Http2
from kvorum.core.watch import without_fragments
from kvorum.errors import Code, KvorumError
from kvorum.wire import METHODS, Method

_ALL = -1  # the watch ID of a response for the whole stream
_PROGRESS = pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString()


@dataclass(eq=False)
class _Watch:
    create: bytes
    inbox: asyncio.Queue[bytes]
    deliver: Callable[[bytes], None]
    id: int = _ALL
    wants_progress: bool = False
    stale_responses: int = 0
    """How many progress requests were still without a response when this watch was created. Their responses do not
    cover this watch, which could skip events if it resumed from their revision."""
    safe_revision: int = 0
    """The lowest revision at which a progress response may be delivered despite `stale_responses`. Such a response was
    either made after the watch's creation, or covers no event that the watch has yet to get."""


class Watches:
    def __init__(self, connection: Http2, tasks: asyncio.TaskGroup) -> None:
        self._connection = connection
        self._tasks = tasks
        self._streams: dict[Metadata, _SharedStream] = {}
        self._has_progress: bool | None = None  # whether etcd's progress responses are reliable; None until known
        self._inquiry: asyncio.Task[None] | None = None

    async def serve(
        self, metadata: Metadata, inbox: asyncio.Queue[bytes], deliver: Callable[[bytes], None], *, is_kvorum: bool
    ) -> None:
        """Serve one stream of the channel, until it is cancelled or raises KvorumError.

        The stream's requests arrive in `inbox`, and its responses go to `deliver`. A request that creates a watch adds
        that watch to the shared gRPC stream of its token. All later requests ask for that watch's progress.

        A probe is not sent to the server, because etcd ignores a progress request on a stream without a watch. It gets
        its response here, and HTTP/2's pings detect a silent server instead. There are two such responses:

        - An empty one, if the server `is_kvorum`, or is an etcd whose progress responses can be trusted
          (kvorum._connections.grpc.progress). It reports on no watch, so the channel requests the progress of each.
        - Otherwise one with `all_streams`, which reports revision 0 for every watch. That advances no watch, and keeps
          the channel from requesting more.
        """
        while pb.WatchRequest.FromString(request := await inbox.get()).HasField("progress_request"):
            probed = pb.WatchResponse(watch_id=_ALL)
            if not (is_kvorum or self._has_progress):
                probed.all_streams.SetInParent()
            deliver(probed.SerializeToString())
            if not is_kvorum and self._has_progress is None and self._inquiry is None:
                self._inquiry = self._tasks.create_task(self._inquire())
        key = tuple(metadata)
        stream = self._streams.get(key)
        if stream is None or stream.error is not None:
            stream = self._streams[key] = _SharedStream(
                self._connection, metadata, self._tasks, lambda: is_kvorum or bool(self._has_progress)
            )
        # etcd is slow at making fragments, so they are requested only if the user limits the size of responses.
        if not (is_kvorum or self._connection.limits_responses):
            request = without_fragments(request)
        watch = _Watch(request, inbox, deliver)
        stream.add(watch)
        try:
            while True:
                await inbox.get()  # a progress request, or b"" when the shared stream has ended
                if stream.error is not None:
                    raise stream.error_of(watch)
                stream.request_progress(watch)  # the channel has no other request for an existing watch
        finally:
            stream.remove(watch)
            if not stream.watches:
                stream.task.cancel()
                if self._streams.get(key) is stream:
                    del self._streams[key]

    async def _inquire(self) -> None:
        """Ask the server whether its progress responses can be trusted, and store the result in `_has_progress`."""
        try:
            self._has_progress = await progress.is_reliable(self._connection)
        except errors.Refused:
            self._has_progress = False
        except KvorumError:
            self._inquiry = None  # an outage: the next probe asks again


class _SharedStream:
    """One gRPC Watch stream, which carries all watches of one auth token."""

    def __init__(
        self, connection: Http2, metadata: Metadata, tasks: asyncio.TaskGroup, orders_progress: Callable[[], bool]
    ) -> None:
        self._orders_progress = orders_progress
        self.watches: set[_Watch] = set()
        self.error: KvorumError | None = None
        self._uncreated: deque[_Watch] = deque()  # the request of the first one is in flight
        self._by_id: dict[int, _Watch] = {}
        self._outbox: asyncio.Queue[bytes] = asyncio.Queue()
        self._is_progress_queued = False
        self._unanswered = 0  # progress requests without a response; a server drops one if a watch is behind
        self.task = tasks.create_task(self._run(connection, [*metadata, (b"hasleader", b"true")]))

    def add(self, watch: _Watch) -> None:
        self.watches.add(watch)
        self._uncreated.append(watch)
        if len(self._uncreated) == 1:
            self._outbox.put_nowait(watch.create)

    def remove(self, watch: _Watch) -> None:
        self.watches.remove(watch)
        if self._by_id.get(watch.id) is watch:
            del self._by_id[watch.id]
            self._cancel(watch.id)

    def error_of(self, watch: _Watch) -> KvorumError:
        """The error with which a watch ends after the stream has failed.

        If a create request was too large, only the watch that sent it gets RequestTooLarge. The other watches get
        Stopped, after which the channel creates them again.
        """
        assert self.error is not None
        is_creating = bool(self._uncreated) and self._uncreated[0] is watch
        if isinstance(self.error, errors.RequestTooLarge) and not is_creating:
            return errors.Stopped()
        return self.error

    def request_progress(self, watch: _Watch) -> None:
        watch.wants_progress = True
        if not self._is_progress_queued:
            self._is_progress_queued = True
            self._outbox.put_nowait(_PROGRESS)

    async def _run(self, connection: Http2, metadata: Metadata) -> None:
        """Send the requests and dispatch the responses. When the stream ends, set `error` and wake all watches."""
        call: Stream | None = None
        try:
            async with connection.call(METHODS[Method.WATCH].path, metadata) as call:
                await call.send(await self._outbox.get(), last=False)
                sending = asyncio.create_task(self._send_all(call))
                try:
                    while (response := await call.receive()) is not None:
                        self._dispatch(response)
                finally:
                    sending.cancel()
            self.error = errors.Stopped()
        except KvorumError as error:
            is_too_large = (call is not None and call.has_oversized_response) or statuses.is_unsendable(error)
            self.error = errors.Refused(error.text, Code.OUT_OF_RANGE) if is_too_large else error  # resuming is futile
        for watch in (*self._uncreated, *self.watches):  # a refused create first: other errors end the connection
            watch.inbox.put_nowait(b"")

    async def _send_all(self, call: Stream) -> None:
        while True:
            request = await self._outbox.get()
            if request is _PROGRESS:
                self._is_progress_queued = False
                self._unanswered += 1
            try:
                await call.send(request, last=False)
            except errors.Refused as error:  # too large
                call.end(error)

    def _dispatch(self, encoded: bytes) -> None:
        """Pass a response to the watch that it names. One for the whole stream cancels all watches, or is progress."""
        response = pb.WatchResponse.FromString(encoded)
        if response.created:
            if self._uncreated:
                self._created(response, encoded)
        elif response.watch_id != _ALL:
            if (watch := self._by_id.get(response.watch_id)) is not None:
                watch.deliver(encoded)
                if response.canceled:
                    del self._by_id[watch.id]
                    self._cancel(watch.id)  # etcd keeps a compacted watch, and reports no progress while it has one
        elif response.canceled:
            for watch in self.watches:
                watch.deliver(encoded)
        else:
            self._progressed(response)

    def _created(self, response: pb.WatchResponse, encoded: bytes) -> None:
        """Assign a `created` response to the oldest uncreated watch, and request the creation of the next."""
        watch = self._uncreated.popleft()
        if watch in self.watches:
            watch.deliver(encoded)
            if not response.canceled:
                watch.id = response.watch_id
                watch.stale_responses = self._unanswered
                start = pb.WatchRequest.FromString(watch.create).create_request.start_revision
                head = response.header.revision
                # A watch that starts in the past still has to get the events up to `head`.
                watch.safe_revision = head + 1 if 0 < start <= head else head
                self._by_id[watch.id] = watch
        elif not response.canceled:  # the channel has closed the watch while the server was creating it
            self._cancel(response.watch_id)
        while self._uncreated and self._uncreated[0] not in self.watches:  # skip those that were cancelled meanwhile
            self._uncreated.popleft()
        if self._uncreated:
            self._outbox.put_nowait(self._uncreated[0].create)

    def _progressed(self, response: pb.WatchResponse) -> None:
        """Deliver a progress response to the watches that have asked for one.

        If the response may be older than a watch's creation, that watch is skipped, and progress is requested again.
        """
        if not self._orders_progress():
            response.all_streams.SetInParent()  # the program has asked for it, but no watch may resume from it
        encoded = response.SerializeToString()
        self._unanswered = max(self._unanswered - 1, 0)
        for watch in self._by_id.values():
            if watch.stale_responses and response.header.revision < watch.safe_revision:
                watch.stale_responses -= 1
                if watch.wants_progress:
                    self.request_progress(watch)
            elif watch.wants_progress:
                watch.wants_progress = False
                watch.deliver(encoded)

    def _cancel(self, id: int) -> None:
        self._outbox.put_nowait(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=id)).SerializeToString())
