"""Reads a range at two revisions side by side, in key order and in bounded memory.

A function that returns `Steps` is a generator that yields requests and receives their responses, so that both the
synchronous and the asyncio client can run it (kvorum._client.steps).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import NextPart, Steps
from kvorum._shared.cli import progress
from kvorum.core import api
from kvorum.undo.results import Difference
from kvorum.undo.selection import Selection

LOOKUP_KEYS = 128
"""How many keys one transaction looks up. It is the default of --max-txn-ops."""

Pages = Callable[[], Steps[Iterable[pb.KeyValue] | None]]
"""A function whose steps return the next keys of a range, or None after the last."""


class Stream:
    """Reads [start, end) at a revision, in pages. After a lost connection it continues after the last key."""

    def __init__(self, start: bytes, end: bytes, revision: int, *, keys_only: bool = False) -> None:
        self.start = start  # the start of the range that has not been returned yet
        self._end = end
        self._revision = revision
        self._keys_only = keys_only
        self._parts: NextPart | None = None

    def page(self) -> Steps[Iterable[pb.KeyValue] | None]:
        """The next keys, which can be an empty list. None once the whole range has been read."""
        while True:
            reopened = self._parts is None
            if self._parts is None:
                if self.start == self._end != b"\0":  # nothing is left, and no permission covers an empty range
                    return None
                # A range of one key is requested as that key, without an end.
                end = None if self._end == self.start + b"\0" else self._end
                request = txn.range_request(self.start, end, revision=self._revision, keys_only=self._keys_only)
                self._parts = NextPart(api.stream(request))
            parts = self._parts
            self._parts = None  # any exception ends the stream
            try:
                part: pb.RangeResponse | None = yield parts
            except errors.Unavailable, errors.Ambiguous:
                if reopened:  # a new stream has failed before its first part
                    raise
                continue
            self._parts = parts
            if part is None:
                return None
            if part.kvs:
                self.start = part.kvs[-1].key + b"\0"
            progress.count(len(part.kvs), "keys read")
            return part.kvs


def look_up(keys: Sequence[bytes], revision: int, *, keys_only: bool = False) -> Steps[list[pb.KeyValue | None]]:
    """Read these keys at a revision, or at the newest for 0. A missing key is None. `keys_only` omits the values.

    No permission is needed for the keys between them. If the cluster refuses a transaction as too large, the keys are
    read in smaller ones.
    """
    found: list[pb.KeyValue | None] = []
    count = LOOKUP_KEYS
    while some := keys[len(found) : len(found) + count]:
        request = api.transaction(success=[txn.get(key, keys_only=keys_only, revision=revision) for key in some])
        try:
            response: pb.TxnResponse = yield request._replace(read=pb.TxnResponse.FromString)  # type: ignore[arg-type]
        except errors.TooManyOps, errors.RequestTooLarge, errors.ReturnsTooMuch:
            if len(some) == 1:
                raise
            count = len(some) // 2
        else:
            found += [next(iter(one.response_range.kvs), None) for one in response.responses]
            progress.count(len(some), "keys read")
    return found


class Merge:
    """Pairs the keys of two ordered sources."""

    def __init__(self, old: Pages, new: Pages) -> None:
        self._sources: list[Pages | None] = [old, new]
        self._queues: tuple[deque[pb.KeyValue], deque[pb.KeyValue]] = (deque(), deque())

    def page(self) -> Steps[list[Difference]]:
        """The next keys of either source, with their old and new KeyValues, equal or not. Empty after the last."""
        for side, queue in enumerate(self._queues):
            while not queue and (source := self._sources[side]) is not None:
                kvs = yield from source()
                if kvs is None:
                    self._sources[side] = None
                else:
                    queue.extend(kvs)
        old, new = self._queues
        if not old or not new:  # a source has ended, so the other's keys have no partner
            pairs = [Difference(kv.key, kv, None) for kv in old] + [Difference(kv.key, None, kv) for kv in new]
            old.clear()
            new.clear()
            return pairs
        pairs = []
        # Stop when a queue is empty: its source's next page can have partners for the other queue's keys.
        while old and new:
            left = old[0].key
            right = new[0].key
            pairs.append(
                Difference(
                    min(left, right), old.popleft() if left <= right else None, new.popleft() if right <= left else None
                )
            )
        return pairs

    def differences(self) -> Steps[list[Difference]]:
        """The next keys that differ. Empty after the last."""
        while pairs := (yield from self.page()):
            if found := list(filter(differs, pairs)):
                return found
        return []


def differs(pair: Difference) -> bool:
    _, old, new = pair
    if old is None or new is None:
        return old is not new
    return old.value != new.value or old.lease != new.lease


def check_revision(revision: int) -> None:
    if revision < 1:
        raise ValueError(f"there is no revision {revision}: the first revision, of the empty store, is 1")


def newest(start: bytes, *revisions: int) -> Steps[pb.ResponseHeader]:
    """The header of a linearizable read, which has the cluster's newest revision and its ID.

    `start` is any key that the user may read. Raises FutureRevision if one of `revisions` does not exist yet.
    """
    header: pb.ResponseHeader = (yield api.get_response(start, count_only=True)).header
    if max(revisions, default=0) > header.revision:
        raise errors.FutureRevision(
            f"{errors.FutureRevision.text}: {max(revisions)} is after the newest revision, {header.revision}"
        )
    return header


class Diff:
    """The steps of diff(), shared by the synchronous and the asyncio client."""

    def __init__(self, prefix: txn.Key, from_revision: int, to_revision: int | None, exact: bool = False) -> None:
        check_revision(from_revision)
        if to_revision is not None:
            check_revision(to_revision)
        self._range = Selection(txn.to_bytes(prefix), bool(exact)).range
        self._from = from_revision
        self._to = to_revision or 0
        self._merge: Merge | None = None

    def page(self) -> Steps[list[Difference]]:
        """The next differences. Empty after the last."""
        if self._merge is None:
            header = yield from newest(self._range[0], self._from, self._to)
            old, new = Stream(*self._range, self._from), Stream(*self._range, self._to or header.revision)
            self._merge = Merge(old.page, new.page)
        return (yield from self._merge.differences())
