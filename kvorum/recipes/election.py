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
import math
from collections.abc import Callable, Generator, Iterator
from functools import partial
from itertools import chain
from typing import Any, NamedTuple, Self

from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import Keeper, KeptLease, SyncClient
from kvorum._client.iterators import GuardedGenerator, generator_function
from kvorum._client.steps import Steps, WatchOnce, run, within
from kvorum._connections import waiting
from kvorum.core import api
from kvorum.errors import Compacted
from kvorum.recipes.queue import EntryLost, QueueEntry, abandoning, queue_prefix
from kvorum.results import DeleteEvent, WatchResponse
from kvorum.txn import Key, prefix_range

__all__ = ["Election", "Leader", "NotLeading"]


class NotLeading(Exception):
    """This candidate does not lead: it was not elected, has resigned, or has lost its lease or its key."""


class Leader(NamedTuple):
    """The leader's key and the value that it has published. `token` is a fencing token: each leader's is larger."""

    key: bytes
    value: bytes
    token: int


class BaseElection:
    """The state and the steps of an Election, shared by the synchronous and the asyncio version.

    `Steps` are generators that yield requests for either client to send (kvorum._client.steps). A QueueEntry is a
    candidate's key in the queue. It is `granted` once it is first, its `ending` records that it was lost or given up,
    and abandon() has its key removed in the background.
    """

    def __init__(
        self, keeper: Keeper, name: Key, ttl: int, lease: KeptLease | None, on_lost: Callable[[Any], object] | None
    ) -> None:
        self._prefix = queue_prefix(name)
        self._new_entry = partial(QueueEntry, keeper, self._prefix, ttl, lease)
        self._on_lost = on_lost
        self._entry: QueueEntry | None = None  # from the start of a campaign until a resignation succeeds

    def _campaign(self, entry: QueueEntry, value: Key, timeout: float | None) -> Steps[bool]:
        return within(timeout, partial(self._campaign_until, entry, value))

    def _campaign_until(self, entry: QueueEntry, value: Key, until: float) -> Steps[bool]:
        """Queue as a candidate with `entry`, and wait until elected. False at the monotonic time `until`.

        A candidate that leads already only changes its value. Otherwise `entry` replaces the entry of any earlier
        campaign, which is removed in the background.
        """
        if self.leads:
            with contextlib.suppress(NotLeading):
                yield from self._proclaim(value)
                return True
        earlier = self._entry
        self._entry = entry
        if earlier is not None:
            earlier.ending.lose()  # another thread's campaign may have won just now
            earlier.abandon()
        on_lost = self._on_lost and partial(self._on_lost, self)
        try:
            return (yield from entry.take(value, until, on_lost))
        except EntryLost as lost:
            raise NotLeading(str(lost)) from None
        finally:
            # The campaign has failed. Forget its entry, unless a newer campaign has replaced it.
            if not entry.granted and entry.ending.happened and self._entry is entry:
                self._entry = None
                entry.abandon()

    def _proclaim(self, value: Key) -> Steps[None]:
        entry = self._elected_entry()
        if not (entry.holds and (yield from entry.update(value))):
            entry.ending.lose()
            entry.abandon()
            raise NotLeading("the lease has ended")

    def _resign(self, entry: QueueEntry | None) -> Steps[None]:
        # An entry that is still waiting in the queue is left alone.
        if entry is not None and entry.revision and (entry.granted or entry.ending.happened):
            yield from entry.leave()
            if self._entry is entry:
                self._entry = None

    def _close(self, entry: QueueEntry | None) -> Steps[None]:
        yield from self._resign(entry)
        if entry is not None and self._entry is entry:  # another thread or task is campaigning
            yield from entry.withdraw()

    @property
    def leads(self) -> bool:
        """Whether this candidate was elected and is not known to have lost its lease or its key."""
        entry = self._entry
        return entry is not None and entry.holds

    @property
    def token(self) -> int:
        """The fencing token, which increases from leader to leader. Raises NotLeading unless elected."""
        return self._elected_entry().revision

    @property
    def mandate(self) -> pb.Compare:
        """A comparison that holds while this candidate leads, for a transaction that only the leader may do."""
        return self._elected_entry().is_mine

    def _elected_entry(self) -> QueueEntry:
        """The queue entry with which this candidate was elected. Raises NotLeading if there is none."""
        entry = self._entry
        if entry is None or not entry.granted:
            raise NotLeading("not elected")
        return entry

    def _look(self) -> api.Request[pb.RangeResponse]:
        """The request that reads the leader's key."""
        return api.get_prefix_response(self._prefix, limit=1, sort_order="ascend", sort_target="create")

    def _await_leader(self) -> Steps[pb.RangeResponse]:
        """Wait until there is a leader, and return the RangeResponse with its key."""
        key, end = prefix_range(self._prefix)
        while True:
            found: pb.RangeResponse = yield self._look()
            if found.kvs:
                return found
            start = found.header.revision + 1
            with contextlib.suppress(Compacted):
                yield WatchOnce(key, math.inf, {"range_end": end, "start_revision": start, "filters": ["nodelete"]})


class Election(BaseElection):
    """A leader election, as one candidate or observer sees it. leader() and observe() need no campaign.

    Args:
      name: the name of the election, the same for all processes.
      ttl: the lease's TTL in seconds. A crashed leader is replaced after this time.
      lease: campaign with this lease instead of a new one. It is not revoked at the end.
      on_lost: called with the election, in another thread, if this candidate loses the leadership.
    """

    def __init__(
        self,
        client: SyncClient,
        name: Key,
        ttl: int = 60,
        *,
        lease: KeptLease | None = None,
        on_lost: Callable[[Election], object] | None = None,
    ) -> None:
        super().__init__(client._keeper, name, ttl, lease, on_lost)
        self._client = client

    def campaign(self, value: Key, timeout: float | None = None) -> bool:
        """Campaign with this value and wait until elected. After `timeout` seconds, withdraw and return False.

        Raises NotLeading: the lease ended while waiting.
        """
        entry = self._new_entry()
        return run(self._client, self._campaign(entry, value, timeout), entry.abandon)

    def proclaim(self, value: Key) -> None:
        """Change the value that this leader has published. Raises NotLeading if this candidate does not lead."""
        run(self._client, self._proclaim(value))

    def resign(self) -> None:
        """Give up the leadership. Does nothing if this candidate does not lead. After an error, the resignation is
        finished in the background."""
        entry = self._entry
        run(self._client, self._resign(entry), abandoning(entry))

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the leadership is lost. Returns False after a resignation, or after `timeout` seconds."""
        if (entry := self._entry) is None:
            return False
        waiting.wait(entry.ending, timeout)
        return entry.ending.lost

    def leader(self) -> Leader | None:
        """The current leader, or None."""
        return leader_of(self.leader_response())

    def leader_response(self) -> pb.RangeResponse:
        """The RangeResponse that has the current leader's key, or no key if there is no leader."""
        return self._client.call(self._look())

    @generator_function
    def observe(self) -> Generator[Leader]:
        """Yield the current leader, then every new leader and every new value that a leader proclaims. Never ends.

        A leader that resigns before it was read may be left out. The iterator can be read on after an exception.
        """
        return GuardedGenerator(partial(self._observe, Observed(), leader_in), restarts=True)

    @generator_function
    def observe_response(self) -> Generator[pb.RangeResponse]:
        """Yield the same leaders and values as observe(), each as a RangeResponse with one key."""
        return GuardedGenerator(partial(self._observe, Observed(), lambda found: found), restarts=True)

    def _observe(self, observed: Observed, convert: Callable[[pb.RangeResponse], Any]) -> Iterator[Any]:
        while True:
            found = run(self._client, self._await_leader())
            with contextlib.suppress(Compacted):
                for response in chain([found], self._proclaimed_after(found)):
                    if observed.is_new(response):
                        yield convert(response)

    def _proclaimed_after(self, found: pb.RangeResponse) -> Iterator[pb.RangeResponse]:
        """Watch the leader's key in `found`, and yield each new value as a RangeResponse, until the key is deleted."""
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
        """Resign if this candidate leads, and withdraw if its campaign is still waiting."""
        entry = self._entry
        run(self._client, self._close(entry), abandoning(entry))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        entry = None
        try:
            entry = self._entry
            self.close()
        except BaseException:  # also an interrupt before the first step
            if (entry := entry or self._entry) is not None:
                entry.abandon()
            raise


def proclaimed_in(response: WatchResponse) -> tuple[list[pb.RangeResponse], bool]:
    """The new values in a response of a watch on the leader's key, and whether that key was deleted.

    Each value is a RangeResponse with that one key.
    """
    values: list[pb.RangeResponse] = []
    for event in response.events:
        if isinstance(event, DeleteEvent):
            return values, True
        values.append(pb.RangeResponse(header=response.header, kvs=[event.kv]))
    return values, False


class Observed:
    """Remembers the leader's key and value that an observer has yielded last, so that none is yielded twice.

    An observer reads the leader again after a compaction or an exception.
    """

    _kv: pb.KeyValue | None = None

    def is_new(self, found: pb.RangeResponse) -> bool:
        before = self._kv
        self._kv = found.kvs[0]
        return before != self._kv


def leader_of(found: pb.RangeResponse) -> Leader | None:
    return leader_in(found) if found.kvs else None


def leader_in(found: pb.RangeResponse) -> Leader:
    kv = found.kvs[0]
    return Leader(kv.key, kv.value, kv.create_revision)
