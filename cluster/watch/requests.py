"""Serves etcd's WatchRequest (create, cancel, progress), as steps of its stream's job (cluster/watch/clients.py).

A request, and those behind it on its stream, wait while

  - there is no session with apply, or apply does not yet send the previous values (prev_kv) that a watcher needs,
  - auth is on, and the rules or the user of the stream's token are not known yet, or
  - this process lacks changes that were visible to clients when the request arrived (cluster/ipc/visible_revision.py).
    A watch that starts "now" therefore starts after every revision that its client has seen.

A *WatchSpec* is a watcher's key range, filters and prev_kv. A *broadcast* publishes the events of one WatchSpec once,
under a *topic*, for all native clients that subscribe to it. A subscriber that sees a gap in a broadcast fetches the
missing events with an ordinary watch. A connection has an `address` only if it is a native client's, not a gateway's.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from cluster.ipc.origins import Origins
from cluster.ipc.owners import Owner
from cluster.runtime.metrics import WatchMetrics
from cluster.watch.delivery import Delivery
from cluster.watch.dismissal import Dismissal
from cluster.watch.guard import Guard, Login
from cluster.watch.session import ApplySession
from cluster.watch.streams import Client, Stream, Task, Watcher, WatcherState, spec_of
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.row_keys import exclusive_end

if TYPE_CHECKING:
    from cluster.audit import Audit


class RequestHandler:
    """Serves the requests of streams.

    Args:
      broadcast: the advertised address of the broadcast port; "" if there is none.
      share_from: the minimum number of watchers with the same WatchSpec for which a broadcast is offered. A single
        watcher is served faster by its stream.
    """

    def __init__(
        self,
        session: ApplySession,
        delivery: Delivery,
        dismissal: Dismissal,
        guard: Guard,
        metrics: WatchMetrics,
        *,
        broadcast: str,
        share_from: int,
        origins: Origins,
        audit: Audit | None,
        clock: Callable[[], float],
    ) -> None:
        self._session = session
        self._delivery = delivery
        self._guard = guard
        self._metrics = metrics
        self._dismissal = dismissal
        self._clients = delivery.clients
        self._groups = delivery.groups
        self._broadcast = broadcast
        self._share_from = share_from
        self._origins = origins
        self._audit = audit
        self._clock = clock
        self.awaits_changes = False
        """Whether a request waits for changes that are in flight from apply."""
        self.oldest_request = 0.0
        """The earliest arrival time of the requests that were served in this turn of the event loop."""
        self._clients.serve_request = self._serve

    def retry_waiting(self) -> None:
        """Wake the streams whose requests wait, because something has arrived that they might need."""
        clients = self._clients
        self.awaits_changes = False
        if clients.waiting:
            for stream in clients.waiting:
                clients.scheduler.wake(stream.job)
            clients.waiting.clear()

    def cancel_unauthorized(self) -> None:
        """Queue a task for each client that cancels the watchers which the current auth rules no longer permit.

        It runs after the events that are already queued, and before any later ones. A client gets no second such task
        while one has not begun.
        """
        self._clients.unblock_all()
        if self._guard.on:
            for client in self._clients.all:
                self._queue_recheck(client)

    def _queue_recheck(self, client: Client) -> None:
        # A task's `rest` is None until the task begins.
        if client.watchers and (client.recheck is None or client.recheck.rest is not None):
            client.recheck = Task(client.watchers, self._recheck)
            self._clients.add_task(client, client.recheck)

    def _recheck(self, watcher: Watcher) -> bool:
        """Cancel the watcher if the current rules no longer permit it. Returns False if the rules are not known yet."""
        if not self._guard.ready:
            return False  # a new session has begun, and its rules are on their way
        spec = watcher.spec
        if watcher.owner is None:  # it was created while auth was off
            watcher.owner = self._guard.owner(watcher.stream.login)
        if watcher.owner is None:
            refusal = self._guard.refusal(watcher.stream.login, spec.key, spec.stop)
        else:
            refusal = self._guard.owner_refusal(watcher.owner, spec.key, spec.stop)
        if refusal:
            if self._audit is not None:
                # The cancellation is logged as a refused request to create this watch.
                ended = pb.WatchCreateRequest(key=spec.key, range_end=b"" if spec.end is None else spec.end or b"\0")
                self._audit_create(self._audit, watcher.stream, watcher.owner, ended, refusal)
            self._delivery.cancel(watcher, pb.WatchResponse(header=self._delivery.header(), cancel_reason=refusal))
        return True

    def _serve(self, stream: Stream) -> bool:
        """Serve the stream's first request. Returns False if it must wait."""
        payload, revision, arrived = stream.requests[0]
        try:
            request = pb.WatchRequest.FromString(payload)
        except DecodeError:
            self._dismissal.end(stream, errors.Malformed())
            return True
        create = request.create_request
        guard = self._guard
        session = self._session
        # `early`: the request cannot be authorized yet, for lack of a session, the rules or its token's user.
        early = not session.id or guard.must_wait(stream.login, self._clients.ticks)
        if create.prev_kv and not (guard.on and (early or self._refusal(stream, create))):
            session.wants_prev = True  # prev_kv slows writes down, so it is enabled only for authorized watchers
        lacks_prev = session.lacks_prev
        awaits_changes = self._delivery.head < revision
        if early or lacks_prev or awaits_changes:
            self._clients.waiting[stream] = None
            self.awaits_changes |= awaits_changes
            if not session.attaching and (not session.id or lacks_prev):
                session.attach()
            return False
        began = self._clock()
        self.oldest_request = min(self.oldest_request, arrived)
        self._clients.pop_request(stream)
        self._clients.work += 1  # a request costs more than an event
        match request.WhichOneof("request_union"):
            case "create_request":
                self._clients.assign_to_user(stream)
                self._create(stream, request.create_request)
            case "cancel_request":
                watcher = stream.watchers.get(request.cancel_request.watch_id)
                if watcher is not None:  # an unknown id gets no response, as in etcd
                    self._delivery.cancel(watcher, pb.WatchResponse(header=self._delivery.header()))
            case "progress_request":
                # `all_streams` is ignored for a gateway, which has no address: its streams belong to many clients.
                all_streams = request.progress_request.all_streams and bool(stream.connection.address)
                if all_streams:
                    self._clients.assign_to_user(stream)
                self._delivery.respond_with_progress(stream, all_streams)
        self._metrics.control_seconds.observe(self._clock() - began)
        return True

    def _login(self, stream: Stream, request: pb.WatchCreateRequest) -> Login | None:
        """The credentials with which to authorize a create request.

        They are the stream's. If its token is invalid and the request resumes an earlier watch of this connection, they
        are those of that watch (cluster/watch/resumptions.py).
        """
        login = stream.login
        if login is None or login.user:
            return login
        return self._guard.resuming_login(stream.connection.identity, login, spec_of(request), request.start_revision)

    def _refusal(self, stream: Stream, request: pb.WatchCreateRequest) -> str:
        """The reason why the client is not authorized to watch these keys; "" if it is."""
        start = request.key or b"\0"
        return self._guard.refusal(self._login(stream, request), start, exclusive_end(start, request.range_end))

    def _create(self, stream: Stream, request: pb.WatchCreateRequest) -> None:
        """Serve a WatchCreateRequest: check and audit it, add the watcher, respond, and start to deliver its events.

        If the client accepts broadcasts and enough watchers have the same spec, the response names a topic to subscribe
        to. A watcher that starts at a compacted revision is cancelled at once, unless it fetches events that a
        broadcast has just omitted.
        """
        login = self._login(stream, request)
        owner = self._guard.owner(login)
        refusal = None
        if denied := self._refusal(stream, request):
            refusal = denied
        elif request.start_revision < 0:
            refusal = errors.Compacted.text
        elif request.range_end and request.range_end != b"\0" and request.range_end <= (request.key or b"\0"):
            refusal = "mvcc: watcher range is empty"
        elif request.watch_id and request.watch_id in stream.watchers:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        if self._audit is not None:
            self._audit_create(self._audit, stream, owner, request, refusal or "")
        if refusal is not None:
            refused = pb.WatchResponse(header=self._delivery.header(), watch_id=-1, created=True, canceled=True)
            refused.cancel_reason = refusal
            self._clients.respond(stream, refused)
            return
        id = request.watch_id
        if not id:
            while stream.next_id in stream.watchers:
                stream.next_id += 1
            id = stream.next_id
            stream.next_id += 1
        head = self._delivery.head
        watcher = Watcher(stream, id, request, request.start_revision or head + 1)
        watcher.owner = owner
        watcher.reported = head
        # Let this connection resume the watch even after its token has ended. Not for a gateway, whose connection many
        # clients share.
        if owner is not None and stream.connection.address:
            self._guard.allow_resuming(stream.connection.identity, login, watcher.spec, watcher.next)
        self._clients.add(watcher)
        created = pb.WatchResponse(header=self._delivery.header(), watch_id=id, created=True)
        if request.broadcast and self._broadcast:
            shared = self._clients.count(watcher.spec) >= self._share_from
            group = self._groups.join(watcher.spec, head, self._clients.ticks, create=shared)
            if group is not None:
                created.topic = group.topic
                created.broadcast = self._broadcast
                self._groups.add_reader(group.topic, self._guard.reader(login))
        self._clients.respond(stream, created)
        # A subscriber may be fetching events that a broadcast has just omitted. A compaction has kept those.
        repair_from = self._groups.repair_from(watcher.spec, watcher.next) if request.broadcast else 0
        if repair_from:
            watcher.next = repair_from
            self._clients.set_state(watcher, WatcherState.SYNCED)  # so that a compaction waits for it
            self._delivery.place(watcher)
        elif watcher.next < self._delivery.compacted:
            self._delivery.cancel_compacted(watcher, self._delivery.compacted)
        else:
            self._delivery.place(watcher)

    def _audit_create(
        self, audit: Audit, stream: Stream, owner: Owner | None, request: pb.WatchCreateRequest, refusal: str
    ) -> None:
        origin = self._origins.of(stream.connection.identity, stream.id)
        if origin is not None:  # None: an internal watch of this node, which is not audited
            client = owner or stream.login
            user = "" if client is None else client.user
            audit.add(origin, user, Method.WATCH, pb.WatchRequest(create_request=request), refusal)
