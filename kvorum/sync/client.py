"""The synchronous client. Any thread may call it: kvorum.sync.engine decides which of them does the I/O."""

from __future__ import annotations

import io
import itertools
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from time import monotonic
from typing import IO, TYPE_CHECKING, Self, TypeVar, Unpack

from kvorum import errors, results
from kvorum import etcd_pb2 as pb
from kvorum._client.base import BaseClient
from kvorum._client.connection_state import ThreadSubscription
from kvorum._client.iterators import guarded
from kvorum._connections.etcd3 import with_hint
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.call import Call, positive
from kvorum.core.client_urls import ClientUrl
from kvorum.core.ending import ClientClosed
from kvorum.core.hello import Identity, identity_of
from kvorum.core.range_stream import Stream
from kvorum.core.snapshot import PREPARE_SECONDS, SnapshotReader
from kvorum.core.watch import Watch
from kvorum.results import Member
from kvorum.sync.browse import BrowseMethods
from kvorum.sync.engine import Engine
from kvorum.sync.lease import Lease, LeaseKeeper
from kvorum.sync.methods import RequestMethods
from kvorum.sync.namespace import View
from kvorum.sync.pipeline import Pipeline
from kvorum.sync.snapshot import download
from kvorum.sync.watch import WatchMethods
from kvorum.txn import Key, Transactions, Txn

if TYPE_CHECKING:
    from kvorum.recipes import Lock, Update
    from kvorum.sync.watch_thread import WatchThread
    from kvorum.undo import Difference, Plan, UndoOptions

__all__ = ["SUBMITTED_MAX", "Client", "client"]

T = TypeVar("T")

CANCEL_SECONDS = 0.2
"""How long a failed snapshot() waits for the node to confirm that it has stopped."""
SUBMITTED_MAX = 100_000
"""The maximum number of unfinished calls. Beyond it, submit() raises Unavailable."""


class Client(BaseClient, RequestMethods, WatchMethods, BrowseMethods):
    """The blocking client of a kvorum or etcd cluster. It is thread-safe. Close it, or use it in a `with`.

    It connects when the first call needs it, to one endpoint at a time. When that endpoint fails, it moves on to the
    next. Reads, puts, deletes, transactions and lease calls are retried until their deadline, and each is applied once.
    The class of an error gives the outcome (kvorum.errors). The `timeout` of a method is in seconds. Where a method
    sends one request, None means the client's timeout.

    Args:
      endpoints: one, several separated by commas, or a list. "tcp://host:port" and "ipc://path" use the native
        protocol. "https://host:port", "unix://path" and "unixs://path" are client URLs of kvorum or etcd, and use gRPC.
        "host:port" and "http://host:port" use the native protocol if they lead to a native port, and otherwise gRPC.
        A bare "host" means the native port, 2381: for an etcd, write "host:2379".
      host, port: one endpoint, as in python-etcd3, instead of `endpoints`. The default port is 2379.
      timeout: the default timeout of a call in seconds, including retries and failover. None means 10 seconds.
      discover: also use the other members of the cluster. False: use the listed endpoints only, as over gRPC.
      spread: choose endpoints, and the addresses of a name, at random, so that clients spread over the cluster.
        False: keep their order.
      dial_timeout: seconds to wait for each step of connecting, such as a handshake, before the next endpoint is
        tried. A reconnect begins with less.
      user, password: for a cluster with authentication. The client logs in before its first call, and again when its
        token is refused. With a wrong password, every call fails with AuthFailed.
      curve_server_key, curve_client_key: for a cluster that encrypts with CURVE, ZeroMQ's encryption: the paths of the
        cluster's public key (`NAME.key`) and of the client's secret key (`NAME.key_secret`). The files are read again
        for each connection, so keys can be rotated while the client runs. Without them, the client uses the node key of
        a local node that requires it (docs/operate/security.md).
      curve_server_key_data, curve_client_key_data: in place of either path, the file's content as text or bytes, or
        the bare key in Z85: the cluster's public key, or the client's secret one.
      exactly_once: False sends each write once, without a session, so a lost connection makes it Ambiguous. Over
        gRPC, that is always so.
      ca_cert, cert_key, cert_cert: the paths of the PEM files for TLS: the CAs that the server's certificate must
        have (by default the system's), and the client's private key and certificate. With any of them, every endpoint
        is reached by gRPC with TLS. The files are read again for each connection.
      grpc_options: python-etcd3's option. It has no effect.
    Raises:
      ValueError: an endpoint has another form or cannot use the given certificates or keys, a timeout is not
        positive, only one of `user` and `password` is given, a path is empty, a CURVE key is invalid, or a TLS
        file is unusable.
      OSError: a CURVE key file cannot be read.
    """

    def _set_up(self) -> None:
        self._engine = Engine(self._channel, self._new_channel, self._keys)
        self._starting = threading.RLock()  # a signal handler may take it again
        self._watches: WatchThread | None = None
        self._new_second = self._second_client(Client)
        self._second_clients: set[Client] = set()  # the clients of running snapshots
        self._keeper = LeaseKeeper(self, self._new_second)
        self._callbacks: dict[int, Watch] = {}
        self._watch_ids = itertools.count(1)

    # ---- calls

    def call(self, request: Request[T]) -> T:
        """Send a request of kvorum.core.api and wait for its response."""
        if self._closed:
            raise ClientClosed()
        timeout = self.timeout if request.timeout is None else positive(request.timeout)
        call = Call(request.method, request.payload, monotonic() + timeout, idempotent=request.idempotent)
        self._engine.run(call)
        if call.error is not None:
            raise with_hint(call.error, self._port_hint)
        return api.read(request, call.reply)

    transactions = Transactions()
    """The comparisons and operations of kvorum.txn, as in python-etcd3."""

    @property
    def members(self) -> list[Member]:
        """The members of the cluster. Linearizable."""
        return self.call(api.members())

    def txn(self) -> Txn[results.TxnResult]:
        """Return a transaction builder: `client.txn().if_(...).then(...).else_(...).commit()` (kvorum.txn)."""
        return Txn(self.transaction)

    def update(self, function: Callable[[Update], T], *, timeout: float | None = None) -> T:
        """Change several keys atomically, and return the result of `function`.

        The function reads and writes through its argument, a kvorum.recipes.Update. It runs again if a key that it
        has read changes before the commit. If it raises, nothing is written.

        Args:
          timeout: covers all runs. It does not interrupt the function, but nothing is written after it.
        Raises:
          Unavailable: nothing was written, for example because the timeout has passed.
          Ambiguous: the update may have been applied, at most once.
          TooManyOps: the function has read or written more keys than --max-txn-ops allows, by default 128.
        """
        from kvorum.recipes.atomic import run_update  # lazily, as in lock()

        return run_update(self, function, timeout)

    def namespace(self, prefix: Key) -> Self:
        """A client in which every key is under `prefix`.

        It shares the connections of this one; closing it does nothing.
        """
        return View._of(self, prefix)

    def lock(self, name: Key, ttl: int = 60) -> Lock:
        """A kvorum.recipes.Lock, not acquired yet: `with client.lock("report"): ...`."""
        from kvorum.recipes import Lock  # lazily, to keep the import of the client fast

        return Lock(self, name, ttl)

    def diff(
        self, prefix: Key, from_revision: int, to_revision: int | None = None, *, exact: bool = False
    ) -> Iterator[Difference]:
        """Iterate over the keys under `prefix` whose value or lease differs between two revisions, in key order.

        Args:
          to_revision: None is the newest.
          exact: select only the key that equals `prefix`.
        Raises:
          Compacted, FutureRevision, PermissionDenied: during the iteration.
        """
        from kvorum.undo import differences, reading  # lazily, as in lock()

        return differences(self, reading.Diff(prefix, from_revision, to_revision, exact))

    def plan_undo(self, prefix: Key, **options: Unpack[UndoOptions]) -> Plan:
        """Plan the writes that put the keys under `prefix` back as they were. Nothing changes until Plan.apply().

        `plan_undo("", revision=812)` takes back only what that revision has changed.

        Raises:
          Compacted: the target is compacted, and there is no archive or snapshot.
          UndoError: the backup lacks the target or belongs to another cluster, or the state file cannot be used.
            Also if `to_time` is before the cluster's first write, because the undo would delete every selected key.
            To do that, pass `to_revision=1`.
          FutureRevision, PermissionDenied.
        """
        from kvorum.undo import plan_undo

        return plan_undo(self, prefix, **options)

    def undo(self, prefix: Key, **options: Unpack[UndoOptions]) -> dict[str, int]:
        """Make a plan as plan_undo() does, and apply it. Returns the number of keys for each action."""
        with self.plan_undo(prefix, **options) as plan:
            plan.apply()
            return plan.counts

    def lease(
        self,
        ttl: int,
        lease_id: int | None = None,
        *,
        on_lost: Callable[[Lease], object] | None = None,
        timeout: float | None = None,
    ) -> Lease:
        """Grant a lease of `ttl` seconds and keep it alive. A `with` revokes it at the end.

        Args:
          on_lost: called once, in another thread, if the lease is lost.
        Raises:
          LeaseExists: `lease_id` is in use.
          LeaseTTLTooLarge: `ttl` is over 9,000,000,000 s.
        """
        return self._keeper.grant(ttl, lease_id, on_lost, timeout)

    @guarded
    def read_stream(self, request: Request[T]) -> Iterator[T]:
        """Send a streaming request and yield each part of the response."""
        timeout = self.timeout if request.timeout is None else positive(request.timeout)
        stream = Stream()
        first = True
        engine = self._engine.available()
        try:
            while True:
                if self._closed:
                    raise ClientClosed()
                call = Call(request.method, request.payload, monotonic() + timeout, idempotent=first, stream=stream)
                engine.run(call)
                if call.error is not None:
                    raise with_hint(call.error, self._port_hint)
                if stream.ended:
                    return
                yield api.read(request, call.reply)
                first = False
        finally:
            if not stream.over:
                engine.close_stream(stream)

    def snapshot(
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
        with self._snapshot_client() as source:
            source._write_snapshot(reader, file, progress, is_shared=source is self)
        return reader.bytes

    @contextmanager
    def _snapshot_client(self) -> Iterator[Client]:
        """Yield the client for a snapshot's download: a second one at the same node if possible, or else this one.

        Only a second client requests several chunks at a time, because they would delay this client's other calls. If
        the second client's connection to the node fails, this client leaves that node too.
        """
        node = identity_of(self.hello())
        if isinstance(self._channel.address, ClientUrl):  # gRPC does not read ahead
            yield self
            return
        second = self._new_second()
        second.timeout = self.timeout
        try:
            self._second_clients.add(second)
            if second._reaches(node) and not self._closed:
                endpoint = second.via
                try:
                    yield second
                finally:
                    if second._channel.endpoints.has_failed(endpoint):
                        self._channel.avoid(node.member_id)
                return
        finally:
            self._second_clients.discard(second)
            second.close()
        yield self

    def _reaches(self, node: Identity) -> bool:
        try:
            return identity_of(self.hello(timeout=min(self.timeout, self._channel.dial_seconds))) == node
        except errors.KvorumError:
            return False

    def _write_snapshot(
        self,
        reader: SnapshotReader,
        file: IO[bytes] | io.BufferedIOBase,
        progress: Callable[[int, int], object] | None,
        *,
        is_shared: bool,
    ) -> None:
        """Download the snapshot into `file`. After an exception, ask the node to discard the unfinished snapshot."""
        try:
            with closing(download(reader, self.call, self._engine, self.timeout, is_shared=is_shared)) as chunks:
                for chunk in chunks:
                    file.write(chunk)
                    if progress is not None:
                        progress(reader.bytes, reader.total_bytes)
        except BaseException:
            cancel = reader.cancel_request()
            if cancel is not None and not self._closed:
                self.submit(cancel.method, cancel.payload)
                self.drive(CANCEL_SECONDS)
            raise

    # ---- many calls from one thread

    def submit(
        self,
        method: int,
        request: bytes,
        callback: Callable[[Call], None] | None = None,
        *,
        timeout: float | None = None,
        idempotent: bool = False,
    ) -> Call:
        """Queue a request and return at once. When the call is finished, the thread that does the I/O runs
        `callback(call)`.

        This is the lowest and fastest interface: bytes in, bytes out. `call.error` is the error or None; `call.reply`
        is the encoded response. A callback may submit() calls, but must not wait for one. Submitted calls are sent
        together by the next drive(), or with the next call of any thread.

        Args:
          request: the encoded request message of `method` (kvorum.wire.METHODS).
          idempotent: the request may be sent twice.
        Raises:
          Unavailable: SUBMITTED_MAX calls are in flight. Call drive() first.
        """
        if self._engine.load >= SUBMITTED_MAX:
            raise errors.Unavailable("kvorum: this client has too many calls in flight", errors.Code.RESOURCE_EXHAUSTED)
        call = Call(method, request, monotonic() + (timeout or self.timeout), callback, idempotent=idempotent)
        self._engine.submit(call)
        return call

    def wait(self, call: Call) -> None:
        """Wait until a call of submit() is finished. Its callback may still be running then."""
        if not call.finished:
            self._engine.wait(call)

    def pipeline(self) -> Pipeline:
        """Return a Pipeline, which queues many calls and lets you read their responses later (kvorum.sync.pipeline)."""
        return Pipeline(self)

    def drive(self, timeout: float = 0.0) -> int:
        """Send what is queued, and wait up to `timeout` seconds until a call is finished. Returns the number of calls
        that finished."""
        return self._engine.drive(timeout)

    @property
    def inflight(self) -> int:
        """The number of unfinished calls of all threads."""
        return self._engine.load

    # ---- the connection state

    @property
    def is_connected(self) -> bool:
        """Whether a member with a quorum serves this client. It never waits, so it suits a readiness probe.

        It turns false within about 5 s of an outage, also if the client is idle, and true again by itself. An unused
        client begins to connect when this is read. A closed client is not connected.
        """
        if self._closed or self._engine.forked:
            return False
        self._engine.monitor()
        return self._channel.health.is_connected

    def on_connection_change(self, listener: Callable[[bool], object]) -> Callable[[], None]:
        """Call `listener(is_connected)` for each change until close(). Returns a function that removes the listener.

        It gets True and False in turn, and first True: at once, if the client is connected. It runs in a thread of its
        own, and its exceptions go to threading.excepthook. An unused client begins to connect.
        """
        if self._closed:
            raise ClientClosed()
        subscription = ThreadSubscription(self._connection_state, listener)
        self._engine.monitor()
        return subscription.start()

    # ---- closing

    def close(self) -> None:
        """Close the connections, end the watches and stop renewing leases.

        Other threads' pending calls fail as if the connection had been lost.
        """
        is_own = not self._engine.forked  # a forked child leaves its parent's connections alone
        if is_own and not self._closed and self._watches is not None:
            self._watches.close()
        self._closed = True  # before the locks are reported as lost, so that no holder begins a call that is cut off
        self._connection_state.close()
        if is_own:
            self._keeper.close()
            for second in list(self._second_clients):
                second.close()
        self._engine.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _watch_thread(self) -> WatchThread:
        from kvorum.sync.watch_thread import WatchThread  # lazily, to keep the import of the client fast

        self._engine.adopt()
        with self._starting:
            if self._watches is None:
                has_user = self._channel.login is not None
                self._watches = WatchThread(
                    self._hello_via,
                    discover=self._discover,
                    has_user=has_user,
                    curve=self._keys,
                    on_leaderless=self._channel.avoid,
                    call=self.call,
                    calls=self._channel,
                )
            return self._watches

    def _hello_via(self, timeout: float, refused_token: bytes | None) -> tuple[pb.HelloResponse, str, bytes]:
        """Send Hello for the watch thread. Returns the response, the node's address, and the client's auth token.

        If the client's token is `refused_token`, it logs in again first.
        """
        channel = self._engine.available().channel
        login = channel.login
        if login is not None and refused_token is not None:
            login.refused(refused_token)
        hello = self.hello(timeout=timeout)
        return hello, channel.address, login.token if login is not None else b""


def snapshot_chunks(client: Client, reader: SnapshotReader, timeout: float) -> Generator[bytes]:
    """Yield the chunks of a snapshot over the client's own connection. `timeout` limits the wait for each."""
    return download(reader, client.call, client._engine, timeout)


client = Client
"""Creates a Client: `kvorum.client(...)`, as in python-etcd3."""
