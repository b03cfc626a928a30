"""The asyncio client. It drives the same channel as the synchronous client, but from the event loop.

All calls that tasks make in one iteration of the loop are sent as one batch. The loop itself polls ZeroMQ's file
descriptors, so only the lookup of an address, leases and connections over gRPC need threads.
A client belongs to the loop in which it was first used.
"""

from __future__ import annotations

import asyncio
import functools
import io
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import aclosing, asynccontextmanager
from typing import IO, TYPE_CHECKING, Any, Self, TypeVar, Unpack

from kvorum import errors, results
from kvorum._client.base import BaseClient
from kvorum._client.iterators import guarded_async
from kvorum._connections.call_transport import CallTransport
from kvorum._connections.etcd3 import with_hint
from kvorum.aio.browse import BrowseMethods
from kvorum.aio.connection_state import TaskSubscription
from kvorum.aio.event_loop import ChannelDriver
from kvorum.aio.lease import Lease, LeaseKeeper
from kvorum.aio.methods import RequestMethods
from kvorum.aio.namespace import View
from kvorum.aio.watch import Events, Responses, Watcher
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.call import Call, positive
from kvorum.core.client_urls import ClientUrl
from kvorum.core.connection import Connection
from kvorum.core.ending import ClientClosed
from kvorum.core.hello import Identity, identity_of
from kvorum.core.login import NEVER
from kvorum.core.prefix_watch import set_prefix
from kvorum.core.range_stream import Stream
from kvorum.core.read_ahead import ReadAhead
from kvorum.core.snapshot import PREPARE_SECONDS, SnapshotReader
from kvorum.core.watch import Watch, WatchOptions
from kvorum.sync.client import Client as SyncClient
from kvorum.txn import Key, Transactions, Txn

if TYPE_CHECKING:
    from kvorum.recipes.aio import Lock, Update
    from kvorum.undo import Difference, UndoOptions
    from kvorum.undo.aio import Plan

T = TypeVar("T")


class Client(BaseClient, RequestMethods, BrowseMethods):
    """The asyncio client of a kvorum cluster, for one event loop. Close it, or use it in an `async with`.

    It has the methods of kvorum.Client as coroutines, with the same arguments, results and errors. If a task is
    cancelled while it waits for a write, the write may or may not have been applied.

    The constructor's arguments are those of kvorum.Client.
    """

    def _set_up(self) -> None:
        self._driver: ChannelDriver[Connection] = ChannelDriver(
            self._channel, self._run_callbacks, self._restart, self._keys, CallTransport
        )
        self._calls: dict[Call, None] = {}  # the calls that a task waits for
        self._watcher = Watcher(self, self._channel, self._discover, self._keys)
        self._keeper = LeaseKeeper(self.call, self._second_client(SyncClient))
        self._new_second = self._second_client(Client)
        self._second_clients: set[Client] = set()  # the clients of running snapshots

    async def call(self, request: Request[T]) -> T:
        """Send a request of kvorum.core.api and wait for its response."""
        return api.read(request, await self._answer(request, request.idempotent))

    async def _answer(self, request: Request[T], idempotent: bool, stream: Stream | None = None) -> bytes:
        """Submit a request and wait for its encoded response or, with `stream`, for the stream's next part."""
        if self._closed:
            raise ClientClosed()
        loop = self._driver.loop()
        now = loop.time()
        timeout = self.timeout if request.timeout is None else positive(request.timeout)
        future: asyncio.Future[None] = loop.create_future()
        wake = functools.partial(_wake, future)
        call = Call(request.method, request.payload, now + timeout, wake, idempotent=idempotent, stream=stream)
        try:
            self._calls[call] = None
            self._driver.schedule()
            self._channel.submit(call, now)
            await future
        except BaseException:
            self._channel.cancel(call)
            if not (self._closed or loop.is_closed()):
                self._driver.schedule()
            raise
        finally:
            self._calls.pop(call, None)
        if call.error is not None:
            raise with_hint(call.error, self._port_hint)
        return call.reply

    @guarded_async
    async def read_stream(self, request: Request[T]) -> AsyncGenerator[T]:
        """Send a streaming request and yield each part of the response."""
        stream = Stream()
        first = True
        try:
            while True:
                part = await self._answer(request, first, stream)
                if stream.ended:
                    return
                yield api.read(request, part)
                first = False
        finally:
            if not (stream.over or self._closed):
                self._channel.close_stream(stream)
                self._driver.schedule()

    transactions = Transactions()
    """The comparisons and operations of kvorum.txn, as in python-etcd3."""

    def txn(self) -> Txn[Coroutine[Any, Any, results.TxnResult]]:
        """Return a transaction builder: `await client.txn().if_(...).then(...).else_(...).commit()` (kvorum.txn)."""
        return Txn(self.transaction)

    async def update(self, function: Callable[[Update], Awaitable[T]], *, timeout: float | None = None) -> T:
        """Change several keys atomically, and return the result of `function`.

        The function reads and writes through its argument, a kvorum.recipes.aio.Update. It runs again if a key that it
        has read changes before the commit. If it raises, nothing is written. A cancellation during the commit
        leaves the outcome open.

        Args:
          timeout: covers all runs. When it has passed, the function is cancelled.
        Raises:
          Unavailable: nothing was written, for example because the timeout has passed.
          Ambiguous: the update may have been applied, at most once.
          TooManyOps: the function has read or written more keys than --max-txn-ops allows, by default 128.
        """
        from kvorum.recipes.aio.atomic import run_update  # lazily, as in lock()

        return await run_update(self, function, timeout)

    def namespace(self, prefix: Key) -> Self:
        """A client in which every key is under `prefix`.

        It shares the connections of this one; closing it does nothing.
        """
        return View._of(self, prefix)

    def lock(self, name: Key, ttl: int = 60) -> Lock:
        """A kvorum.recipes.aio.Lock, not acquired yet: `async with client.lock("report"): ...`."""
        from kvorum.recipes.aio import Lock  # lazily, to keep the import of the client fast

        return Lock(self, name, ttl)

    def diff(
        self, prefix: Key, from_revision: int, to_revision: int | None = None, *, exact: bool = False
    ) -> AsyncGenerator[Difference]:
        """Iterate over the keys under `prefix` whose value or lease differs between two revisions, in key order.

        Args:
          to_revision: None is the newest.
          exact: select only the key that equals `prefix`.
        Raises:
          Compacted, FutureRevision, PermissionDenied: during the iteration.
        """
        from kvorum.undo import aio, reading  # lazily, as in lock()

        return aio.differences(self, reading.Diff(prefix, from_revision, to_revision, exact))

    async def plan_undo(self, prefix: Key, **options: Unpack[UndoOptions]) -> Plan:
        """Plan the writes that put the keys under `prefix` back as they were. Nothing changes until Plan.apply().

        `plan_undo("", revision=812)` takes back only what that revision has changed.

        Raises:
          Compacted: the target is compacted, and there is no archive or snapshot.
          UndoError: the backup lacks the target or belongs to another cluster, or the state file cannot be used.
            Also if `to_time` is before the cluster's first write, because the undo would delete every selected key.
            To do that, pass `to_revision=1`.
          FutureRevision, PermissionDenied.
        """
        from kvorum.undo import aio

        return await aio.plan_undo(self, prefix, **options)

    async def undo(self, prefix: Key, **options: Unpack[UndoOptions]) -> dict[str, int]:
        """Make a plan as plan_undo() does, and apply it. Returns the number of keys for each action."""
        with await self.plan_undo(prefix, **options) as plan:
            await plan.apply()
            return plan.counts

    async def lease(
        self,
        ttl: int,
        lease_id: int | None = None,
        *,
        on_lost: Callable[[Lease], object] | None = None,
        timeout: float | None = None,
    ) -> Lease:
        """Grant a lease of `ttl` seconds and keep it alive. An `async with` revokes it at the end.

        Args:
          on_lost: called once, by the event loop, if the lease is lost. It may be `async`.
        Raises:
          LeaseExists: `lease_id` is in use.
          LeaseTTLTooLarge: `ttl` is over 9,000,000,000 s.
        """
        return await self._keeper.grant(ttl, lease_id, on_lost, timeout)

    async def snapshot(
        self,
        file: IO[bytes] | io.BufferedIOBase,
        *,
        progress: Callable[[int, int], object] | None = None,
        prepare_timeout: float = PREPARE_SECONDS,
    ) -> int:
        """Write a snapshot of the connected node into `file`: all keys, their history and the leases.

        etcd's tools can restore it. The file ends with its SHA-256. Returns its size in bytes. The client's timeout
        applies to each chunk but the first, for which the node reads its whole store: `prepare_timeout` limits that.
        After an error the file is incomplete. `progress(written, total)` is called after each chunk, with byte counts.
        """
        reader = SnapshotReader(self.timeout, positive(prepare_timeout))
        async with self._snapshot_client() as source:
            await source._write_snapshot(reader, file, progress, is_shared=source is self)
        return reader.bytes

    @asynccontextmanager
    async def _snapshot_client(self) -> AsyncIterator[Client]:
        """Yield the client for a snapshot's download: a second one at the same node, or this one if it uses gRPC or the
        second cannot reach that node.

        Only a second client requests several chunks at a time, because they would delay this client's other calls. If
        the second client finds that the node has failed, this client leaves that node too.
        """
        node = identity_of(await self.hello())
        if isinstance(self._channel.address, ClientUrl):  # gRPC does not read ahead
            yield self
            return
        second = self._new_second()
        second.timeout = self.timeout
        try:
            self._second_clients.add(second)
            if await second._reaches(node) and not self._closed:
                endpoint = second.via
                try:
                    yield second
                finally:
                    if second._channel.endpoints.has_failed(endpoint):
                        self._channel.avoid(node.member_id)
                return
        finally:
            self._second_clients.discard(second)
            await second.close()
        yield self

    async def _reaches(self, node: Identity) -> bool:
        try:
            return identity_of(await self.hello(timeout=min(self.timeout, self._channel.dial_seconds))) == node
        except errors.KvorumError:
            return False

    async def _write_snapshot(
        self,
        reader: SnapshotReader,
        file: IO[bytes] | io.BufferedIOBase,
        progress: Callable[[int, int], object] | None,
        *,
        is_shared: bool,
    ) -> None:
        """Download the snapshot into `file`. After an exception, ask the node to discard the unfinished snapshot."""
        try:
            async with aclosing(self._download(reader, is_shared)) as chunks:
                async for chunk in chunks:
                    file.write(chunk)
                    if progress is not None:
                        progress(reader.bytes, reader.total_bytes)
        except BaseException:
            cancel = reader.cancel_request()
            if cancel is not None and not self._closed:
                now = self._driver.loop().time()
                self._channel.submit(Call(cancel.method, cancel.payload, now + self.timeout), now)
                self._driver.schedule()
            raise

    async def _download(self, reader: SnapshotReader, is_shared: bool) -> AsyncGenerator[bytes]:
        """Yield the chunks of a snapshot, which can be empty.

        Later chunks are requested ahead (kvorum.core.read_ahead), unless the connection `is_shared` with other calls.
        """
        ahead = ReadAhead(reader, is_shared=is_shared)
        calls: deque[tuple[Call, asyncio.Future[None]]] = deque()
        loop = asyncio.get_running_loop()
        try:
            while not reader.done:
                if self._closed:
                    raise ClientClosed()
                since = loop.time()
                for request in ahead.requests(since):
                    finished = loop.create_future()
                    call = Call(request.method, request.payload, NEVER, functools.partial(_wake, finished))
                    calls.append((call, finished))
                    self._calls[call] = None
                    self._channel.submit(call, since)
                if calls:
                    response = api.read(reader.next_request(), await self._await_reply(*calls.popleft()))
                else:
                    response = await self.call(reader.next_request())
                for chunk in ahead.received(response, since, loop.time()):
                    yield chunk
        finally:
            # Nobody waits for the remaining calls. They were submitted without a deadline, so give them one.
            for call, _ in calls:
                call.deadline = loop.time() + self.timeout
                self._calls.pop(call, None)

    async def _await_reply(self, call: Call, finished: asyncio.Future[None]) -> bytes:
        """Wait for a submitted call, whose timeout begins now."""
        try:
            call.deadline = self._driver.loop().time() + self.timeout
            self._channel.note_deadline(call)
            self._driver.schedule()
            await asyncio.sleep(0)  # requests leave and other tasks run, also if the reply is here already
            await finished
        finally:
            self._calls.pop(call, None)
        if call.error is not None:
            raise call.error
        return call.reply

    # ---- watches

    def watch_response(self, key: Key, **options: Unpack[WatchOptions]) -> Responses:
        """Return an async iterator that watches a key or range and yields WatchResponse objects.

        All events of a revision come in one response.
        """
        return Responses(self._watcher, Watch(key, **options))

    def watch(self, key: Key, **options: Unpack[WatchOptions]) -> Events:
        """Return an async iterator over the events of a key or range. `async with` starts and cancels the watch."""
        return Events(self.watch_response(key, **options))

    def watch_prefix_response(self, prefix: Key, **options: Unpack[WatchOptions]) -> Responses:
        """Return an async iterator over the WatchResponse objects of all keys with `prefix`. See watch_response()."""
        key = set_prefix(options, prefix)
        return self.watch_response(key, **options)

    def watch_prefix(self, prefix: Key, **options: Unpack[WatchOptions]) -> Events:
        """Return an async iterator over the events of every key that starts with `prefix`. See watch()."""
        key = set_prefix(options, prefix)
        return self.watch(key, **options)

    def request_progress(self) -> None:
        """Request a progress notification for every watch. See kvorum.Client.request_progress()."""
        self._watcher.request_progress()

    # ---- the connection state

    @property
    def is_connected(self) -> bool:
        """Whether a member with a quorum serves this client. See kvorum.Client.is_connected.

        Any thread may read it. An unused client begins to connect if it is read in an event loop.
        """
        if self._closed or self._driver.forked:
            return False
        self._driver.start()
        return self._channel.health.is_connected

    def on_connection_change(self, listener: Callable[[bool], object]) -> Callable[[], None]:
        """Call `listener(is_connected)` for each change until close(). Returns a function that removes the listener.

        It gets True and False in turn, and first True: at once, if the client is connected. It runs in the event loop
        and may be `async`. Its exceptions go to the loop's exception handler. An unused client begins to connect.

        Raises:
          RuntimeError: the client's event loop is not the running one.
        """
        if self._closed:
            raise ClientClosed()
        subscription = TaskSubscription(self._connection_state, listener)
        self._driver.loop()
        self._driver.schedule()
        return subscription.start()

    # ---- closing

    async def close(self) -> None:
        """Close the connections, end the watches and stop renewing leases.

        Pending calls fail as if the connection had been lost.
        """
        if self._closed:
            return
        self._closed = True
        self._connection_state.close()
        if self._driver.forked or self._watcher.forked:  # a forked child leaves its parent's connections alone
            return
        self._keeper.close()
        self._watcher.close()
        self._channel.end(asyncio.get_running_loop().time(), "the client was closed")
        self._run_callbacks()
        self._driver.close()
        for second in list(self._second_clients):
            await second.close()
        await self._keeper.closed()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _restart(self) -> None:
        """Reset the channel after an exception, such as KeyboardInterrupt, has left it in an unknown state."""
        self._channel.restart(self._calls, self._driver.loop().time())

    def _run_callbacks(self) -> None:
        finished = self._channel.finished
        while finished:
            call = finished.popleft()
            if call.callback is not None:
                call.callback(call)


def _wake(future: asyncio.Future[None], _: Call) -> None:
    if not future.done():
        future.set_result(None)


client = Client
"""Creates an asyncio Client: `kvorum.aio.client(...)` is the counterpart of `kvorum.client(...)`."""
