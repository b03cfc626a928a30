"""Puts the responses of streams into the outbox (cluster/serving/outbox.py).

A gateway gets the same response for many watchers as one *shared* record. A *parcel* is the events that such watchers
have in common.

All clients of a gateway share its connection. While that connection's outbox is full, clients with little unsent data
may together add one more frame, so they do not wait for a round of the others' large responses. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.scheduler import Share
from cluster.serving import outbox
from cluster.serving.budget import Budget
from cluster.serving.connection import OpenRecord
from cluster.serving.outbox import Outbox
from cluster.watch.encoding import bookmark_record, encode_response, shared_records
from cluster.watch.streams import Client, Parcel, Response, Stream, WatchConnection, Watcher
from kvorum import wire
from kvorum.wire import Kind, Method

COPIES_PER_BYTE: Final = 8
"""The divisor by which a shared record's size is discounted when it is counted again for each of its watchers.

The record is sent once, but the gateway copies it for each watcher. Counting these copies towards the size of a frame
limits the work that one frame causes there.
"""
_TARGET_BYTES: Final = 16
_WATCH: Final = int(Method.WATCH)
_MESSAGE: Final = int(Kind.STREAM_MESSAGE)


class _SharedRecord(OpenRecord):
    """The records that send the same events (a parcel) to several watchers of a gateway, one for each response.

    Further watchers can be added until it is encoded, which removes it from `open_records`.
    """

    def __init__(
        self,
        number: int,
        key: tuple[WatchConnection, Parcel],
        open_records: dict[tuple[WatchConnection, Parcel], _SharedRecord],
    ) -> None:
        self.number = number
        self._key = key
        self._open_records = open_records
        self.watchers: list[Watcher] = []
        self.withdrawals: list[bytes] = []  # see Sender.put_bookmark; sent separately, they would end the sharing

    def encode(self) -> bytes:
        self._open_records.pop(self._key, None)
        record = self._events_records()
        return b"".join([*self.withdrawals, record]) if self.withdrawals else record

    def _events_records(self) -> bytes:
        parcel = self._key[1]
        watcher = self.watchers[0]
        if len(self.watchers) > 1:
            return shared_records(self.watchers, parcel.responses, separate=parcel.header_of is not None)
        responses = [encode_response(header, watcher.id, [events]) for header, events in parcel.responses]
        return b"".join([wire.join(_WATCH, _MESSAGE, 0, watcher.stream.id, response) for response in responses])


class Sender:
    def __init__(self, records: Outbox, budget: Budget) -> None:
        self._outbox = records
        self._budget = budget
        self._shared: dict[tuple[WatchConnection, Parcel], _SharedRecord] = {}
        self._number = 0

    def accepts(self, client: Client, size: int) -> bool:
        """Whether a response of this size may be put into the client's outbox now. If not, call `wait`."""
        connection = client.connection
        if not connection.full:
            return self._budget.keeps_up(connection.holder)
        # The connection is full. A gateway's client (`number` > 0) with little unsent data may still add to one extra
        # frame. `overdraft` counts the bytes that have been added in this way.
        is_light = client.number > 0 and client.holder.held + size <= outbox.BUFFERED_BYTES
        return is_light and not connection.gone and connection.overdraft < outbox.FRAME_BYTES

    def wait(self, connection: WatchConnection, job: Share) -> None:
        """Wake the job when the connection accepts responses again."""
        # Each of these calls registers the job for a wake-up if its own limit is the one that is exceeded.
        if self._outbox.has_space(connection, job):
            self._budget.may_respond(connection.holder, job)

    def put(self, stream: Stream, response: Response) -> None:
        self._number = stream.last_record = self._number + 1
        self._outbox.put(stream.connection, wire.join(_WATCH, _MESSAGE, 0, stream.id, response))

    def put_bookmark(self, watcher: Watcher, response: Response) -> None:
        """Replace the watcher's *bookmark*: the progress notification that the gateway sends if it ends the stream
        itself.

        An empty `response` withdraws the bookmark.
        """
        watcher.has_bookmark = bool(response)
        self._number = watcher.stream.last_record = self._number + 1
        self._outbox.put(watcher.stream.connection, bookmark_record(watcher, response))

    def put_final(self, watcher: Watcher, notification: Response) -> None:
        """Send the watcher's final notification, in one frame with the withdrawal of its bookmark.

        Otherwise a gateway that aborts the stream between two frames could have neither for its client.
        """
        stream = watcher.stream
        records = wire.join(_WATCH, _MESSAGE, 0, stream.id, notification)
        if watcher.has_bookmark:
            watcher.has_bookmark = False
            records = bookmark_record(watcher, []) + records
        self._number = stream.last_record = self._number + 1
        self._outbox.put(stream.connection, records)

    def put_shared(self, watcher: Watcher, parcel: Parcel) -> int:
        """Send a parcel's events to a gateway's watcher, by adding it to a shared record of that parcel or starting
        one.

        Returns the bytes that this adds to the size of the connection's next frame, with the gateway's copy
        (COPIES_PER_BYTE).
        """
        stream = watcher.stream
        connection = stream.connection
        count = len(parcel.responses)
        size = count * _TARGET_BYTES + parcel.size // COPIES_PER_BYTE
        record = self._shared.get((connection, parcel))
        if record is None or record.number < stream.last_record:  # it must not overtake another record of the stream
            self._number += 1
            record = self._shared[connection, parcel] = _SharedRecord(self._number, (connection, parcel), self._shared)
            connection.records.append(record)
            size += count * len(parcel.header) + parcel.responses_bytes
        stream.last_record = record.number
        record.watchers.append(watcher)
        if watcher.has_bookmark:
            watcher.has_bookmark = False
            record.withdrawals.append(bookmark_record(watcher, []))
            size += len(record.withdrawals[-1])
        self._outbox.count(connection, size)
        return size
