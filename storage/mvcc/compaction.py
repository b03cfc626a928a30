"""The sweep, or physical compaction: deletes unreadable revisions in small steps.

The state machine compacts to revision C immediately: from then on it rejects reads below C. This module frees the space
later. It deletes the changes below C that are not their key's newest change up to C, and the deletions below C. All
changes exactly at C stay, including deletions, because the history is readable from C on.

Each change has a row in two tables: `r` has the events by revision, and `h` indexes them by key, newest first. Table
`c` lists the changes that deleted or overwrote a key; such an entry is a *visit* (storage.row_keys).

In the code, a `change` is the key of an `h` row, and `head` is that row's value: the change's size and lease, or empty
for a deletion. `main` and `sub` are a revision and a sub-revision. A visit's `age` is the number of revisions since the
key's previous change: negative for a deletion, and 0 if unknown. A `Sweep` is the position: the sweep is complete up to
revision `done`, and works towards `target`. Its `range_cursor` is set while it is inside a range tombstone.

Unless most rows are obsolete (storage.mvcc.dense_sweep), the sweep does not visit all keys, only the changes since the
last completed sweep that deleted or overwrote a key:

    c   ... | done ───── visited, in order ───── target | ...
              each change replaced the previous one of its key, which is deleted if it is below the target;
              a deletion below the target is itself deleted

The sweep finds every obsolete change: such a change either is a deletion, or has a successor up to C that is visited.
It deletes nothing else: a change is deleted only if it has a successor at or below C, or is a deletion below C, and
neither can appear in a read or an event at C or later. The sweep starts at revision `done` itself, because changes that
were kept only for being exactly at the previous compaction revision can now be deleted. The result therefore depends
only on C, not on step sizes, earlier compactions or crashes, and replicas agree byte for byte.

A *range tombstone* is one change that deletes many keys (storage.mvcc.range_tombstones). It has no entry in `c`, but a
list of the changes that it has *ended*: the last one of each of those keys (storage.mvcc.deleted_keys). The tombstones
up to the target are processed first: each listed change is deleted with all older changes of its key. If a tombstone is
exactly at the target, its events are still readable, so the listed changes stay, without their values, until the next
compaction.

Every state between two steps is correct for every reader, because of one invariant: a change is deleted only after, or
together with, all older changes of its key. A historical read uses the newest change that it finds, so without the
invariant an older change would reappear.

Finding the replaced changes: `c` records how many revisions earlier the key's previous change was, so most obsolete
changes are looked up by `h` key, in bulk. The sub-revision is not recorded, so 0 is tried first. If that row exists and
this step visits no other change of the key, it is the replaced change and the only one left to delete: any older
change, or one that is not the last of its revision, was itself replaced or was a deletion, so an earlier step has
handled it. In all other cases the key's `h` rows are scanned, with one cursor for the step.

Only `c` and `h` rows are read, never values. All members sweep at the same time, so reading every old value could
starve their raft processes of CPU and disk for long enough to cause an election.

Each step is one engine batch that includes the cursor. After a crash, the sweep resumes after the last step that
survived. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from storage import row_keys, store_state
from storage.engine.base import Batch, Engine, is_step_full, step_keys, step_rows
from storage.mvcc import deleted_keys
from storage.mvcc.history_cursor import HistoryCursor
from storage.mvcc.range_tombstones import RangeTombstone
from storage.row_keys import Visit
from storage.store_state import Sweep

STEP_CHANGES = 500


class Step(NamedTuple):
    after: Sweep
    freed: int
    """The bytes by which the step reduces the store's logical size (store_state.State.size)."""
    tombstone: RangeTombstone | None = None
    """The range tombstone that this step deleted, if any."""


def resumed(sweep: Sweep, compacted: int, tombstones: Sequence[RangeTombstone]) -> Sweep | None:
    """The position at which the sweep's next step begins: `sweep` itself if it is unfinished, the start of a new sweep
    if revision `compacted` has not been swept yet, and otherwise None. `tombstones` are all stored range tombstones, in
    order."""
    if sweep.target != sweep.done:
        return sweep
    return _next_tombstone(Sweep(sweep.done, compacted), tombstones) if compacted > sweep.done else None


def step(engine: Engine, batch: Batch, sweep: Sweep, tombstones: Sequence[RangeTombstone], share: float) -> Step:
    """Add one step's deletions to `batch`, which the caller writes together with the new cursor (`save`).

    A step visits STEP_CHANGES changes (fewer if the keys are long), plus the rest of the last `c` row. With a `share`
    below 1 it visits only that part of them, and can end inside a row. The row is then visited again after a crash,
    which finds nothing left to delete for its first changes.
    """
    if sweep.range_cursor:
        return _sweep_tombstone(engine, batch, sweep, tombstones)
    target = sweep.target
    visited = 0
    size = 0
    skipped = sweep.visited
    visits_max = max(1, int(share * STEP_CHANGES)) if share < 1 else STEP_CHANGES + row_keys.VISITS_MAX
    # The sweep's next position: finished, unless the loop stops early.
    after = Sweep(target, target)
    looked_up: dict[bytes, Visit] = {}  # by key: its only visit, whose replaced change can be looked up
    scanned: dict[bytes, tuple[bytes, bytes]] = {}  # by key: the oldest and newest visit, if it needs a scan
    # First group the step's visits by key, and decide for each key between a lookup and a scan.
    for row, packed in engine.scan(row_keys.visits_key(sweep.main, sweep.sub), row_keys.VISITS_END):
        main, sub = row_keys.revision_position(row)  # the position of the row's last change
        if is_step_full(visited, STEP_CHANGES, size):
            after = Sweep(sweep.done, target, main, sub)
            break
        visits = row_keys.visits_in(packed)
        end = skipped + visits_max - visited
        for change, age in visits[skipped:end]:
            revision = row_keys.history_position(change)[0]
            key = change[: -row_keys.POSITION_SIZE]
            if revision > target:
                break
            visited += 1
            size += len(change)
            if revision == target:
                # The suffix keeps a key's changes at the target in a scan of their own. One scan from them to its older
                # visits would also reach changes that a tombstone at the target has deleted, and those must stay.
                key += b"="
                scanned[key] = (scanned[key][0] if key in scanned else change), change
            elif key in scanned:
                scanned[key] = scanned[key][0], change
            elif key in looked_up:
                scanned[key] = looked_up.pop(key)[0], change
            elif age:
                looked_up[key] = change, age
            else:
                scanned[key] = change, change
        # End inside this row if the step is full and the row has more visits up to the target.
        if end < len(visits) and row_keys.history_position(visits[end][0])[0] <= target:
            after = Sweep(sweep.done, target, main, sub, visited=end)
            break
        skipped = 0
        if main < target:
            # Only rows below the target are deleted. The next sweep needs the others.
            batch.delete(row)
        elif main > target:
            break
    # Then delete what the visits have made obsolete. A key whose lookup misses is scanned too.
    freed, missed = _free_replaced(engine, batch, list(looked_up.values()))
    cursor = HistoryCursor(engine)
    for oldest, newest in sorted([*scanned.values(), *[(change, change) for change in missed]]):
        freed += _free(cursor, batch, target, oldest, newest)
    return Step(after, freed)


def save(batch: Batch, sweep: Sweep, *, in_order: bool) -> None:
    """Add the sweep's position to its step's batch. `in_order` says that the sweep so far has deleted each key's
    changes oldest first. That is recorded too, so that `uncovered` need not search for exceptions after a restart."""
    packed = store_state.pack_sweep(sweep)
    batch.put(row_keys.SWEEP, packed)
    if in_order and sweep.target != sweep.done:
        batch.put(row_keys.SWEEP_IN_ORDER, packed)
    else:
        batch.delete(row_keys.SWEEP_IN_ORDER)


def _next_tombstone(sweep: Sweep, tombstones: Sequence[RangeTombstone]) -> Sweep:
    """Move the cursor to the next range tombstone after (main, sub) or, if there is none, to the `c` rows."""
    for tombstone in tombstones:
        if (sweep.main, sweep.sub) < (tombstone.main, tombstone.sub) and tombstone.main <= sweep.target:
            return Sweep(sweep.done, sweep.target, tombstone.main, tombstone.sub, tombstone.low)
    return Sweep(sweep.done, sweep.target, sweep.done)


def _sweep_tombstone(engine: Engine, batch: Batch, sweep: Sweep, tombstones: Sequence[RangeTombstone]) -> Step:
    """Run one step for the range tombstone at the sweep's position: free up to STEP_CHANGES changes of the keys that it
    deleted. After the last of them, delete the tombstone too, unless it is exactly at the target, and move on. The list
    of its deleted keys must be complete."""
    (tombstone,) = [stored for stored in tombstones if (stored.main, stored.sub) == (sweep.main, sweep.sub)]
    if sweep.older:  # the previous step has ended among the changes of one key
        return _free_oldest(engine, batch, sweep, 0)
    if tombstone.main < sweep.target:
        step = _free_ended(engine, batch, sweep, tombstone)
    else:
        step = _strip_ended(engine, batch, sweep, tombstone)
    if step.after.range_cursor:
        return step
    after = _next_tombstone(sweep, tombstones)
    if tombstone.main == sweep.target:
        return Step(after, step.freed)
    batch.delete(tombstone.row()[0])
    batch.delete(row_keys.revision_key(tombstone.main, tombstone.sub))
    return Step(after, step.freed + row_keys.CHANGE_BYTES, tombstone)


def _free_ended(engine: Engine, batch: Batch, sweep: Sweep, tombstone: RangeTombstone) -> Step:
    """Run one step of freeing the keys that a range tombstone below the target has deleted: each key's last change
    before the tombstone is deleted with all older ones. The returned `range_cursor` is empty at the end of the range.
    """
    freed = 0
    size = 0
    run: list[tuple[bytes, bytes]] = []  # an ended change, and the older ones of its key that were visited
    run_end = b""
    for visited, (change, head) in enumerate(deleted_keys.with_older(engine, tombstone, sweep.range_cursor)):
        # A key's changes are deleted together once all are read, so that no older one outlives a newer one.
        if run and change >= run_end:
            freed += delete_changes(batch, run)
            run = []
        if is_step_full(visited, STEP_CHANGES, size):
            if run:
                return _free_oldest(engine, batch, sweep._replace(range_cursor=run[0][0], older=run_end), freed)
            return Step(sweep._replace(range_cursor=change), freed)
        size += len(change)
        run.append((change, head))
        run_end = row_keys.older_end(change)
    return Step(sweep._replace(range_cursor=b""), freed + delete_changes(batch, run))


def _free_oldest(engine: Engine, batch: Batch, sweep: Sweep, freed: int) -> Step:
    """Delete the oldest STEP_CHANGES changes of a key that a range tombstone has deleted, and that has too many for one
    step. The stored position stays at the key's last change before the tombstone until that one is deleted too. `freed`
    is what this step has freed so far."""
    rows = step_rows(engine.scan(sweep.range_cursor, sweep.older, reverse=True), STEP_CHANGES)
    last = rows[-1][0]
    if last == sweep.range_cursor:
        after = sweep._replace(range_cursor=row_keys.older_end(last), older=b"")
    else:
        after = sweep._replace(older=last)
    return Step(after, freed + delete_changes(batch, rows))


def delete_changes(batch: Batch, rows: list[tuple[bytes, bytes]]) -> int:
    """Add the deletion of the changes with these `h` rows to `batch`. Returns the bytes freed."""
    freed = 0
    for change, head in rows:
        batch.delete(change)
        batch.delete(row_keys.revision_key_of(change))
        freed += row_keys.size_in_history(head)
    return freed


def _strip_ended(engine: Engine, batch: Batch, sweep: Sweep, tombstone: RangeTombstone) -> Step:
    """Run one step of freeing the values of the keys that a range tombstone exactly at the target has deleted. Their
    `h` rows stay, because the tombstone's events are still readable. The returned `range_cursor` is empty at the end of
    the range."""
    listed = deleted_keys.listed(engine, tombstone, sweep.range_cursor)
    changes = step_keys(listed, STEP_CHANGES)
    freed = 0
    for change, head in zip(changes, engine.get_many(changes), strict=True):
        main, sub = row_keys.history_position(change)
        if main < sweep.target and head and head[1:2] != b"\0":  # it still has its value
            # The `h` row keeps the event's tag and the lease, and records a size of 0.
            batch.put(change, row_keys.history_head(head[:1] + b"\0", row_keys.lease_in_history(head)))
            batch.delete(row_keys.revision_key(main, sub))
            freed += row_keys.size_in_history(head) - row_keys.CHANGE_BYTES
    return Step(sweep._replace(range_cursor=next(listed, b"")), freed)


def uncovered(engine: Engine, sweep: Sweep) -> dict[bytes, bytes]:
    """Find the keys of which an unfinished sweep has deleted a change while older changes are still stored. Reads must
    ignore those older changes. Returns the `h` key of each such key's newest deleted change, by the `h` key without its
    position (RangeTombstones.uncovered).

    Only earlier releases leave this state, when they sweep the range tombstone of a lease. Each deleted change had
    replaced an older one, so it is listed in the `c` rows that the sweep has not yet visited.
    """
    if sweep.target == sweep.done or engine.get(row_keys.SWEEP_IN_ORDER) == store_state.pack_sweep(sweep):
        return {}
    start = row_keys.visits_key(sweep.done, 0) if sweep.range_cursor else row_keys.visits_key(sweep.main, sweep.sub)
    deleted: dict[bytes, bytes] = {}  # the newest deleted change of each key
    for row, packed in engine.scan(start, row_keys.VISITS_END):
        changes = [change for change, _ in row_keys.visits_in(packed)]
        for change, head in zip(changes, engine.get_many(changes), strict=True):
            if head is None:
                deleted[change[: -row_keys.POSITION_SIZE]] = change
        if row_keys.revision_position(row)[0] >= sweep.target:
            break
    return {
        key: change for key, change in deleted.items() if engine.first(change, row_keys.older_end(change)) is not None
    }


def _free_replaced(engine: Engine, batch: Batch, visits: list[Visit]) -> tuple[int, list[bytes]]:
    """Look up and delete the change that each of `visits` replaced. A visit that is a deletion is deleted too. The
    visits must be below the target, have distinct keys, and record the revision of the replaced change. Returns the
    bytes freed, and the `h` keys of the visits whose lookup missed."""
    freed = 0
    missed: list[bytes] = []
    histories: list[bytes] = []
    changes: list[bytes] = []
    rows = [row_keys.replaced(visit) for visit in visits]
    for visit, row, head in zip(visits, rows, engine.get_many(rows), strict=True):
        change, age = visit
        if head is None:
            missed.append(change)
            continue
        histories.append(row)
        changes.append(row_keys.revision_key_of(row))
        freed += row_keys.size_in_history(head)
        if age < 0:  # a deletion
            histories.append(change)
            changes.append(row_keys.revision_key_of(change))
            freed += row_keys.CHANGE_BYTES
    delete = batch.delete
    for part in (histories, changes):
        part.sort()  # RocksDB's memtable inserts sorted keys faster
        for gone in part:
            delete(gone)
    return freed, missed


def _free(cursor: HistoryCursor, batch: Batch, target: int, oldest: bytes, newest: bytes) -> int:
    """Delete what one key's changes from `h` key `oldest` to `newest` have made obsolete. Returns the bytes freed.

    One scan covers all of them, because the newest has replaced everything older. The scan stops at the change that the
    oldest one replaced, because only deleted rows can follow, and there can be many.
    """
    freed = 0
    for entry, head in cursor.scan(newest, row_keys.older_end(newest)):
        main, sub = row_keys.history_position(entry)
        # The newest change itself is obsolete only if it is a deletion, whose `head` is empty.
        if main < target and (entry != newest or not head):
            batch.delete(entry)
            batch.delete(row_keys.revision_key(main, sub))
            freed += row_keys.size_in_history(head)
        if entry > oldest:
            break
    return freed
