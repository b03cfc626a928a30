"""The clients of the watch process: their streams, the watchers on them, and the responses not yet sent.

    client ──▶ streams ──▶ watchers ──▶ an index of their ranges, and a count for each WatchSpec
                 └─ unsent: responses to requests, and the remaining fragments of a revision; they are sent first

Records of one stream are sent in order. ZeroMQ reports that a client is gone only when something is sent to it; the
client is then removed with its streams and watchers. A stream whose client keeps sending requests and never reads the
responses is closed. After every call that sends, the stream and its watchers can therefore be gone. An idle client is
probed periodically with an empty batch, to detect a disconnect.

A client that is still connected is always notified that a stream was closed, as soon as its queue has free space.
Otherwise it would wait for events forever.

cluster/watch/delivery.py decides what a watcher is sent, which determines its state. `set_state` makes every
transition, and maintains the indexes of watchers by state. The only I/O is the `send` callback.
"""

from __future__ import annotations

from collections.abc import Callable
from zlib import crc32

from cluster.runtime import log
from cluster.watch.broadcast import WatchSpec
from cluster.watch.guard import Login
from cluster.watch.range_index import RangeIndex
from cluster.watch.streams import Response, Stream, StreamKey, Watcher, WatcherState, count_events
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method

STREAMS_MAX = 200_000
PROBE_TICKS = 100
"""How often an idle client is sent an empty batch."""
PATIENCE_TICKS = 20
"""A watcher that falls behind counts as current until it has waited for its client for this many ticks in total."""
UNSENT_MAX, ALL_UNSENT_MAX = 50_000, 250_000
"""Limits for unsent responses to requests: per stream, and in total."""
CLOSES_MAX = 2 * STREAMS_MAX
"""The limit for unsent STREAM_CLOSE records. Beyond it, those of the client with the most are dropped."""
FLUSH_BYTES = 8 << 20
"""The limit for one flush. More would delay other clients: the fragments of a revision with a million events have 40
MB."""


class WatchClients:
    """All watch streams and watchers of this process.

    Args:
      send: hands a frame to ZeroMQ. Returns False if the client's queue is full, None if the client is gone.
    """

    def __init__(self, send: Callable[[bytes, bytes], bool | None]) -> None:
        self._send = send
        self.streams: dict[StreamKey, Stream] = {}
        self.requiring_leader: dict[Stream, int] = {}
        """With the tick at which each was opened, the oldest first (cluster/watch/leader.py)."""
        self.ranges: RangeIndex[Watcher] = RangeIndex()
        self.watcher_count = 0
        self.progress_watchers: dict[Watcher, None] = {}  # those with progress_notify
        # Indexes of Watcher.state, in order of arrival. `set_state` maintains them.
        self.behind: dict[Watcher, None] = {}
        self.current: dict[Watcher, int] = {}
        """The watchers that are behind although their clients keep up, for example because their events must first be
        fetched. A compaction does not cancel them. Each has the rest of its PATIENCE_TICKS."""
        self.catching_up: dict[Watcher, None] = {}
        self.awaiting_history: dict[Watcher, None] = {}
        self._stalled: dict[Watcher, None] = {}
        self._streams_of: dict[bytes, dict[int, Stream]] = {}  # by the client's identity
        self._probes: list[dict[bytes, None]] = [{} for _ in range(PROBE_TICKS)]  # clients by the tick of their probe
        self._unsent: dict[Stream, None] = {}  # streams with unsent records
        self._unsent_responses = 0
        self._closes: dict[bytes, dict[int, bytes]] = {}  # unsent STREAM_CLOSE records, by client and stream
        self._close_count = 0
        self._count_by_spec: dict[WatchSpec, int] = {}

    # ---- streams and watchers

    def open(self, key: StreamKey, login: Login | None = None, *, accepts_shared: bool = False) -> Stream:
        """Open a stream. Raises Refused if it is open already, and TooManyRequests."""
        if key in self.streams:
            raise errors.Refused(f"kvorum: stream {key.id} is already open", errors.Code.ALREADY_EXISTS)
        if len(self.streams) >= STREAMS_MAX:
            raise errors.TooManyRequests
        if self._closes.get(key.identity, {}).pop(key.id, None) is not None:  # left by a previous stream
            self._close_count -= 1
        if key.identity not in self._streams_of:
            self._streams_of[key.identity] = {}
            self._probes[crc32(key.identity) % PROBE_TICKS][key.identity] = None
        stream = self.streams[key] = self._streams_of[key.identity][key.id] = Stream(key, accepts_shared, login)
        return stream

    def pause(self, stream: Stream, paused: bool) -> None:
        stream.paused = paused
        for watcher in stream.watchers.values():
            if watcher in self.behind and watcher.state is not WatcherState.AWAITING_HISTORY:
                self.set_state(watcher, WatcherState.CATCHING_UP)
        self.flush(stream)

    def add(self, watcher: Watcher) -> None:
        watcher.stream.watchers[watcher.id] = watcher
        self.ranges.add(watcher.spec.key, watcher.spec.end, watcher)
        self._count_by_spec[watcher.spec] = self._count_by_spec.get(watcher.spec, 0) + 1
        self.watcher_count += 1
        if watcher.progress:
            self.progress_watchers[watcher] = None

    def count(self, spec: WatchSpec) -> int:
        """The number of watchers with this spec."""
        return self._count_by_spec.get(spec, 0)

    def remove(self, watcher: Watcher) -> None:
        """Does nothing if the watcher is gone already: it might have been removed with its client."""
        if watcher.state is WatcherState.CLOSED:
            return
        del watcher.stream.watchers[watcher.id]
        self.ranges.remove(watcher.spec.key, watcher.spec.end, watcher)
        self.watcher_count -= 1
        left = self._count_by_spec[watcher.spec] = self._count_by_spec[watcher.spec] - 1
        if not left:
            del self._count_by_spec[watcher.spec]
        self.progress_watchers.pop(watcher, None)
        self.set_state(watcher, WatcherState.CLOSED)

    def set_state(self, watcher: Watcher, state: WatcherState) -> None:
        """Move a watcher to `state`. A closed watcher stays closed: any send can find that its client is gone."""
        if watcher.state is state or watcher.state is WatcherState.CLOSED:
            return
        old, new = self._index_of(watcher.state), self._index_of(state)
        if watcher.state is WatcherState.SYNCED:
            self.current[watcher] = PATIENCE_TICKS
        watcher.state = state
        if old is not None:
            del old[watcher]
        if new is not None:
            new[watcher] = None
        if state is WatcherState.SYNCED or state is WatcherState.CLOSED:
            self.behind.pop(watcher, None)
            self.current.pop(watcher, None)
        else:
            self.behind[watcher] = None

    def _index_of(self, state: WatcherState) -> dict[Watcher, None] | None:
        if state is WatcherState.CATCHING_UP:
            return self.catching_up
        if state is WatcherState.AWAITING_HISTORY:
            return self.awaiting_history
        return self._stalled if state is WatcherState.STALLED else None

    def close(self, stream: Stream) -> None:
        for watcher in list(stream.watchers.values()):
            self.remove(watcher)
        self.streams.pop(stream.key, None)
        self.requiring_leader.pop(stream, None)
        self._forget_unsent(stream)
        streams = self._streams_of.get(stream.key.identity)
        if streams is not None:
            streams.pop(stream.key.id, None)
            if not streams:
                del self._streams_of[stream.key.identity]
                del self._probes[crc32(stream.key.identity) % PROBE_TICKS][stream.key.identity]

    def remove_client(self, identity: bytes) -> None:
        for stream in list(self._streams_of.get(identity, {}).values()):
            self.close(stream)

    # ---- sending

    def send(self, stream: Stream, responses: list[Response]) -> bool:
        """Send `responses` in order, unless the stream is paused or has unsent records. Returns False if none was sent.

        Once the first has been sent the others count as sent: if the queue fills up in between, they wait in `unsent`.
        """
        stream.blocked = True
        if stream.paused or stream.unsent:
            return False
        sent = self._send(stream.key.identity, _record(stream, responses[0]))
        stream.blocked = not sent
        if sent is None:
            self.remove_client(stream.key.identity)
        elif sent and len(responses) > 1:
            stream.unsent += responses[1:]
            self.flush(stream)
        return bool(sent)

    def send_shared(self, identity: bytes, record: bytes) -> bool | None:
        """Send a record for several streams of one client. Returns False if its queue is full, None if it is gone."""
        sent = self._send(identity, record)
        if sent is None:
            self.remove_client(identity)
        return sent

    @property
    def unsent_events(self) -> int:
        """The number of events in unsent records."""
        return sum([count_events(response) for stream in self._unsent for response in stream.unsent])

    def flush(self, stream: Stream) -> None:
        """Send up to FLUSH_BYTES of the unsent records. Later ticks send the rest."""
        if stream.unsent and not stream.paused:
            records: list[bytes] = []
            size = 0
            for response in stream.unsent:
                size += wire.HEADER.size + sum([len(part) for part in response])
                if records and size > FLUSH_BYTES:
                    break
                records.append(_record(stream, response))
            sent = self._send(stream.key.identity, b"".join(records))
            if sent is None:
                self.remove_client(stream.key.identity)
                return
            if sent:
                del stream.unsent[: len(records)]
        if stream.unsent:
            self._unsent[stream] = None
        else:
            self._forget_unsent(stream)

    def _forget_unsent(self, stream: Stream) -> None:
        self._unsent.pop(stream, None)
        self._unsent_responses -= stream.unsent_responses
        stream.unsent, stream.unsent_responses = [], 0

    def respond(self, stream: Stream, response: pb.WatchResponse) -> None:
        """Respond to a request. Responses are sent in order, and before the events that follow them."""
        if self.streams.get(stream.key) is not stream:
            return
        stream.unsent.append([response.SerializeToString()])
        if len(stream.unsent) == 1:
            self.flush(stream)
        elif stream.unsent_responses >= UNSENT_MAX or self._unsent_responses >= ALL_UNSENT_MAX:
            self.refuse(stream.key, Method.WATCH, errors.TooManyRequests())
        else:  # the next tick tries again
            stream.unsent_responses += 1
            self._unsent_responses += 1

    def refuse(self, key: StreamKey, method: int, error: errors.KvorumError) -> None:
        """Close the stream and send the client the reason."""
        stream = self.streams.get(key)
        if stream is not None:
            self.close(stream)
        if key.id in self._closes.get(key.identity, {}):
            return  # keep the first reason
        record = wire.encode(method, Kind.STREAM_CLOSE, error.code, key.id, error.text.encode())
        if self._send(key.identity, record) is False:
            self._defer_closes(key.identity, {key.id: record})

    def refuse_all(
        self, streams: list[Stream], error: errors.KvorumError, last: Callable[[Stream], list[Response]]
    ) -> None:
        """Like `refuse`, with one frame for each client. Not for the gateway's streams.

        `last` returns a stream's last responses. They are dropped if its client is not reading.
        """
        text = error.text.encode()
        responses: dict[bytes, list[bytes]] = {}
        closes: dict[bytes, dict[int, bytes]] = {}
        for stream in streams:
            if not stream.paused and not stream.unsent:
                responses.setdefault(stream.key.identity, []).extend([_record(stream, one) for one in last(stream)])
            self.close(stream)
            record = wire.encode(Method.WATCH, Kind.STREAM_CLOSE, error.code, stream.key.id, text)
            closes.setdefault(stream.key.identity, {})[stream.key.id] = record
        for identity, records in closes.items():
            if self._send(identity, b"".join([*responses.get(identity, []), *records.values()])) is False:
                self._defer_closes(identity, records)

    def _defer_closes(self, identity: bytes, records: dict[int, bytes]) -> None:
        """Keep STREAM_CLOSE records, by stream, until the client's queue has space. None of them is kept already."""
        self._closes.setdefault(identity, {}).update(records)
        self._close_count += len(records)
        if self._close_count > CLOSES_MAX:
            dropped = len(self._closes.pop(max(self._closes, key=lambda client: len(self._closes[client]))))
            self._close_count -= dropped
            log.warn(f"a watch client does not read: dropped the close notifications of {dropped} of its streams")

    def _send_closes(self, identity: bytes) -> None:
        """Send each STREAM_CLOSE in a separate frame, as the gateway expects."""
        closes, done = self._closes[identity], list[int]()
        for id, record in closes.items():
            if self._send(identity, record) is False:
                break
            done.append(id)
        for id in done:
            del closes[id]
        self._close_count -= len(done)
        if not closes:
            del self._closes[identity]

    def tick(self, now: int) -> None:
        """Probe the clients that are due, and retry stalled watchers and unsent records. `now` counts ticks."""
        for watcher, patience in list(self.current.items()):
            if watcher.stream.blocked or watcher.stream.paused:
                self.current[watcher] = patience - 1
                if patience == 1:
                    del self.current[watcher]
        for watcher in list(self._stalled):
            self.set_state(watcher, WatcherState.CATCHING_UP)
        for identity in list(self._probes[now % PROBE_TICKS]):
            if self._send(identity, b"") is None:
                self.remove_client(identity)
        for identity in list(self._closes):
            self._send_closes(identity)
        for stream in list(self._unsent):
            self.flush(stream)


def _record(stream: Stream, response: Response) -> bytes:
    return wire.join(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream.key.id, response)
