"""Accepts client requests: refuses them, starts reads, and passes writes on to be proposed.

    frame ──▶ only plain puts, and room for all ──▶ unchanged ────────────────────┐
          └─▶ record by record ──▶ refused, or served by this member              ├──▶ write_queue.py
                               ──▶ read: passed to the reader                     │
                               ──▶ write: normalized, given IDs and TTLs ─────────┘

A *frame* is one message of a client: a batch of records, most of which are calls. A token record puts an auth token
into a numbered *slot*, which later calls name. A session record names the *session* of the following writes, in which
each is applied only once. The *feature level* is a number that says which features all members support.

A method's definition (kvorum/wire.py) says who may call it, and its route (cluster/apply/methods.py) what handles it.

If auth is enabled, each call has a user (cluster/apply/auth/logins.py), and an ActFor record precedes that user's
writes in the log. If a client's token comes from an entry that this member has not applied yet, all requests of the
client are deferred until then. They are also deferred if a signed token arrives after this turn of the event loop has
reached its limit of signature checks, and if a request is valid only at a feature level that this member does not know
yet.

A refusal can depend on this member's state (its quota, its backlog), because a refused request is not proposed and has
no effect. The outcome of a proposed request is decided only when its entry is applied.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from cluster.apply.auth.builder import Auth
from cluster.apply.auth.revisions import KEY_METHODS, allow_repeating
from cluster.apply.calls.builder import Calls
from cluster.apply.calls.requests import parsed
from cluster.apply.calls.routes import Route
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import AfterSweep, Caller, Principal
from cluster.apply.proposer.features import NESTED_DELETIONS
from cluster.apply.reads.builder import Reads
from cluster.apply.space.quota import Quota
from cluster.apply.writes.client_sessions import ClientSessions
from cluster.apply.writes.entries import act_for
from cluster.apply.writes.lanes import classified
from cluster.apply.writes.transactions import Transactions
from cluster.apply.writes.write_queue import WriteQueue
from cluster.ipc import owners
from cluster.ipc.message_types import AWAITS_NEW_ID
from cluster.ipc.token_limits import TOKEN_BYTES_MAX
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import DEFINITIONS, Access, Effect, Kind, Method
from native import offsets
from native.scanner import Scanner
from storage.mvcc.limits import COPIED_BYTES_MAX
from storage.requests.normalizer import normalize
from storage.state.client_sessions import NAME_BYTES
from storage.state.methods import STORE_METHODS, accept, cost
from storage.state.requests import Limits, Path
from storage.state.session_writes import in_session

_PUT: Final = int(Method.PUT)
_TXN: Final = int(Method.TXN)
_COMPACT: Final = int(Method.COMPACT)
_SESSION_HEAD: Final = wire.encode(0, Kind.SESSION, 0, 0, bytes(NAME_BYTES))[:8]
"""The first bytes of every valid session record. The record's ID and the session's name follow."""
_NAME_START: Final = wire.HEADER.size
_NAME_END: Final = _NAME_START + NAME_BYTES


DEFER_SECONDS = 5.0
DEFERRED_BYTES_MAX = 16 << 20
"""The limit for the total size of the deferred frames.

Beyond it, or after DEFER_SECONDS, frames are handled without further waiting, and a token that is still unknown counts
as invalid.
"""
DEFERRED_RECORDS = 64
"""The most records in a deferred frame. Frames are kept small, because they are copied each time they are deferred."""
_PUBLICATION: Final = -1
"""A special value of _Deferred.index: the frames wait for the entry that publishes this member's feature level.

The index of that entry is not known in advance.
"""


class _Deferred(NamedTuple):
    """A client's frames that wait, at most until the time `until`, for entry `index`, which creates their token.

    If `index` is 0, the token only waits for its signature check in the next turn. If it is _PUBLICATION, the frames
    wait until this member knows the cluster's feature level.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index
    until: float
    frames: list[bytes]


class Reception:
    """Checks the requests in clients' frames, and passes each to its handler, the reader or the write queue.

    `audited` is true if there is an audit log, which needs the origin and payload of every request.
    """

    def __init__(
        self,
        session: Session,
        calls: Calls,
        auth: Auth,
        reads: Reads,
        quota: Quota,
        client_sessions: ClientSessions,
        limits: Limits,
        audited: bool,
    ) -> None:
        self._keyspace = session.keyspace
        self._metrics = session.metrics
        self._raft = session.raft
        self._clock = session.clock
        self._routes = calls.routes
        self._replies = calls.replies
        self._origins = calls.origins
        self._logins = auth.logins
        self._guard = auth.guard
        self._reader = reads.reader
        self._recovery = reads.recovery
        self._quota = quota
        self._limits = limits
        self._audited = audited
        self._root = auth.root
        self._client_sessions = client_sessions
        self._clients = calls.clients
        self._outbox = calls.outbox
        self._deferred: dict[bytes, _Deferred] = {}
        self._deferred_bytes = 0
        self._batch_bytes_max = limits.batch_bytes_max
        self._scanner = Scanner(limits.max_request_bytes, wire.BATCH_RECORDS_MAX)
        self.queue = WriteQueue(session, calls)
        self.transactions = Transactions(calls, session.clock)
        self.now = session.clock()
        """When the frames of this turn arrived."""
        self.refusal = ""
        """The error text for reads while the member refuses all but status calls, because it has waited too long to
        join its cluster (cluster/apply/readiness.py). Otherwise empty."""

    def accept_frame(self, client: ClientFrame) -> None:
        """Accept a frame by the fast path for puts, or record by record. It waits behind any deferred frames.

        The fast path is skipped while clients are refused: while `refusal` is set, or until --root-password-file has
        enabled auth (`is_closed`).
        """
        if self._deferred and client.identity in self._deferred:
            self._defer(client)
        elif self._root.is_closed or self.refusal or not self._accept_plain_puts(client):
            self._accept_records(client)

    def turn(self, applied: int) -> None:
        """Reset the turn's count of signature checks, and accept the deferred frames whose wait is over.

        The first token of each such client is checked even beyond the turn's limit, so that no client starves.
        """
        self._logins.checked = 0
        if self._deferred:
            now = self._clock()
            is_full = self._deferred_bytes > DEFERRED_BYTES_MAX
            self.now = now
            for identity, deferred in list(self._deferred.items()):
                is_ready = self._raft.features.known() if deferred.index == _PUBLICATION else deferred.index <= applied
                if is_ready or deferred.until <= now or is_full:
                    del self._deferred[identity]
                    self._deferred_bytes -= sum(map(len, deferred.frames))
                    first, *others = deferred.frames
                    self._accept_records(ClientFrame(identity, first), may_wait=False)
                    for frame in others:
                        self.accept_frame(ClientFrame(identity, frame))

    def _defer(self, client: ClientFrame) -> None:
        self._deferred[client.identity].frames.append(client.frame)
        self._deferred_bytes += len(client.frame)

    def propose(self, caller: Caller, payload: bytes, method: int = 0) -> None:
        """Propose a write that a handler of this member has built, or send its caller the reason why it is refused.

        If `method` is not 0, the write is logged under that method instead of the caller's.
        """
        try:
            if self._logins.on and caller.principal is None and DEFINITIONS[caller.method].access is not Access.ANYONE:
                raise errors.UserEmpty  # auth was enabled after the request arrived
            if self._may_propose(caller, payload, None):
                method = method or caller.method
                normalized = normalize(STORE_METHODS[method].request, payload)
                record = wire.encode(method, Kind.CALL, 0, caller.id, normalized)
                if caller.principal is not None:
                    allow_repeating(self._keyspace, caller, method, normalized, partial(self._add_record, record))
                self._add_record(record, caller)
        except errors.KvorumError as error:
            self._replies.fail(caller, error)

    def _add_record(self, record: bytes, caller: Caller) -> None:
        context = b"" if caller.principal is None else act_for(caller.principal)
        self.queue.add_batch(context + record, [caller])

    def _accept_plain_puts(self, client: ClientFrame) -> bool:
        """The fast path: propose a frame as it is, if it has only puts that native/scanner.py recognizes as simple.

        All of them must be of one user and within the limits, and the member must be able to propose them at once.
        Otherwise nothing is proposed and the result is False: the records must then be checked one by one.
        """
        identity = client.identity
        frame = client.frame
        context = b""
        # A leading session record is cut off. `context` collects the records that precede the puts in the log instead.
        resendable = frame.startswith(_SESSION_HEAD)
        if resendable:
            name = frame[_NAME_START:_NAME_END]
            if len(frame) > self._batch_bytes_max or not self._client_sessions.accepts(name):
                return False
            acknowledged = int.from_bytes(frame[8:_NAME_START], "little")
            context = in_session(name, acknowledged)
            frame = frame[_NAME_END:]
        if len(frame) > self._batch_bytes_max or not self._scanner.load(frame) or self._scanner.others:
            return False
        numbers = self._scanner.numbers()
        callers = [
            Caller(identity, numbers[offset + offsets.RECORD_ID], _PUT, arrived=self.now, resendable=resendable)
            for offset in range(0, len(numbers), offsets.RECORD_NUMBERS)
        ]
        if len(callers) + int(resendable) > wire.BATCH_RECORDS_MAX or self._raft.overloaded:
            return False
        # The quota counts 256 bytes for a put, besides its key and value.
        # The queue `is_open` if a short write can be proposed at once.
        if not self.queue.is_open or self._quota.headroom() < len(frame) + 256 * len(callers):
            return False
        if not callers:
            return True
        if self._logins.on:
            status = self._scanner.status(frame)  # the token slot that all calls have in their `status` field, or None
            principal = None if status is None else self._logins.try_authenticate(identity, status)
            if principal is None:  # several users, or authentication failed
                return False
            context += act_for(principal)
            for caller in callers:
                caller.principal = principal
        if self._audited:
            for number, caller in enumerate(callers):
                offset = number * offsets.RECORD_NUMBERS
                caller.origin = self._origins.of(identity, caller.id)
                start = numbers[offset + offsets.RECORD_PAYLOAD]
                end = numbers[offset + offsets.RECORD_PAYLOAD_END]
                caller.payload = frame[start:end]
        self.queue.add_batch(context + frame if context else frame, callers)
        return True

    def _accept_records(self, client: ClientFrame, *, may_wait: bool = True) -> None:
        """Accept a frame's records one by one.

        A record with a token, a session or a gateway's report updates that state. Any other is a call, which is
        authorized and dispatched, or gets an error. If a record must wait, it is deferred with the rest of the frame.

        If `may_wait` is false, the frame was deferred before, and its records up to and including its first token are
        not deferred again.
        """
        identity = client.identity
        frame = client.frame
        try:
            records = wire.decode(frame, wire.BATCH_RECORDS_MAX, self._batch_bytes_max)
        except wire.MalformedBatch as malformed:
            self._metrics.malformed_frames.add()
            self._replies.fail(Caller(identity, 0, 0), errors.Malformed(f"kvorum: {malformed}"))
            return
        session: wire.Record | None = None
        auth_enabled = self._logins.on
        is_closed = self._root.is_closed
        users: dict[int, Principal] = {}  # by slot
        for number, record in enumerate(records):
            if record.kind == Kind.TOKEN:
                if may_wait and self._start_deferring(identity, record):
                    self._defer_records(identity, records[number:], session)
                    break
                is_overloaded = may_wait and self._logins.exhausted  # too many bytes are deferred
                self._logins.bind(identity, record.id, record.payload, checks=not is_overloaded)
                users.pop(record.id, None)
                may_wait = True
                continue
            if record.kind == Kind.SESSION:
                session = record if record.payload else None
                continue
            if record.kind == Kind.CLIENT and self._origins.record_client(identity, record.id, record.payload):
                continue
            if record.kind == Kind.UNREAD and self._clients.report_unread(identity, record.id, record.payload):
                continue
            if record.method in owners.METHODS and self._origins.is_local(identity):
                self._serve_owner_call(identity, record)
                continue
            caller = Caller(identity, record.id, record.method)
            if self._audited:
                caller.origin = self._origins.of(identity, record.id)
                caller.payload = record.payload
            try:
                route = self._routes.get(record.method)
                if self.refusal and route is not None:
                    self._accept_only_inspection(caller, record)
                if auth_enabled:
                    self._authorize(caller, route, record, users)
                elif is_closed:
                    self._accept_only_members(caller, record)
                self._dispatch(caller, route, record.kind, record.payload, session)
            except errors.KvorumError as error:
                # What counts as a duplicate key depends on the cluster's feature level, which may not be known yet.
                if may_wait and isinstance(error, errors.DuplicateKey) and self._awaits_feature_level(record):
                    self._deferred[identity] = _Deferred(_PUBLICATION, self._clock() + DEFER_SECONDS, [])
                    self._defer_records(identity, records[number:], session)
                    break
                self._replies.fail(caller, error)

    def _serve_owner_call(self, identity: bytes, call: wire.Record) -> None:
        """Respond to a gateway that asks, for a lock or election call, whose token it has or whether that user may
        write a key (cluster/ipc/owners.py). This is not a client's request, so it is not audited."""
        status = 0
        payload = b""
        if call.method == owners.FIND_OWNER:
            owner = self._logins.find_owner(identity, call.status)
            if owner is not None:
                payload = owners.encode(owner)
        elif self._logins.on:
            try:
                self._guard.check_write(self._logins.authenticate(identity, call.status), call.payload)
            except errors.KvorumError as error:
                status = int(error.code)
                payload = error.text.encode()
        self._outbox.put_to(identity, wire.encode(call.method, Kind.REPLY, status, call.id, payload))

    def _defer_records(self, identity: bytes, records: list[wire.Record], session: wire.Record | None) -> None:
        """Defer the rest of a batch. Each of its frames repeats the session record that is in effect."""
        for start in range(0, len(records), DEFERRED_RECORDS):
            part = records[start : start + DEFERRED_RECORDS]
            frame = [wire.encode(*deferred) for deferred in part]
            if session is not None:  # an overlong name is cut, but stays too long to be valid
                frame.insert(0, wire.encode(0, Kind.SESSION, 0, session.id, session.payload[: NAME_BYTES + 1]))
            self._defer(ClientFrame(identity, b"".join(frame)))
            for record in part:
                if record.kind == Kind.SESSION:
                    session = record if record.payload else None

    def _start_deferring(self, identity: bytes, record: wire.Record) -> bool:
        """Start deferring the client if its token needs a later entry or a later turn. Returns whether it does."""
        index = self._logins.pending_index(record.payload) if len(record.payload) <= TOKEN_BYTES_MAX else 0
        must_wait = index != 0 or self._logins.exhausted
        if not must_wait or self._deferred_bytes > DEFERRED_BYTES_MAX:
            return False
        self._deferred[identity] = _Deferred(index, self._clock() + DEFER_SECONDS, [])
        return True

    def _awaits_feature_level(self, record: wire.Record) -> bool:
        """Whether a refused request is valid at the newest feature level, and can wait to learn the cluster's level.

        This member knows that level once it has applied the entry that publishes its own.
        """
        if self._raft.features.known() or self._deferred_bytes > DEFERRED_BYTES_MAX:
            return False
        try:
            accept(record.method, record.payload, self._limits)
        except errors.KvorumError:
            return False
        return True

    def _authorize(self, caller: Caller, route: Route | None, record: wire.Record, users: dict[int, Principal]) -> None:
        """Set the caller's user, and check that this user may make the call.

        `users` caches, by token slot, the users who may make calls that touch keys.
        """
        if route is not None and DEFINITIONS[record.method].access is Access.ANYONE:
            if record.method == Method.HELLO:  # authenticated clients get a fuller response
                caller.principal = self._logins.try_authenticate(caller.identity, record.status)
        elif record.kind in (Kind.CALL, Kind.STREAM_OPEN):
            principal = users.get(record.status)
            if principal is None:
                for_keys = record.method in KEY_METHODS
                principal = self._logins.authenticate(caller.identity, record.status, for_keys=for_keys)
                if for_keys:
                    users[record.status] = principal
            caller.principal = principal
            if route is not None:
                self._guard.check_call(principal, record.method, record.payload)

    def _accept_only_inspection(self, caller: Caller, record: wire.Record) -> None:
        """Raise an error unless the call is Status, Hello or MemberList. Used while `refusal` is set.

        An empty member that waits for a cluster to add it under a new ID also refuses Hello and MemberList, except to
        the processes of its node. Its cluster ID and members come from the settings, and a client that adopted them
        would reject the real members.
        """
        if record.kind not in (Kind.CALL, Kind.STREAM_OPEN) or record.method == Method.STATUS:
            return
        names_cluster = self._raft.status.admission != AWAITS_NEW_ID or self._origins.is_local(caller.identity)
        if names_cluster and record.method in (Method.HELLO, Method.MEMBER_LIST):
            return
        if DEFINITIONS[record.method].effect is Effect.READ:
            raise errors.Unavailable(self.refusal)
        raise errors.NoLeader  # by this text, clients know that the write had no effect

    def _accept_only_members(self, caller: Caller, record: wire.Record) -> None:
        """Raise Unavailable for a client's call while the member waits for auth to be enabled.

        The members' own processes are exempt. So is Hello, and so is Authenticate: it waits for a read index, and auth
        may be on by then.
        """
        if record.kind in (Kind.CALL, Kind.STREAM_OPEN):
            principal = self._logins.try_authenticate(caller.identity, record.status)
            if principal is not None and principal.node:
                caller.principal = principal
            elif record.method not in (Method.HELLO, Method.AUTHENTICATE):
                self._root.require_open()

    def _dispatch(
        self, caller: Caller, route: Route | None, kind: int, payload: bytes, session: wire.Record | None
    ) -> None:
        """Pass a request to its handler. Raises the caller's error."""
        stream = None if route is None else route.stream
        if stream is not None:
            if len(payload) > self._limits.max_request_bytes:
                raise errors.RequestTooLarge
            stream(caller, kind, payload)
            return
        if kind == Kind.STREAM_CLOSE:
            self._reader.cancel(caller)
            self.transactions.cancel(caller)
            return
        if kind != Kind.CALL:
            raise _unimplemented(caller.method, f"kvorum: a record of kind {kind} is not a call")
        if route is None:
            raise _unimplemented(caller.method, f"unknown method {caller.method}")
        call = route.call
        if call is None:
            # Validating a transaction is expensive, so it becomes a job if the turn's time is used up. But while the
            # feature level is unknown, its error must reach `_accept_records`, which may defer the frame.
            if caller.method == _TXN and self.transactions.must_wait(caller, self.now) and self._raft.features.known():
                self._dispatch_later(caller, route, payload, session)
            else:
                self._dispatch_to_store(caller, route, payload, session)
            return
        if route.needs_current_store:
            self._recovery.require_current_store()
        caller.arrived = self.now
        call(caller, payload)

    def _dispatch_later(self, caller: Caller, route: Route, payload: bytes, session: wire.Record | None) -> None:
        self.transactions.add(
            caller, payload, lambda cancelled: self._dispatch_to_store(caller, route, payload, session, cancelled)
        )

    def _dispatch_to_store(
        self, caller: Caller, route: Route, payload: bytes, session: wire.Record | None, cancelled: bool = False
    ) -> None:
        """Validate a request that the store handles, and pass it to the write queue or to the reader.

        If its client has `cancelled` it, a read is dropped, but a write is still proposed. Raises the caller's error.
        """
        # Reject a transaction in which a member of an older release would find a duplicate key.
        strict = caller.method == _TXN and self._raft.features.level() < NESTED_DELETIONS
        path, payload, request = accept(caller.method, payload, self._limits, strict)
        caller.arrived = self.now
        if path is Path.WRITE:
            name = None
            if session is not None and DEFINITIONS[caller.method].in_session:
                name = session.payload
                caller.resendable = True
                self._client_sessions.check(name)
            if self._may_propose(caller, payload, name):
                if route.prepare is not None:
                    payload = route.prepare(payload)
                # A physical compaction gets its response only after the compacted rows have been deleted (the sweep).
                if caller.method == _COMPACT and parsed(pb.CompactionRequest, payload).physical:
                    caller = AfterSweep(
                        caller.identity, caller.id, _COMPACT, caller.principal, caller.origin, caller.payload, self.now
                    )
                session = session if name else None
                if caller.principal is not None and caller.method not in KEY_METHODS:
                    add = partial(self._add_write, payload, session, request)
                    allow_repeating(self._keyspace, caller, caller.method, payload, add)
                self._add_write(payload, session, request, caller)
            return
        if cancelled:
            self._metrics.reads_abandoned.add()
            return
        if len(payload) > self._limits.max_request_bytes:
            raise errors.RequestTooLarge
        caller.read_only = caller.method == _TXN
        if route.needs_origin:
            caller = replace(caller, origin=self._origins.of(caller.identity, caller.id))
        self._reader.add(caller, payload, serializable=path is Path.SERIALIZABLE)

    def _add_write(self, payload: bytes, session: wire.Record | None, request: object, caller: Caller) -> None:
        self.queue.add(classified(caller, payload, session, request))

    def _may_propose(self, caller: Caller, payload: bytes, session: bytes | None) -> bool:
        """Whether the quota and the disk have space for a write. If not, Quota sends the caller its error.

        `session` is the name of the write's client session: a retry of an applied write needs no space. Raises
        TooManyRequests if this member has too large a backlog.
        """
        if self._raft.overloaded:
            raise errors.TooManyRequests
        copied = COPIED_BYTES_MAX + self._limits.max_request_bytes  # the most that ignore_value writes
        # Skip the exact calculation if even the worst case fits. The quota counts 256 extra bytes for each put.
        if self._quota.headroom() >= len(payload) + 256 * self._limits.max_txn_ops + copied:
            return True
        if session is not None and self._client_sessions.has_applied(session, caller.id):
            return True
        growth = cost(caller.method, payload, self._quota.stored_size)  # exact, because little space is left
        return not growth or self._quota.accepts(caller, growth)


def _unimplemented(method: int, text: str) -> errors.Unimplemented:
    """The error for a record that has no handler here. For a watch, the text also says where to send it."""
    if method == Method.WATCH:
        text += (
            "; a watch needs a connection of its own: connect to the watch port,"
            " or again to this port with `watches` set in Hello"
        )
    return errors.Unimplemented(text)
