"""One run of the model test: the model and two stores get the same random log.

    log ──▶ model
        ├─▶ first store    answers and events are compared; restarts
        └─▶ second store   other turns, no previous values, another pace of background work; crashes and replays

After steps of background work, the whole state of a store is compared with the model. In the end both stores must have
the same rows. `seen` counts the rare states that the run has reached.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from itertools import chain
from typing import Any

import pytest

import storage.mvcc.compaction
import storage.mvcc.deleted_keys
import storage.mvcc.ended_rows
import storage.mvcc.history
import storage.mvcc.key_counts
import storage.mvcc.limits
import storage.mvcc.range_tombstones
import storage.mvcc.reads
import storage.mvcc.recent
import storage.mvcc.sorted_runs
import storage.mvcc.states
import storage.mvcc.survivors
import storage.state.cleaning
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from kvorum.wire import Method
from storage import proposal_format, row_keys, store_state
from storage.engine.base import Engine
from storage.keyspace import Change, Keyspace, Result, Scan
from storage.mvcc.reads import run_steps
from storage.snapshot import export, restore
from storage.state import methods
from tests.storage.model import Model
from tests.support.memory_engine import LossyEngine, MemoryEngine
from tests.support.requests_at_random import mixed
from tests.support.stores import METHOD_OF, answer, batch, complete, contents, finished, singles

TURNS = 60
TERM = 3

RARE = (
    "a key is put while the row of its ended lease is stored",
    "a reused lease id ends with few keys before the earlier lease is cleaned",
    "a reused lease id ends with many keys before the earlier lease is cleaned",
    "a lease ends while its index has keys of a deleted range",
    "a compaction arrives during a sweep",
    "check during cleaning",
    "check during the sweep of a range",
    "check during the sweep of a lease",
    "check during the sweep of a large deletion at the compaction point",
    "check while a key is swept in several steps",
    "check between the sweep of a lease and that of overwritten values",
    "check while the keys are partly counted",
    "export during cleaning",
    "export during the sweep of a large deletion",
    "export during the sweep of overwritten values",
    "restart during cleaning",
    "restart during a sweep",
    "a step of the sweep ends inside a row of changes",
    "restart inside a row of changes",
    "restart with a checkpoint of the counts",
    "a crash loses entries",
    "a past read undoes a deletion and a creation",
    "a past read follows too many deletions to undo",
    "a past read is beside a later range tombstone",
    "a past read is just older than the log of keys",
    "a read in slices outlasts background work",
    "a list of a lease's keys outlasts a write during cleaning",
    "hashes are compared while only one store is cleaned",
    "hashes are compared while only one store is swept",
    "a put changes the lease of a cached key",
    "a put changes the lease of an uncached key",
    "a cached key with a lease is deleted",
    "a cached key with a lease is compared",
    "a key is put whose absence is cached",
)


def attempt(act: Callable[..., Any], *arguments: Any) -> Any:
    """What came of it: the answer, or the class and text of the error."""
    try:
        return act(*arguments)
    except errors.KvorumError as error:
        return type(error), error.text


def modelled(model: Model, request: Any) -> Any:
    def act() -> Any:
        methods.parse(METHOD_OF[type(request)], request.SerializeToString())  # what is refused unseen
        return model.do(request)

    return attempt(act)


def told(changes: list[Change]) -> list[pb.Event]:
    found = []
    for change in changes:
        event = pb.Event.FromString(change.event)
        assert event.kv.mod_revision == change.revision
        if change.prev:
            event.prev_kv.ParseFromString(change.prev)
        found.append(event)
    return found


def history(keyspace: Keyspace, first: int) -> list[pb.Event]:
    changes = told(singles(keyspace, keyspace.history(first, keyspace.revision, 1 << 30)))
    for event in changes:
        if event.kv.mod_revision <= keyspace.compacted:
            event.ClearField("prev_kv")
    return changes


def read_agrees(keyspace: Keyspace, model: Model, request: Any) -> None:
    result = finished(keyspace.read(METHOD_OF[type(request)], request.SerializeToString(), in_parts=True))
    assert attempt(answer, request, result) == modelled(model, request), request


def everything(**options: Any) -> pb.RangeRequest:
    return pb.RangeRequest(key=b"\0", range_end=b"\0", **options)


def every_read_agrees(keyspace: Keyspace, model: Model) -> None:
    for revision in range(max(model.compacted, 1), model.revision + 1):
        for limit in (0, 2):
            read_agrees(keyspace, model, everything(revision=revision, limit=limit))
    for first in range(max(model.compacted, 1), model.revision + 1):
        assert history(keyspace, first) == model.history(first)


def restored(keyspace: Keyspace) -> Keyspace:
    """A new store from a backup of this one."""
    data = b"".join(export.snapshot(keyspace)[1])
    engine = MemoryEngine()
    restore.restore(Database(lambda at, size: data[at : at + size], len(data)), engine)
    return Keyspace(engine)


def swept(keyspace: Keyspace) -> Keyspace:
    while keyspace.sweep():
        pass
    return keyspace


def cursor(keyspace: Keyspace) -> store_state.Sweep:
    stored = keyspace.engine.get(row_keys.SWEEP)
    return store_state.Sweep() if stored is None else store_state.unpack_sweep(stored)


def scale_down(draw: random.Random, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a few keys "very many", and a few rows a step of background work or a slice of a read."""
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", draw.choice([0, 1, 1, 2, 2, 2, 3, 3, 5000]))
    monkeypatch.setattr(storage.mvcc.limits, "DELETION_BYTES", draw.choice([4, 400, 1 << 20]))
    monkeypatch.setattr(storage.mvcc.ended_rows, "GAP_BYTES", 1000)  # two rows
    monkeypatch.setattr(storage.state.cleaning, "STEP_ROWS", draw.choice([1, 2, 4]))
    monkeypatch.setattr(storage.mvcc.compaction, "STEP_CHANGES", draw.choice([1, 2, 5, 12]))
    monkeypatch.setattr(storage.mvcc.history, "STEP_ROWS", draw.choice([1, 2]))
    monkeypatch.setattr(storage.mvcc.key_counts, "LEAF_MAX", draw.choice([8, 8, 32]))
    monkeypatch.setattr(storage.mvcc.key_counts, "STEP_KEYS", draw.choice([2, 4]))
    monkeypatch.setattr(storage.mvcc.reads, "SLICE_BYTES", draw.choice([2, 5]) * storage.mvcc.reads.KEY_COST)
    monkeypatch.setattr(storage.mvcc.reads, "_BATCH_KEYS", 3)
    monkeypatch.setattr(storage.mvcc.reads, "LONG_BYTES", 50)
    monkeypatch.setattr(storage.mvcc.states, "_LOAD_KEYS", 2)
    monkeypatch.setattr(storage.mvcc.recent, "LOG_BYTES", 700)  # seven keys
    monkeypatch.setattr(storage.mvcc.recent, "DELETIONS_MAX", 4)
    monkeypatch.setattr(storage.mvcc.sorted_runs, "RUN_ITEMS", 2)
    monkeypatch.setattr(storage.mvcc.range_tombstones, "COVERAGES_MAX", 2)
    monkeypatch.setattr(storage.mvcc.deleted_keys, "STEP_ROWS", 8)
    monkeypatch.setattr(storage.mvcc.deleted_keys, "BLOCK_BYTES", 40)  # two keys
    monkeypatch.setattr(storage.mvcc.deleted_keys, "KEY_BYTES_MAX", 4)  # keys of two bytes are shortened
    monkeypatch.setattr(storage.mvcc.survivors, "ROWS_PER_MISS", 20)


class Trial:
    def __init__(self, engine: Engine, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.dice, self.chance = mixed(seed), random.Random(~seed)
        scale_down(self.chance, monkeypatch)
        self.model, self.lossy = Model(), LossyEngine()
        self.first, self.second = Keyspace(engine), Keyspace(self.lossy)
        self.log: list[bytes] = []
        self._seed, self._shares = seed, random.Random(seed)
        self.seen: Counter[str] = Counter()
        self._paces = self.chance.sample([[0, 0, 0, 1, 2], [0, 1, 2, 4], [0, 0, 0, 30], [3, 10, 30]], 2)
        self._lease_was_swept: dict[Engine, int] = {}  # the target of the last sweep that has deleted a lease's span

    def run(self) -> None:
        try:
            self._run()
        except Exception as error:
            error.add_note(f"seed {self._seed}")
            raise

    def _run(self) -> None:
        for _ in range(TURNS):
            in_flight = self._begin_slow_read()
            self._write()
            self._catch_up()
            steps = self._work(self.first, self._paces[0])
            self._work(self.second, self._paces[1])
            in_flight(steps)
            for _ in range(3):
                self.dice.revision = self.model.revision
                request = self.dice.range() if self.dice.maybe(0.8) else self.dice.read_only_txn()
                read_agrees(self.first, self.model, request)
            first = self.chance.randint(max(self.model.compacted - 1, self.model.revision - 8, 1), self.model.revision)
            assert attempt(history, self.first, first) == attempt(self.model.history, first)
            if self.chance.random() < 0.3:
                self._hashes_agree()
            if self.chance.random() < 0.1:
                self.first = self._reopened(self.first)
            if self.chance.random() < 0.1:
                self._crash()
        every_read_agrees(self.first, self.model)
        every_read_agrees(swept(self.first), self.model)
        self._check(swept(self.second))
        assert contents(self.first.engine) == contents(self.second.engine)
        heads = [head for _, head in self.lossy.scan(row_keys.HISTORY, row_keys.HISTORY_END)]
        size = sum(map(row_keys.size_in_history, heads)) + row_keys.CHANGE_BYTES * len(self.second.tombstones.all)
        assert self.second.state.size == size

    def _note(self, state: str, reached: object = True) -> None:
        assert state in RARE, state
        self.seen[state] += bool(reached)

    # ---- the log

    def _write(self) -> None:
        """A turn of a few entries of a few requests each; then compare each answer and the changes."""
        keyspace, model = self.first, self.model
        turn, before = keyspace.begin(), model.revision
        asked: list[tuple[Any, Result, Any]] = []
        for _ in range(self.chance.randint(1, 3)):
            wanted, expected = [], []
            for _ in range(self.chance.choice([1, 1, 2, 5])):
                self.dice.revision = model.revision
                wanted.append(self.dice.write())
                self._note_request(wanted[-1])
                if len(wanted) == 1:
                    self._note_cached(wanted[0])
                expected.append(modelled(model, wanted[-1]))
            mark = self.chance.choice([b"", storage.mvcc.limits.MARK])
            self.log.append(proposal_format.pack_proposal(1, 1, len(self.log) + 1, mark, batch(*wanted)))
            asked += zip(wanted, turn.apply(len(self.log), TERM, self.log[-1]).results, expected, strict=True)
        changes = singles(keyspace, keyspace.commit(turn).changes)
        for request, result, response in asked:
            assert attempt(answer, request, complete(keyspace, result)) == response, request
        assert keyspace.applied == (len(self.log), TERM)
        assert told(changes) == [
            event for main in range(before + 1, model.revision + 1) for event in model.events[main]
        ]
        self._leases_agree(keyspace)

    def _note_request(self, request: Any) -> None:
        """Count what this request meets in the first store."""
        keyspace, state = self.first, self.model.states[self.model.revision]
        ending = keyspace.tombstones.ending
        if isinstance(request, pb.PutRequest):
            kv = keyspace.engine.get(b"k" + request.key)
            self._note(
                "a key is put while the row of its ended lease is stored",
                kv and storage.mvcc.range_tombstones.is_ended(ending, kv),
            )
        elif (
            isinstance(request, pb.CompactionRequest) and self.model.compacted < request.revision <= self.model.revision
        ):
            self._note("a compaction arrives during a sweep", cursor(keyspace).target > keyspace.swept)
        elif isinstance(request, pb.LeaseRevokeRequest) and request.ID in self.model.leases:
            held = sum(kv.lease == request.ID for kv in state.values())
            if not held or set(keyspace.leases.keys(request.ID)) <= set(keyspace.attached(request.ID)):
                return
            if request.ID in ending:
                size = "many" if held > storage.mvcc.range_tombstones.KEYS_MAX else "few"
                self._note(f"a reused lease id ends with {size} keys before the earlier lease is cleaned")
            else:
                self._note("a lease ends while its index has keys of a deleted range")

    def _note_cached(self, request: Any) -> None:
        """Count what the first request of an entry finds in the first store's key cache, which must be right."""
        state, cache = self.model.states[self.model.revision], self.first._cache
        for key in self.dice.keys:
            meta, kv = cache.get(key), state.get(key, pb.KeyValue())
            if meta is not None:
                expected = (kv.version, kv.create_revision, kv.mod_revision, kv.lease, kv.ByteSize())
                assert (meta.version, meta.create, meta.mod, meta.lease, meta.size) == expected, key
        leased = {key for key, kv in state.items() if kv.lease}
        if isinstance(request, pb.PutRequest) and not request.ignore_lease:
            key, is_cached = request.key, request.key in cache
            changes = key in leased and state[key].lease != request.lease
            self._note(f"a put changes the lease of {'a cached' if is_cached else 'an uncached'} key", changes)
            self._note("a key is put whose absence is cached", is_cached and key not in state)
        elif isinstance(request, pb.DeleteRangeRequest) and not request.range_end:
            self._note("a cached key with a lease is deleted", request.key in leased and request.key in cache)
        elif isinstance(request, pb.TxnRequest):
            keys = [compare.key for compare in request.compare if not compare.range_end]
            self._note("a cached key with a lease is compared", any(key in leased and key in cache for key in keys))

    def _catch_up(self) -> None:
        """Apply the rest of the log to the second store, as a member does whose clients wait for nothing."""
        keyspace = self.second
        while keyspace.applied[0] < len(self.log):
            turn = keyspace.begin(prev=False)
            for data in self.log[turn.index :][: self.chance.choice([1, 2, 20])]:
                turn.apply(turn.index + 1, TERM, data, needs_results=False)
            keyspace.commit(turn)
            if self.chance.random() < 0.2:
                keyspace.sweep()

    def _reopened(self, keyspace: Keyspace) -> Keyspace:
        """Nothing but the engine matters."""
        opened = Keyspace(keyspace.engine)
        self._note("restart inside a row of changes", keyspace._sweep.visited)
        self._note("restart during cleaning", opened.tombstones.unclean)
        self._note("restart during a sweep", cursor(opened).target > opened.swept)
        self._note("restart with a checkpoint of the counts", opened.key_counts.complete)
        assert not opened.tombstones.uncovered
        return opened

    def _crash(self) -> None:
        self.lossy.crash(max(self.lossy.unflushed - self.chance.choice([0, 1, 3, 10]), 0))
        self.second = self._reopened(self.second)
        self._note("a crash loses entries", self.second.applied[0] < len(self.log))
        self._catch_up()
        self._check(self.second)

    # ---- background work

    def _work(self, keyspace: Keyspace, pace: list[int]) -> int:
        """Do some steps, and check the state after the last one and some others. Returns the number of steps."""
        steps = 0
        for left in reversed(range(self.chance.choice(pace))):
            before, tombstones, cleans = cursor(keyspace), keyspace.tombstones.all, keyspace.tombstones.unclean
            keyspace.sweep_share = self._shares.choice([0.01, 0.5, 1.0, 1.0])
            more = keyspace.sweep()
            self._note("a step of the sweep ends inside a row of changes", keyspace._sweep.visited)
            steps += more
            span_gone = [span for span in tombstones if span not in keyspace.tombstones.all]
            if any(span.lease for span in span_gone):
                self._lease_was_swept[keyspace.engine] = cursor(keyspace).target
            if span_gone or not more or not left or self.chance.random() < 0.25:
                same_key = before.range_cursor and before == cursor(keyspace) and not cleans
                self._note("check while a key is swept in several steps", same_key)
                self._check(keyspace)
            if not more:
                break
        if self.chance.random() < 0.3:
            keyspace.save_counts()
        return steps

    def _check(self, keyspace: Keyspace) -> None:
        """Compare the whole state with the model, and sometimes that of a backup."""
        sweep, unclean = cursor(keyspace), bool(keyspace.tombstones.unclean)
        span = next(
            (one for one in keyspace.tombstones.all if sweep.range_cursor and (one.main, one.sub) == sweep[2:4]), None
        )
        overwritten = sweep.target > sweep.done and span is None
        self._note("check during cleaning", unclean)
        if span is not None and span.main == sweep.target:
            self._note("check during the sweep of a large deletion at the compaction point")
        elif span is not None:
            self._note(f"check during the sweep of a {'lease' if span.lease else 'range'}")
        after_lease = overwritten and self._lease_was_swept.get(keyspace.engine) == sweep.target
        self._note("check between the sweep of a lease and that of overwritten values", after_lease)
        counts = keyspace.key_counts
        self._note("check while the keys are partly counted", counts.totals() and not counts.complete)
        self._state_agrees(keyspace)
        if self.chance.random() < 0.1:
            self._note("export during cleaning", unclean)
            self._note("export during the sweep of a large deletion", span)
            self._note("export during the sweep of overwritten values", overwritten)
            copy = restored(keyspace)
            self._state_agrees(copy)
            assert finished(copy.read(Method.HASH_KV, b"")) == finished(keyspace.read(Method.HASH_KV, b""))
            self._state_agrees(swept(copy))

    def _state_agrees(self, keyspace: Keyspace) -> None:
        model, oldest = self.model, max(self.model.compacted, 1)
        assert (keyspace.revision, keyspace.compacted) == (model.revision, model.compacted)
        for revision in (0, oldest, self.chance.randint(oldest, model.revision)):
            read_agrees(keyspace, model, everything(revision=revision))
        self._recent_state_agrees(keyspace)
        read_agrees(keyspace, model, everything(count_only=True))
        read_agrees(keyspace, model, pb.RangeRequest(key=self.dice.key(), range_end=self.dice.end(1), count_only=True))
        read_agrees(keyspace, model, pb.RangeRequest(key=self.dice.key()))
        read_agrees(keyspace, model, pb.RangeRequest(key=self.dice.key(), revision=oldest))
        for revision in range(max(oldest, 2), min(oldest + 1, model.revision) + 1):
            events = told(list(chain.from_iterable(keyspace.revision_changes(revision))))
            assert events == model.history(revision, revision)
        self._leases_agree(keyspace)
        assert not run_steps(keyspace.state_hashes()).inconsistent

    def _recent_state_agrees(self, keyspace: Keyspace) -> None:
        recent, head = keyspace._recent, self.model.revision
        revision = max(head - self._shares.randint(1, 12), self.model.compacted, 1)
        options = self._shares.choice([{}, {"count_only": True}, {"limit": 2}, {"keys_only": True}])
        read_agrees(keyspace, self.model, everything(revision=revision, **options))
        start, end = sorted(self._shares.choices(self.dice.keys, k=2))
        read_agrees(keyspace, self.model, pb.RangeRequest(key=start, range_end=end, revision=revision, **options))
        later = [one for one in keyspace.tombstones.all if one.main > revision]
        beside = start < end and later and all(end <= one.start for one in later)
        self._note("a past read is beside a later range tombstone", beside and recent.covers(revision))
        created, deleted = (len(log.since(revision, b"", None)) for log in (recent.created, recent.deleted))
        if recent.covers(revision):
            self._note("a past read undoes a deletion and a creation", created and 0 < deleted <= 4)
            self._note("a past read follows too many deletions to undo", deleted > 4)
        elif recent.created.after != recent.deleted.after:
            self._note("a past read is just older than the log of keys", recent.covers(revision + 1))

    def _leases_agree(self, keyspace: Keyspace) -> None:
        assert keyspace.leases.granted == self.model.leases
        for lease in self.dice.leases:
            listed = pb.LeaseTimeToLiveResponse.FromString(finished(keyspace.keys_of_lease(lease, b"")).body)
            assert listed.keys == keyspace.attached(lease) == self.model.keys_of(lease)

    def _hashes_agree(self) -> None:
        stores = self.first, self.second
        self._note(
            "hashes are compared while only one store is cleaned",
            sum(bool(one.tombstones.unclean) for one in stores) == 1,
        )
        self._note("hashes are compared while only one store is swept", sum(one.sweeping for one in stores) == 1)
        assert finished(self.first.read(Method.HASH_KV, b"")) == finished(self.second.read(Method.HASH_KV, b""))
        one, other = (run_steps(keyspace.state_hashes()) for keyspace in stores)
        assert (one.keys, one.leases) == (other.keys, other.leases)
        assert one.lease_index == other.lease_index or not (one.lease_index and other.lease_index)

    # ---- reads in slices

    def _begin_slow_read(self) -> Callable[[int], None]:
        """Do the first slice of a read. The result finishes and checks it, given the steps of background work since."""
        keyspace, model = self.first, self.model
        revision = self.chance.randint(max(model.compacted, 1), model.revision)
        kind = self.chance.choice(["range", "events", "lease"])
        if kind == "range":
            request = everything(revision=self.chance.choice([0, revision]))
            expected, scan = model.do(request), keyspace.read(Method.RANGE, request.SerializeToString())

            def finish_range(steps: int) -> None:
                self._note("a read in slices outlasts background work", isinstance(scan, Scan) and steps)
                result = finished(scan)
                if not (result.status and 0 < request.revision < model.compacted):
                    assert answer(request, result) == expected

            return finish_range
        if kind == "events":
            events, slices = model.history(revision, revision), keyspace.revision_changes(revision)

            def finish_events(steps: int) -> None:
                for got, event in zip(told(list(chain.from_iterable(slices))), events, strict=True):
                    if revision <= model.compacted and not got.HasField("prev_kv"):
                        event.ClearField("prev_kv")
                    assert got == event

            return finish_events
        lease, began, unclean = self.chance.choice(self.dice.leases), model.revision, keyspace.tombstones.unclean
        keys, listing = model.keys_of(lease), keyspace.keys_of_lease(lease, b"")

        def finish_list(steps: int) -> None:
            listed = pb.LeaseTimeToLiveResponse.FromString(finished(listing).body).keys
            if began >= model.compacted or not unclean:
                overtaken = unclean and isinstance(listing, Scan) and keys != model.keys_of(lease)
                self._note("a list of a lease's keys outlasts a write during cleaning", overtaken)
                assert listed == keys
            else:
                assert set(keys) & set(model.keys_of(lease)) <= set(listed) <= {*keys, *model.keys_of(lease)}

        return finish_list
