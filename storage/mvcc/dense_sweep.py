"""The sweep of a compaction that makes a large share of all changes obsolete: one pass over `h`, in key order.

A *sweep* deletes the changes that a compaction to a *target* revision has made unreadable. Table `h` has a row for each
change, by key and newest first. Table `c` lists the changes that deleted or overwrote a key (storage.row_keys).
A `Sweep` is the position: the sweep is complete up to revision `done`, and works towards `target`.

storage.mvcc.compaction looks up every replaced change, and deletes `h` rows in the random order of the writes. If most
rows must go, reading all of them in order costs less than half as much. The result is the same: a change below the
target is deleted if it is a deletion, or if its key has a later change up to the target. Then the `c` rows are deleted.

Why a crash is harmless: a key's changes are deleted oldest first, as the invariant in storage.mvcc.compaction demands.
The position in `h` is not stored, and the stored cursor stays before the first `c` row until the pass is complete. So
either kind of sweep can resume, and finds some of its work done. Pure.
"""

from __future__ import annotations

from storage import row_keys
from storage.engine.base import Batch, Engine, is_step_full, step_keys, step_rows
from storage.mvcc import compaction
from storage.mvcc.compaction import Step, delete_changes
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import RangeTombstones
from storage.store_state import Sweep

LOOKUPS_MIN = 10_000
"""The number of lookups that the ordinary sweep (storage.mvcc.compaction) must be expected to make before the dense
pass is considered. A smaller sweep takes too little time to matter."""
ROWS_PER_CHANGE = 4
"""How many `h` rows the dense pass may read for each lookup that the ordinary sweep would make."""
SAMPLES = 16
"""How many revisions are sampled to estimate the number of changes."""


def is_worthwhile(
    engine: Engine, sweep: Sweep, tombstones: RangeTombstones, key_counts: KeyCounts, revision: int
) -> bool:
    """Whether the dense pass can begin now, and is likely to be cheaper than the ordinary sweep. A wrong estimate only
    costs time."""
    # The pass can only replace a sweep that is still before its first `c` row. `uncovered` lists keys whose changes an
    # earlier release has deleted out of order (compaction.uncovered).
    if sweep != Sweep(sweep.done, sweep.target, sweep.done) or tombstones.uncovered:
        return False
    # The dense pass ignores range tombstones, and would delete changes that the sweep of one still needs.
    if tombstones.all and tombstones.all[0].main <= sweep.target:
        return False
    changes = _estimate_changes(engine, sweep.done, sweep.target)
    # The ordinary sweep guesses sub-revision 0, so all but one change of each revision need a second lookup.
    lookups = 2 * changes - (sweep.target - sweep.done)
    keys = key_counts.count(b"", None) if lookups >= LOOKUPS_MIN else None
    if keys is None:
        return False
    # The right side estimates the rows of `h`, all of which the pass reads.
    return lookups * ROWS_PER_CHANGE >= keys + changes + _estimate_changes(engine, sweep.target, revision)


def _estimate_changes(engine: Engine, after: int, last: int) -> int:
    """About how many changes the revisions in (after, last] have, from evenly spaced samples."""
    count = min(SAMPLES, last - after)
    if count <= 0:
        return 0
    samples = [after + 1 + (2 * number + 1) * (last - after) // (2 * count) for number in range(count)]
    return sum([_changes_of(engine, sample) for sample in samples]) * (last - after) // count


def _changes_of(engine: Engine, revision: int) -> int:
    """A lower bound on the number of a revision's changes: those up to the last one that `c` lists, and at least 1."""
    last = 0
    for row, packed in engine.scan(row_keys.visits_key(revision, 0), row_keys.VISITS_END):
        main, sub = row_keys.revision_position(row)
        if main > revision:
            # A row's key is the position of its last change, so this row can still begin with changes of `revision`.
            for change, _ in row_keys.visits_in(packed):
                main, sub = row_keys.history_position(change)
                if main > revision:
                    break
                if main == revision:
                    last = sub
            break
        last = sub
    return last + 1


def step(engine: Engine, batch: Batch, sweep: Sweep, share: float) -> Step:
    """Add the deletions of one step of the dense pass to `batch`, from `sweep.key_cursor` on. Returns the sweep's new
    position and the bytes freed. `share` is the size of the step, as a fraction of compaction.STEP_CHANGES.

    A step ends between two keys. A key that has too many obsolete changes for one step gets steps of its own.
    """
    changes_max = max(1, int(share * compaction.STEP_CHANGES))
    if sweep.key_cursor == row_keys.HISTORY_END:
        return _delete_visits(engine, batch, sweep)
    if sweep.older:  # the previous step has ended among the changes of one key
        return _delete_oldest(engine, batch, sweep, changes_max)
    # Positions in `h` are inverted: `position >= upto` means at or below the target, and `>= below` means below it.
    upto = row_keys.history_bound(sweep.target)
    below = row_keys.history_bound(sweep.target - 1)
    rows: list[tuple[bytes, bytes]] = []
    whole = 0  # rows[:whole] belong to keys that are finished
    size = 0
    end = b""  # the upper bound of the current key's rows, once one of them is at or below the target
    for read, row in enumerate(engine.scan(sweep.key_cursor, row_keys.HISTORY_END)):
        change = row[0]
        replaced = change < end
        if not replaced:
            whole = len(rows)
            if whole >= changes_max or is_step_full(read, ROWS_PER_CHANGE * changes_max, size):
                return Step(sweep._replace(key_cursor=change), delete_changes(batch, rows))
        elif len(rows) > whole and is_step_full(len(rows) - whole, changes_max, size):
            # This key has too many obsolete changes. The next steps delete them, oldest first.
            after = sweep._replace(key_cursor=rows[whole][0], older=end)
            return Step(after, delete_changes(batch, rows[:whole]))
        size += len(change)
        position = change[-row_keys.POSITION_SIZE :]
        # Obsolete: a change below the target that was replaced, or is a deletion (an empty value).
        if position >= below and (replaced or not row[1]):
            rows.append(row)
        if not replaced and position >= upto:
            end = row_keys.older_end(change)
    return Step(sweep._replace(key_cursor=row_keys.HISTORY_END), delete_changes(batch, rows))


def _delete_oldest(engine: Engine, batch: Batch, sweep: Sweep, changes_max: int) -> Step:
    """Delete the oldest obsolete changes of a key that has too many for one step. Its remaining ones lie between
    `sweep.key_cursor` and `sweep.older`."""
    rows = step_rows(engine.scan(sweep.key_cursor, sweep.older, reverse=True), changes_max)
    last = rows[-1][0]
    if last == sweep.key_cursor:
        return Step(sweep._replace(key_cursor=row_keys.older_end(last), older=b""), delete_changes(batch, rows))
    return Step(sweep._replace(older=last), delete_changes(batch, rows))


def _delete_visits(engine: Engine, batch: Batch, sweep: Sweep) -> Step:
    """Delete the next `c` rows below the target. This is the last phase of the dense pass."""
    start, end = row_keys.visits_key(sweep.main, sweep.sub), row_keys.visits_key(sweep.target, 0)
    rows = step_keys(engine.scan_keys(start, end), compaction.STEP_CHANGES)
    if not rows:
        return Step(Sweep(sweep.target, sweep.target), 0)
    for row in rows:
        batch.delete(row)
    main, sub = row_keys.revision_position(rows[-1])
    return Step(sweep._replace(main=main, sub=sub), 0)
