"""The watches of the asyncio client. They run in the event loop; no thread is started."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from random import Random

from kvorum import errors
from kvorum._client.interfaces import AsyncClient
from kvorum._client.pacing import Pacer
from kvorum._connections.transport import WatchTransport
from kvorum.aio.event_loop import ChannelDriver
from kvorum.core.channel import Channel
from kvorum.core.ending import ClientClosed
from kvorum.core.recovery import INTERRUPTED
from kvorum.core.watch import CLOSED, Delivery, State, Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_connection import Connection
from kvorum.core.watch_doubts import is_verdict
from kvorum.errors import KvorumError
from kvorum.keys import Keyring
from kvorum.results import Event, WatchResponse

__all__ = ["Events", "Responses"]

HELLO_SECONDS = 1.0
"""The timeout of Hello and the pause between two attempts, while no known endpoint works."""


class Watcher:
    """Runs all watches of one client in the event loop, on a connection of their own.

    `calls` is the state machine of the client's other requests, which has the endpoints and the login. With `discover`,
    the watches may also use the other members that Hello, the handshake with a node, lists.
    """

    def __init__(self, client: AsyncClient, calls: Channel, discover: bool, keys: Keyring) -> None:
        self._client = client
        self._calls = calls
        self._login = calls.login
        self._discover = discover
        self._channel = WatchChannel(Random(), has_user=calls.login is not None, on_leaderless=calls.avoid, calls=calls)
        self._driver: ChannelDriver[Connection] = ChannelDriver(
            self._channel, self._deliver, self._abort, keys, WatchTransport
        )
        self._closed = False
        self._receivers: dict[Watch, Callable[[Delivery], None]] = {}
        self._discovery: asyncio.Task[None] | None = None
        self._checking: asyncio.Task[None] | None = None

    @property
    def forked(self) -> bool:
        return self._driver.forked

    async def add(self, watch: Watch, receive: Callable[[Delivery], None]) -> None:
        """Start a watch and wait until a node has created it. `receive` gets everything that happens afterwards."""
        loop = self._driver.loop()
        timeout = self._client.timeout
        until = loop.time() + timeout
        if self._channel.needs_hello:
            await self._learn()
        if self._closed:
            raise ClientClosed()
        created: asyncio.Future[None] = loop.create_future()

        def receive_first(first: Delivery) -> None:
            if first.what is None:  # a node has created the watch
                self._receivers[watch] = receive
            if created.done():
                return
            if isinstance(first.what, KvorumError):
                created.set_exception(first.what)
            else:
                created.set_result(None)

        self._receivers[watch] = receive_first
        self._channel.add(watch, loop.time())
        self._driver.schedule()
        try:
            async with asyncio.timeout_at(until):  # wait_for() would lose a cancellation that comes with the response
                await created
        except TimeoutError:
            self.cancel(watch)
            raise self._channel.not_created(timeout) from None
        except asyncio.CancelledError:
            self.cancel(watch)
            raise

    def cancel(self, watch: Watch) -> None:
        receive = self._receivers.pop(watch, None)
        if receive is not None:
            receive(Delivery(watch, None, 0))  # ends an add() that waits
            self._receivers.pop(watch, None)  # a waiting add() has just registered the reader's function
        self._channel.cancel(watch, self._driver.loop().time())
        self._driver.schedule()

    def request_progress(self) -> None:
        self._channel.request_progress(self._driver.loop().time())
        self._driver.schedule()

    def caught_up(self, watch: Watch) -> None:
        self._channel.caught_up(watch, self._driver.loop().time())
        self._driver.schedule()

    def close(self) -> None:
        self._closed = True
        for task in self._discovery, self._checking:
            if task is not None:
                task.cancel()
        self._driver.close()
        self._end_all(CLOSED)

    def _abort(self) -> None:
        """End all watches with an error, because an exception has interrupted the channel and events may be lost."""
        self._channel.abort()
        self._channel.deliveries.clear()
        self._end_all(errors.Unavailable(f"kvorum: the watch has ended: {INTERRUPTED}"))

    def _end_all(self, error: KvorumError) -> None:
        for watch, receive in list(self._receivers.items()):
            receive(Delivery(watch, error, 0))
        self._receivers.clear()

    async def _learn(self, timeout: float | None = None) -> None:
        """Send Hello, and pass the endpoints and the token to the watch channel. A refused token is renewed first."""
        refused = self._channel.refused_token
        if self._login is not None and refused is not None:
            self._login.refused(refused)
        hello = await self._client.hello(timeout=timeout)
        token = self._login.token if self._login is not None else b""
        self._channel.learn(hello, self._calls.address, others=self._discover, token=token, replaces=refused)

    def _deliver(self) -> None:
        """Pass responses and errors to their watches. Then start `_discover_endpoints` if the watches need new
        endpoints or a new token, and `_settle_doubts` if a member has shown one of them an older revision."""
        deliveries = self._channel.deliveries
        while deliveries:
            delivery = deliveries.popleft()
            receive = self._receivers.get(delivery.watch)
            if isinstance(delivery.what, KvorumError):
                self._receivers.pop(delivery.watch, None)
            if receive is not None:
                receive(delivery)
        if self._channel.needs_hello and self._receivers and self._discovery is None:
            self._discovery = self._driver.loop().create_task(self._discover_endpoints())
        if self._channel.doubts and self._checking is None:
            self._checking = self._driver.loop().create_task(self._settle_doubts())

    async def _discover_endpoints(self) -> None:
        """Repeat Hello to get the current members and a new token, after all endpoints failed or the token was
        refused."""
        try:
            while self._channel.needs_hello and self._receivers:
                try:
                    await self._learn(HELLO_SECONDS)
                except errors.Refused as refusal:
                    self._channel.hello_refused(refusal, self._driver.loop().time())
                except KvorumError:
                    pass  # the watches keep waiting until the next attempt
                self._driver.schedule()
                if self._channel.needs_hello:
                    await asyncio.sleep(HELLO_SECONDS)
        finally:
            self._discovery = None

    async def _settle_doubts(self) -> None:
        """Check the watches to which a member has shown an older revision than they had seen.

        A linearizable read tells whether the member only lags. If the cluster has gone back, as after a restore, the
        watch ends. A failed read is repeated, unless a member has refused it.
        """
        channel = self._channel
        try:
            while channel.doubts:
                check = channel.check()
                try:
                    channel.checked(check, await self._client.call(check.request(self._client.timeout)))
                except KvorumError as error:
                    if is_verdict(error):
                        channel.checked(check, error)
                    else:
                        await asyncio.sleep(HELLO_SECONDS)
                self._driver.schedule()
        finally:
            self._checking = None


class Responses(AsyncIterator[WatchResponse]):
    """The responses of one watch.

    The watch starts with start(), `async with` or the first `async for`, each of which waits until a node has created
    it. It ends with cancel() or with the end of the `async with`. If it ends otherwise, the iteration raises the
    reason, for instance Compacted.
    """

    def __init__(self, watcher: Watcher, watch: Watch) -> None:
        self._watcher = watcher
        self._watch = watch
        self._started = False
        self._arrived: deque[Delivery] = deque()
        self._changed = asyncio.Event()
        self._end: KvorumError | None = None
        self._cancelled = False
        self._pacer = Pacer()

    async def start(self) -> None:
        """Create the watch, unless it is already started.

        Raises:
          Unreachable: no node created the watch within the client's timeout.
          Refused: a node refused it.
        """
        if self._started or self._cancelled:
            return
        self._started = True
        try:
            await self._watcher.add(self._watch, self._receive)
        except BaseException:
            self._started = False  # the next start() or iteration tries again, and does not wait for ever
            self._changed.set()
            raise
        if self._cancelled:  # cancel() was called during the wait
            self._watcher.cancel(self._watch)

    def cancel(self) -> None:
        """End the watch. Unread responses are dropped."""
        if not self._cancelled:
            self._cancelled = True
            if self._started:
                self._watcher.cancel(self._watch)
            self._changed.set()

    async def __aenter__(self) -> Responses:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.cancel()

    async def __anext__(self) -> WatchResponse:
        await self.start()
        if self._arrived and self._pacer.is_due():
            await asyncio.sleep(0)
        while not self._arrived and not self._cancelled and self._end is None:
            self._changed.clear()
            await self._changed.wait()
            await self.start()  # another task's start() may have failed meanwhile
        if self._cancelled or self._end is CLOSED:
            raise StopAsyncIteration
        if not self._arrived:
            assert self._end is not None
            raise self._end
        _, what, size = self._arrived.popleft()
        assert isinstance(what, WatchResponse)
        self._watch.read_bytes += size
        if self._watch.state is State.PAUSED and not self._arrived:
            self._watcher.caught_up(self._watch)
        return what

    def _receive(self, delivery: Delivery) -> None:
        if isinstance(delivery.what, KvorumError):
            self._end = delivery.what
        elif delivery.what is not None:
            self._arrived.append(delivery)
        self._changed.set()


class Events(AsyncIterator[Event]):
    """The events of one watch, one by one. Starts and ends like Responses."""

    def __init__(self, responses: Responses) -> None:
        self._responses = responses
        self._events: deque[Event] = deque()
        self._pacer = Pacer()

    def start(self) -> Awaitable[None]:
        """Create the watch, unless it is already started. Await the result. Raises like Responses.start()."""
        return self._responses.start()

    def cancel(self) -> None:
        """End the watch. Unread events are dropped."""
        self._responses.cancel()
        self._events.clear()

    async def __aenter__(self) -> Events:
        await self._responses.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.cancel()

    async def __anext__(self) -> Event:
        if self._events and self._pacer.is_due():
            await asyncio.sleep(0)
        while not self._events:
            self._events.extend((await self._responses.__anext__()).events)
        return self._events.popleft()
