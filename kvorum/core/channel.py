"""A channel carries a client's calls to a cluster, over one connection at a time. Both clients are built around it.

    submit ──▶ outbox ──(next_batch)──▶ connection.pending ──(received)──▶ finished
                 ▲                                │
                 └── a read, or a write in a ◀────┤ the connection is lost, or the node cannot serve
                     session, is sent again       └──▶ any other write ends as Ambiguous

A *call* is in one place at a time: in the backlog (kvorum.core.backlog), in a connection's pending table (sent, no
response yet), or finished. A call counts as sent when ZeroMQ accepts its batch (kvorum.core.sender): from then on the
node may have received it. Reads, and writes in a session (kvorum.core.session), are retried until their deadline. Any
other write is sent again only if it has had no effect. A call that was never sent ends at its deadline as Unavailable.

A streamed range has a *stream* (kvorum.core.range_stream) and one call for each part. The first call
opens the stream. Each call waits in the pending table under the stream's id. Parts that arrive while no call is waiting
are buffered.

A *connection* begins with Hello, a call that identifies the node and lists the members. It goes through these phases:

    dialing ──▶ connected ──▶ Hello sent ──▶ ready ──▶ draining ──▶ closed

New calls go to the current connection only. A node is *suspected* if it responds but cannot serve (no leader, timed
out), or does not respond within the deadlines. If a new connection may lead to another node, the present one is then
drained: it gets no new calls. The pending calls that are safe to repeat move on (kvorum.core.probe), and the others
wait for their responses. A connection is *direct* if its endpoint leads to only one member, unlike a load balancer.

A gRPC connection is also drained after GOAWAY. Its open streams and snapshots, its *remainder*, then go on
(kvorum.core.remainder). The calls that the server has not seen are sent again, also writes.

A pending read that times out, is cancelled or moves on is cancelled at its node, which then sends no response.

If the client has a user, calls wait in the outbox until it is logged in (kvorum.core.login).

kvorum.core.dialer begins the connections, also to refresh the list of members, and kvorum.core.route leads each to its
node.

The caller passes in the time (seconds from any origin), a `random.Random`, and the network events. It reads
`opening`, `closing`, cancelling(), next_batch() and `finished`. Nothing that arrives from the network raises here:
malformed data ends the connection that it came from.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable
from random import Random

from google.protobuf.message import DecodeError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.backlog import Backlog
from kvorum.core.call import Call, note_error
from kvorum.core.connection import GOING_AWAY, UNPROCESSED, Connection, Phase
from kvorum.core.dialer import Dialer
from kvorum.core.discovery import Discovery, Reach
from kvorum.core.endpoints import Endpoints, parse
from kvorum.core.health import NO_QUORUM, Health
from kvorum.core.hello import key_refused, require_cluster
from kvorum.core.login import NEVER, Login, State
from kvorum.core.probe import PROBE_SECONDS, movable
from kvorum.core.range_stream import Stream, Streams
from kvorum.core.recovery import INTERRUPTED, carry_over
from kvorum.core.remainder import Remainder
from kvorum.core.retry import RetryPolicy, fails_over
from kvorum.core.sender import Sender
from kvorum.core.session import SESSION_BYTES_MAX, Session
from kvorum.core.stream_calls import StreamCalls, ended_early
from kvorum.core.timelines import REPEAT_SECONDS, Timelines, has_not_begun
from kvorum.errors import Code, KvorumError
from kvorum.wire import BATCH_BYTES_MAX, HEADER, Kind, Method

__all__ = ["DIAL_SECONDS"]

DIAL_SECONDS = 2.0
"""The default time limit for each step of connecting, such as the handshake or Hello (etcdctl's --dial-timeout). When
it expires, the next endpoint is tried."""
SUSPECT_SECONDS = 1.0
"""How long a call may wait for its response before its node is suspected of not serving."""
CONNECTING_SECONDS = 0.1
"""The most of a call's wait for its connection that counts towards SUSPECT_SECONDS. If the whole wait counted, a
distant client, which is slow to connect, would suspect each node as soon as it is connected."""
SUSPECT_CALLS = 3
"""The number of timeouts in a row after which a node is suspected, even if no call has waited SUSPECT_SECONDS. Reads
that the application cancels count too, but only if the node has also been silent for SUSPECT_SECONDS."""

_REPLY = int(Kind.REPLY)
_RECORDED_ERROR = int(Kind.RECORDED_ERROR)


class Channel:
    """The call state machine of one client. Not thread-safe: the client calls it from one thread at a time.

    Args:
      endpoints: the endpoints to connect to.
      discover: also connect to the members that a node lists in its response to Hello.
      exactly_once: send writes in a session.
      login: the client's credentials and token, or None without a user.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        rng: Random,
        *,
        discover: bool = True,
        dial_seconds: float = DIAL_SECONDS,
        exactly_once: bool = True,
        login: Login | None = None,
    ) -> None:
        self.endpoints = endpoints
        self.login = login
        self.cluster = 0
        """The ID of the cluster, from the first response to Hello."""
        self.timelines = Timelines(endpoints.given())
        self.discovery = Discovery(endpoints, login)
        self.health = Health()
        self._rng = rng
        self._discover = discover
        self.dial_seconds = dial_seconds
        self._exactly_once = exactly_once
        self._avoided = 0  # see avoid()
        self._now = 0.0  # the latest time that the caller has passed in
        self._dialer = Dialer(endpoints, dial_seconds)
        self._session = Session()
        self._clear(None)

    def _clear(self, earlier: Sender | None) -> None:
        """Reset the channel to have no calls and no connections.

        `earlier` is the Sender from before a restart(), whose request IDs must not be used again.
        """
        backlog = self._backlog = Backlog(self._rng)
        self.outbox = backlog.outbox
        self.finished = backlog.finished
        self.opening: list[Connection] = []
        self.closing: list[Connection] = []
        self.current: Connection | None = None
        self._dialer.is_idle = False
        self.wake_at = NEVER
        """When tick() is due."""
        self._sweep_at = NEVER  # the earliest deadline of any call, or earlier
        self._draining: list[Connection] = []
        self._remainders: dict[Connection, Remainder] = {}  # for the connections that drain after GOAWAY
        self._cancelled: deque[Call] = deque()  # the reads cancelled since the last cancelling()
        self._streams = Streams()
        self._parts = StreamCalls(self._streams, backlog)
        self._policy = RetryPolicy(backlog, self._session, self.login)
        session = self._session if self._exactly_once else None
        sender = Sender(backlog, self._streams, self.login, session, self._discover)
        if earlier is not None:
            sender.follow(earlier)
        self._sender = sender

    def restart(self, calls: Iterable[Call], now: float) -> None:
        """Forget all connections and queues, which an exception may have damaged, and go on with `calls`.

        Open streams end with an error. A call is sent again if that is safe (kvorum.core.recovery). The caller closes
        the sockets.
        """
        for streams in (self._streams, *(remainder.streams for remainder in self._remainders.values())):
            for stream in streams.all_open():
                stream.error = ended_early(INTERRUPTED)
                stream.over = True
                stream.id = 0
        self._clear(self._sender)
        if self.login is not None:
            self.login.lost()
        carry_over(calls, self._session, self._backlog)
        self.wake_at = now
        self._sweep_at = now

    def share_cluster(self, other: Channel) -> None:
        """Accept only the cluster of `other`, another channel of the same client."""
        self.cluster = other.cluster
        self.timelines = other.timelines

    def follow_members(self, reach: Reach) -> None:
        """Make an unused channel discover the other members, at the addresses that `reach` allows."""
        self.discovery.reach = reach
        self._discover = True
        self._clear(self._sender)

    def monitor(self, health: Health) -> None:
        """Keep `health` up to date, from the first tick() on."""
        self.health = health
        self._set_wake()

    def reseed(self, seed: bytes) -> None:
        """Reseed an unused channel after a fork, so that the child makes other random choices than its parent."""
        self._rng.seed(seed)
        self.endpoints.draw()

    @classmethod
    def to(
        cls,
        endpoints: str | Iterable[str],
        rng: Random,
        *,
        discover: bool,
        spread: bool,
        dial_seconds: float,
        login: Login | None,
        exactly_once: bool,
    ) -> Channel:
        """Create a channel from endpoint strings. Raises ValueError if one is malformed.

        With `spread`, endpoints are chosen at random, and otherwise in their order. The other options are the class's.
        """
        listed = Endpoints(parse(endpoints), rng, spread=spread)
        return cls(listed, rng, discover=discover, dial_seconds=dial_seconds, login=login, exactly_once=exactly_once)

    # ---- the caller's side

    @property
    def load(self) -> int:
        """The number of unfinished calls."""
        load = len(self._backlog)
        if self.current is not None:
            load += len(self.current.pending)
        for connection in self._draining:
            load += len(connection.pending)
        return load

    def _connections(self) -> list[Connection]:
        return [*self._draining, self.current] if self.current else [*self._draining]

    def submit(self, call: Call, now: float) -> None:
        """Queue a call for the next batch. Without a connection, the next tick() dials.

        A call for the next part of an open stream sends no request: it gets a buffered part at once, or waits for one.
        A request that is too large fails at once. If avoid() has named the connected member, that is left first.
        """
        if self._avoided:
            avoided = self._avoided
            self._avoided = 0
            if self.current is not None and self.current.member_id == avoided:
                self._suspect(self.current, now, errors.NoLeader())
        if len(call.payload) > self._sender.request_bytes_max:
            self._finish(call, errors.RequestTooLarge())
            return
        call.submitted_at = now
        self._now = now
        stream = call.stream
        # Three cases: the call has to be sent, its stream's next part or end is here already, or it waits for a part.
        if stream is None or not (stream.id or stream.parts or stream.over):
            if not (self._remainders and self._continues_snapshot(call)):
                self.outbox.append(call)
        elif stream.parts or stream.over:
            remainder = self._remainder_of(stream)
            parts = remainder.parts if remainder else self._parts
            parts.finish_part(call, stream)
            return
        else:
            remainder = self._remainder_of(stream)
            connection = remainder.connection if remainder else self.current
            assert connection is not None
            connection.pending[stream.id] = call
        # Make tick() due in time for the call's deadline, and for a dial or a login that the call needs.
        if call.deadline < self._sweep_at:
            self._sweep_at = call.deadline
            if call.deadline < self.wake_at:
                self.wake_at = call.deadline
        if self.current is None or self._dialer.is_idle:
            self.wake_at = min(self.wake_at, max(now, self.endpoints.usable_at()))
        elif self.login is not None:
            self.wake_at = min(self.wake_at, max(now, self.login.due_at))

    def note_deadline(self, call: Call) -> None:
        """Bring the next tick forward, because the deadline of a submitted call may have become earlier."""
        self._sweep_at = min(self._sweep_at, call.deadline)
        self.wake_at = min(self.wake_at, call.deadline)

    def _continues_snapshot(self, call: Call) -> bool:
        """Send a call that continues a snapshot over that snapshot's draining connection. Returns whether it did."""
        remainders = self._remainders.values()
        return call.method == Method.SNAPSHOT and any(remainder.send_if_own(call) for remainder in remainders)

    def _remainder_of(self, stream: Stream) -> Remainder | None:
        return next((remainder for remainder in self._remainders.values() if remainder.has(stream)), None)

    @property
    def via(self) -> str:
        """The connected endpoint, or the one to be tried next."""
        return self.current.endpoint if self.current is not None else self.endpoints.next()

    @property
    def address(self) -> str:
        """The address at which the connected node takes calls. That is `via`, unless the endpoint is another port of
        the node, such as etcd's client port, which has named this address."""
        current = self.current
        return self.via if current is None else current.route.address

    def avoid(self, member_id: int) -> None:
        """Leave this member before the next call, because it has failed a watch or a snapshot.

        Any thread may call this.
        """
        self._avoided = member_id or self._avoided

    def cancel(self, call: Call, error: KvorumError | None = None) -> None:
        """Stop waiting for a call. If it was sent, the node can still execute it. Any thread may call this."""
        if not call.finished:
            call.error = error or errors.Ambiguous("kvorum: cancelled before the answer came", Code.CANCELLED)
            call.finished = True
            if call.idempotent and call.stream is None:
                self._cancelled.append(call)

    def close_stream(self, stream: Stream) -> None:
        """Stop reading a stream. A pending call for it must have been cancelled."""
        if remainder := self._remainder_of(stream):
            remainder.connection.pending.pop(stream.id, None)
            remainder.streams.close(stream)
            self._close_if_done(remainder.connection)
            return
        if stream.id and self.current is not None:
            self.current.pending.pop(stream.id, None)
        self._streams.close(stream)

    def end(self, now: float, reason: str) -> None:
        """Finish every call and close every connection, because the client is being closed."""
        self.health.stop()
        if self.current is not None:
            self.current.farewell = self._sender.last_batch(self.current)
        for connection in self._connections():
            self._drop(connection, now, reason)
        for call in [*self.outbox, *(call for _, call in self._backlog.retries)]:
            if call.in_doubt:  # it may have been applied, so Unreachable would be the wrong error
                self._finish(call, errors.ConnectionLost())
        self._backlog.fail_all(errors.Unreachable(reason))

    # ---- time

    def tick(self, now: float) -> None:
        """Do what is due at `now`: end calls whose deadline has passed, release retries, give up a slow dial or login,
        ask a slow node whether it has a leader, refresh the members, and dial."""
        self._now = now
        if now >= self._sweep_at:
            self._sweep(now)
        self._backlog.release_retries(now)
        current = self.current
        if current is None:
            pass
        elif reason := self._dialer.give_up_if_due(current, now, has_calls=bool(self.outbox)):
            self._drop(current, now, reason)
        elif self.login is not None and self._awaits_login and self.login.tick(now):
            self._suspect(current, now, "does not answer the login")
        elif current.unfit:  # a write must be repeated in its session, and this node has no sessions
            current.unfit = False
            self._suspect(current, now, "does not support sessions")
        elif now >= current.probe_at:
            self._probe(current, now)
        if current is not None and now >= current.hello_at:
            current.hello_at = NEVER
            current.hello_due = True
        is_refresh_due = now >= self.discovery.refresh_at
        if is_refresh_due:
            self.discovery.refresh(self.current, now)
        is_beat_due = now >= self.health.beat_at
        if is_beat_due:
            self._beat(now)
        # Calls that wait for a retry will soon dial themselves.
        if self.current is None and (self.outbox or is_refresh_due or (is_beat_due and not self._backlog.retries)):
            self._dial(now)
        self._set_wake()

    def _beat(self, now: float) -> None:
        """Check that the connected member has a quorum, and leave it if it has not shown that in time."""
        self.health.beat(now)
        if self.current is not None and self.health.is_overdue(self.current):
            self._suspect(self.current, now, NO_QUORUM)
        if self.current is not None:
            self.health.check(self.current, self._sender.new_id)

    @property
    def _awaits_login(self) -> bool:
        return bool(self.outbox) or self.discovery.wants_login

    def _set_wake(self) -> None:
        """Set `wake_at` to the earliest time at which tick() has something to do."""
        wake = min(self._sweep_at, self._backlog.retry_at, self.discovery.refresh_at, self.health.beat_at)
        if self.outbox and (self.current is None or self._dialer.is_idle):
            wake = min(wake, self.endpoints.usable_at())
        if self.current is None:
            pass
        elif self.current.phase < Phase.READY:
            wake = min(wake, self.current.give_up_at)
        else:
            wake = min(wake, self.current.probe_at, self.current.hello_at)
            if self.login is not None and self._awaits_login:
                wake = min(wake, self.login.due_at)
        self.wake_at = wake

    def _probe(self, connection: Connection, now: float) -> None:
        """Check whether a repeatable call that needs a leader has waited PROBE_SECONDS. Schedule the next check.

        If one has, the next batch requests the node's Status, which shows whether the node has a leader.
        """
        oldest = next(filter(movable, connection.pending.values()), None)
        waiting = (oldest, *self._backlog.held[:1])  # a write that waits for a session needs a leader too
        waiting_since = min((call.submitted_at for call in waiting if call), default=NEVER)
        if waiting_since + PROBE_SECONDS > now:
            connection.probe_at = waiting_since + PROBE_SECONDS
        else:
            connection.probe_at = now + PROBE_SECONDS
            connection.probe_due = not connection.probe_id  # only one Status request is in flight at a time

    def _dial(self, now: float) -> None:
        self.current = self._dialer.dial(now, has_calls=bool(self.outbox))
        if self.current is None:
            self._fail_if_refused_everywhere()
        else:
            self.opening.append(self.current)

    def _fail_if_refused_everywhere(self) -> None:
        if refusal := self._dialer.final_refusal():
            while self.outbox:
                self._finish(self.outbox.popleft(), refusal)

    def _sweep(self, now: float) -> None:
        """End the calls whose deadline has passed, and suspect a node that has left them without a response.

        This looks at every call, but runs only when a deadline has passed.
        """
        # A write that expires while it waits for a session shows that the node has not responded to SessionOpen.
        expired_held = any(call.deadline <= now for call in self._backlog.held)
        earliest = self._backlog.expire(now, self._dialer.unreachable)
        if expired_held and self.current is not None and now - self.current.open_sent_at >= SUSPECT_SECONDS:
            self._suspect(self.current, now, "does not answer")
        for connection in self._connections():
            suspect = False
            for id, call in list(connection.pending.items()):
                if call.deadline <= now:
                    connection.give_up(id)
                    self._finish(call, errors.DeadlineExceeded())
                    waited = now - max(call.submitted_at, connection.ready_at - CONNECTING_SECONDS)
                    if waited >= SUSPECT_SECONDS or connection.timeouts >= SUSPECT_CALLS:
                        suspect = True
                else:
                    earliest = min(earliest, call.deadline)
            if suspect:
                self._suspect(connection, now, "does not answer")
            self._close_if_done(connection)
        self._sweep_at = earliest

    # ---- the connection's side

    def dialing(self, connection: Connection, address: str, now: float) -> None:
        """Start the time limit for a step of a dial: finding the node's address, or the handshake at `address`."""
        self._dialer.begin_step(connection, address, now)
        self._set_wake()

    def connected(self, connection: Connection, now: float) -> None:
        """Record that ZeroMQ's handshake is done. next_batch() returns Hello from now on."""
        self._dialer.connected(connection, now)

    def lost(self, connection: Connection, now: float, reason: str) -> None:
        """Handle a closed connection. The caller has passed all of its data to received()."""
        if connection.phase is not Phase.CLOSED:
            refusal = key_refused(connection.endpoint, reason) if connection.is_key_refused else None
            self._drop(connection, now, reason, refusal)
            self._set_wake()

    def rejected(self, connection: Connection, now: float, error: KvorumError) -> None:
        """Close a connection whose node this client cannot use. The waiting calls end if all endpoints refuse it."""
        refusal = error if isinstance(error, errors.Refused) else None
        self._drop(connection, now, error.text, refusal)
        self._fail_if_refused_everywhere()
        self._set_wake()

    def cancelling(self, now: float) -> list[Connection]:
        """Queue a record for each cancelled read, and return the connections with such `cancellations` to send.

        Unlike calls, these records also go to a draining connection. A node is suspected if it has been silent while
        several reads were cancelled.
        """
        has_cancellations = self.current is not None and self.current.cancellations
        if not (self._cancelled or self._draining or has_cancellations):
            return []
        while self._cancelled:
            call = self._cancelled.popleft()
            for connection in self._connections():
                if connection.pending.get(call.id) is call:
                    connection.give_up(call.id)
                    if connection.timeouts >= SUSPECT_CALLS and now - connection.silent_since >= SUSPECT_SECONDS:
                        self._suspect(connection, now, "does not answer")
                    self._close_if_done(connection)
        for remainder in self._remainders.values():
            remainder.release_controls()
        return [connection for connection in self._connections() if connection.cancellations]

    def next_batch(self) -> bytes:
        """The next batch for the current connection. b"" if there is nothing to send, or no connection."""
        connection = self.current
        if connection is None:
            return b""
        batch = self._sender.next_batch(connection, self._now)
        # Start to check for slow calls (_probe), but only if a new connection could lead to another node.
        unprobed = batch and connection.probe_at == NEVER and connection.phase is Phase.READY
        if unprobed and (len(self.endpoints) > 1 or not connection.direct):
            connection.probe_at = self._now + PROBE_SECONDS
            self._set_wake()
        elif connection.unfit:
            self._set_wake()
        return batch

    def requeue(self, batch: bytes) -> None:
        """Take back the last batch, which ZeroMQ did not accept. Its calls were not sent."""
        assert self.current is not None
        self._sender.requeue(self.current, batch)

    def received(self, connection: Connection, batch: bytes, now: float) -> None:
        """Process a received batch: finish the calls whose replies it contains.

        An empty batch is the node's liveness probe. A response without a call is dropped: the call's
        deadline has passed. Anything but a batch of replies ends the connection.
        """
        pending = connection.pending
        unpack = HEADER.unpack_from
        size = len(batch)
        offset = 0
        finished = self.finished
        is_recovering = self.endpoints.lost_seconds > 0
        health = self.health
        self._now = now
        try:
            while offset < size:
                length, method, kind, status, id = unpack(batch, offset)
                offset += 16
                end = offset + length
                if end > size:
                    raise struct.error
                # A recorded error is the reply to a write in a session. Any other kind belongs to a streamed range.
                if kind != _REPLY and not (kind == _RECORDED_ERROR and status):
                    self._stream_record(connection, (method, kind, status, id), batch[offset:end], now)
                    offset = end
                    continue
                call = pending.pop(id, None)
                if call is not None:
                    if call.method != method or call.stream is not None:
                        pending[id] = call  # so that lost() resends or fails it with the other pending calls
                        raise struct.error
                    connection.timeouts = 0
                    if call.finished:  # cancelled while it was in flight
                        pass
                    elif status == 0:
                        # Dials have timed out before. The success of a call that needs a leader shows that the cluster
                        # serves again.
                        if is_recovering and (not call.idempotent or movable(call)):
                            self.endpoints.recovered()
                        if health.wants_proof:
                            health.succeeded(connection, call, now)
                        call.reply = batch[offset:end]
                        call.error = None  # clear the error of an earlier attempt
                        call.finished = True
                        finished.append(call)
                    elif status == UNPROCESSED:
                        self._unprocessed(connection, call, batch[offset:end], now)
                    else:
                        error = _error(status, batch[offset:end])
                        self._call_failed(connection, call, error, now, recorded=kind != _REPLY)
                elif id == 0 and status == GOING_AWAY:
                    self._going_away(connection, batch[offset:end], now)
                elif id == 0 and status:  # the node could not decode our batch
                    self.lost(connection, now, batch[offset:end].decode("utf-8", "replace"))
                    return
                else:
                    self._other_reply(connection, id, status, batch[offset:end], now)
                offset = end
        except struct.error, DecodeError:
            self.lost(connection, now, "sent something that is not a batch of replies")
            return
        self._session.acknowledgement()  # frees the finished writes
        if connection.phase is Phase.DRAINING:
            self._close_if_done(connection)

    def _stream_record(
        self, connection: Connection, head: tuple[int, int, int, int], payload: bytes, now: float
    ) -> None:
        """Pass a record of a streamed range to its stream, and handle the error of a call that it fails.

        `head` is the record's method, kind, status and ID. Raises struct.error if the record is malformed.
        """
        if remainder := self._remainders.get(connection):
            failed = remainder.parts.received(connection, head, payload)
        else:
            failed = self._parts.received(connection if connection is self.current else None, head, payload)
        if failed is None:
            return
        call, error = failed
        _, _, status, _ = head
        if status == UNPROCESSED:
            self._unprocessed(connection, call, payload, now)
        else:
            self._call_failed(connection, call, error, now)

    def _other_reply(self, connection: Connection, id: int, status: int, payload: bytes, now: float) -> None:
        """Process a reply that belongs to no pending call. Raises DecodeError.

        It is either the node's notice that it stops, or the response to a request of the channel itself: Hello, the
        login, SessionOpen, MemberList, Status or a check of its health. Any other is late, and is dropped.
        """
        if id == 0:  # the node is about to stop, but still responds to pending calls
            self._suspect(connection, now, payload.decode("utf-8", "replace") or "is stopping", move=False)
        elif id == connection.hello_id and connection.phase is Phase.HELLO_SENT:
            self._hello_answered(connection, status, payload, now)
        elif id == connection.hello_id and not status:  # a repeated Hello, for the list of members
            self._learn(connection, pb.HelloResponse.FromString(payload), now)
        elif self.login is not None and self.login.state is State.SENT and id == self.login.id:
            self._login_answered(connection, status, payload, now)
        elif id == connection.open_id and connection is self.current:
            self._open_answered(connection, status, payload, now)
        elif id == connection.member_list_id and connection is self.current:
            self.discovery.confirm(connection, status, payload, self.timelines)
            self._set_wake()
        elif id == self.health.check_id:
            self.health.checked(connection, _error(status, payload) if status else None, now)
        elif id == connection.probe_id:
            connection.probe_id = 0
            if not status and not pb.StatusResponse.FromString(payload).leader:
                self._suspect(connection, now, errors.NoLeader())

    # ---- GOAWAY

    def _going_away(self, connection: Connection, snapshots: bytes, now: float) -> None:
        """Handle GOAWAY: drain the connection, but let its streams and snapshots go on. Raises struct.error.

        `snapshots` has the packed IDs of the snapshots that are still open there. The server may be stopping, so the
        endpoint counts as failed if another one is usable. Otherwise it is dialed again without a backoff, because it
        may as well be a proxy that limits the age of its connections.
        """
        if connection is self.current and connection.phase is Phase.READY:
            if self.endpoints.others(connection.endpoint, now):
                self._dialer.failed(connection, now, "is stopping")
            connection.phase = Phase.DRAINING
            self._draining.append(connection)
            self._remainders[connection] = Remainder(connection, self._streams, self._backlog)
            self._leave_current()
        if remainder := self._remainders.get(connection):
            remainder.set_snapshots(snapshots)
        self._set_wake()

    def _unprocessed(self, connection: Connection, call: Call, text: bytes, now: float) -> None:
        """Resend a call that the server has not seen, after a backoff if the connection is still the current one."""
        if connection is self.current:
            error = errors.Unavailable(text.decode("utf-8", "replace"))
            if call.attempts:  # not the call's first failure, so try another node
                self._suspect(connection, now, error.text, move=False)
            self._backlog.retry(call, error, now)
        else:
            self.outbox.append(call)
        self._set_wake()

    # ---- Hello

    def _hello_answered(self, connection: Connection, status: int, payload: bytes, now: float) -> None:
        """Handle the first response to Hello: make the connection ready and note the node's features, or drop it."""
        try:
            hello = connection.route.read_hello(status, payload, self.cluster)
            self.timelines.admit(hello, connection.endpoint, connection.route.address)
        except DecodeError:
            self.lost(connection, now, "sent a malformed answer to Hello")
            return
        except KvorumError as error:
            self.rejected(connection, now, error)
            return
        self._dialer.succeeded(connection, hello, now)
        self.cluster = hello.header.cluster_id or self.cluster
        # A request must fit into a batch with its header and, with sessions, a session record and SessionOpen.
        overhead = 3 * HEADER.size + SESSION_BYTES_MAX if hello.sessions else HEADER.size
        self._sender.request_bytes_max = max(BATCH_BYTES_MAX - overhead, hello.request_bytes_max)
        if not self.outbox:  # otherwise a call will probably show that the member has a quorum
            self.health.check(connection, self._sender.new_id)
        self._learn(connection, hello, now)

    def _learn(self, connection: Connection, hello: pb.HelloResponse, now: float) -> None:
        """Learn the cluster's timeline and its members' endpoints from a response to Hello."""
        self.timelines.learn(hello, connection.route.address)
        connection.hello_at = now + REPEAT_SECONDS if has_not_begun(hello) else NEVER
        connection.member_id = connection.member_id or hello.header.member_id  # etcd tells it only to a user
        if self._discover and connection is self.current:
            self.discovery.learn(connection, hello, now)
        self._set_wake()

    # ---- the login

    def _login_answered(self, connection: Connection, status: int, payload: bytes, now: float) -> None:
        """Handle the response to a login. After a success, the waiting calls can be sent.

        If the user is refused, they all fail. After a rate limit they keep waiting, and after any other error the node
        is suspected.
        """
        assert self.login is not None
        connection.ready_at = now
        self.discovery.wants_login = False
        if status and self._leave_learner(connection, _error(status, payload), now):
            return
        try:
            if status or self._accept_cluster(connection, pb.AuthenticateResponse.FromString(payload).header, now):
                self.login.answered(status, payload, now, self._rng)
        except DecodeError:
            self.lost(connection, now, "sent a malformed answer to the login")
            return
        except errors.Refused as refusal:  # every node would refuse this user
            self._backlog.fail_all(refusal)
        except errors.TooManyRequests as refusal:  # the node is healthy; do not retry at another one at once
            for call in self.outbox:
                note_error(call, refusal)  # reported if the deadline passes before the next attempt
        except KvorumError as error:
            self._suspect(connection, now, error)
        self._set_wake()

    def _accept_cluster(self, connection: Connection, header: pb.ResponseHeader, now: float) -> bool:
        """Adopt the IDs in the response to a login. If the cluster is another, drop the connection and return False.

        With authentication, this is the first response in which etcd tells its IDs.
        """
        try:
            require_cluster(self.cluster, header)
        except errors.Refused as refusal:
            self.rejected(connection, now, refusal)
            return False
        self.cluster = self.cluster or header.cluster_id
        connection.member_id = connection.member_id or header.member_id
        return True

    # ---- the session

    def _open_answered(self, connection: Connection, status: int, payload: bytes, now: float) -> None:
        """Handle the response to SessionOpen: send the writes that have waited for it, or handle its error."""
        connection.open_id = 0
        connection.ready_at = now
        if status:
            self._policy.open_failed(connection, _error(status, payload), now)
            self._after_error(connection, _error(status, payload), now)
            return
        session = pb.SessionOpenResponse.FromString(payload).session
        if not 0 < len(session) <= SESSION_BYTES_MAX:
            raise DecodeError
        self._session.id = session
        self._backlog.release_held()

    # ---- outcomes

    def _finish(self, call: Call, error: KvorumError) -> None:
        self._backlog.finish(call, error)

    def _call_failed(
        self, connection: Connection, call: Call, error: KvorumError, now: float, recorded: bool = False
    ) -> None:
        """Retry or finish a call that has got an error, and leave the node if the error shows that it cannot serve.

        `recorded` means that the session has stored the error as the result of this write.
        """
        if self._leave_learner(connection, error, now):
            self._backlog.retry(call, error, now)
        else:
            self._policy.call_failed(connection, call, error, now, recorded)
        self._after_error(connection, error, now)

    def _leave_learner(self, connection: Connection, error: KvorumError, now: float) -> bool:
        """Leave the node if `error` shows that it is an etcd learner, and a voter may be reachable.

        Returns whether the refused request should go to another member.
        """
        if not (connection.may_be_etcd and self.endpoints.passes_over(connection.endpoint, error)):
            return False
        self._suspect(connection, now, error, move=False)
        return True

    def _after_error(self, connection: Connection, error: KvorumError, now: float) -> None:
        if fails_over(error):
            self._suspect(connection, now, error)
        self._set_wake()

    def _suspect(self, connection: Connection, now: float, cause: str | KvorumError, *, move: bool = True) -> None:
        """Record that the connected node does not serve, and drain its connection so that new calls go to another node.

        The connection stays current if no other node can be reached now. With `move`, the pending calls that need a
        leader and are safe to repeat go to the next node too.
        """
        if connection is not self.current or connection.phase is not Phase.READY:
            return
        reason = cause if isinstance(cause, str) else cause.text
        self._dialer.failed(connection, now, reason)
        if connection.direct and not self.endpoints.others(connection.endpoint, now):
            return
        self.health.left(connection, reason, now)
        connection.phase = Phase.DRAINING
        self._parts.interrupt(connection, reason)
        self._leave_current()
        if move:
            # A node that has a leader may only be slow. Moving a call from there again and again would starve it.
            leaderless = isinstance(cause, errors.NoLeader)
            calls = [
                call for call in connection.pending.values() if (leaderless or not call.attempts) and movable(call)
            ]
            for call in calls:
                connection.give_up(call.id)
                call.attempts = call.attempts or 1
                call.error = errors.NoLeader() if leaderless else errors.DeadlineExceeded()
            self._send_again(calls)
        self._draining.append(connection)
        self._close_if_done(connection)
        self._set_wake()

    def _send_again(self, calls: list[Call]) -> None:
        """Put calls whose last attempt has no known outcome at the front of the outbox.

        Writes are marked `in_doubt`, because they may have been applied.
        """
        for call in calls:
            if call.session:
                call.in_doubt = True
                call.renewed = False
        self.outbox.extendleft(reversed(calls))

    def _leave_current(self) -> None:
        self.current = None
        self._backlog.release_held()
        if self.login is not None:
            self.login.lost()

    def _close_if_done(self, connection: Connection) -> None:
        """Close a draining connection once it has no pending call, stream or snapshot left."""
        if connection.phase is not Phase.DRAINING or connection.pending:
            return
        remainder = self._remainders.get(connection)
        if remainder is None or remainder.is_empty:
            self._remainders.pop(connection, None)
            connection.phase = Phase.CLOSED
            self._draining.remove(connection)
            self.closing.append(connection)

    def _drop(self, connection: Connection, now: float, reason: str, refusal: KvorumError | None = None) -> None:
        """Close a connection at once. Its pending calls are sent again if that is safe, and otherwise fail."""
        if connection.phase is Phase.DRAINING:
            self._draining.remove(connection)
            if remainder := self._remainders.pop(connection, None):
                remainder.parts.interrupt(connection, reason)
        else:
            assert connection is self.current
            self._parts.interrupt(connection, reason)
            self._leave_current()
            self._dialer.dropped(connection, now, reason, refusal)
            self.health.left(connection, reason, now)
        connection.phase = Phase.CLOSED
        self.closing.append(connection)
        calls = connection.pending.values()
        connection.pending = {}
        for call in calls:
            if not (call.idempotent or call.session):
                self._finish(call, errors.ConnectionLost())
        self._send_again([call for call in calls if not call.finished])


def _error(status: int, payload: bytes) -> KvorumError:
    return errors.from_wire(status, payload.decode("utf-8", "replace"))
