"""A watch channel carries a client's watches. They survive lost connections, slow readers and node failures.

    add ──▶ waiting ──(sent)──▶ opening ──(created)──▶ live ──(canceled, refused, cancel())──▶ over
               ▲                   │                   │ │
               └── connection lost ┴───────────────────┘ └─(the reader is slow)──▶ paused ──▶ waiting

Each watch has a stream of its own, and one connection carries all streams. `next` is the first revision that the watch
has not delivered. After a lost connection the watch is created again from `next`, on any node, so the reader gets every
event once and in order. A watch that starts "now" learns its `next` from the response to its creation. If the events of
one revision come in fragments, they are delivered when they are complete, and dropped if the connection ends before
that.

If a reader falls behind by BACKLOG_BYTES_MAX, its stream is closed, and created again from `next` when the reader has
caught up. So a slow reader takes bounded memory. If the history it needs is compacted meanwhile, the watch ends with
Compacted. A gap never passes unnoticed.

Broadcasts. A node publishes the events of a range once, on a *topic*, for all clients that watch the range. If the
create response names a topic, the watch subscribes to it in addition to its stream. Each publication states the
revisions it covers. If it begins at or before `next`, it *connects*: the watch delivers the new events, closes its
stream and relies on the topic. If it begins after `next`, there is a gap: the watch opens a stream from `next`, until a
publication connects again. The watch also returns to a stream if the topic is silent for SILENCE_SECONDS.

    live ──(a publication connects)──▶ subscribed ──(a gap, or silence)──▶ opening, from `next`

Every PROGRESS_SECONDS the channel requests progress, so that `next` of an idle watch stays ahead of compactions. One
request covers all streams, and those that the response leaves out get their own. kvorum.core.watch_doubts detects a
cluster that went back, and kvorum.core.watch_routes chooses the port.

Probes find a node that is connected but does not serve. After PROBE_AFTER_SECONDS without a message, the channel
requests progress on a stream without a watch, which a node answers at once. Without a response within
PROBE_TIMEOUT_SECONDS, the connection counts as lost.

Every stream requires a leader: a member that has none closes it, and the channel goes on to the next member. That
includes the probe stream, which stays open, so watches that rely on a topic move too.

*Hello* is the call that opens a connection for calls. Its response lists the endpoints for watches. The client logs in
over its other channel (kvorum.core.login) and passes the token to learn(). If a node refuses the token, the watches
wait for a new one and continue from `next`. Pure.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Iterable
from random import Random

from google.protobuf.message import DecodeError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import publications
from kvorum.core.channel import Channel
from kvorum.core.connection import Phase
from kvorum.core.discovery import Members
from kvorum.core.endpoints import Endpoints, of_same_host
from kvorum.core.hello import KeyRefused, hello_error, is_from_handshake, is_other_cluster, key_refused, require_cluster
from kvorum.core.login import NEVER, TOKEN_SLOT, needs_login, token_record
from kvorum.core.watch import RESPONSE_BYTES, Delivery, State, Watch, cancel_error
from kvorum.core.watch_connection import Connection, Topic
from kvorum.core.watch_doubts import Check
from kvorum.core.watch_refusals import Refusals
from kvorum.core.watch_routes import HELLO, Routes
from kvorum.errors import KvorumError
from kvorum.results import WatchResponse
from kvorum.wire import BATCH_BYTES_MAX, HEADER, Kind, Method

PROBE_AFTER_SECONDS = 5.0
PROBE_TIMEOUT_SECONDS = 10.0
SILENCE_SECONDS = 10.0
"""How long a topic may be silent before its watches return to streams.

A node publishes on every topic at least every 3 s, even without events.
"""
IDLE_SECONDS = 30.0
"""How long a connection without a watch is kept."""
PROGRESS_SECONDS = 2.0

TOPIC_BYTES = 16
_OPTIONS = pb.WatchStreamOptions(require_leader=True, chunks=True).SerializeToString()
_PROGRESS_OF_ALL = pb.WatchRequest(progress_request=pb.WatchProgressRequest(all_streams=True)).SerializeToString()


class WatchChannel:
    """The watch state machine of one client. Not thread-safe.

    Args:
      has_user: the client can log in.
      on_leaderless: called with the ID of a member that has no leader, so that the client's calls leave it too.
      calls: the channel of the client's calls. It provides the cluster's identity, the dial limit and the log.
    """

    def __init__(
        self,
        rng: Random,
        *,
        has_user: bool = False,
        on_leaderless: Callable[[int], None] | None = None,
        calls: Channel | None = None,
    ) -> None:
        self._rng = rng
        self._calls = calls or Channel(Endpoints([], rng), rng)
        self._routes = Routes(rng, self._calls.endpoints)
        self._refusals = Refusals()
        self.endpoints = self._routes.endpoints
        self.needs_endpoints = True
        """Whether no known endpoint works, so that the client must send Hello and call learn()."""
        self.refused_token: bytes | None = None
        """The token that a node has refused, or None. If it is set, the client must log in again and call learn()."""
        self._has_user = has_user
        self._on_leaderless = on_leaderless
        self.doubts: dict[Watch, int] = {}
        """The watches that a member has created at a lower revision than they had already seen, with that seen
        revision. The member may lag, or the cluster may have been restored. To find out, the client must send the read
        of check() and pass the outcome to checked()."""
        self._token = b""
        self.opening: list[Connection] = []
        self.closing: list[Connection] = []
        self.current: Connection | None = None
        self.wake_at = NEVER
        self.deliveries: deque[Delivery] = deque()
        self._dial_seconds = self._calls.dial_seconds
        self._cluster = 0
        self._members: Members | None = None  # the list that the routes have followed
        self._watches: dict[Watch, None] = {}
        self._streams: dict[int, Watch] = {}
        self._topics: dict[bytes, Topic] = {}
        self.subscriptions: list[tuple[bytes, bool]] = []
        """Topics to subscribe to (True) or to unsubscribe from (False) at the current connection's `broadcast`."""
        self._next_stream = 0
        self._header = pb.ResponseHeader()  # the latest header from the connected node
        self._outbox: deque[bytes] = deque()
        self._idle_since = 0.0

    # ---- the reader's side

    @property
    def needs_hello(self) -> bool:
        """Whether the client must send Hello and call learn(), to provide endpoints or a new token."""
        return self.needs_endpoints or self.refused_token is not None

    def learn(
        self,
        hello: pb.HelloResponse,
        via: str,
        *,
        others: bool = True,
        token: bytes = b"",
        replaces: bytes | None = None,
    ) -> None:
        """Take the watch endpoints from a response to Hello, adopt the client's token, and open the waiting watches.

        Args:
          via: the endpoint that has responded.
          others: include the endpoints of members that the user has not listed.
          token: the client's auth token. Empty without a user.
          replaces: the value of `refused_token` before Hello was sent. If `token` has been refused since then, the
            watches keep waiting for another login.
        """
        self._cluster = hello.header.cluster_id or self._calls.cluster or self._cluster
        self._members = self._calls.discovery.members  # it is no newer than this response
        self._routes.learn(hello, via, others)
        self.needs_endpoints = not len(self.endpoints)
        # If the new login has returned the refused token again, the watches try it once more.
        if token != self.refused_token or token == replaces:
            self.refused_token = None
        if token != self._token:
            self._token = token
            if self.current is not None and self.current.phase is Phase.READY:
                self._outbox.append(token_record(token))
        self._open_waiting()
        self.wake_at = 0.0

    def refuse(self, error: KvorumError) -> None:
        """End the waiting watches with `error`, a permanent refusal such as a wrong password or another cluster.

        But a watch that has run before, and waits only because another watch's token was refused, is opened again if
        there is a connection. Its node may not need a valid token.
        """
        self.refused_token = None
        is_connected = self.current is not None and self.current.phase is Phase.READY
        for watch in [watch for watch in self._watches if watch.state is State.WAITING]:
            # `seen` is 0 until a node has created the watch. `renewed` means that the watch's own token was refused.
            if is_connected and watch.seen and not watch.renewed:
                self._open(watch)
                self.wake_at = 0.0
            else:
                self._fail(watch, error)

    def hello_refused(self, error: KvorumError, now: float) -> None:
        """End the waiting watches, because the client's Hello was refused with `error`.

        A failed TLS or CURVE handshake may be due to a rotation of certificates or keys. Then watches that have run
        before end only if the refusals go on for a minute (kvorum.core.watch_refusals). New ones end at once for TLS.
        For a CURVE key they wait until their timeouts, as calls do.
        """
        self._refusals.add(now)
        if self._refusals.are_permanent or not is_from_handshake(error):
            self.refuse(error)
        elif not isinstance(error, KeyRefused):
            for watch in [watch for watch in self._watches if watch.state is State.WAITING and not watch.seen]:
                self._fail(watch, error)

    def not_created(self, timeout: float) -> KvorumError:
        """The error for a new watch that no node has created within `timeout` seconds. Any thread may call this."""
        reasons = self.endpoints.reasons()
        text = f"the watch was not created within {timeout:g} s" + (f": {reasons}" if reasons else "")
        is_key_refused = self._refusals.is_of_key and self._refusals.endpoints
        return KeyRefused(text) if is_key_refused else errors.Unreachable(text)

    def check(self) -> Check:
        return Check(dict(self.doubts))

    def checked(self, check: Check, outcome: pb.RangeResponse | errors.Refused) -> None:
        """Settle `doubts` by the outcome of a check's read. A watch ends if the cluster has lost its revision."""
        for watch, error in check.verdicts(outcome).items():
            if error is not None and watch in self.doubts:
                self._fail(watch, error)
            elif self.doubts.get(watch) == check.seen[watch]:  # a newer doubt needs another read
                del self.doubts[watch]

    def abort(self) -> None:
        """Forget all watches and connections, after an exception has left them in an unknown state."""
        for watch in self._watches:
            watch.state = State.OVER
        self._watches = {}
        self.doubts = {}
        self._leave(self.current or Connection("", 0.0, NEVER))
        self.opening.clear()
        self.closing.clear()

    def reseed(self, seed: bytes) -> None:
        """Reseed an unused channel after a fork, so that the child makes other random choices than its parent."""
        self._rng.seed(seed)

    def add(self, watch: Watch, now: float) -> None:
        self._watches[watch] = None
        watch.state = State.WAITING
        if self.current is not None and self.current.phase is Phase.READY:
            self._open(watch)
        self.wake_at = min(self.wake_at, now)

    def cancel(self, watch: Watch, now: float) -> None:
        """End a watch. Nothing more is delivered for it."""
        if watch.state is not State.OVER:
            self._end(watch)
            self._idle_since = now
            self.wake_at = min(self.wake_at, now)

    def caught_up(self, watch: Watch, now: float) -> None:
        """Resume a paused watch, because its reader has read everything."""
        if watch.state is State.PAUSED:
            watch.state = State.WAITING
            if self.current is not None and self.current.phase is Phase.READY:
                self._open(watch)
            self.wake_at = min(self.wake_at, now)

    def request_progress(self, now: float) -> None:
        """Request one progress notification for each watch: a response without events.

        A node responds only if the watch has caught up with the store. Otherwise the reader gets the notification
        later, with the watch's next progress response or publication.
        """
        for watch in self._watches:
            watch.progress_requested = True
            if watch.state is State.LIVE:
                self._request_progress(watch.stream)
        self.wake_at = min(self.wake_at, now)

    # ---- time

    def tick(self, now: float) -> None:
        """Do what is due at `now`.

        - If there are new endpoints, leave a connection that was only used for lack of others.
        - Dial for waiting watches, drop a silent connection, close an idle one, or send a probe.
        - Request the progress of all live watches, and return the watches of silent topics to streams.
        """
        if self._routes.has_new:
            current = self.current
            if current and self._routes.is_last_resort(current.endpoint, now, is_ready=current.phase is Phase.READY):
                self._leave(current)
            self._routes.pass_over_leaderless(now)
        current = self.current
        if current is None:
            if any(watch.state is State.WAITING for watch in self._watches):
                self._dial(now)
        elif now >= current.give_up_at:
            if current.phase < Phase.READY:
                self.endpoints.ran_out(current.limit_seconds)  # so that later dials get more time
            self._drop(current, now, "does not answer")
            self._dial(now)
        elif not self._watches and now >= self._idle_since + IDLE_SECONDS:
            self._leave(current)
        elif now >= current.probe_at:
            self._probe(current, now)
        if current is not None and current is self.current and now >= current.progress_at:
            current.progress_at = now + PROGRESS_SECONDS
            live = [stream for stream, watch in self._streams.items() if watch.state is State.LIVE]
            if live and not current.probes:  # not while an earlier request on the probe stream is unanswered
                current.probes.append(live)
                self._put(Kind.STREAM_MESSAGE, current.probe_stream, _PROGRESS_OF_ALL)
        self._leave_silent_topics(now)
        self._set_wake()

    def _set_wake(self) -> None:
        """Set `wake_at` to the earliest time at which tick() has something to do."""
        current = self.current
        if current is None:
            waiting = any(watch.state is State.WAITING for watch in self._watches)
            self.wake_at = self.endpoints.usable_at() if waiting else NEVER
        else:
            idle_at = NEVER if self._watches else self._idle_since + IDLE_SECONDS
            oldest_publication = min((topic.published_at for topic in self._topics.values()), default=NEVER)
            silent_at = oldest_publication + SILENCE_SECONDS
            self.wake_at = min(current.give_up_at, current.probe_at, current.progress_at, idle_at, silent_at)

    def _dial(self, now: float) -> None:
        # Adopt a newer list of members from the channel of the calls. That is safe only without a connection.
        members = self._calls.discovery.members
        if members is not None and members is not self._members:
            self._members = members
            self._routes.follow(members)
            self.needs_endpoints |= self.endpoints.all_failed()
        address = self.endpoints.choose(now)
        if address is not None:
            self.current = Connection(address, now, self._routes.step_seconds(address, self._dial_seconds))
            self.opening.append(self.current)

    def _probe(self, connection: Connection, now: float) -> None:
        """Request progress on the stream without a watch, and start the time limit for the node's response."""
        if not connection.probe_stream:
            connection.probe_stream = self._new_stream()
            self._put(Kind.STREAM_OPEN, connection.probe_stream, _OPTIONS)
        connection.probes.append([])  # this request is for no watch
        self._request_progress(connection.probe_stream)
        connection.probe_at = NEVER
        connection.give_up_at = now + PROBE_TIMEOUT_SECONDS

    def _request_progress(self, stream: int) -> None:
        request = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
        self._put(Kind.STREAM_MESSAGE, stream, request.SerializeToString())

    # ---- the connection's side

    def dialing(self, connection: Connection, address: str, now: float) -> None:
        """Start the time limit of a handshake at `address`, to which the endpoint has led."""
        connection.begin_step(address, now, self._routes.step_seconds(connection.endpoint, self._dial_seconds))
        self._set_wake()

    def connected(self, connection: Connection, now: float) -> None:
        """Go on after the handshake: send Hello, unless this is a watch port and there is no timeline to compare."""
        if connection.phase is not Phase.DIALING:
            return
        if connection.endpoint in self._routes.request_ports or self._calls.timelines.are_known:
            connection.phase = Phase.HELLO_SENT
            connection.await_hello(now, self.endpoints.hello_seconds(connection.endpoint, self._dial_seconds))
            self._outbox.append(HELLO)
        else:
            self._ready(connection, now)

    def _hello_answered(self, connection: Connection, batch: bytes, now: float) -> None:
        """Handle the response to Hello, before which the node gets neither the token nor a watch.

        The connection becomes ready if the node serves watches there and belongs to the client's cluster. Otherwise it
        is dropped. Raises struct.error or DecodeError if the response is malformed.
        """
        _, _, _, status, _ = HEADER.unpack_from(batch)
        if status == errors.Code.UNIMPLEMENTED and connection.endpoint not in self._routes.request_ports:
            if self._is_admitted(connection, pb.HelloResponse(), now):  # a watch port of 0.8.0 has no Hello
                self._ready(connection, now)
            return
        if status:
            text = batch[HEADER.size :].decode("utf-8", "replace")
            self.lost(connection, now, text)
            self._count_refusal(connection, hello_error(status, text), now)
            return
        hello = pb.HelloResponse.FromString(batch[HEADER.size :])
        if not hello.watches:
            self.lost(connection, now, "has not passed the connection to its watch process")
        elif self._is_admitted(connection, hello, now) and self._is_of_cluster(connection, hello.header, now):
            self._routes.member_ids[connection.endpoint] = hello.header.member_id
            self._ready(connection, now)

    def _is_admitted(self, connection: Connection, hello: pb.HelloResponse, now: float) -> bool:
        """Whether the response to Hello allows the node's use. If not, the connection is closed."""
        try:
            require_cluster(self._cluster, hello.header)
            self._calls.timelines.admit(hello, connection.endpoint, connection.endpoint)
        except KvorumError as error:
            self.lost(connection, now, error.text)
            return False
        return True

    def _count_refusal(self, connection: Connection, error: KvorumError, now: float) -> None:
        """Record a refused TLS or CURVE handshake, and end the waiting watches if all endpoints have refused for long.

        The channel of the calls cannot report this, because it makes no handshake while its own connection lasts.
        """
        if is_from_handshake(error):
            self._refusals.endpoints.add(connection.endpoint)
            self._refusals.is_of_key = isinstance(error, KeyRefused)
        if self._refusals.endpoints.issuperset(self.endpoints):
            self._refusals.add(now)
            if self._refusals.are_permanent:
                self.refuse(error)

    def _is_of_cluster(self, connection: Connection, header: pb.ResponseHeader, now: float) -> bool:
        """Whether the header is from the client's cluster.

        If so, the connection's endpoint is recorded as working. If not, the connection is closed.
        """
        if is_other_cluster(self._cluster, header):
            self.lost(connection, now, f"belongs to another cluster: {header.cluster_id:x}")
            return False
        if not connection.answered:
            self._worked(connection, now)
        return True

    def _worked(self, connection: Connection, now: float) -> None:
        connection.answered = self._routes.worked(connection, now)
        self._calls.health.watch_outages.served(connection.endpoint, now)

    def _ready(self, connection: Connection, now: float) -> None:
        connection.phase = Phase.READY
        connection.progress_at = now + PROGRESS_SECONDS
        self._refusals = Refusals()
        if self._token:
            self._outbox.append(token_record(self._token))
        self._open_waiting()
        self._probe(connection, now)  # to find out at once whether the node serves
        self._set_wake()

    def lost(self, connection: Connection, now: float, reason: str) -> None:
        if connection.phase is not Phase.CLOSED:
            self._drop(connection, now, reason)
            if connection.is_key_refused:
                self._count_refusal(connection, key_refused(connection.endpoint, reason), now)
            self._set_wake()

    def next_batch(self) -> bytes:
        parts: list[bytes] = []
        size = 0
        while self._outbox:
            if parts and size + len(self._outbox[0]) > BATCH_BYTES_MAX:
                break
            parts.append(self._outbox.popleft())
            size += len(parts[-1])
        return b"".join(parts)

    def requeue(self, batch: bytes) -> None:
        self._outbox.appendleft(batch)

    def received(self, connection: Connection, batch: bytes, now: float) -> None:
        """Process a received batch. An empty one is the node's liveness probe."""
        if connection is not self.current:
            return
        offset = 0
        size = len(batch)
        try:
            if connection.phase is Phase.HELLO_SENT:
                if batch:
                    self._hello_answered(connection, batch, now)
                return
            connection.probe_at = now + PROBE_AFTER_SECONDS
            connection.give_up_at = NEVER
            while offset < size and connection is self.current:
                length, method, kind, status, id = HEADER.unpack_from(batch, offset)
                offset += 16
                end = offset + length
                if end > size or method != Method.WATCH:
                    raise struct.error
                if kind == Kind.STREAM_MESSAGE:
                    self._message(connection, id, batch[offset:end], now)
                elif kind == Kind.STREAM_CLOSE:
                    self._closed(connection, id, status, batch[offset:end], now)
                else:
                    raise struct.error
                offset = end
        except struct.error, DecodeError:
            self.lost(connection, now, "sent something that is not a watch response")
            return
        self._set_wake()

    # ---- broadcasts

    def published(self, connection: Connection, frame: bytes, now: float) -> None:
        """Deliver a publication to the watches of its topic, and open a stream for each that has missed an earlier one.

        A malformed publication is dropped. The next one then reveals the gap.
        """
        if connection is not self.current or len(frame) < publications.HEAD.size:
            return
        name, first, last = publications.HEAD.unpack_from(frame)
        topic = self._topics.get(name)
        if topic is None:
            return
        topic.published_at = now
        whole: WatchResponse | None = None
        if len(frame) > publications.HEAD.size:
            try:
                response = pb.WatchResponse.FromString(frame[publications.HEAD.size :])
            except DecodeError:
                return
            whole = WatchResponse(response.header, response.events)
        for watch in list(topic.watches):
            if watch.next < first:  # a gap, which only a stream can fill
                if watch.state is State.SUBSCRIBED:
                    self._open(watch)
                    self.wake_at = 0.0
            elif watch.next <= last + 1 and (watch.state is State.SUBSCRIBED or watch.state is State.LIVE):
                self._advance(watch, whole, last, len(frame))

    def _advance(self, watch: Watch, whole: WatchResponse | None, last: int, size: int) -> None:
        """Deliver a publication's events from `watch.next` on, and switch the watch from its stream to the topic.

        The publication must leave no gap. It ends at the revision `last`, and `whole` is None if it has no events.
        """
        if watch.state is State.LIVE:
            self._close(watch)
            watch.drop_fragments()
            watch.state = State.SUBSCRIBED
        if whole is not None and watch.next <= last:
            fresh = whole.after(watch.next - 1)
            if len(fresh):
                self._deliver(watch, fresh, size)
                self._pause_if_slow(watch)
        watch.next = last + 1
        watch.seen = max(watch.seen, last)
        if watch.progress_requested:
            watch.progress_requested = False
            # A subscribed watch has no stream on which to ask, so its progress notification is made here.
            header = pb.ResponseHeader()
            header.CopyFrom(self._header)
            header.revision = last
            self._deliver(watch, WatchResponse(header, ()))

    def _subscribe(self, watch: Watch, name: bytes, now: float) -> None:
        topic = self._topics.get(name)
        if topic is None:
            topic = self._topics[name] = Topic(now)
            self.subscriptions.append((name, True))
        topic.watches[watch] = None
        watch.topic = name

    def _unsubscribe(self, watch: Watch) -> None:
        topic = self._topics.get(watch.topic)
        if topic is not None:
            topic.watches.pop(watch, None)
            if not topic.watches:
                del self._topics[watch.topic]
                self.subscriptions.append((watch.topic, False))
        watch.topic = b""

    def broadcast_lost(self, connection: Connection) -> None:
        """Return the subscribed watches to streams, because the connection for broadcasts has ended.

        They subscribe again when the node has created them on their new streams. Watches that still have a stream keep
        it and do not subscribe again, so an unreachable port is not tried forever.
        """
        if connection is self.current:
            self._leave_topics(list(self._topics.values()))
            self.subscriptions.clear()
            self._set_wake()

    def _leave_silent_topics(self, now: float) -> None:
        """Unsubscribe from topics that were silent for SILENCE_SECONDS, and return their watches to streams."""
        self._leave_topics([topic for topic in self._topics.values() if now >= topic.published_at + SILENCE_SECONDS])

    def _leave_topics(self, topics: Iterable[Topic]) -> None:
        for topic in topics:
            for watch in list(topic.watches):
                self._unsubscribe(watch)
                if watch.state is State.SUBSCRIBED:
                    self._open(watch)

    # ---- watch responses

    def _message(self, connection: Connection, stream: int, payload: bytes, now: float) -> None:
        """Process a WatchResponse on a stream: the creation or cancellation of its watch, events, or progress."""
        watch = self._streams.get(stream)
        if watch is None:  # the stream was closed here, or it is the response to a probe
            if stream == connection.probe_stream:
                self._probe_answered(connection, pb.WatchResponse.FromString(payload), now)
            return
        response = pb.WatchResponse.FromString(payload)
        if response.canceled:
            error = cancel_error(response)
            if response.header.cluster_id and not self._is_of_cluster(connection, response.header, now):
                return
            if not self._wait_for_token(watch, error):
                self._fail(watch, error)
        elif response.created:
            if not self._is_of_cluster(connection, response.header, now):
                return
            if response.header.revision < watch.seen:  # the member lags, or the cluster has gone back
                self.doubts[watch] = watch.seen
            watch.seen = max(watch.seen, response.header.revision)
            watch.state = State.LIVE
            watch.renewed = False
            watch.next = watch.next or response.header.revision + 1  # 0 means "from now on"
            self._header = response.header
            self._cluster = self._cluster or response.header.cluster_id  # etcd tells its IDs only to a user
            if not self._routes.member_ids.get(connection.endpoint):
                self._routes.member_ids[connection.endpoint] = response.header.member_id
            if watch.progress_requested:
                self._request_progress(stream)
            # The node broadcasts these events. The watch keeps its stream until a publication connects.
            if len(response.topic) == TOPIC_BYTES and response.broadcast and response.topic != watch.topic:
                self._unsubscribe(watch)
                connection.broadcast = connection.broadcast or of_same_host(response.broadcast, connection.endpoint)
                self._subscribe(watch, response.topic, now)
            self._deliver(watch, None)  # tells the client that the watch is created
        else:
            if not connection.answered:
                self._worked(connection, now)
            taken = watch.take(response, len(payload))
            if taken is None:
                return
            whole, size = taken
            has_events = len(whole) > 0
            # A response to a progress request has the watch ID -1. Most such requests are the channel's own, so the
            # reader gets the response only if it has asked for one.
            is_periodic_progress = not has_events and watch.request.progress_notify and response.watch_id != -1
            if has_events or watch.progress_requested or is_periodic_progress:
                if not has_events:
                    watch.progress_requested = False
                self._deliver(watch, whole, size)
                self._pause_if_slow(watch)

    def _probe_answered(self, connection: Connection, response: pb.WatchResponse, now: float) -> None:
        """Handle a progress response on the probe stream, for the watches that were live when it was requested.

        A watch that the response covers advances to its revision. Progress is requested separately for a watch that it
        leaves out, or whose reader has asked for a notification.
        """
        if not (self._is_of_cluster(connection, response.header, now) and connection.probes):
            return
        streams = connection.probes.popleft()
        revision = response.header.revision
        # A response without `all_streams` covers no watch.
        left_out = set(response.all_streams.except_streams if response.HasField("all_streams") else streams)
        for stream in streams:
            watch = self._streams.get(stream)
            if watch is None:
                continue
            if stream in left_out or watch.progress_requested:
                self._request_progress(stream)
            else:
                watch.progress(revision)

    def _closed(self, connection: Connection, stream: int, status: int, payload: bytes, now: float) -> None:
        """Handle a stream that the node has closed: end its watch if it was refused, and otherwise leave the node."""
        error = errors.from_wire(status, payload.decode("utf-8", "replace"))
        watch = self._streams.pop(stream, None)
        # A refusal by an etcd learner is not final if another endpoint may lead to a voter.
        is_final = isinstance(error, errors.Refused) and not self.endpoints.passes_over(connection.endpoint, error)
        if watch is not None and is_final:
            if not self._wait_for_token(watch, error):
                self._fail(watch, error)
        elif watch is not None or stream in (connection.probe_stream, 0):  # 0: an error of the whole connection
            connection.answered = False  # the node cannot serve now: use another one
            self.lost(connection, now, error.text)
            if isinstance(error, errors.NoLeader):
                self.needs_endpoints |= self._routes.found_leaderless(connection.endpoint, now)
                if self._on_leaderless is not None:
                    self._on_leaderless(self._routes.member_ids.get(connection.endpoint, 0))

    def _wait_for_token(self, watch: Watch, error: KvorumError) -> bool:
        """If the node has ended the watch because of an outdated token, create it again and return True.

        If that takes a new login, `refused_token` is set, and the watch waits until learn() brings a new token.
        """
        if not watch.survives(error, can_log_in=self._has_user):
            return False
        self._close(watch)
        # If the client's token has changed since the watch was opened, the new one is tried without a login.
        if self._has_user and watch.token == self._token and needs_login(error, watch.token):
            self.refused_token = self._token
        was_live = watch.state is State.LIVE
        self._open(watch)
        if was_live:
            self._tell_interruption(watch)
        return True

    def _tell_interruption(self, watch: Watch) -> None:
        """Wake a reader that has asked for it. Call this after the change of `state`, which that reader then sees."""
        if watch.tells_interruptions:
            self._deliver(watch, WatchResponse(pb.ResponseHeader(), ()))

    def _deliver(self, watch: Watch, content: WatchResponse | KvorumError | None, size: int = 0) -> None:
        if size:
            size += RESPONSE_BYTES
        watch.delivered_bytes += size
        self.deliveries.append(Delivery(watch, content, size))

    def _pause_if_slow(self, watch: Watch) -> None:
        """Pause the watch if its reader is too far behind.

        Call this after a delivery, so that the reader finds the watch paused once it has consumed that delivery.
        """
        if watch.is_slow:
            self._close(watch)
            self._unsubscribe(watch)
            watch.state = State.PAUSED

    # ---- streams

    def _new_stream(self) -> int:
        self._next_stream += 1
        return self._next_stream

    def _put(self, kind: Kind, stream: int, payload: bytes) -> None:
        slot = TOKEN_SLOT if self._token else 0
        self._outbox.append(HEADER.pack(len(payload), Method.WATCH, kind, slot, stream) + payload)

    def _open_waiting(self) -> None:
        if self.current is not None and self.current.phase is Phase.READY:
            for watch in self._watches:
                if watch.state is State.WAITING:
                    self._open(watch)

    def _open(self, watch: Watch) -> None:
        """Open a new stream that creates the watch from its `next` revision. While a new token is needed, it waits."""
        if self.refused_token is not None:
            watch.state = State.WAITING
            return
        watch.stream = self._new_stream()
        watch.state = State.OPENING
        watch.token = self._token
        self._streams[watch.stream] = watch
        # Broadcasts are requested only at a member's watch port, and not through its port for calls.
        is_watch_port = self.current is not None and self.current.endpoint not in self._routes.request_ports
        self._put(Kind.STREAM_OPEN, watch.stream, _OPTIONS)
        self._put(Kind.STREAM_MESSAGE, watch.stream, watch.create(broadcast=is_watch_port))

    def _close(self, watch: Watch) -> None:
        if self._streams.pop(watch.stream, None) is not None:
            self._put(Kind.STREAM_CLOSE, watch.stream, b"")

    def _fail(self, watch: Watch, error: KvorumError) -> None:
        self._end(watch)
        self._deliver(watch, error)

    def _end(self, watch: Watch) -> None:
        self._close(watch)
        self.doubts.pop(watch, None)
        self._unsubscribe(watch)
        self._watches.pop(watch, None)
        watch.state = State.OVER

    def _leave(self, connection: Connection) -> None:
        """Close the connection, and forget its streams and topics. All unpaused watches wait for the next one."""
        connection.phase = Phase.CLOSED
        self.closing.append(connection)
        self.current = None
        self._outbox.clear()
        self._streams.clear()
        self._topics.clear()
        self.subscriptions.clear()
        for watch in self._watches:
            watch.topic = b""
            was_live = watch.state is State.LIVE
            if watch.state is not State.PAUSED:
                watch.state = State.WAITING
            if was_live:
                self._tell_interruption(watch)

    def _drop(self, connection: Connection, now: float, reason: str) -> None:
        self._leave(connection)
        if self._watches:
            self._calls.health.watch_outages.lost(connection.endpoint, reason, now)
        self._refusals.endpoints.discard(connection.endpoint)
        self._routes.failed(
            connection.endpoint, now, reason, has_worked=connection.answered, timed_out=connection.timed_out
        )
        self.needs_endpoints |= self.endpoints.all_failed()
