"""The Python half of the fast path: prepares the key cache for C, and merges C's results into a WriteTxn.

    scanned batch ──prefetch──▶ key cache ──native.fast_path──▶ encoded rows ──merge──▶ batch, overlay, changes, results

The fast path covers plain puts (native/src/fast_path/scanner.h) of cached keys without a lease. It rejects nothing, and
produces the same rows, costs and responses as the general path (storage.state.writes), so it does not matter which path
a member's cache selects. tests/storage/requests/test_parsers.py compares the two. Throughout, `at` is the index of a
record in the scanner's array (native.offsets).

The *overlay* has the KeyValues that were loaded or written, in front of the stored ones. A `k` key names the row with a
user key's latest KeyValue, and an `h` key one change of that user key (storage.row_keys). Pure.
"""

from __future__ import annotations

from native import fast_path, offsets
from native.fast_path import FastPath, FastPathResult
from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc.history import Change
from storage.state.changes import Changes
from storage.state.results import Result


def prefetch(txn: Changes, keys: list[bytes]) -> None:
    """Load the stored KeyValues of `keys` into the transaction's overlay, as far as its size limit allows, and put
    their metadata into the key cache, where the C code looks for it."""
    overlay = txn.overlay
    cache = txn.cache
    try:  # noqa: SIM105 - `suppress` would be three interpreted calls
        overlay.fetch(keys, brief=not txn.with_prev)
    except StoreDamaged:  # the request that needs the key finds the damage again
        pass
    for key in keys:
        if key in overlay.kvs and key not in cache:
            txn.load_meta(key)


def apply(txn: Changes, fast: FastPath, batch: bytes, at: int, until: int, budget: int, results: list[Result]) -> int:
    """Apply consecutive plain puts of `batch` with one call of C. It begins at index `at`, and ends at index `until`,
    at a cost of `budget`, or at the first record that C cannot apply.

    Appends their results if the entry needs them. Returns the index of the next record, which is `at` if C could not
    apply any.
    """
    main = txn.revision + 1
    done = fast.apply(batch, at, until, main, budget)
    if done is None:
        return at
    _merge(txn, done)
    if txn.needs_results:
        results += [Result(0, main + i, b"") for i in range(done.puts)]
    txn.counts.fast_puts += done.puts
    txn.operations.puts += done.puts
    txn.operations.put_bytes += done.put_bytes
    txn.revision += done.puts
    txn.spent += done.cost
    return at + done.puts * offsets.RECORD_NUMBERS


def _merge(txn: Changes, done: FastPathResult) -> None:
    """Add the rows and changes of the puts to the transaction."""
    batch = txn.batch
    changes = txn.changes
    overlay = txn.overlay
    rows = done.rows
    ends = done.ends
    main = txn.revision + 1
    begin = 0
    size = 0
    for number in range(done.puts):
        # `rows` has four parts for each put: its `k` key, its `h` key, the event's head and the KeyValue. `ends` has
        # the offsets at which they end.
        i = number * fast_path.ENDS
        latest_end = ends[i + offsets.LATEST_KEY_END]
        history_end = ends[i + offsets.HISTORY_KEY_END]
        head_end = ends[i + offsets.EVENT_HEAD_END]
        event_end = ends[i + offsets.EVENT_END]
        latest_key = rows[begin:latest_end]
        history_key = rows[latest_end:history_end]
        kv = rows[head_end:event_end]
        key = latest_key[1:]
        prev = txn.keep_prev(overlay.get(key) or b"") if txn.with_prev else b""
        batch.put(latest_key, kv)
        batch.put(history_key, rows[history_end:head_end])
        size += len(kv)
        overlay.set(key, kv)
        # The revisions since the key's previous change, or 0 for a new key. A compaction must visit an overwrite.
        age = ends[i + offsets.CHANGE_AGE]
        if age:
            txn.visits.append((history_key, age))
        else:
            overlay.recent.created.add(key, main + number)
        changes.append(Change(main + number, rows[history_end:event_end], prev))
        begin = event_end
    txn.size += size
