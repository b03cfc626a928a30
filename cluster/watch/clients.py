"""The clients of the watch process, and the jobs that serve them (cluster/watch/streams.py, cluster/scheduler.py).

    account ──▶ client ─┬─ its tasks, in order: events, progress, checks of permissions
                        └─ each stream: unsent responses, stalled watchers, requests; at its end, removing its watchers

A *parcel* is a batch of changes for all watchers of the same keys. A *bundle* is one client's watchers of those keys.
A *task* does one thing, such as sending a parcel, for each of some watchers of a client. A *scan* matches changes with
bundles, in revision order. A client's `holder` is its account in the memory *budget*. Its `number` identifies its
connection at a gateway, and is 0 for a native client.

A step handles about STEP_WORK watchers or requests. A job that cannot send waits until it can, and costs nothing
meanwhile. A client's tasks wait only briefly, and only if all of them would: for a full connection, or for the client's
only stream. Otherwise the watcher is *stalled*: it gives up its queued events, and catches up when its stream is read.
If it stalls again while it catches up, it keeps its current parcel, so that it advances by a slice each time. That
takes a copy for each stream, so the client must have shown that it reads, and the copy must fit into the budget. A
gateway's connection that has room again shows nothing about any of its clients. So until a client has shown it, its
watchers that catch up wait for a full gateway as long as it takes, with the parcels that they share.

A connected client is always notified that a stream was closed. Otherwise it would wait for events forever.

cluster/watch/delivery.py decides what a watcher is sent, and so its state. `set_state` makes every transition.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from cluster.ipc.origins import Origins
from cluster.scheduler import Scheduler, Share
from cluster.serving.budget import ITEM_BYTES, Budget, Holder
from cluster.serving.connection import Connection, Connections, Sockets
from cluster.serving.outbox import Outbox
from cluster.watch.broadcast import WatchSpec
from cluster.watch.encoding import count_events, encode_response
from cluster.watch.guard import Login
from cluster.watch.sender import Sender
from cluster.watch.streams import (
    NEVER,
    Bundle,
    Client,
    Parcel,
    Request,
    Response,
    Stream,
    Task,
    WatchConnection,
    Watcher,
    WatcherState,
)
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind

STREAMS_MAX = 1_000_000
STEP_WORK = 32
WORK_BYTES: Final = 8 << 10
"""The number of bytes sent that add 1 to `WatchClients.work`, as handling one watcher does."""
WORK_RESPONSES: Final = 4
"""The number of a parcel's responses to one watcher that add 1 to `WatchClients.work`."""
WAIT_TICKS = 2
"""How many ticks a client's tasks wait for the client to read, before the watcher is stalled."""
PATIENCE_TICKS = 20
"""For how many ticks in total a watcher that has fallen behind may wait for its client to read.

Until then, a compaction keeps the revisions that the watcher still needs.
"""


def _unset(stream: Stream) -> bool:
    raise AssertionError("the watch process is not fully built")


class WatchClients:
    """All connections, streams and watchers of this process.

    Args:
      on_gone: called with the identity of each connection that has ended.
    """

    def __init__(
        self, sockets: Sockets, scheduler: Scheduler, budget: Budget, origins: Origins, on_gone: Callable[[bytes], None]
    ) -> None:
        self.scheduler = scheduler
        self.budget = budget
        self._origins = origins
        self._on_gone = on_gone
        self.connections = Connections(sockets, budget, self._new_connection, self._close_connection)
        self.outbox = Outbox(self.connections, scheduler, budget)
        self._sender = Sender(self.outbox, budget)
        self.serve_request: Callable[[Stream], bool] = _unset
        """A callback that serves a stream's first request. It returns False if the stream must wait."""
        self.resume: Callable[[Watcher], None] = self.remove
        """A callback that continues a stalled watcher when its stream can take responses again."""
        self.all: dict[Client, None] = {}
        self.streams: dict[Stream, None] = {}
        self.requiring_leader: OrderedDict[Stream, int] = OrderedDict()
        """The streams that require a leader, each with the tick at which it was opened, the oldest first.

        cluster/watch/dismissal.py ends them when the member loses touch with the cluster.
        """
        self.without_requirement: OrderedDict[Stream, int] = OrderedDict()
        """The streams that require no leader, except those of a gateway's clients, each with the tick at which it was
        opened, the oldest first."""
        self.waiting: dict[Stream, None] = {}
        """The streams whose first request cannot be served yet (cluster/watch/requests.py)."""
        self.quiet: OrderedDict[Watcher, int] = OrderedDict()
        """The watchers with progress_notify, each with the tick of its last response, the oldest first."""
        self.current: dict[Watcher, int] = {}
        """The watchers that were synced and have fallen behind. A compaction keeps the revisions that they still need.

        Each maps to a deadline: it loses this protection when `waited()` of its stream reaches that value.
        """
        self.with_tasks: dict[Client, None] = {}
        self.watcher_count = 0
        self.behind_count = 0
        self.unsent_events = 0
        self.work = 0
        """A running total of the work done, by which a job limits the length of a step.

        Handling a watcher or a request adds about 1, and sending a response adds 1 for every WORK_BYTES bytes. A step
        ends when the total has grown by its limit, such as STEP_WORK.
        """
        self.ticks = 0
        self.now = 0.0
        """The time at which this turn of the event loop began, in seconds."""
        self.oldest_task = 0.0
        """The time at which the oldest of the tasks that began in this turn was queued, in seconds; inf if none began.

        It feeds the metric of how long events wait.
        """
        self._blocked: dict[Client, None] = {}  # the clients whose tasks wait
        self._count_by_spec: dict[WatchSpec, int] = {}

    # ---- connections and clients

    def _new_connection(self, identity: bytes, address: str, holder: Holder) -> Connection:
        return WatchConnection(identity, address, holder, self.scheduler.connect(address))

    def connection(self, identity: bytes) -> WatchConnection:
        connection = self.connections.get(identity)
        assert isinstance(connection, WatchConnection)
        return connection

    def _close_connection(self, connection: Connection) -> None:
        """Handle the end of a connection: start a job that closes its streams."""
        assert isinstance(connection, WatchConnection)
        streams = connection.streams

        def step() -> bool:
            for _ in range(min(STEP_WORK, len(streams))):
                self.work += 1
                self.close(streams.popitem()[1])
            return bool(streams)

        connection.waiting.clear()
        self.scheduler.wake(Share(connection.share, step))
        self.scheduler.disconnect(connection.address)
        self._on_gone(connection.identity)

    def _acquire(self, connection: WatchConnection, id: int, login: Login | None) -> Client:
        """Find or create the client of a new stream, and count the stream for it."""
        origin = self._origins.of(connection.identity, id)
        address = "" if origin is None else origin.address
        account = f"user {login.user}" if login is not None and login.user else address
        number = self._origins.connection(connection.identity, id)
        client = connection.clients.get((number, account))
        if client is None:
            # A gateway's client (`number` > 0) gets its own memory account. A native one uses its connection's.
            holder = self.budget.open(address, None) if number else connection.holder
            client = Client(connection, number, account, self.scheduler.connect(account), holder)
            connection.clients[number, account] = client
            self.all[client] = None
        client.streams += 1
        if client in self._blocked:  # its tasks may wait for a stream that is no longer the only one
            self.scheduler.wake(client.job)
        return client

    def _release(self, client: Client) -> None:
        """Count one stream less for the client. After its last one, forget it in the scheduler and the budget too."""
        client.streams -= 1
        if not client.streams:
            del client.connection.clients[client.number, client.account]
            del self.all[client]
            self.scheduler.disconnect(client.account)
            if client.number:
                self.budget.close(client.holder)
            client.recheck = None
            client.bookmarking = None

    # ---- streams

    def open(self, connection: WatchConnection, id: int, login: Login | None, *, accepts_shared: bool) -> Stream:
        """Open a stream. With `accepts_shared`, as for a gateway's clients, its watchers can share a response.

        Raises Refused if it is open already, and TooManyRequests if the process has STREAMS_MAX streams.
        """
        if id in connection.streams:
            raise errors.Refused(f"kvorum: stream {id} is already open", errors.Code.ALREADY_EXISTS)
        if len(self.streams) >= STREAMS_MAX:
            raise errors.TooManyRequests
        stream = connection.streams[id] = Stream(self._acquire(connection, id, login), id, accepts_shared, login)
        stream.job.step = lambda: self._serve(stream)
        self.streams[stream] = None
        return stream

    def assign_to_user(self, stream: Stream) -> None:
        """Move a stream without watchers to the account of its user, who was not known when it was opened."""
        login = stream.login
        client = stream.client
        job = stream.job
        if login is not None and login.user and not stream.watchers and client.account != f"user {login.user}":
            stream.client = self._acquire(stream.connection, stream.id, login)
            stream.job = Share(stream.client.share, job.step)
            job.step = None
            _charge_stream(client.holder, stream, -1)
            _charge_stream(stream.client.holder, stream, 1)
            self._release(client)
            self.scheduler.wake(stream.job)

    def add_request(self, stream: Stream, request: Request) -> None:
        """Queue a request on its stream. Raises TooManyRequests if the client's queued requests use up its memory."""
        if not self.budget.accepts_request(stream.client.holder):
            raise errors.TooManyRequests
        stream.client.holder.add_requests(len(request.payload) + ITEM_BYTES)
        stream.requests.append(request)
        if len(stream.requests) == 1:
            self.scheduler.wake(stream.job)

    def pop_request(self, stream: Stream) -> None:
        stream.client.holder.add_requests(-len(stream.requests.pop(0).payload) - ITEM_BYTES)

    def pause(self, stream: Stream, paused: bool) -> None:
        if stream.paused and not paused:
            stream.has_resumed = True
        stream.paused = paused
        if not paused:
            self.scheduler.wake(stream.job)
            self._unblock(stream.client)

    def close(self, stream: Stream) -> None:
        """End a stream. Nothing more is sent on it, and its job removes its watchers."""
        if not stream.closed:
            stream.closed = True
            del self.streams[stream]
            stream.connection.streams.pop(stream.id, None)
            self.requiring_leader.pop(stream, None)
            self.without_requirement.pop(stream, None)
            self.waiting.pop(stream, None)
            self.unsent_events -= sum([count_events(response) for response in stream.unsent])
            _charge_stream(stream.client.holder, stream, -1)
            stream.unsent = []
            stream.requests = []
            self.scheduler.wake(stream.job)
            self._unblock(stream.client)

    def refuse(self, connection: WatchConnection, id: int, method: int, error: errors.KvorumError) -> None:
        """Close the stream, if it is open, and send the client the reason."""
        stream = connection.streams.get(id)
        if stream is not None:
            self.close(stream)
        self.outbox.put(connection, wire.encode(method, Kind.STREAM_CLOSE, error.code, id, error.text.encode()))

    def _serve(self, stream: Stream) -> bool:
        """Run one step of a stream's job: send unsent responses, resume stalled watchers, then serve requests.

        For a closed stream, it removes the watchers instead. Returns whether the job can continue.
        """
        limit = self.work + STEP_WORK
        job = stream.job
        while self.work < limit and stream.job is job:  # `assign_to_user` can replace the stream's job
            self.work += 1
            if stream.closed:
                if not stream.watchers:
                    job.step = None
                    self._release(stream.client)
                    return False
                self.remove(stream.watchers.popitem()[1])
            elif stream.paused or not (stream.unsent or stream.stalled or stream.requests):
                return False
            elif not self._sender.accepts(stream.client, _size(stream.unsent[0]) if stream.unsent else 0):
                self._sender.wait(stream.connection, job)
                return False
            elif stream.unsent:
                self.unsent_events -= count_events(stream.unsent[0])
                stream.client.holder.add_building(-_size(stream.unsent[0]))
                self._put(stream, stream.unsent.pop(0))
                self._unblock(stream.client)
            elif stream.stalled:
                watcher = stream.stalled.popitem()[0]
                self._count_stall(stream)
                if not stream.client.number:  # the connection is the client's own, and has room again
                    stream.has_resumed = True
                self.resume(watcher)
            elif stream.awaits_progress or not self.serve_request(stream):
                return False
        return True

    # ---- watchers

    def add(self, watcher: Watcher) -> None:
        watcher.stream.watchers[watcher.id] = watcher
        watcher.stream.client.watchers[watcher] = None
        self._count_by_spec[watcher.spec] = self._count_by_spec.get(watcher.spec, 0) + 1
        self.watcher_count += 1
        if watcher.progress:
            self.quiet[watcher] = self.ticks

    def count(self, spec: WatchSpec) -> int:
        """The number of watchers whose WatchSpec equals `spec`."""
        return self._count_by_spec.get(spec, 0)

    def remove(self, watcher: Watcher) -> None:
        stream = watcher.stream
        self._withdraw_bookmark(watcher)
        stream.watchers.pop(watcher.id, None)
        del stream.client.watchers[watcher]
        if watcher in stream.stalled:
            del stream.stalled[watcher]
            self._count_stall(stream)
        self.watcher_count -= 1
        left = self._count_by_spec[watcher.spec] = self._count_by_spec[watcher.spec] - 1
        if not left:
            del self._count_by_spec[watcher.spec]
        self.quiet.pop(watcher, None)
        self.set_state(watcher, WatcherState.CLOSED)

    def set_state(self, watcher: Watcher, state: WatcherState, bundle: Bundle | None = None) -> None:
        """Set the state of a watcher that is not closed, and move it from its old bundle into `bundle`, if any.

        This also updates `behind_count` and `current`.
        """
        old = watcher.state
        old_bundle = watcher.bundle
        assert old is not WatcherState.CLOSED
        watcher.state = state
        watcher.bundle = bundle
        if old_bundle is not None:
            del old_bundle.watchers[watcher]
        if bundle is not None:
            bundle.watchers[watcher] = None
        if old_bundle is not None:
            old_bundle.prune()
        if old is not WatcherState.SYNCED and old is not WatcherState.NEW:
            self.behind_count -= 1
        if state is WatcherState.SYNCED or state is WatcherState.CLOSED:
            self.current.pop(watcher, None)
        else:
            self.behind_count += 1
            if old is WatcherState.SYNCED:
                self.current[watcher] = self.waited(watcher.stream) + PATIENCE_TICKS

    def waited(self, stream: Stream) -> int:
        """The total number of ticks for which responses have waited for this stream to be read."""
        return stream.client.waited + stream.waited + (self.ticks - stream.stalled_at if stream.stalled else 0)

    def _count_stall(self, stream: Stream) -> None:
        """Add the time since `stalled_at` to the stream's total wait.

        Call it after a watcher was taken from `stalled`.
        """
        stream.waited += self.ticks - stream.stalled_at
        stream.stalled_at = self.ticks

    def note_response(self, watcher: Watcher) -> None:
        """Restart the interval after which a watcher with progress_notify is sent a progress notification."""
        self.quiet[watcher] = self.ticks
        self.quiet.move_to_end(watcher)

    # ---- tasks

    def add_task(self, client: Client, task: Task, size: int = 0, held: int = 0) -> None:
        """Queue a task with `size` bytes of changes, of which `held` are charged to the client."""
        task.queued_at = self.now
        bundle = task.bundle
        # The bundle's first queued task: everything up to the scan's position has been sent.
        if bundle is not None and bundle.scan is not None and not bundle.queued_bytes:
            bundle.queued_after = bundle.scan.position
        self.charge(client, task, size + ITEM_BYTES, held + ITEM_BYTES)
        # Later changes must not overtake a task of another kind, such as a check of permissions. So they can no longer
        # be added to the tasks before it.
        if task.parcel is None:
            client.extensible.clear()
        elif bundle is not None:
            client.extensible[bundle] = task
        client.tasks.append(task)
        client.parcels += task.parcel is not None
        if len(client.tasks) == 1:
            self.with_tasks[client] = None
            client.job.step = lambda: self._run_tasks(client)
            self.scheduler.wake(client.job)

    def charge(self, client: Client, task: Task, size: int, held: int) -> None:
        """Record that a task has grown by `size` bytes, and charge `held` of them to its client."""
        task.size += size
        task.held += held
        client.holder.add_building(held)
        if task.bundle is not None:
            task.bundle.queued_bytes += size

    def _run_tasks(self, client: Client) -> bool:
        """Run one step of a client's job: its next tasks, in order. Returns whether the job can continue."""
        limit = self.work + STEP_WORK
        tasks = client.tasks
        if self._blocked:
            self._blocked.pop(client, None)
        while tasks:
            task = tasks[0]
            rest = task.rest
            bundle = task.bundle
            if rest is None:
                rest = task.rest = list(task.watchers)
                rest.reverse()
                if bundle is not None and client.extensible.get(bundle) is task:
                    del client.extensible[bundle]
                self.oldest_task = min(self.oldest_task, task.queued_at)
            while rest:
                if self.work >= limit:
                    return True
                self.work += 1
                watcher = rest[-1]
                # Skip a watcher that was closed, or has left the bundle, since the task began.
                is_member = watcher.state is not WatcherState.CLOSED if bundle is None else watcher.bundle is bundle
                if is_member and not watcher.stream.closed and not task.action(watcher):
                    self._blocked[client] = None
                    return False
                rest.pop()
            self.charge(client, task, -task.size, -task.held)
            if task.done is not None:
                task.done()
            client.parcels -= tasks.popleft().parcel is not None
            self.work += 1
            if tasks and self.work >= limit:
                return True
        del self.with_tasks[client]
        client.job.step = None
        return False

    def _unblock(self, client: Client) -> None:
        if client in self._blocked:
            self.scheduler.wake(client.job)

    def unblock_all(self) -> None:
        """Wake all clients whose first task could not continue, so that it tries again."""
        for client in self._blocked:
            self.scheduler.wake(client.job)

    # ---- sending

    def is_ready(self, stream: Stream, size: int = 0) -> bool:
        """Whether the stream can take a response of this size."""
        return not stream.paused and not stream.unsent and self._sender.accepts(stream.client, size)

    def move_resumption(self, watcher: Watcher, revision: int) -> None:
        """Record that the client would resume this watch at `revision` or later if it reconnected.

        Call it before sending or deferring the response that moves the client on. It withdraws the watcher's bookmark
        (see `send_bookmark`), which would move the client back.
        """
        watcher.resumes_at = max(watcher.resumes_at, revision)
        self._withdraw_bookmark(watcher)

    def _withdraw_bookmark(self, watcher: Watcher) -> None:
        if watcher.has_bookmark and not watcher.stream.closed:
            self._sender.put_bookmark(watcher, [])

    def send(self, watcher: Watcher, responses: list[Response], resumes_at: int) -> bool:
        """Send `responses` in order. Returns False, and sends nothing, if the stream is not ready.

        Only the first is sent at once. The others are queued in the stream's `unsent`, and count as sent. `resumes_at`
        is the revision at which a client that has received them all would resume the watch.
        """
        stream = watcher.stream
        if not self.is_ready(stream, _size(responses[0])):
            return False
        self.move_resumption(watcher, resumes_at)
        stream.client.waiting_since = NEVER
        self._put(stream, responses[0])
        for response in responses[1:]:
            self.defer(stream, response)
        return True

    def send_parcel(self, watcher: Watcher, parcel: Parcel) -> bool:
        """Send all events of a parcel at once. Returns False if the stream is not ready.

        A native client gets one response. A gateway gets a single copy of `parcel.responses` for all its watchers.
        """
        stream = watcher.stream
        resumes_at = parcel.changes[-1].revision + 1
        if not stream.accepts_shared:
            return self.send(watcher, [encode_response(parcel.header, watcher.id, [parcel.events])], resumes_at)
        if not self.is_ready(stream, parcel.size):
            return False
        watcher.resumes_at = resumes_at
        stream.client.waiting_since = NEVER
        stream.sent_bytes += parcel.size
        self.work += self._sender.put_shared(watcher, parcel) // WORK_BYTES + len(parcel.responses) // WORK_RESPONSES
        return True

    def send_final(self, watcher: Watcher, notification: Response) -> None:
        """Send a progress notification on a stream that is about to end, even if the stream is not ready."""
        self._sender.put_final(watcher, notification)

    def send_bookmark(self, watcher: Watcher, notification: Response) -> bool:
        """Give the gateway a *bookmark*: a progress notification that it keeps, to send if it must end the stream
        itself.

        Returns False if the connection is full, so the task must try again.
        """
        stream = watcher.stream
        if not self._sender.accepts(stream.client, _size(notification)):
            self._sender.wait(stream.connection, stream.client.job)
            return False
        self._sender.put_bookmark(watcher, notification)
        return True

    def respond(self, stream: Stream, response: pb.WatchResponse) -> None:
        """Send a response without events, such as `created` or `canceled`, ahead of all later events.

        Unlike events, it could not be produced again, so it is never refused. On a paused stream it waits in `unsent`.
        """
        if stream.closed:
            return
        if stream.paused or stream.unsent:
            self.defer(stream, [response.SerializeToString()])
        else:
            self._put(stream, [response.SerializeToString()])

    def _put(self, stream: Stream, response: Response) -> None:
        size = _size(response)
        stream.sent_bytes += size
        self.work += size // WORK_BYTES
        self._sender.put(stream, response)

    def defer(self, stream: Stream, response: Response) -> None:
        """Queue a response in the stream's `unsent`, from which its job sends it. The response counts as sent."""
        stream.unsent.append(response)
        stream.client.holder.add_building(_size(response))
        self.unsent_events += count_events(response)
        self.scheduler.wake(stream.job)

    def wait_or_stall(self, watcher: Watcher, *, may_wait: bool = True) -> bool:
        """Handle a response that the watcher's stream has refused: let the client's tasks wait, or stall the watcher.

        Returns False if the task must try again later, and True if the watcher was stalled. Without `may_wait`, it is
        stalled at once.
        """
        stream = watcher.stream
        client = stream.client
        # `is_held`: this stream alone is blocked, and not the whole connection. Waiting for it would delay the client's
        # other streams, if it has any.
        is_held = stream.paused or bool(stream.unsent)
        if may_wait and (client.streams == 1 or not is_held):
            if client.waiting_since == NEVER:
                client.waiting_since = self.ticks
            # A watcher that catches up waits for a full gateway without a limit, until its client is known to read.
            awaits_gateway = stream.is_untried and watcher.state is WatcherState.CATCHING_UP and not is_held
            if awaits_gateway or self.ticks - client.waiting_since < WAIT_TICKS:
                if not is_held:
                    self._sender.wait(stream.connection, client.job)
                return False
        self.set_state(watcher, WatcherState.STALLED)
        if not stream.stalled:
            stream.stalled_at = self.ticks
            self.scheduler.wake(stream.job)
        stream.stalled[watcher] = None
        return True

    def tick(self, now: int) -> None:
        """Advance to tick `now`: check the connections, and wake the clients whose tasks have waited for WAIT_TICKS."""
        self.ticks = now
        self.connections.tick()
        self.outbox.tick()
        for client in self._blocked:
            if client.waiting_since != NEVER:
                client.waited += 1
                if now - client.waiting_since >= WAIT_TICKS:
                    self.scheduler.wake(client.job)


def _charge_stream(holder: Holder, stream: Stream, sign: int) -> None:
    """Charge the stream's queued requests and unsent responses to `holder` (`sign` 1), or release them (-1)."""
    holder.add_requests(sign * sum([len(request.payload) + ITEM_BYTES for request in stream.requests]))
    holder.add_building(sign * sum([_size(response) for response in stream.unsent]))


def _size(response: Response) -> int:
    size = 0
    for part in response:
        size += len(part)
    return size
