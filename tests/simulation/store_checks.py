"""Checks everything that a reader can see in a store, above all between two steps of its background work.

    committed events ──▶ the keys at each revision  ══  the newest state, counts, the keys of each lease
                                                    ══  past revisions, their events and previous values
                                                    ══  a store that is restored from a backup
    HashKV of (compaction point, revision)          ══  that of every other store, at any time

Clients read only a few keys now and then, so they miss a state that is wrong for a few steps. The events themselves
are checked against the clients' requests at the end of the run. This module also counts the rare states of the stores.
It has its own random generator.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from itertools import chain, combinations

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from kvorum.wire import Method
from storage.keyspace import Keyspace, Result, Scan, WriteTxn
from storage.snapshot import export
from storage.snapshot.restore import restore
from tests.simulation.world import MILLISECOND, World
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import finished

SAMPLE_INTERVAL, SAMPLE_ODDS = 200 * MILLISECOND, 0.03
"""A store with unfinished background work is checked so often, and in this share of the states in between."""
BACKUP_ODDS = 0.03
"""The share of those checks that includes a backup and its restore."""
ALL = b"\0"


def unfinished(keyspace: Keyspace) -> bool:
    """Whether background work will still delete rows."""
    return keyspace.sweeping or bool(keyspace.tombstones.unclean)


class StoreChecks:
    """Args:
    check: raises an error with the text if the condition is false.
    events_of: returns the events of a committed revision.
    """

    def __init__(
        self, world: World, check: Callable[[bool, str], None], events_of: Callable[[int], Sequence[pb.Event]]
    ) -> None:
        self._world, self._seen, self._check, self._events_of = world, world.seen, check, events_of
        self._rng = random.Random(f"{world.seed}/store checks")
        self._states: list[dict[bytes, pb.KeyValue]] = [{}, {}]  # by revision
        self._due: dict[int, int] = {}  # by member
        self._hashes: dict[tuple[int, int], int] = {}  # by compaction point and revision

    # ---- when to check

    def opened(self, member: int, keyspace: Keyspace) -> None:
        self._seen["store opened during a sweep"] += keyspace.sweeping
        self._seen["store opened during cleaning"] += bool(keyspace.tombstones.unclean)
        self.check(member, keyspace)

    def sample(self, member: int, keyspace: Keyspace) -> None:
        if self._world.now >= self._due.get(member, 0) or self._rng.random() < SAMPLE_ODDS:
            self._due[member] = self._world.now + SAMPLE_INTERVAL
            self.check(member, keyspace)

    def check_all(self, stores: Mapping[int, Keyspace]) -> None:
        """Check one of the stores that are open, and count how they differ."""
        for one, other in combinations(stores.values(), 2):
            if one.applied == other.applied:
                self._seen["members differ in their sweeps"] += one.swept != other.swept
                self._seen["members differ in their cleaning"] += len(one.tombstones.unclean) != len(
                    other.tombstones.unclean
                )
        if stores:
            self.check(*self._rng.choice(list(stores.items())))

    def count_commit(self, keyspace: Keyspace, turn: WriteTxn) -> None:
        """Count what a turn does to a store. Call it before the commit."""
        seen, unclean = self._seen, keyspace.tombstones.unclean
        for span in turn.tombstones:
            seen["large lease end" if span.lease else "range tombstone"] += 1
            seen["tombstone during a sweep"] += keyspace.sweeping
        ended = {span.lease for span in unclean}
        for id, ttl in turn.leases.granted.items():
            if id in ended:
                seen["lease id ended again during cleaning" if ttl is None else "lease id reused during cleaning"] += 1
        if turn.compacted != keyspace.compacted:
            seen["compaction at the newest revision"] += turn.compacted == turn.revision
            seen["compaction at a tombstone"] += any(span.main == turn.compacted for span in keyspace.tombstones.all)
            seen["compaction during a sweep"] += keyspace.sweeping
            seen["compaction during cleaning"] += any(span.main < turn.compacted for span in unclean)

    # ---- what to check

    def check(self, member: int, keyspace: Keyspace) -> None:
        who = f"member {member} at entry {keyspace.applied[0]}"
        self._check_reads(who, keyspace)
        self._check_hash(who, keyspace)
        self._seen["store checked during cleaning"] += bool(keyspace.tombstones.unclean)
        self._seen["store checked during a sweep"] += keyspace.sweeping
        if unfinished(keyspace) and self._rng.random() < BACKUP_ODDS:
            self._seen["backup restored during background work"] += 1
            self._check_reads(f"the backup of {who}", _restored(keyspace))

    def _check_reads(self, who: str, keyspace: Keyspace) -> None:
        oldest = max(keyspace.compacted, 1)
        self._check_newest(who, keyspace)
        for revision in sorted({oldest, self._rng.randint(oldest, keyspace.revision)}):
            self._check_range(who, keyspace, revision)
            self._check_events(who, keyspace, revision)

    def _check_newest(self, who: str, keyspace: Keyspace) -> None:
        state = self._state_at(keyspace.revision)
        self._check_range(who, keyspace, 0)
        start = self._rng.choice([ALL, *state])
        count = self._range(who, keyspace, key=start, count_only=True).count
        expected = sum(key >= start for key in state)
        self._check(count == expected, f"{who} counts {count} keys from {start!r} on instead of {expected}")
        for id in keyspace.leases.granted:
            keys = list(pb.LeaseTimeToLiveResponse.FromString(self._body(who, keyspace.keys_of_lease(id, b""))).keys)
            held = [key for key, kv in state.items() if kv.lease == id]
            self._check(keys == held, f"{who} lists {keys} for lease {id} instead of {held}")

    def _check_range(self, who: str, keyspace: Keyspace, revision: int) -> None:
        """`revision` 0 reads the newest state."""
        response = self._range(who, keyspace, key=ALL, revision=revision)
        expected = list(self._state_at(revision or keyspace.revision).values())
        if list(response.kvs) != expected or response.count != len(expected):
            shown = f"{response.count} keys, {_listed(response.kvs)}"
            self._check(False, f"{who} reads at revision {revision} {shown} instead of {_listed(expected)}")

    def _check_events(self, who: str, keyspace: Keyspace, revision: int) -> None:
        changes = list(chain.from_iterable(keyspace.revision_changes(revision)))
        events = [pb.Event.FromString(change.event) for change in changes]
        self._check(events == self._events_of(revision), f"{who} reads other events of revision {revision}")
        if revision > keyspace.compacted:
            before = self._state_at(revision - 1)
            expected = [before.get(event.kv.key, pb.KeyValue()) for event in events]
            previous = [pb.KeyValue.FromString(change.prev) for change in changes]
            self._check(previous == expected, f"{who} reads other previous values of revision {revision}")

    def _check_hash(self, who: str, keyspace: Keyspace) -> None:
        revision = min(keyspace.compacted + 3, keyspace.revision)
        read = keyspace.read(Method.HASH_KV, pb.HashKVRequest(revision=revision).SerializeToString())
        found = pb.HashKVResponse.FromString(self._body(who, read)).hash
        known = self._hashes.setdefault((keyspace.compacted, revision), found)
        self._check(found == known, f"{who} has another HashKV of revision {revision} than a store had before")

    def _range(self, who: str, keyspace: Keyspace, **fields: bytes | int) -> pb.RangeResponse:
        request = pb.RangeRequest(range_end=ALL, **fields)  # type: ignore[arg-type]
        return pb.RangeResponse.FromString(self._body(who, keyspace.read(Method.RANGE, request.SerializeToString())))

    def _body(self, who: str, read: Result | Scan) -> bytes:
        result = finished(read)
        if result.status:
            self._check(False, f"{who} refuses a read: {result.body.decode()}")
        return result.body

    def _state_at(self, revision: int) -> dict[bytes, pb.KeyValue]:
        """The keys at a committed revision, in order."""
        while len(self._states) <= revision:
            state = dict(self._states[-1])
            for event in self._events_of(len(self._states)):
                if event.type == pb.Event.PUT:
                    state[event.kv.key] = event.kv
                else:
                    self._check(event.kv.key in state, f"revision {len(self._states)} deletes a missing key")
                    del state[event.kv.key]
            self._states.append({key: state[key] for key in sorted(state)})
        return self._states[revision]


def _restored(keyspace: Keyspace) -> Keyspace:
    size, pieces = export.snapshot(keyspace)
    file, engine = b"".join(pieces), MemoryEngine()
    restore(Database(lambda offset, length: file[offset : offset + length], size), engine)
    return Keyspace(engine)


def _listed(kvs: Sequence[pb.KeyValue]) -> str:
    return "[" + ", ".join(f"{kv.key.decode()}@{kv.mod_revision}" for kv in kvs) + "]"
