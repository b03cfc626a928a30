"""Leader election: one of several candidates leads, and every client can see which.

    with Election(client, "leader", ttl=5) as election:
        election.campaign("ada")          # returns when this candidate leads
        while election.leads: ...
                                          # resigns at the end

The first candidate in the queue leads (kvorum.recipes.queue). A paused leader can still see `leads` as true after its
lease has expired. So a leader's writes must either include the comparison `mandate` in their transaction, or be
harmless if two processes briefly perform them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum.core import api
from kvorum.core.interfaces import KeptLease, SyncClient
from kvorum.errors import Compacted
from kvorum.recipes.queue import EntryLost, QueueEntry, join, queue_prefix
from kvorum.recipes.steps import Grant, Steps, WatchOnce, end, run
from kvorum.results import DeleteEvent, WatchResponse
from kvorum.txn import Key, prefix_range, to_bytes

__all__ = ["Election", "Leader", "NotLeading"]


class NotLeading(Exception):
    """This candidate does not lead: it was not elected, has resigned, or its lease has ended."""


class Leader(NamedTuple):
    """The leader's key and the value it has proclaimed. `token` grows from leader to leader."""

    key: bytes
    value: bytes
    token: int


class BaseElection:
    """The election's state and steps, for both clients."""

    def __init__(self, name: Key, ttl: int, lease: KeptLease | None) -> None:
        self._prefix, self._ttl, self._given = queue_prefix(name), ttl, lease
        self._entry: QueueEntry | None = None
        self._lease: KeptLease | None = None

    def _campaign(self, value: Key, timeout: float | None) -> Steps[bool]:
        """Campaign.

        If not elected, leave the queue; after an error, also revoke the lease if this object granted it.
        """
        if self._lease is None or self._lease.lost:
            self._lease = self._given or (yield Grant(self._ttl))
        entry: QueueEntry | None = None
        won = stopped = False
        try:
            entry = yield from join(self._prefix, self._lease, value)
            if entry.value != to_bytes(value):  # the entry is from an earlier campaign
                yield from _put_value(entry, value)
            won = yield from entry.wait(timeout)
        except EntryLost as lost:
            stopped = True
            raise NotLeading(str(lost)) from None
        except BaseException:
            stopped = True
            raise
        finally:
            if not won:
                self._entry = None
                if stopped and self._given is None:
                    yield from self._end()
                elif entry is not None:
                    yield from entry.leave()
        if won:
            self._entry = entry
        return won

    def _proclaim(self, value: Key) -> Steps[None]:
        entry = self._standing()
        try:
            yield from _put_value(entry, value)
        except EntryLost:
            self._entry = None
            raise NotLeading("the lease has ended") from None

    def _resign(self) -> Steps[None]:
        entry, self._entry = self._entry, None
        if entry is not None:
            yield from entry.leave()

    def _close(self) -> Steps[None]:
        try:
            yield from self._resign()
        finally:
            yield from self._end()

    def _end(self) -> Steps[None]:
        lease, self._lease = self._lease, None
        if lease is not None and self._given is None:
            yield from end(lease)

    @property
    def leads(self) -> bool:
        """Whether this candidate was elected and its lease is not known to have ended."""
        return self._entry is not None and not self._entry.lease.lost

    @property
    def token(self) -> int:
        """The fencing token, which increases from leader to leader. Raises NotLeading unless elected."""
        return self._standing().revision

    @property
    def mandate(self) -> pb.Compare:
        """A comparison that holds while this candidate leads, for a transaction that only the leader may do."""
        return self._standing().is_mine

    def _standing(self) -> QueueEntry:
        if self._entry is None:
            raise NotLeading("not elected")
        return self._entry

    def _look(self) -> api.Request[pb.RangeResponse]:
        """The request that reads the leader's key."""
        return api.get_prefix_response(self._prefix, limit=1, sort_order="ascend", sort_target="create")

    def _await_leader(self) -> Steps[pb.RangeResponse]:
        """The range with the leader's key. Waits if there is no leader."""
        key, end = prefix_range(self._prefix)
        while True:
            found: pb.RangeResponse = yield self._look()
            if found.kvs:
                return found
            start = found.header.revision + 1
            with contextlib.suppress(Compacted):
                yield WatchOnce(key, None, {"range_end": end, "start_revision": start, "filters": ["nodelete"]})


class Election(BaseElection):
    """One candidate, or an observer.

    Args:
      name: the name of the election, the same for all processes.
      ttl: the lease's TTL in seconds. A crashed leader is replaced after this time.
      lease: campaign with this lease instead of a new one. It is not revoked at the end.
    """

    def __init__(self, client: SyncClient, name: Key, ttl: int = 60, *, lease: KeptLease | None = None) -> None:
        super().__init__(name, ttl, lease)
        self._client = client

    def campaign(self, value: Key, timeout: float | None = None) -> bool:
        """Become a candidate with this value and wait until it leads. After `timeout` seconds, withdraw and return
        False.

        Raises NotLeading: the lease ended while waiting.
        """
        return run(self._client, self._campaign(value, timeout))

    def proclaim(self, value: Key) -> None:
        """Change the leader's value. Raises NotLeading."""
        run(self._client, self._proclaim(value))

    def resign(self) -> None:
        """Give up the leadership. Does nothing if this candidate does not lead."""
        run(self._client, self._resign())

    def leader(self) -> Leader | None:
        """The current leader, or None."""
        return leader_of(self.leader_response())

    def leader_response(self) -> pb.RangeResponse:
        """Like leader(), but returns the RangeResponse, with one key or none."""
        return self._client.call(self._look())

    def observe(self) -> Iterator[Leader]:
        """Yield the current leader, then every new leader and every new value that a leader proclaims. Never ends.

        A leader that resigns before it was read may be left out. If the history is compacted before it was read, the
        current leader is yielded again.
        """
        for response in self.observe_response():
            yield leader_from(response.kvs[0])

    def observe_response(self) -> Iterator[pb.RangeResponse]:
        """Like observe(), but yields a RangeResponse with one key each."""
        while True:
            found = run(self._client, self._await_leader())
            yield found
            with contextlib.suppress(Compacted):
                yield from self._proclaimed_after(found)

    def _proclaimed_after(self, found: pb.RangeResponse) -> Iterator[pb.RangeResponse]:
        """Yield the new values of the leader in `found`, until it has gone."""
        responses, cancel = self._client.watch_response(found.kvs[0].key, start_revision=found.header.revision + 1)
        try:
            for response in responses:
                values, gone = proclaimed_in(response)
                yield from values
                if gone:
                    break
        finally:
            cancel()

    def close(self) -> None:
        """Resign, and revoke the lease unless the caller supplied it."""
        run(self._client, self._close())

    def __enter__(self) -> Election:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _put_value(entry: QueueEntry, value: Key) -> Steps[None]:
    """Set the value of the entry's key. Raises EntryLost if the entry is gone."""
    done, _ = yield api.transaction([entry.is_mine], [txn.put(entry.key, value, entry.lease)])
    yield None
    if not done:
        raise EntryLost(f"{entry.key!r} is gone")


def proclaimed_in(response: WatchResponse) -> tuple[list[pb.RangeResponse], bool]:
    """The leader's new values, each as a RangeResponse with its key, and whether the leader has gone."""
    values: list[pb.RangeResponse] = []
    for event in response.events:
        if isinstance(event, DeleteEvent):
            return values, True
        values.append(pb.RangeResponse(header=response.header, kvs=[event.kv]))
    return values, False


def leader_of(found: pb.RangeResponse) -> Leader | None:
    return leader_from(found.kvs[0]) if found.kvs else None


def leader_from(kv: pb.KeyValue) -> Leader:
    return Leader(kv.key, kv.value, kv.create_revision)
