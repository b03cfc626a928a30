"""Copies all keys and leases of one cluster into another, and follows its changes until the clients have switched over.

    source ──pages as of `revision`─────▶ the keys from `next` on ──▶ target
       └─────changes after `revision`───▶ the keys before `next` ───▶

The *position* is a copier's whole state: in the target, every key before `next` is as it was in the source at
`revision`. A step reads the next page as of `revision`, or applies the next changes to the keys before `next`. When
`next` has reached the end, only the changes are left. So the copy needs no old revision of the source, however long it
takes, and the source may compact its history.

**A crash between any two lines is harmless.** The position is stored in the target, in a key under KEY. Every
transaction that writes keys also writes the position, on condition that the stored position is still the one the copier
expects. So each step is atomic, and a transaction whose response was lost is never applied twice or late. Of two
copiers, the one that started last continues, and the other stops. A copier refuses a prefix that overlaps another
position's. (A position in a local file could be ahead of or behind the target after a crash, and would tie the
migration to one machine.)

The *feed* is the watch on the source that delivers its changes.

A source transaction stays atomic in the target: a step contains one or more whole revisions. A revision is split only
if it exceeds the target's limits.

**Leases** get the same ID and TTL. Their clients renew them at the source. Every second the copier lists the source's
leases and renews those at the target. So a lease ends at the target after it has ended at the source, and the copier
applies the deletion of its keys like any other change. If a lease expired while the copier was down, the target has
deleted keys that the source still has, and `next` is reset to the beginning. That rereads all keys, but writes only the
differences. The same happens if the source has compacted changes that the copier still needs.

A page never replaces or deletes a key that another client has written in the target during the migration, for example
after it has moved too early. The copier recognises its own writes: their revision has also written the position.

The target assigns its own revisions and versions, since etcd's API can't set them. Pure.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from itertools import groupby
from typing import NamedTuple

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._shared.printable import printable
from kvorum.ctl.migration.leases import Leases
from kvorum.ctl.migration.pages import KEY, Pages, same
from kvorum.ctl.migration.prefixes import count_keys, named, overlap, read_positions
from kvorum.ctl.migration.stores import ALL, Feed, Store
from kvorum.results import DeleteEvent, Event
from kvorum.wire import Method

STEP_KEYS = 1000
STEP_BYTES = 512 << 10
"""The size of keys and values at which the collected changes are written to the target as one transaction. They are
also written when they reach STEP_KEYS keys."""
OPS_MAX = 128
"""The most operations in a transaction."""
GROUP = 64
"""How many operations go into each nested transaction, if a step has too many for one transaction.

etcd limits a nested transaction to OPS_MAX minus the number of its parent's operations. So a parent with 63 nested
transactions and the put of the position leaves 64 operations to each.
"""
SAVE_SECONDS = 5.0
"""The interval of position writes while no key changes. These writes are also how a copier detects that it was
replaced."""
SILENT_FEEDS_MAX = 3
"""How many feeds in a row may time out without an event, although the source has newer revisions, before the copier
starts over and compares all keys. A new connection has then evidently not helped."""

Changes = Mapping[bytes, pb.KeyValue | None]
"""The new state of each changed key, or None if the key was deleted."""
TAKEN_OVER = "another `kvorumctl migrate` has taken over"


class Stop(Exception):
    """The copier cannot or must not continue. The message gives the reason."""


class Position(NamedTuple):
    """The progress of a migration; see the module's docstring. `next` is None when all keys are copied. `writer`
    identifies the copier that wrote this position, and `writes` counts the position writes."""

    cluster: int
    revision: int
    next: bytes | None
    writer: str
    writes: int = 0
    finished: bool = False

    def encode(self) -> bytes:
        """Encode as JSON, so that operators can read the position."""
        next = None if self.next is None else self.next.decode("latin-1")
        return json.dumps(self._asdict() | {"cluster": f"{self.cluster:x}", "next": next}).encode()

    @classmethod
    def decode(cls, text: bytes) -> Position:
        """Parse the text that encode() writes. Raises Stop for any other text."""
        try:
            fields = json.loads(text)
            next = None if fields["next"] is None else fields["next"].encode("latin-1")
            found = cls(**fields | {"cluster": int(fields["cluster"], 16), "next": next})
        except ValueError, KeyError, TypeError, AttributeError, RecursionError:
            found = None
        if found is None or not found._is_sound():
            raise Stop(
                f"the state of this migration is damaged: {text[:100]!r}. Delete its key under {KEY.decode()} in the "
                "target, and run the command again with --overwrite"
            )
        return found

    def _is_sound(self) -> bool:
        counts = all(type(number) is int and 0 <= number < 2**63 - 1 for number in (self.revision, self.writes))
        return counts and type(self.writer) is str and type(self.finished) is bool and self.next != b""


class Copier:
    """Copies `source` into `target` step by step.

    Args:
      prefix: copy only the keys with this prefix. An empty prefix copies all keys.
      writer: a unique name for this copier.
      clock: returns monotonic seconds.
    """

    def __init__(self, source: Store, target: Store, prefix: bytes, writer: str, clock: Callable[[], float]) -> None:
        self.source = source
        self.target = target
        self.prefix = prefix
        self.start, self.end = txn.prefix_range(prefix)
        self.leases = Leases(source, target, prefix, clock)
        self.position = Position(0, 0, self.start, writer)
        self.keys = 0
        """How many keys the source had at the beginning."""
        self.left = 0
        """How many of the source's keys are not copied yet."""
        self.changed = 0
        """How many puts and deletions this copier has written to the target."""
        self.on_event: Callable[[Event], None] = lambda event: None
        """A callback that gets each change of the source within the prefix."""
        self._key = KEY + prefix
        self.clock = clock
        self._pages = Pages(source, target, self.end)
        self._began = False
        self._approved = 0  # the target's keys up to this revision may be replaced, whoever has written them
        self._saved: bytes | None = None  # the position as it is in the target
        self._saved_at = 0.0
        self._feed: Feed | None = None
        self._heard_at = 0.0
        self._silent_feeds = 0  # in a row
        self._arrived: deque[tuple[int, list[Event]]] = deque()  # revisions that are not applied yet

    def begin(self, overwrite: bool = False) -> None:
        """Resume from the position in the target, or start if there is none. After an error, call it again.

        Args:
          overwrite: the target may have other keys, which are replaced or deleted. All keys are compared again.
        Raises:
          Stop: continuing would overwrite other data or another migration.
        """
        self.close()
        self._write({}, self.check(overwrite))
        self._began = True
        # A lease that expired at the target while no copier ran has taken copied keys with it.
        if self.position.next != self.start and self.leases.lost():
            self._start_over()

    def check(self, overwrite: bool) -> Position:
        """Return the position at which begin() would start, or raise its Stop. Writes nothing."""
        head = self.count(self.source)
        target_keys = count_keys(self.target, self.prefix)  # first, so that another copier's keys have their position
        target_id, positions = read_positions(self.target)
        if target_id == head.header.cluster_id:
            raise Stop("the source and the target are the same cluster")
        fresh = Position(head.header.cluster_id, head.header.revision, self.start, self.position.writer)
        stored = positions.get(self.prefix)
        # On a repeated call, the position in the target must still be this copier's.
        if self._began and (stored is None or Position.decode(stored.value).writer != fresh.writer):
            raise Stop(TAKEN_OVER)
        self._refuse_overlap(positions)
        self.keys = self.left = head.count
        self._saved = None if stored is None else stored.value
        if overwrite and not self._began:
            self._approved = self.target.call(Method.RANGE, pb.RangeRequest(key=KEY)).header.revision
        elif stored is not None:  # older keys have needed `overwrite` when the migration began
            self._approved = max(self._approved, stored.create_revision)
        if stored is None:
            if target_keys and not overwrite:
                raise Stop(
                    f"the target has {target_keys} other keys in {named(self.prefix)}. --overwrite shows which of "
                    "them it would replace or delete"
                )
            return fresh
        position = self._taken_over(Position.decode(stored.value), fresh)
        # `overwrite` discards the stored progress only in the first call, not when resuming after an error.
        return fresh if overwrite and not self._began else position

    def _refuse_overlap(self, prefixes: Iterable[bytes]) -> None:
        """Raise Stop if another of the migrations into the target, which have these prefixes, shares keys with this
        one. Its copier may still write them, or its clients."""
        for other in prefixes:
            if other != self.prefix and overlap(other, self.prefix) is not None:
                raise Stop(
                    f"the target has a migration of {named(other)}, which overlaps {named(self.prefix)}. Choose "
                    f"another --prefix. To give that migration up, delete {printable(KEY + other)} in the target"
                )

    def _taken_over(self, position: Position, fresh: Position) -> Position:
        """The position from which this copier continues, given the `position` stored in the target. `fresh` is the one
        for a start from scratch. Raises Stop if the stored migration is finished, or has another source."""
        remedy = f"To start over, delete {printable(self._key)} in the target"
        if position.finished and not self._began:  # otherwise only the response to our own finish() was lost
            raise Stop(f"this migration was finished at revision {position.revision}. {remedy}")
        if position.cluster != fresh.cluster:
            raise Stop(f"the target follows another cluster, {position.cluster:x}. {remedy}")
        if position.revision > fresh.revision:  # the source was restored from a backup
            return fresh._replace(writes=position.writes)
        return position._replace(writer=fresh.writer, finished=False)

    def count(self, store: Store) -> pb.RangeResponse:
        """Count the store's keys under the prefix. The response header has the latest revision."""
        answer: pb.RangeResponse = store.call(
            Method.RANGE, pb.RangeRequest(key=self.start, range_end=self.end, count_only=True)
        )
        return answer

    def close(self) -> None:
        """Close the watch on the source. The next step reopens it at the position."""
        self._arrived.clear()
        if self._feed is not None:
            self._feed.close()
            self._feed = None

    def _start_over(self) -> None:
        """Reset the position to the first key and the source's current revision, so that the next steps compare all
        keys again."""
        self.leases.forget()
        head = self.count(self.source)
        self.keys = self.left = head.count
        self._write({}, self.position._replace(revision=head.header.revision, next=self.start))
        self.close()

    # ---- steps

    def step(self, wait: float) -> None:
        """Write the next changes and the next page. If all pages are copied, wait up to `wait` seconds for changes.

        Raises:
          Stop: the migration cannot continue.
          Unavailable, Ambiguous: a temporary failure; call begin() to resume.
        """
        try:
            self.leases.keep()  # before anything is compared, so that nothing expires after it was found equal
            self._follow(wait if self.position.next is None else 0)
            if self.position.next is not None:
                self._copy(self.position.next)
        except errors.Compacted, errors.LeaseNotFound:
            # The source has compacted changes that are needed, or the target has lost a lease and its keys.
            self._start_over()

    def keep_leases(self) -> None:
        """Grant and renew the leases that are due. step() does this too. Between steps, call it at least every
        second."""
        try:
            self.leases.keep()
        except errors.LeaseNotFound:
            self._start_over()

    def renew_leases(self) -> bool:
        """Reset every lease at the target to its full TTL. Returns False if the target has lost a lease; the copier
        then starts over, and its next steps compare all keys again."""
        self.leases.renew(everything=True)
        if self.leases.expired or self.leases.revoked:
            self._start_over()
            return False
        return True

    def progress(self) -> str:
        """A progress line for the user."""
        if self.position.next is not None:
            return f"Copied {max(0, self.keys - self.left)} of {self.keys} keys"
        behind = self.leases.source_revision - self.position.revision
        return f"{behind} revisions behind" if behind > 0 else f"In sync at revision {self.position.revision}"

    def behind(self, revision: int) -> bool:
        """Whether the target lacks something that the source had at this revision."""
        return self.position.next is not None or self.position.revision < revision

    def newest(self) -> int:
        """The source's current revision."""
        return self.count(self.source).header.revision

    def finish(self) -> None:
        """Mark the migration as finished, so that no copier writes to the target again."""
        _, positions = read_positions(self.target)
        self._refuse_overlap(positions)  # two copiers that begin at the same moment do not see each other
        self._write({}, self.position._replace(finished=True))

    def _follow(self, wait: float) -> None:
        """Write the feed's next whole revisions to the target. Waits up to `wait` seconds for the first."""
        changes: dict[bytes, pb.KeyValue | None] = {}
        position = self.position
        size = 0
        for _ in range(STEP_KEYS):
            if not self._has_arrived(wait):
                break
            revision, events = self._arrived[0]
            # Changes of keys that are not copied yet are dropped: their pages will be read at this revision or later.
            revision_changes = {
                event.key: None if isinstance(event, DeleteEvent) else event.kv
                for event in events
                if self._is_copied(event.key)
            }
            size += sum(len(key) + (len(kv.value) if kv else 0) for key, kv in revision_changes.items())
            # A revision that would overfill this transaction stays for the next step.
            if changes and (size > STEP_BYTES or len(changes) + len(revision_changes) > STEP_KEYS):
                break
            self._arrived.popleft()
            for event in events:
                if self._is_in_range(event.key):
                    self.on_event(event)
            changes |= revision_changes
            position = position._replace(revision=revision)
            wait = 0
        # Without changes, the position is stored only every SAVE_SECONDS, and otherwise advances in memory.
        if changes or self.clock() > self._saved_at + SAVE_SECONDS:
            self._write(changes, position)
        else:
            self.position = position

    def _has_arrived(self, wait: float) -> bool:
        """Whether a revision is waiting in `_arrived`. If none is, read the feed for up to `wait` seconds, opening it
        first if needed.

        A feed that stays silent for too long although the source has newer revisions is closed, so that the next call
        opens another. After SILENT_FEEDS_MAX of them it raises Compacted, which makes step() start over.
        """
        if self._arrived:
            return True
        if self._feed is None:
            self._feed = self.source.feed(self.position.revision + 1)
            self._heard_at = self.clock()
        response = self._feed.get(wait)
        if response is not None:
            self._heard_at = self.clock()
            if response.events:
                self._silent_feeds = 0
            for revision, events in groupby(response.events, lambda event: event.mod_revision):
                self._arrived.append((revision, list(events)))
        elif self.leases.source_revision <= self.position.revision:
            self._heard_at = self.clock()  # the feed has nothing to deliver
        elif self.clock() > self._heard_at + self._feed.silent_seconds * 2**self._silent_feeds:
            self.close()
            self._silent_feeds += 1
            if self._silent_feeds == SILENT_FEEDS_MAX:
                self._silent_feeds = 0
                raise errors.Compacted
        return bool(self._arrived)

    def _is_copied(self, key: bytes) -> bool:
        if self.position.next is not None:
            return self.start <= key < self.position.next and not key.startswith(KEY)
        return self._is_in_range(key)

    def _is_in_range(self, key: bytes) -> bool:
        return self.start <= key and (self.end == ALL or key < self.end) and not key.startswith(KEY)

    def _copy(self, start: bytes) -> None:
        """Compare the page of keys that begins at `start`, and write the differences to the target."""
        try:
            piece = self._pages.read(start, self.position.revision)
        except errors.Compacted:  # the feed will advance the position to a newer revision
            self._has_arrived(0.1)
            return
        self._refuse_foreign(kv for key, kv in piece.target.items() if not same(kv, piece.source.get(key)))
        changes: dict[bytes, pb.KeyValue | None] = {}
        size = 0
        for key in sorted(piece.source.keys() | piece.target.keys()):
            kv = piece.source.get(key)
            if same(kv, piece.target.get(key)):
                continue
            changes[key] = kv
            size += len(key) + (len(kv.value) if kv else 0)
            if size > STEP_BYTES or len(changes) == STEP_KEYS:
                self._write(changes, self.position._replace(next=key + b"\0"))
                changes = {}
                size = 0
        self._write(changes, self.position._replace(next=piece.next))
        self.left = piece.left - len(piece.source)

    def _refuse_foreign(self, replaced: Iterable[pb.KeyValue]) -> None:
        """Raise Stop unless each of these keys of the target is approved, or its history shows that a copier wrote
        it."""
        keys = {kv.mod_revision: kv.key for kv in replaced if kv.mod_revision > self._approved}
        requests = [pb.RangeRequest(key=self._key, revision=revision) for revision in keys]
        responses = self.target.calls(Method.RANGE, requests) if requests else []
        for (revision, key), response in zip(keys.items(), responses, strict=True):
            if isinstance(response, errors.Compacted):
                cause = "the target's history no longer shows who has written it"
            elif isinstance(response, errors.KvorumError):
                raise response
            elif any(position.mod_revision == revision for position in response.kvs):
                continue
            else:
                cause = "another client has written it during the migration"
            raise Stop(
                f"the copy would replace or delete the target's key {printable(key)}, but {cause}. --overwrite shows "
                "all such keys, and asks"
            )

    # ---- writing

    def _write(self, changes: Changes, position: Position) -> None:
        """Write the changes and the position in one transaction, or in halves if the target refuses the size."""
        self.leases.grant({kv.lease for kv in changes.values() if kv is not None and kv.lease})
        try:
            self._commit(changes, position)
        except (errors.TooManyOps, errors.RequestTooLarge) as refused:
            if len(changes) < 2:
                size = sum(len(kv.value) for kv in changes.values() if kv)
                raise Stop(
                    f"the target refuses {next(iter(changes), b'')!r} with {size} bytes: {refused.text}. Start it with "
                    "a larger --max-request-bytes"
                ) from None
            keys = list(changes)
            half = len(keys) // 2
            # Only the second half advances the position, so a crash between the two repeats both.
            self._write({key: changes[key] for key in keys[:half]}, self.position)
            self._write({key: changes[key] for key in keys[half:]}, position)

    def _commit(self, changes: Changes, position: Position) -> None:
        """Write the changes and the new position in one transaction, on condition that the target still has the
        position that this copier last saw. Raises Stop or Unavailable if it has another."""
        position = position._replace(writes=self.position.writes + 1)
        text = position.encode()
        is_unchanged = txn.create(self._key) == 0 if self._saved is None else txn.value(self._key) == self._saved
        operations = _grouped([self._operation(key, kv) for key, kv in changes.items()])
        request = txn.txn_request([is_unchanged], [*operations, txn.put(self._key, text)], [txn.get(self._key)])
        answer: pb.TxnResponse = self.target.call(Method.TXN, request)
        if not answer.succeeded:
            found = answer.responses[0].response_range.kvs
            if not found or found[0].value != text:  # if equal, a duplicate of this request was applied
                raise self._overtaken(found)
        self.position = position
        self._saved = text
        self._saved_at = self.clock()
        self.changed += len(changes)

    def _operation(self, key: bytes, kv: pb.KeyValue | None) -> pb.RequestOp:
        if kv is None:
            return txn.delete(key)
        # A lease that has ended at the source can't be granted. A later change deletes the key or gives it another one.
        return txn.put(key, kv.value, kv.lease if kv.lease in self.leases else 0)

    def _overtaken(self, found: Iterable[pb.KeyValue]) -> Exception:
        """The error for an unexpected position in the target. It is temporary, unless another copier has taken over."""
        if not self._began or any(Position.decode(kv.value).writer == self.position.writer for kv in found):
            return errors.Unavailable("an earlier transaction has arrived late")
        return Stop(TAKEN_OVER)


def _grouped(operations: list[pb.RequestOp]) -> list[pb.RequestOp]:
    if len(operations) < OPS_MAX:
        return operations
    return [txn.txn(success=operations[at : at + GROUP]) for at in range(0, len(operations), GROUP)]
