"""The synchronous client. Any thread may call it, and no thread runs in the background for calls.

    one thread        the caller sends its call, polls the sockets and reads the response itself
    several threads   one of them does the I/O for all; the others put their calls into the inbox and wait. Calls that
                      accumulate there are sent as one batch.

The *I/O lock* determines which thread does the I/O: only its holder touches the channel and the sockets. The inbox is a
deque, whose append is atomic, so adding a call needs no lock.

Two rules prevent a lost wake-up:
- A waiting thread registers in `_waiting` before it tries for the I/O lock a last time. The holder looks at `_waiting`
  after it has released the lock. So either the thread gets the lock, or the holder sees the thread and wakes it.
- The holder sets `_sleeping` before it looks into the inbox a last time. A caller looks at `_sleeping` after it has
  added its call. So either the holder sees the call, or the caller sees that the holder sleeps and wakes it.

The channel keeps the deadlines of all calls, so the holder of the I/O lock also ends the calls of waiting threads.
"""

from __future__ import annotations

import contextlib
import os
import select
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from random import Random
from time import monotonic
from typing import TYPE_CHECKING, BinaryIO, Concatenate, ParamSpec, TypeVar, Unpack

from kvorum import _deprecation, errors, results
from kvorum import etcd_pb2 as pb
from kvorum._lookup import CallTransport
from kvorum.core import api, auth
from kvorum.core import changes as feed
from kvorum.core.api import Request
from kvorum.core.call import TIMEOUT_SECONDS, Call, positive
from kvorum.core.callers import busiest_callers
from kvorum.core.channel import DIAL_SECONDS, Channel
from kvorum.core.login import Login
from kvorum.core.range_stream import Stream
from kvorum.core.snapshot import PREPARE_SECONDS, SnapshotReader
from kvorum.core.watch import Watch
from kvorum.keys import Curve, Keyring
from kvorum.results import KVMetadata, Member
from kvorum.sync.browse import BrowseMethods
from kvorum.sync.lease import Lease, LeaseKeeper
from kvorum.sync.pipeline import Pipeline
from kvorum.sync.wakeup import Wakeup
from kvorum.sync.watch import WatchMethods
from kvorum.sync.watch_thread import WatchThread
from kvorum.txn import Key, Transactions, Txn

if TYPE_CHECKING:
    from kvorum.recipes import Lock
    from kvorum.undo import Difference, Plan, UndoOptions

__all__ = ["SUBMITTED_MAX", "Client", "client"]

P = ParamSpec("P")
T = TypeVar("T")

CANCEL_SECONDS = 0.2
"""How long a failed snapshot() waits for the node to confirm that it has stopped."""
SUBMITTED_MAX = 100_000
"""The maximum number of unfinished calls. Beyond it, submit() raises Unavailable."""


def _method(build: Callable[P, Request[T]]) -> Callable[Concatenate[Client, P], T]:
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self.call(build(*args, **kwargs))

    api.describe(method, build)
    return method


def _stream_method(build: Callable[P, Request[T]]) -> Callable[Concatenate[Client, P], Iterator[T]]:
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return self.read_stream(build(*args, **kwargs))

    api.describe(method, build, "Iterator[{}]")
    return method


def _pair_stream_method(
    build: Callable[P, Request[pb.RangeResponse]],
) -> Callable[Concatenate[Client, P], Iterator[tuple[bytes, KVMetadata]]]:
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[tuple[bytes, KVMetadata]]:
        parts = self.read_stream(build(*args, **kwargs))
        return (pair for part in parts for pair in results.pairs(part))

    api.describe(method, build, "Iterator[tuple[bytes, KVMetadata]]")
    return method


class Client(WatchMethods, BrowseMethods):
    """A connection to a kvorum cluster. Thread-safe; close it or use it in a `with`.

    It connects when the first call needs it, to one endpoint at a time. When that endpoint fails, it moves on to the
    next. Reads, puts, deletes, transactions and lease calls are retried until their deadline, and each is applied once.
    The class of an error gives the outcome (kvorum.errors). kvorum.core.api describes the methods that have no body
    here.

    Args:
      endpoints: "host:port", "tcp://host:port" or "ipc://path". One, several separated by commas, or a list.
        A node's etcd client port also works, as "host:port" or "http://host:port", unless it requires TLS.
      timeout: the default timeout of a call, in seconds.
      discover: also use the other members of the cluster. False: use the listed endpoints only.
      spread: start with a random endpoint, so that clients spread over the cluster. False: start with the first.
      dial_timeout: seconds to wait for an endpoint before the next one is tried.
      user, password: for a cluster with authentication. The client logs in before its first call, and again when its
        token is refused. With a wrong password, every call fails with AuthFailed.
      curve_server_key, curve_client_key: for a cluster that encrypts with CURVE: the file with its public key, and the
        one with the client's secret key (kvorum.keys).
      exactly_once: False sends each write once, without a session, so a lost connection makes it Ambiguous.
    Raises:
      ValueError: an endpoint has another form, a timeout is not positive, only one of `user` and `password` is given,
        or a key file is invalid.
      OSError: a key file cannot be read.
    """

    @_deprecation.renamed_argument("shuffle", "spread")
    def __init__(
        self,
        endpoints: str | Iterable[str] = "127.0.0.1:2381",
        *,
        timeout: float = TIMEOUT_SECONDS,
        discover: bool = True,
        spread: bool = True,
        dial_timeout: float = DIAL_SECONDS,
        user: str | None = None,
        password: str | None = None,
        curve_server_key: str | os.PathLike[str] | None = None,
        curve_client_key: str | os.PathLike[str] | None = None,
        exactly_once: bool = True,
    ) -> None:
        self.timeout = positive(timeout)
        self._channel = Channel.to(
            endpoints,
            Random(),
            discover=discover,
            spread=spread,
            dial_seconds=positive(dial_timeout),
            login=Login.of(user, password),
            exactly_once=exactly_once,
        )
        self._keys = Keyring(Curve.of(curve_server_key, curve_client_key))
        self._poll = select.poll()
        self._transport = CallTransport(
            self._channel, lambda fd: self._poll.register(fd, select.POLLIN), self._poll.unregister, self._keys
        )
        self._wakeup = Wakeup()
        self._poll.register(self._wakeup.fd, select.POLLIN)
        self._io_lock = threading.Lock()
        self._inbox: deque[Call] = deque()
        self._closed_streams: deque[Stream] = deque()  # for the holder of the I/O lock to close
        self._waiting: dict[Call, None] = {}  # in FIFO order
        self._sleeping = False
        self._callback_thread = 0  # the thread that is running a callback
        self._closed = False
        self._pid = os.getpid()
        self._discover = discover
        self._starting = threading.Lock()
        self._watches: WatchThread | None = None
        self._keeper: LeaseKeeper | None = None
        self._callbacks: dict[int, Watch] = {}
        self._last_watch_id = 0

    # ---- calls

    def call(self, request: Request[T]) -> T:
        """Send a request of kvorum.core.api and wait for its response."""
        if self._closed:
            raise RuntimeError("this client is closed")
        timeout = self.timeout if request.timeout is None else positive(request.timeout)
        call = Call(request.method, request.payload, monotonic() + timeout, idempotent=request.idempotent)
        self._inbox.append(call)
        self.wait(call)
        if call.error is not None:
            raise call.error
        return api.read(request, call.reply)

    def ask(self, ask: Request[T]) -> T:
        """Deprecated: use call()."""
        _deprecation.warn("Client.ask()", "Client.call()")
        return self.call(ask)

    get = _method(api.get)
    get_response = _method(api.get_response)
    get_prefix = _method(api.get_prefix)
    get_prefix_response = _method(api.get_prefix_response)
    get_range = _method(api.get_range)
    get_range_response = _method(api.get_range_response)
    get_all = _method(api.get_all)
    get_all_response = _method(api.get_all_response)
    stream = _stream_method(api.stream)
    stream_range = _pair_stream_method(api.stream_range)
    stream_prefix = _pair_stream_method(api.stream_prefix)
    stream_all = _pair_stream_method(api.stream_all)
    put = _method(api.put)
    put_if_not_exists = _method(api.put_if_not_exists)
    replace = _method(api.replace)
    delete = _method(api.delete)
    delete_range = _method(api.delete_range)
    delete_prefix = _method(api.delete_prefix)
    transaction = _method(api.transaction)
    compact = _method(api.compact)
    lease_grant = _method(api.lease_grant)
    revoke_lease = _method(api.revoke_lease)
    refresh_lease = _method(api.refresh_lease)
    get_lease_info = _method(api.get_lease_info)
    leases = _method(api.leases)
    leases_response = _method(api.leases_response)
    status = _method(api.status)
    status_response = _method(api.status_response)
    member_list = _method(api.member_list)
    add_member = _method(api.add_member)
    add_member_response = _method(api.add_member_response)
    remove_member = _method(api.remove_member)
    update_member = _method(api.update_member)
    promote_member = _method(api.promote_member)
    alarm_response = _method(api.alarm_response)
    list_alarms = _method(api.list_alarms)
    create_alarm = _method(api.create_alarm)
    disarm_alarm = _method(api.disarm_alarm)
    hash = _method(api.hash)
    hash_kv = _method(api.hash_kv)
    changes = _method(feed.changes)
    revision_times = _method(feed.revision_times)
    revision_at = _method(feed.revision_at)
    busiest_callers = _method(busiest_callers)
    defragment = _method(api.defragment)
    move_leader = _method(api.move_leader)
    downgrade = _method(api.downgrade)
    hello = _method(api.hello)
    enable_auth = _method(auth.enable_auth)
    disable_auth = _method(auth.disable_auth)
    auth_status = _method(auth.auth_status)
    add_user = _method(auth.add_user)
    remove_user = _method(auth.remove_user)
    get_user = _method(auth.get_user)
    get_user_response = _method(auth.get_user_response)
    list_users = _method(auth.list_users)
    list_users_response = _method(auth.list_users_response)
    change_password = _method(auth.change_password)
    grant_role = _method(auth.grant_role)
    revoke_role = _method(auth.revoke_role)
    add_role = _method(auth.add_role)
    remove_role = _method(auth.remove_role)
    get_role = _method(auth.get_role)
    get_role_response = _method(auth.get_role_response)
    list_roles = _method(auth.list_roles)
    list_roles_response = _method(auth.list_roles_response)
    grant_permission = _method(auth.grant_permission)
    revoke_permission = _method(auth.revoke_permission)

    transactions = Transactions()

    @property
    def members(self) -> list[Member]:
        """The members of the cluster. Linearizable."""
        return self.call(api.members())

    def txn(self) -> Txn[tuple[bool, list[object]]]:
        """Build a transaction: `client.txn().if_(...).then(...).else_(...).commit()` (kvorum.txn)."""
        return Txn(self.transaction)

    def lock(self, name: Key, ttl: int = 60) -> Lock:
        """A kvorum.recipes.Lock, not acquired yet: `with client.lock("report"): ...`."""
        from kvorum.recipes import Lock  # lazily, to keep the import of the client fast

        return Lock(self, name, ttl)

    def diff(self, prefix: Key, from_revision: int, to_revision: int | None = None) -> Iterator[Difference]:
        """Iterate over the keys under `prefix` whose value or lease differs between two revisions, in key order.

        Args:
          to_revision: None is the newest.
        Raises:
          Compacted, FutureRevision, PermissionDenied: during the iteration.
        """
        from kvorum.undo import differences, reading  # lazily, as in lock()

        return differences(self, reading.Diff(prefix, from_revision, to_revision))

    def plan_undo(self, prefix: Key, **options: Unpack[UndoOptions]) -> Plan:
        """Plan the writes that put the keys under `prefix` back as they were. Nothing changes until Plan.apply().

        Raises:
          Compacted: the target is compacted, and there is no archive or snapshot.
          UndoError: the backup lacks the target or belongs to another cluster, or the state file cannot be used.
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
        on_lost: Callable[[Lease], None] | None = None,
        timeout: float | None = None,
    ) -> Lease:
        """Grant a lease of `ttl` seconds and keep it alive. A `with` revokes it at the end.

        Args:
          on_lost: called once, in the client's lease thread, if the lease is lost.
        Raises:
          LeaseExists: `lease_id` is in use.
          LeaseTTLTooLarge: `ttl` is over 9,000,000,000 s.
        """
        with self._starting:
            if self._keeper is None:
                self._keeper = LeaseKeeper(self)
        return self._keeper.grant(ttl, lease_id, on_lost, timeout)

    @_deprecation.renamed_argument("ask", "request")
    def read_stream(self, request: Request[T]) -> Iterator[T]:
        """Send a streaming request and yield each part of the response."""
        timeout = self.timeout if request.timeout is None else positive(request.timeout)
        stream, first = Stream(), True
        try:
            while True:
                if self._closed:
                    raise RuntimeError("this client is closed")
                call = Call(request.method, request.payload, monotonic() + timeout, idempotent=first, stream=stream)
                self._inbox.append(call)
                self.wait(call)
                if call.error is not None:
                    raise call.error
                if stream.ended:
                    return
                yield api.read(request, call.reply)
                first = False
        finally:
            if not (stream.over or self._closed or self._pid != os.getpid()):
                self._closed_streams.append(stream)
                self.drive()  # closes the stream, unless another thread has the I/O lock and closes it

    def snapshot(
        self,
        file: BinaryIO,
        *,
        progress: Callable[[int, int], None] | None = None,
        prepare_timeout: float = PREPARE_SECONDS,
    ) -> int:
        """Write a snapshot of the connected node into `file`: all keys, their history and the leases.

        etcd's tools can restore it. The file ends with its SHA-256. Returns its size in bytes. The client's timeout
        applies to each chunk but the first, for which the node reads its whole store: `prepare_timeout` limits that.
        After an error the file is incomplete. `progress(written, total)` is called after each chunk, with byte counts.
        """
        reader = SnapshotReader(self.timeout, positive(prepare_timeout))
        try:
            while not reader.done:
                sent_at = monotonic()
                response = self.call(reader.next_request())
                file.write(reader.read(response, monotonic() - sent_at))
                if progress is not None:
                    progress(reader.bytes, reader.total_bytes)
        except BaseException:
            cancel = reader.cancel_request()
            if cancel is not None and not self._closed:
                self.submit(cancel.method, cancel.payload)
                self.drive(CANCEL_SECONDS)
            raise
        return reader.bytes

    # ---- many calls from one thread

    def submit(
        self,
        method: int,
        request: bytes,
        callback: Callable[[Call], None] | None = None,
        *,
        timeout: float | None = None,
        idempotent: bool = False,
        again: bool = _deprecation.NOT_GIVEN,
    ) -> Call:
        """Queue a request and return at once. When the call is finished, the thread that does the I/O runs
        `callback(call)`.

        This is the lowest and fastest interface: bytes in, bytes out. `call.error` is the error or None; `call.reply`
        is the encoded response. A callback may submit() calls, but must not wait for one. Submitted calls are sent
        together by the next drive(), or with the next call of any thread.

        Args:
          request: the encoded request message of `method` (kvorum.wire.METHODS).
          idempotent: the request may be sent twice.
          again: deprecated name of `idempotent`.
        Raises:
          Unavailable: SUBMITTED_MAX calls are in flight. Call drive() first.
        """
        if again is not _deprecation.NOT_GIVEN:
            _deprecation.warn("submit(again=)", "submit(idempotent=)")
            idempotent = idempotent or again
        if len(self._inbox) + self._channel.load >= SUBMITTED_MAX:
            raise errors.Unavailable("kvorum: this client has too many calls in flight", errors.Code.RESOURCE_EXHAUSTED)
        call = Call(method, request, monotonic() + (timeout or self.timeout), callback, idempotent=idempotent)
        self._inbox.append(call)
        if self._sleeping:
            self._wake()
        return call

    def wait(self, call: Call) -> None:
        """Wait until a call of submit() is finished. Its callback may still be running then."""
        if call.finished:
            return
        if self._io_lock.acquire(False):
            self._do_io_until(call)
        else:
            self._wait_turn(call)

    def pipeline(self) -> Pipeline:
        """Queue many calls and read their responses later (kvorum.sync.pipeline)."""
        return Pipeline(self)

    def drive(self, timeout: float = 0.0) -> int:
        """Send what is queued, and wait up to `timeout` seconds until a call is finished. Returns the number of calls
        that finished."""
        until = monotonic() + timeout
        if not self._io_lock.acquire(timeout=max(timeout, 0)):
            return 0
        try:
            done = self._turn()
            while not done and (left := until - monotonic()) > 0:
                self._sleep(left)
                done = self._turn()
            return done
        finally:
            self._io_lock.release()
            self._wake_next()

    @property
    def inflight(self) -> int:
        """The number of unfinished calls of all threads."""
        return len(self._inbox) + self._channel.load

    # ---- connection state and closing

    @property
    def via(self) -> str:
        """The connected endpoint, or the one to be tried next."""
        return self._channel.via

    def close(self) -> None:
        """Close the connections. Other threads' pending calls fail as if the connection had been lost."""
        if self._closed:
            return
        if self._watches is not None:
            self._watches.close()
        if self._keeper is not None:
            self._keeper.close()
        self._closed = True
        self._wake()
        with self._io_lock:
            try:
                self._channel.end(monotonic(), "the client was closed")
                self._deliver()
            finally:
                self._transport.close()
                self._wakeup.close()
        self._wake_next()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _watch_thread(self) -> WatchThread:
        with self._starting:
            if self._watches is None:
                has_user = self._channel.login is not None
                self._watches = WatchThread(
                    self._hello_via,
                    discover=self._discover,
                    has_user=has_user,
                    curve=self._keys,
                    on_leaderless=self._channel.avoid,
                )
            return self._watches

    def _hello_via(self, timeout: float, refused_token: bytes | None) -> tuple[pb.HelloResponse, str, bytes]:
        """For the watch thread: the response to Hello, its endpoint, and a token that is not the refused one."""
        login = self._channel.login
        if login is not None and refused_token is not None:
            login.refused(refused_token)
        hello = self.hello(timeout=timeout)
        return hello, self.via, login.token if login is not None else b""

    # ---- the I/O lock, the inbox, waiting threads

    def _wait_turn(self, call: Call) -> None:
        """Wait until `call` is finished. Take over the I/O if the I/O lock becomes free."""
        if self._callback_thread == threading.get_ident():
            self._channel.cancel(call)
            raise RuntimeError("a callback must not wait for a call: it would wait forever")
        waiter = threading.Lock()
        waiter.acquire()
        call.waiter = waiter
        self._waiting[call] = None
        try:
            while not call.finished:
                if self._io_lock.acquire(False):
                    self._do_io_until(call)
                    break
                if self._sleeping:
                    self._wake()
                waiter.acquire()  # until the call is finished, or this thread must take over the I/O
        except BaseException:
            self._channel.cancel(call)
            if self._sleeping:
                self._wake()  # the thread that does the I/O sends the cancellation
            self._waiting.pop(call, None)
            self._wake_next()  # in case this thread was woken to take over the I/O
            raise
        self._waiting.pop(call, None)

    def _do_io_until(self, call: Call) -> None:
        """With the I/O lock: do the I/O for all threads until `call` is finished."""
        try:
            self._turn()
            while not call.finished:
                self._sleep(float("inf"))
                self._turn()
        except BaseException:
            self._channel.cancel(call)
            if self._pid == os.getpid():
                self._transport.send_cancellations(monotonic())
            raise
        finally:
            self._waiting.pop(call, None)
            self._io_lock.release()
            self._wake_next()

    def _wake_next(self) -> None:
        """The I/O lock is free: wake a thread whose call is not finished, to take over the I/O."""
        if self._waiting:
            for call in list(self._waiting):
                if not call.finished:
                    _wake_waiter(call)
                    return

    def _turn(self) -> int:
        """With the I/O lock: do all that can be done without waiting. Returns how many calls were finished."""
        if self._pid != os.getpid():
            raise RuntimeError("a client cannot be used in a forked child: make a new one there")
        channel, inbox = self._channel, self._inbox
        now = monotonic()
        while inbox:
            channel.submit(inbox.popleft(), now)
        while self._closed_streams:
            channel.close_stream(self._closed_streams.popleft())
        if self._closed:
            channel.end(now, "the client was closed")
        else:
            self._transport.pump(now)
        return self._deliver()

    def _deliver(self) -> int:
        finished, done = self._channel.finished, 0
        while finished:
            call = finished.popleft()
            done += 1
            if call.waiter is not None:
                _wake_waiter(call)
            if call.callback is not None:
                self._callback_thread = threading.get_ident()
                try:
                    call.callback(call)
                finally:
                    self._callback_thread = 0
        return done

    def _sleep(self, longest: float) -> None:
        """Wait until a file descriptor is readable, the channel's tick() is due, or `longest` seconds have passed."""
        self._sleeping = True
        try:
            if self._inbox:
                return
            wait = min(self._transport.wait(monotonic()), longest)
            for fd, _ in self._poll.poll(None if wait == float("inf") else wait * 1000 + 0.999):
                if fd == self._wakeup.fd:
                    self._wakeup.clear()
                else:
                    self._transport.readable(fd)
        finally:
            self._sleeping = False

    def _wake(self) -> None:
        self._sleeping = False
        self._wakeup.notify()


def _wake_waiter(call: Call) -> None:
    assert call.waiter is not None
    with contextlib.suppress(RuntimeError):  # it has been woken before
        call.waiter.release()


client = Client
"""`kvorum.client(...)`, as in python-etcd3."""
