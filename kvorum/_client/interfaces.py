"""What recipes, undo and the clients' own parts need of a client.

A client creates locks, undo plans, leases and pipelines, and these call the client in turn. They depend on these
protocols, so that imports run in one direction.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from typing import Protocol, TypeVar, Unpack

from kvorum import etcd_pb2 as pb
from kvorum.core.api import Request
from kvorum.core.call import Call
from kvorum.core.ending import Ending
from kvorum.core.lease import Cleanup
from kvorum.core.watch import Watch, WatchOptions
from kvorum.errors import KvorumError
from kvorum.results import WatchResponse
from kvorum.txn import Key

T = TypeVar("T")
SyncWatch = tuple[Iterator[WatchResponse], Callable[[], None]]
"""The responses of a watch, and the function that cancels it."""


class KeptLease(Protocol):
    """The part of either client's Lease that recipes use. `ttl` is in seconds."""

    id: int
    ttl: int

    @property
    def lost(self) -> bool: ...

    def let_go(self) -> None: ...


class Keeper(Protocol):
    """The part of either client's LeaseKeeper that recipes use. No method waits.

    guard() reports the deletion of a key as a loss, and finish() repeats a request until it succeeds, both in the
    background (kvorum._client.renewer). on_loss() registers a callback for the loss of a lease or a lock. An `Ending`
    records whether a lease or a lock was lost or given up. For guard(), `created` is the key's create revision, and
    `seen` a revision at which it still existed.
    """

    prefix: bytes
    """The prefix of the client's namespace. The methods take whole keys, which include it."""

    def guard(self, key: bytes, created: int, seen: int, ending: Ending) -> None: ...
    def finish(self, cleanup: Cleanup) -> None: ...
    def on_loss(self, ending: Ending, callback: Callable[[], object]) -> None: ...


class SyncResponses(Protocol):
    """The responses of one watch. Implemented by kvorum.sync.watch.Responses."""

    _watch: Watch

    def get(self, timeout: float | None = None) -> WatchResponse: ...
    def cancel(self) -> None: ...


class SyncClient(Protocol):
    """The part of kvorum.Client that recipes, undo plans, leases and pipelines use."""

    timeout: float
    _closed: bool

    @property
    def _keeper(self) -> Keeper: ...
    def call(self, request: Request[T]) -> T: ...
    def read_stream(self, request: Request[T]) -> Iterator[T]: ...
    def lease(self, ttl: int, *, timeout: float | None) -> KeptLease: ...
    def watch_response(self, key: Key, **options: Unpack[WatchOptions]) -> SyncWatch: ...
    def request_progress(self) -> None: ...
    def _start_watch(self, key: Key, options: WatchOptions, timeout: float) -> SyncResponses: ...
    def submit(
        self,
        method: int,
        request: bytes,
        callback: Callable[[Call], None] | None = None,
        *,
        timeout: float | None,
        idempotent: bool,
    ) -> Call: ...
    def wait(self, call: Call) -> None: ...
    def drive(self, timeout: float) -> int: ...


class RenewerClient(SyncClient, Protocol):
    """The part of kvorum.Client that the thread for lease renewals uses."""

    def add_watch_callback(
        self, key: Key, callback: Callable[[WatchResponse | KvorumError], None], **options: Unpack[WatchOptions]
    ) -> int: ...
    def cancel_watch(self, watch_id: int) -> None: ...
    def close(self) -> None: ...


class AsyncWatch(Protocol):
    """The responses of one watch of the asyncio client. Implemented by kvorum.aio.Responses."""

    _watch: Watch

    async def start(self) -> None: ...
    def __aiter__(self) -> AsyncIterator[WatchResponse]: ...
    async def __anext__(self) -> WatchResponse: ...
    async def __aenter__(self) -> AsyncWatch: ...
    async def __aexit__(self, *_: object) -> None: ...


class AsyncClient(Protocol):
    """The part of kvorum.aio.Client that recipes, undo plans, leases and watches use."""

    timeout: float
    _closed: bool

    @property
    def _keeper(self) -> Keeper: ...
    @property
    def via(self) -> str: ...
    async def call(self, request: Request[T]) -> T: ...
    def read_stream(self, request: Request[T]) -> AsyncIterator[T]: ...
    async def hello(self, *, timeout: float | None) -> pb.HelloResponse: ...
    def request_progress(self) -> None: ...
    async def lease(self, ttl: int, *, timeout: float | None) -> KeptLease: ...
    def watch_response(self, key: Key, **options: Unpack[WatchOptions]) -> AsyncWatch: ...
