"""Builds a channel's batches from its outbox, and takes back those that ZeroMQ did not accept.

A *batch* is one message of *records*. Most are calls. The others set the auth token, control a stream, or name the
*session* of the following writes, in which the cluster applies each of them once (kvorum.core.session).

The *channel* is the client's state machine for calls (kvorum.core.channel), and its *outbox* has the calls that wait to
be sent. Hello is the first call on a connection, which identifies the node. A write is *held* while it waits for the
response to SessionOpen. Pure.
"""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.backlog import Backlog
from kvorum.core.call import CALL, OPEN, Call
from kvorum.core.connection import Connection, Phase
from kvorum.core.hello import hello_request
from kvorum.core.login import TOKEN_SLOT, Login, State, token_record
from kvorum.core.range_stream import Streams
from kvorum.core.session import SESSION_BYTES_MAX, Session
from kvorum.wire import BATCH_BYTES_MAX, DEFINITIONS, HEADER, Kind, Method, encode

BATCH_RECORDS_MAX = 4096
"""The most calls in one batch. A larger batch is no faster, and its first calls wait for its last."""
OPEN_SECONDS = 10.0
"""How long to wait for the response to SessionOpen before it is repeated. A node times it out sooner."""

_SESSION = int(Kind.SESSION)
_PLAIN = b""
_SESSION_RECORD_BYTES = HEADER.size + SESSION_BYTES_MAX


class Sender:
    """Encodes the waiting calls into batches, and gives each its request ID.

    It adds the channel's own requests: Hello, the login, MemberList, SessionOpen, and Status for a slow node.

    Args:
      session: None if writes are sent without a session.
      discover: repeat Hello after the login, to learn the other members.
    """

    def __init__(
        self, backlog: Backlog, streams: Streams, login: Login | None, session: Session | None, discover: bool
    ) -> None:
        self.request_bytes_max = 1 << 32  # until Hello reports the node's limit; record lengths are u32
        self._backlog = backlog
        self._streams = streams
        self._login = login
        self._session = session
        self._discover = discover
        self._next_id = 0

    def next_batch(self, connection: Connection, now: float) -> bytes:
        """Build the next batch, and record its requests as sent. Returns b"" if there is nothing to send.

        The first Hello and a login each go alone, and nothing else is sent until they succeed. Any other batch has, as
        far as they are due: a new token, stream controls, the channel's own requests, calls, and SessionOpen.
        """
        if connection.phase is not Phase.READY:
            if connection.phase is not Phase.CONNECTED:
                return b""
            connection.phase = Phase.HELLO_SENT
            return self._hello(connection, 0)
        login = self._login
        slot = 0  # the token slot that the requests refer to; 0 for no token
        if login is not None and login.state is not State.DONE:
            self._next_id += 1
            return login.record(self._next_id)
        parts = self._streams.controls
        self._streams.controls = []
        if login is not None:
            slot = TOKEN_SLOT if login.token else 0
            if connection.token != login.token:
                connection.token = login.token
                parts.insert(0, token_record(login.token))
                if login.token and self._discover:  # without a token, Hello listed only one endpoint
                    connection.hello_due = True
        if connection.hello_due:
            connection.hello_due = False
            parts.append(self._hello(connection, slot))
        if connection.member_list_due:
            connection.member_list_due = False
            connection.member_list_id = self.new_id()
            parts.append(encode(Method.MEMBER_LIST, CALL, slot, connection.member_list_id, b""))
        if connection.probe_due:
            connection.probe_due = False
            connection.probe_id = self.new_id()
            parts.append(encode(Method.STATUS, CALL, slot, connection.probe_id, b""))
        backlog = self._backlog
        if backlog.outbox:
            self._add_calls(parts, connection, slot, now)
        if backlog.held and (not connection.open_id or now >= connection.open_sent_at + OPEN_SECONDS):
            connection.open_id = self.new_id()
            connection.open_sent_at = now
            parts.append(encode(Method.SESSION_OPEN, CALL, slot, connection.open_id, b""))
        return b"".join(parts)

    def _add_calls(self, parts: list[bytes], connection: Connection, slot: int, now: float) -> None:
        """Move calls from the outbox into the batch `parts` until it is full, and register them as pending.

        Each call gets a new ID, except for a write that is repeated in its session. A new write joins the session.
        Whenever the session changes from one write to the next, a session record is inserted.
        """
        outbox = self._backlog.outbox
        pending = connection.pending
        pack = HEADER.pack
        id = self._next_id
        session = self._session
        session_id = session.id if session is not None and connection.sessions else _PLAIN
        token = connection.token or b""
        named_session = _PLAIN  # the session that covers the next record
        size = sum(map(len, parts))
        if connection.sessions:
            size += _SESSION_RECORD_BYTES + HEADER.size  # space for one session record and for SessionOpen
        while outbox:
            call = outbox[0]
            payload = call.payload
            if call.stream is not None:
                payload = call.stream.remaining(payload)
                call.idempotent = True  # also the call that reopens a suspended stream
            length = len(payload)
            # A record is two items of `parts`: its header of 16 bytes, and its payload. A call that is too large for
            # any batch goes alone, if the node accepts its size.
            if size + 16 + length > BATCH_BYTES_MAX or len(parts) >= 2 * BATCH_RECORDS_MAX:
                if parts:
                    break
                if length > self.request_bytes_max:
                    self._backlog.finish(outbox.popleft(), errors.RequestTooLarge())
                    continue
            outbox.popleft()
            if call.finished:  # cancelled while it waited
                continue
            if session is not None and call.method in DEFINITIONS and DEFINITIONS[call.method].in_session:
                if call.idempotent:  # such as a transaction that only reads, which needs no session
                    call.id = id = id + 1
                elif session_id and not call.session:
                    call.session = session_id
                    call.id = id = id + 1
                    session.writes.append(call)
                elif not session_id or call.session != session_id:
                    if not self._may_send(call, session, connection, now):
                        continue
                    call.id = id = id + 1
                # The record's ID field tells the cluster that it may forget the results of all lower IDs.
                if call.session != named_session:
                    named_session = call.session
                    parts += (
                        pack(len(named_session), 0, _SESSION, 0, session.acknowledgement() or call.id),
                        named_session,
                    )
                    size += _SESSION_RECORD_BYTES
            else:
                call.id = id = id + 1
            size += 16 + length
            call.token = token
            pending[call.id] = call
            parts += (pack(length, call.method, call.kind, slot, call.id), payload)
            if call.stream is not None:
                parts.append(self._streams.opened(call.stream, id))
        self._next_id = id

    def _may_send(self, call: Call, session: Session, connection: Connection, now: float) -> bool:
        """Decide about a write that cannot simply go out in the current session. Returns whether to send it now.

        Either its session has ended, no session is open, or this node supports none. A write that may already have been
        applied is never sent: it is retried at a node with sessions, or fails if its session has ended. Any other write
        joins the current session, is held until one is open, or goes without one if none can be had.
        """
        if call.in_doubt:
            if call.session == session.id:  # this node is of an older release
                self._backlog.retry(call, errors.ConnectionLost(), now)
                connection.unfit = True  # makes the channel look for another node
            else:
                self._backlog.finish(call, errors.ResultNotKept())
            return False
        if call.session:
            session.remove(call)
        if not connection.sessions:
            return True
        if session.id:
            call.session = session.id
            session.writes.append(call)
        elif now >= session.paused_until:
            self._backlog.held.append(call)
            return False
        return True

    def requeue(self, connection: Connection, batch: bytes) -> None:
        """Take back the last batch, which ZeroMQ did not accept. Its calls return to the front of the outbox."""
        if connection.phase is Phase.HELLO_SENT:
            connection.phase = Phase.CONNECTED
            return
        if self._login is not None and self._login.state is State.SENT:
            self._login.unsent()
            return
        # Undo what next_batch() has recorded as sent. Hello and MemberList are dropped, and not queued again.
        at = 0
        calls = []
        while at < len(batch):
            length, _, kind, _, id = HEADER.unpack_from(batch, at)
            if kind == Kind.TOKEN:
                connection.token = None  # so that the next batch sets the token again
            elif kind == _SESSION or id in (connection.hello_id, connection.member_list_id):
                pass
            elif id == connection.open_id:
                connection.open_id = 0
            elif id == connection.probe_id:
                connection.probe_id = 0
            elif kind in (CALL, OPEN):
                call = connection.pending.pop(id)
                calls.append(call)
                if call.stream is not None:
                    self._streams.unopened(call.stream)
            elif kind == Kind.STREAM_CLOSE or self._streams[id] is not None:  # flow control, unless the stream is gone
                self._streams.controls.append(batch[at : at + 16 + length])
            at += 16 + length
        self._backlog.outbox.extendleft(reversed(calls))

    def last_batch(self, connection: Connection) -> bytes:
        """End the session of a closing client, and return the batch with SessionClose. b"" if none can be sent.

        A session with unfinished writes is left to expire, so that they can be applied.
        """
        session = self._session
        if session is None or not session.id or session.acknowledgement():
            return b""
        if connection.phase is not Phase.READY or not connection.sessions or connection.token is None:
            return b""
        request = pb.SessionCloseRequest(session=session.id).SerializeToString()
        session.ended(session.id)
        return encode(Method.SESSION_CLOSE, CALL, TOKEN_SLOT if connection.token else 0, self.new_id(), request)

    def follow(self, earlier: Sender) -> None:
        """Take over from the `earlier` sender after a restart, skipping the IDs that it may have used."""
        self.request_bytes_max = earlier.request_bytes_max
        self._next_id = earlier._next_id + 4 * BATCH_RECORDS_MAX

    def _hello(self, connection: Connection, slot: int) -> bytes:
        connection.hello_id = self.new_id()
        return encode(Method.HELLO, CALL, slot, connection.hello_id, hello_request("kvorum-python"))

    def new_id(self) -> int:
        """Take the next request ID."""
        self._next_id += 1
        return self._next_id
