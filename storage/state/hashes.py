"""Two checksums of a store, which show whether members hold the same data (etcd's Maintenance.HashKV and Hash).

    HashKV at revision R   covers   the keys as of the compaction revision C, and every change from C + 1 to R
    Hash                   crc of   all rows in the engine as they are, except the local ones (first byte FF)

HashKV depends only on (C, R) and the log, not on how far a member has swept or on what it has applied after R. Members
that report the same `compact_revision` and `hash_revision` must therefore report the same `hash`, or one of them is
corrupt. HashKV reads the history, which determines the latest state. Hash reads whole rows, including the applied
index. It matches between members that have applied the same entries and swept equally far, unless they were migrated at
different entries (storage/migrations/). Neither value equals etcd's for the same content.

Once all members support feature level SUM_LEVEL, HashKV is the sum of a CRC of each of those changes with its position.
A sum has no order, so a store that has *swept* (deleted the rows of compacted revisions) reads them in one scan
(storage.mvcc.kept_changes). Each CRC is squared, because CRCs are linear: two swapped values would change both in the
same bits, which can cancel in a sum. Before that level, HashKV is the *ordered* hash of the earlier releases: one CRC
of the keys in their order, and then of the changes.

The checksums are computed by generators. They yield between *slices* of their work, whenever their `meter` has been
charged enough (storage.mvcc.reads).

A compaction between slices deletes what HashKV is reading, so HashKV restarts from the new compaction revision, and the
result always belongs to a single (C, R). The sum uses CRC-32C, and the other checksums zlib's CRC-32. They detect
faults, not tampering.

Reads of the latest state use different rows than HashKV. `state_hashes` covers those rows for the corruption check
(cluster/apply/corruption.py). Its result depends on the applied index, but not on background work. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple
from zlib import crc32

from kvorum import errors
from kvorum import etcd_pb2 as pb
from native._fast_path import squared_crc
from storage import key_values, protobuf, row_keys
from storage.engine.base import Engine
from storage.mvcc import kept_changes
from storage.mvcc.history import HistoricalState
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import RangeTombstones
from storage.mvcc.reads import KEY_COST, Meter, Steps
from storage.mvcc.states import Entries, LatestState
from storage.state.leases import INDEX, INDEX_END, RECORDS, RECORDS_END

SUM_LEVEL: Final = 5
_SUM_MODULUS: Final = 2**32 - 5  # a prime
_MAIN_END: Final = 9  # in the key of an `r` row
STOP_COST: Final = 16 * KEY_COST
ATTEMPTS = 10
LOAD_KEYS = 32
"""The most values that the ordered hash fetches together."""
LOAD_BYTES = 1 << 20
"""The approximate size limit of the values that the ordered hash fetches together."""
LOAD_COST: Final = 4 * KEY_COST
_END = b"\xff"
"""An upper bound for the keys of all replicated rows. Rows that begin with FF can differ between members."""
_PRESENT = 1 << 32
_KEY_MARK: Final = b"\x0a"
_VALUE_MARK: Final = b"\x12"
"""The tag before a hashed value, as _KEY_MARK precedes a key. The items are framed like protobuf fields, but belong to
no message. All releases must use these bytes."""


def is_summed(members: Sequence[pb.MemberPublish]) -> bool:
    """Whether all members have published a feature level of at least SUM_LEVEL, so that HashKV is the sum instead of
    the ordered hash."""
    return all(member.feature_level >= SUM_LEVEL for member in members)


def hash_kv(
    engine: Engine,
    tombstones: RangeTombstones,
    revision: int,
    newest: int,
    compacted: Callable[[], int],
    meter: Meter,
    *,
    summed: bool,
    swept: int = 0,
) -> Steps[bytes]:
    """Compute HashKV in slices, and return the HashKVResponse without its header.

    Args:
      revision: the last revision to include; 0 and below: `newest`.
      compacted: returns the compaction point; called in each slice.
      summed: compute the sum instead of the ordered hash.
      swept: the revision up to which the sweep is known to be complete.
    Raises FutureRevision at the first step, Compacted at any, and TooManyRequests if compactions made it start again
    ATTEMPTS times.
    """
    if revision > newest:
        raise errors.FutureRevision
    upto = revision if revision > 0 else newest
    for _ in range(ATTEMPTS):
        floor = compacted()
        if upto < floor:
            raise errors.Compacted
        # `steps` hashes the keys as of the compaction revision, and can be invalidated by a compaction. The scan of the
        # later changes is opened now, and is not affected by one.
        end = row_keys.revision_key(upto + 1, 0)
        if summed:
            changes = engine.scan(row_keys.revision_key(max(floor, 0), 0), end)
            steps = _sum_of_state(engine, tombstones, floor, swept, meter)
        else:
            changes = engine.scan(row_keys.revision_key(max(floor, 0) + 1, 0), end)
            steps = _of_values(engine, tombstones, floor, meter)
        state = yield from _unless_compacted(steps, floor, compacted)
        if state is None:
            continue
        if summed:
            rest = yield from _sum(changes, floor, meter)
            checksum = (state + rest) % _SUM_MODULUS
        else:
            checksum = yield from _of_pairs(changes, state, meter)
        return pb.HashKVResponse(hash=checksum, compact_revision=floor, hash_revision=upto).SerializeToString()
    raise errors.TooManyRequests


def hash_all(engine: Engine, meter: Meter) -> Steps[bytes]:
    """Compute the CRC of all the engine's replicated rows in slices, and return the HashResponse without its header."""
    crc = yield from _of_pairs(engine.scan(b"", _END), 0, meter)
    return pb.HashResponse(hash=crc).SerializeToString()


class StateHashes(NamedTuple):
    """Checksums of what reads of the newest state see. A checksum that was computed is never 0."""

    keys: int
    leases: int
    """The checksum of the leases, and of the row that names the process that times them (the lessor)."""
    lease_index: int
    """The checksum of the index from leases to keys. It is 0 while the index may have stale entries after a mass
    deletion (storage.state.cleaning), because members then cannot compare it."""
    inconsistent: bool
    """Whether the store contradicts itself: its newest keys and their mod revisions differ from what its history gives,
    or their number differs from its index of key counts."""
    sessions: int


def state_hashes(
    engine: Engine, tombstones: RangeTombstones, key_counts: KeyCounts, revision: int, meter: Meter
) -> Steps[StateHashes]:
    """The checksums of the last commit, whose revision is `revision`.
    Later writes and compactions do not affect them."""
    return _state_hashes(
        LatestState(engine, tombstones.ending).entries(b"", None),
        HistoricalState(engine, tombstones, revision).entries(b"", None),
        key_counts.totals(),
        engine.scan(RECORDS, RECORDS_END),
        None if tombstones.unclean else engine.scan(INDEX, INDEX_END),
        engine.scan(row_keys.SESSIONS, row_keys.SESSIONS_END),
        meter,
    )


def _state_hashes(
    newest: Entries,
    history: Entries,
    totals: list[tuple[bytes | None, int]],
    leases: Iterator[tuple[bytes, bytes]],
    index: Iterator[tuple[bytes, bytes]] | None,
    sessions: Iterator[tuple[bytes, bytes]],
    meter: Meter,
) -> Steps[StateHashes]:
    # The newest state and the history must give the same CRC of keys and mod revisions.
    keys, revisions_crc, counts_match = yield from _of_newest(newest, totals, meter)
    history_crc = 0
    for entry in history:
        if entry is not None:
            history_crc = _hash_key_revision(
                row_keys.history_user_key(entry[0]), row_keys.history_position(entry[0])[0], history_crc
            )
        if meter.charge(KEY_COST):
            yield
    of_leases = yield from _of_pairs(leases, 0, meter)
    of_index = 0
    if index is not None:
        of_index = yield from _of_pairs(index, 0, meter)
        of_index |= _PRESENT
    of_sessions = yield from _of_pairs(sessions, 0, meter)
    inconsistent = revisions_crc != history_crc or not counts_match
    return StateHashes(_PRESENT | keys, _PRESENT | of_leases, of_index, inconsistent, _PRESENT | of_sessions)


def _of_newest(newest: Entries, totals: list[tuple[bytes | None, int]], meter: Meter) -> Steps[tuple[int, int, bool]]:
    """Hash the newest state's keys `newest`. Returns the CRC of the keys and KeyValues, the CRC of only the keys and
    mod revisions, and whether `totals` is correct. `totals` has pairs of a key bound and the expected number of keys
    below it (KeyCounts.totals)."""
    rows = 0
    revisions_crc = 0
    count = 0
    counts: list[int] = []  # the numbers of keys below the bounds of `totals`
    for entry in newest:
        if entry is not None:
            key = entry[0][1:]
            kv = entry[1]
            # Record the count so far for each bound that this key has reached.
            while len(counts) < len(totals):
                bound = totals[len(counts)][0]
                if bound is None or key < bound:
                    break
                counts.append(count)
            count += 1
            rows = crc32(protobuf.field(_VALUE_MARK, kv), crc32(protobuf.field(_KEY_MARK, key), rows))
            revisions_crc = _hash_key_revision(key, _mod_revision(kv), revisions_crc)
        if meter.charge(KEY_COST if entry is None else KEY_COST + len(entry[1])):
            yield
    counts += [count] * (len(totals) - len(counts))
    return rows, revisions_crc, counts == [total for _, total in totals]


def _mod_revision(kv: bytes) -> int:
    """The KeyValue's mod revision, or 0 (never a valid revision) if it is too damaged to decode."""
    try:
        return key_values.numbers_of(kv)[1]
    except IndexError:
        return 0


def _hash_key_revision(key: bytes, revision: int, crc: int) -> int:
    return crc32(protobuf.field(_KEY_MARK, key) + protobuf.varint(revision), crc)


def _unless_compacted(steps: Steps[int], floor: int, compacted: Callable[[], int]) -> Steps[int | None]:
    """Run `steps`, which hash the keys as of the compaction revision `floor`, and return their result. Returns None if
    another compaction happens meanwhile, and 0 without running them if nothing was ever compacted."""
    if floor <= 0:
        return 0
    while True:
        try:
            next(steps)
        except StopIteration as end:
            crc: int = end.value
            return crc
        yield
        if compacted() != floor:
            return None


def _sum_of_state(engine: Engine, tombstones: RangeTombstones, floor: int, swept: int, meter: Meter) -> Steps[int]:
    if swept >= floor:
        return _sum(kept_changes.of_swept_store(engine, floor), floor, meter)
    return _sum(kept_changes.of_any_store(engine, tombstones, floor), floor, meter)


def _sum(rows: Iterator[tuple[bytes, bytes] | None], floor: int, meter: Meter) -> Steps[int]:
    """The sum of the squared CRCs of these history rows, each a position and an event. Up to the compaction revision
    `floor`, deletions and sub-revisions are left out, because a snapshot does not preserve them. A None only counts as
    work."""
    after_floor = row_keys.revision_key(max(floor, 0) + 1, 0)
    total = 0
    for row in rows:
        cost = STOP_COST
        if row is not None:
            position, event = row
            cost = KEY_COST + len(event)
            if position >= after_floor:
                total += squared_crc(position, event, _SUM_MODULUS)
            elif not protobuf.is_deletion(event):
                total += squared_crc(position[:_MAIN_END], event, _SUM_MODULUS)
        if meter.charge(cost):
            yield
    return total


def _of_values(engine: Engine, tombstones: RangeTombstones, revision: int, meter: Meter) -> Steps[int]:
    """The crc of the KeyValues as of `revision`, in key order."""
    past = HistoricalState(engine, tombstones, revision)
    crc = 0
    handles: list[bytes] = []
    load_keys = 1  # the size of the values is not known yet
    for entry in past.entries(b"", None):
        spent = KEY_COST
        if entry is not None:
            handles.append(entry[1])
        if len(handles) >= load_keys:
            crc, size = _loaded(past, handles, crc)
            # Load up to twice as many next time, as far as values of this mean size fit into LOAD_BYTES.
            load_keys = min(LOAD_KEYS, 2 * load_keys, 1 + LOAD_BYTES * len(handles) // max(size, 1))
            spent += size + LOAD_COST * len(handles)
            handles.clear()
        if meter.charge(spent):
            yield
    return _loaded(past, handles, crc)[0]


def _loaded(past: HistoricalState, handles: list[bytes], crc: int) -> tuple[int, int]:
    """Load the KeyValues from the rows that `handles` name. Returns `crc` extended by them, and their total size."""
    size = 0
    for kv in past.load(handles):
        crc = crc32(protobuf.field(_KEY_MARK, kv), crc)
        size += len(kv)
    return crc, size


def _of_pairs(pairs: Iterator[tuple[bytes, bytes]], crc: int, meter: Meter) -> Steps[int]:
    for key, value in pairs:
        crc = crc32(protobuf.field(_VALUE_MARK, value), crc32(protobuf.field(_KEY_MARK, key), crc))
        if meter.charge(KEY_COST + len(value)):
            yield
    return crc
