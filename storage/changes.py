"""What a turn has changed so far, and how a record changes keys: put, delete, and the end of a lease.

    engine, as the last commit left it ─▶ overlay (what later records of the turn see)
    put, delete, end_lease ─▶ overlay, batch (what commit writes), changes (what commit returns)

All changes of one record are made at one revision, the next one: `revision` moves when the record is done. If a record
deletes very many keys, that is a single change (storage/spans.py). This is the general way. The usual puts, deletions
and transactions of an entry are done in C, with the same bytes (native/fast_path.h). Pure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice

from kvorum import etcd_pb2 as pb
from native.key_cache import KeyCache
from native.row_encoder import RowEncoder
from storage import codec, spans
from storage.alarms import Alarms
from storage.alarms import Changes as AlarmChanges
from storage.codec import State as Applied
from storage.engine import Batch, Engine
from storage.history import Change, Past
from storage.leases import Changes as LeaseChanges
from storage.leases import Leases
from storage.overlay import Overlay
from storage.reads import KEY_COST, Answer, Entries, Meter, State, Steps
from storage.spans import Span, Spans


class Changes:
    """A txn.Writer.

    Args:
      tells_prev: changes say what their keys were before.
    """

    def __init__(
        self,
        engine: Engine,
        applied: Applied,
        cache: KeyCache,
        encoder: RowEncoder,
        leases: Leases,
        alarms: Alarms,
        stored: Spans,
        tells_prev: bool,
    ) -> None:
        self._engine, self._stored = engine, stored
        self._cache, self._encoder = cache, encoder
        self.tells_prev = tells_prev
        self._base = applied.revision
        self.index, self.term, self.revision = applied.applied, applied.term, applied.revision
        self.compacted, self.size = applied.compacted, applied.size
        self.batch = Batch()
        self.leases = LeaseChanges(leases, self.batch)
        self.alarms = AlarmChanges(alarms, self.batch)
        self.changes: list[Change] = []
        self._visits: list[codec.Visit] = []
        """The current entry's changes that delete a key or replace its value."""
        self.created: list[bytes] = []
        self.deleted: list[bytes] = []
        """Keys, as storage.key_counts wants them. Without those that spans delete."""
        self.spans: list[Span] = []
        self._answers = True  # callers wait for the answers to the current entry
        self._overlay = Overlay(engine, stored.ending)
        self._sub = 0  # changes that the current record has made
        self._first: dict[bytes, bytes] = {}  # what the keys that it changed were before it, b"" if they didn't exist
        self._cleared: int | None = None  # ranges that earlier records have cleared, if it has cleared one

    # ---- what a record sees

    @property
    def head(self) -> int:
        return self.revision + 1 if self._sub else self.revision

    @property
    def latest(self) -> State:
        return self._overlay

    def past(self, revision: int) -> State:
        if revision <= self._base:
            return Past(self._engine, self._stored, revision)  # this turn has not touched it
        then = Overlay(self._engine, self._stored.ending)
        for change in self.changes:
            if change.revision <= revision and codec.is_span(change.event):
                span = spans.span_of(change.event, 0)
                if span.lease:
                    then.end_lease(span.lease, span.main)
                else:
                    then.clear(span.start, span.end)
            elif change.revision <= revision:
                event = codec.parse_event(change.event)
                then.set(event.kv.key, codec.event_kv(change.event) if event.type == codec.PUT else None)
        return then

    # ---- what a record does

    def put(self, request: pb.PutRequest) -> bytes:
        key, value, lease = request.key, request.value, request.lease
        old = self._overlay.get(key)
        if old is not None:
            if request.ignore_value:
                value = pb.KeyValue.FromString(old).value
            if request.ignore_lease:
                lease = pb.KeyValue.FromString(old).lease
        prev = self._first.get(key)
        if prev is None:
            prev = self._first[key] = old or self._before_deletion(key)
        self._write(key, value, lease, old, prev)
        return codec.field(b"\x12", old) if request.prev_kv and old is not None else b""

    def _write(self, key: bytes, value: bytes, lease: int, old: bytes | None, prev: bytes) -> None:
        """Put a key that is `old` now, and was `prev` before this record."""
        before = mod = 0
        if old is None:
            create, version = self.revision + 1, 1
        else:
            was = pb.KeyValue.FromString(old)
            create, mod, version, before = was.create_revision, was.mod_revision, was.version + 1, was.lease
        if lease != before:
            if before:
                self.leases.detach(before, key)
            if lease:
                self.leases.attach(lease, key)
        self._store(key, value, lease, create, mod, version, prev)

    def _store(self, key: bytes, value: bytes, lease: int, create: int, mod: int, version: int, prev: bytes) -> None:
        """`mod`: the revision of the key's last change."""
        main = self.revision + 1
        self._cache.set(key, version, create, main, lease != 0)
        rows, ends = self._encoder.put(key, value, lease, version, create, main, self._sub)
        history, kv = rows[ends[0] : ends[1]], rows[ends[2] :]
        self.batch.put(rows[: ends[0]], kv)
        self.batch.put(history, codec.history_head(rows[ends[1] : ends[2]], lease))
        self.size += len(kv)
        if version > 1:
            self._visits.append((history, min(main - mod, codec.AGE_MAX)))
        else:
            self.created.append(key)
        self._overlay.set(key, kv)
        self._sub += 1
        self.changes.append(Change(main, rows[ends[1] :], prev))

    def delete(self, request: pb.DeleteRangeRequest) -> Answer:
        key, end = request.key, codec.span_end(request.key, request.range_end)
        if not request.range_end:
            kv = self._overlay.get(key)
            found = [] if kv is None else [(b"k" + key, kv)]
        else:
            room = max(spans.KEYS_MAX - self._sub, 0)
            found = list(islice(_existing(self._overlay.entries(key, end)), room + 1))
            if len(found) > room:
                return self._delete_range(key, end, request.prev_kv)
        if not found:
            return b""
        keys = [latest_key[1:] for latest_key, _ in found]
        for gone, (_, kv) in zip(keys, found, strict=True):
            lease = codec.lease_of(kv)
            if lease:
                self.leases.detach(lease, gone)
        first, prevs = self._first, None
        if self.tells_prev:
            prevs = [first.setdefault(gone, kv) for gone, (_, kv) in zip(keys, found, strict=True)]
        self._remove_all(keys, prevs, [codec.mod_revision_of(kv) for _, kv in found])
        body = b"\x10" + codec.varint(len(found))
        if request.prev_kv:
            body += b"".join([codec.field(b"\x1a", kv) for _, kv in found])
        return body

    def _remove_all(self, keys: list[bytes], prevs: list[bytes] | None, mods: list[int] | None) -> None:
        """Delete keys that exist, each once, and have been detached from their leases. `prevs`: what they were before
        this record; None: changes need not say. `mods`: the revisions of their last changes, if they are known on every
        member."""
        main, batch, changes = self.revision + 1, self.batch, self.changes
        at = 0
        for history, event in codec.deletions(keys, main, self._sub):
            batch.delete(b"k" + keys[at])
            batch.put(history, b"")
            self._visits.append((history, 0 if mods is None else max(mods[at] - main, -codec.AGE_MAX)))
            changes.append(Change(main, event, b"" if prevs is None else prevs[at]))
            at += 1
        self._cache.drop(keys)
        self._overlay.delete(keys)
        self.deleted += keys
        self._sub += at

    def _delete_range(self, key: bytes, end: bytes | None, prev_kv: bool) -> Answer:
        """Delete very many keys, as one change."""
        answer: Answer = b""
        if self._answers:
            overlay = self._overlay
            answer = _listed(overlay.entries(key, end)) if prev_kv else _counted(overlay.items(key, end))
        if self.tells_prev:
            for gone, kv in self._overlay.changed(key, end):
                self._first.setdefault(gone, kv or b"")
            if self._cleared is None:
                self._cleared = self._overlay.cleared
        self._overlay.clear(key, end)
        self.batch.delete_range(b"k" + key, codec.LATEST_END if end is None else b"k" + end)
        self._add(Span(self.revision + 1, self._sub, key, end))
        return answer

    def _before_deletion(self, key: bytes) -> bytes:
        """What a key that does not exist was before this record; b"" if that doesn't matter."""
        return b"" if self._cleared is None else self._overlay.stored(key, self._cleared) or b""

    def _add(self, span: Span) -> None:
        self._cache.clear()
        self.batch.put(*span.row())
        self.spans.append(span)
        self.changes.append(Change(span.main, span.event(), b""))
        self._sub += 1

    def _end_lease(self, id: int) -> None:
        """Delete its keys at one revision, in order, and the lease with them."""
        keys = self.leases.keys(id, spans.KEYS_MAX + 1)
        if self._unclean and len(keys) > spans.KEYS_MAX:
            keys = self._existing_keys(id)
        if len(keys) > spans.KEYS_MAX:
            last = keys[-1] if self._unclean else self.leases.last_key(id)
            self._overlay.end_lease(id, self.revision + 1)
            self._add(Span(self.revision + 1, self._sub, keys[0], last + b"\0", id))
        elif keys:
            kvs = self._values(keys) if self.tells_prev or self._unclean else None
            if kvs is not None and self._unclean:
                held = [at for at, kv in enumerate(kvs) if codec.lease_of(kv) == id]
                keys, kvs = [keys[at] for at in held], [kvs[at] for at in held]
            if keys:
                self.leases.detach_all(id, keys)  # only these: storage.cleaning needs the other entries of the index
                self._remove_all(keys, kvs if self.tells_prev else None, None)
        self.leases.end(id)

    @property
    def _unclean(self) -> bool:
        """The lists of leases' keys may have keys that don't exist any more (storage.cleaning)."""
        return bool(self.spans or self._stored.unclean)

    def _existing_keys(self, id: int) -> list[bytes]:
        """All keys of a lease, whatever its list says. How far the cleaning is must not matter for what is written."""
        keys = self.leases.keys(id)
        for span in (*self._stored.unclean, *self.spans):
            if span.lease == id:
                keys = [key for key, kv in zip(keys, self._values(keys), strict=True) if codec.lease_of(kv) == id]
            elif not span.lease:
                low = bisect_left(keys, span.start)
                high = len(keys) if span.end is None else bisect_left(keys, span.end)
                if low < high:
                    there = _existing(self._overlay.entries(span.start, span.end))
                    keys[low:high] = [entry[0][1:] for entry in there if codec.lease_of(entry[1]) == id]
        return keys

    def _values(self, keys: list[bytes]) -> list[bytes]:
        """The KeyValues of a lease's keys, b"" for keys that do not exist."""
        self._overlay.fetch(keys)
        found = []
        for key in keys:
            kv = self._overlay.get(key)
            assert kv is not None or self._unclean, "a lease holds a key that does not exist"
            found.append(kv or b"")
        return found

    def _next_revision(self) -> None:
        """End the current revision, if anything was changed at it."""
        if self._sub:
            self.revision += 1
            self._sub = 0
            self._first.clear()
            self._cleared = None


def _existing(entries: Entries) -> Iterator[tuple[bytes, bytes]]:
    for entry in entries:
        if entry is not None:
            yield entry


def _counted(items: Iterator[object]) -> Steps[bytes]:
    """A DeleteRangeResponse without its header, for the deletion of all these keys."""
    meter, count = Meter(), 0
    for item in items:
        count += item is not None
        if meter.used(KEY_COST // 4):
            yield
    return b"\x10" + codec.varint(count)


def _listed(entries: Entries) -> Steps[bytes]:
    """The same with their previous states."""
    meter, count = Meter(), 0
    whole: list[bytes] = []
    part: list[bytes] = []
    for entry in entries:
        if entry is not None:
            count += 1
            part.append(codec.field(b"\x1a", entry[1]))
        if meter.used(KEY_COST if entry is None else KEY_COST + len(entry[1])):
            whole.append(b"".join(part))
            part.clear()
            yield
    return b"\x10" + codec.varint(count) + b"".join(whole + part)
