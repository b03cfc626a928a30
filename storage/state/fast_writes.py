"""The Python half of the fast path: prepares the key cache for C, and merges C's results into a WriteTxn.

    scanned batch ──prefetch──▶ key cache ──native.fast_path──▶ encoded rows ──merge──▶ batch, overlay, changes, results

The fast path covers plain puts and transactions on single keys without leases (native/src/fast_path/scanner.h). It
produces the same rows and responses as the general path (storage.state.writes); tests/storage/test_fast_path.py
compares the two. Throughout, `at` is the index of a record in the scanner's array (native.offsets). Pure.
"""

from __future__ import annotations

from contextlib import suppress

from native import fast_path, offsets, scanner
from native.fast_path import FastPath, FastPathResult
from storage import protobuf
from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc import limits
from storage.mvcc.history import Change
from storage.state.changes import ONE_DELETED, Changes
from storage.state.results import Result
from storage.state.txn import SUCCEEDED, VALUE, response_op, value_holds


def prefetch(txn: Changes, keys: list[bytes]) -> None:
    """Load the keys into the overlay, as far as its size limit allows, and cache their metadata."""
    overlay, cache = txn.overlay, txn.cache
    with suppress(StoreDamaged):  # the request that needs the key finds the damage again
        overlay.fetch(keys)
    for key in keys:
        if key in overlay.kvs and key not in cache:
            txn.load_meta(key)


def apply(txn: Changes, fast: FastPath, batch: bytes, at: int, until: int, budget: int, results: list[Result]) -> int:
    """Apply as many consecutive records as one call of C can, up to index `until` or a cost of `budget`.

    Appends their results if the entry needs them. Returns the index of the next record, which is `at` if C could not
    apply any.
    """
    main = txn.revision + 1
    cost_max = limits.RETURNED_BYTES_MAX  # no limit rejects a fast-path record that costs less
    done = fast.apply(batch, at, main, b"", budget, cost_max, until)
    if done is None:
        comparisons = _compare_values(txn, fast.scanner.numbers(), batch, at)
        if comparisons:
            done = fast.apply(batch, at, main, comparisons, budget, cost_max, until)
    if done is None:
        return at
    puts = done.outcomes.count(fast_path.PUT)
    _count(txn, fast, done, puts)
    if not txn.needs_results:
        _merge_changes(txn, done, 0, len(done.ends))
    elif puts == len(done.outcomes):
        _merge_changes(txn, done, 0, len(done.ends))
        results += [Result(0, main + i, b"") for i in range(done.revisions)]
    else:
        _merge_with_results(txn, done, fast.scanner.numbers(), batch, at, results)
    txn.revision += done.revisions
    txn.spent += done.cost
    return done.next


def _compare_values(txn: Changes, numbers: list[int], batch: bytes, at: int) -> bytes:
    """Evaluate the record's value comparisons, one byte each. C cannot, because the key cache holds no values."""
    if numbers[at + offsets.RECORD_KIND] != scanner.TXN:
        return b""
    found = bytearray()
    for compare in range(at + offsets.TXN_COMPARES, _branches(numbers, at), scanner.COMPARE_NUMBERS):
        if numbers[compare + offsets.COMPARE_TARGET] == VALUE:
            key = batch[numbers[compare + offsets.COMPARE_KEY] : numbers[compare + offsets.COMPARE_KEY_END]]
            value = batch[numbers[compare + offsets.COMPARE_VALUE] : numbers[compare + offsets.COMPARE_VALUE_END]]
            found.append(value_holds(numbers[compare + offsets.COMPARE_RESULT], txn.overlay.get(key), value))
    return bytes(found)


def _branches(numbers: list[int], at: int) -> int:
    """The index at which a transaction's branches begin, after its comparisons."""
    return at + offsets.TXN_COMPARES + scanner.COMPARE_NUMBERS * numbers[at + offsets.TXN_COMPARE_COUNT]


def _count(txn: Changes, fast: FastPath, done: FastPathResult, puts: int) -> None:
    """Update the counters for metrics. `puts` of the records were plain puts, the others transactions."""
    operations = txn.operations
    txn.counts.fast_puts += puts
    operations.puts += puts
    operations.put_bytes += done.put_bytes
    if puts < len(done.outcomes):
        txn.counts.fast_txns += len(done.outcomes) - puts
        ranges, txn_puts, deletes, txns = fast.txn_operations()
        operations.ranges += ranges
        operations.puts += txn_puts
        operations.deletes += deletes
        operations.txns += txns


def _merge_changes(txn: Changes, done: FastPathResult, start: int, end: int) -> None:
    """Add the changes that done.ends[start:end] describes to the transaction."""
    batch, changes, overlay = txn.batch, txn.changes, txn.overlay
    rows, ends, main = done.rows, done.ends, txn.revision + 1
    begin, size = ends[start - fast_path.ENDS + offsets.EVENT_END] if start else 0, 0
    for number in range((end - start) // fast_path.ENDS):
        i = start + number * fast_path.ENDS
        latest_end, history_end = ends[i + offsets.LATEST_KEY_END], ends[i + offsets.HISTORY_KEY_END]
        head_end, event_end = ends[i + offsets.EVENT_HEAD_END], ends[i + offsets.EVENT_END]
        latest_key, history_key, kv = rows[begin:latest_end], rows[latest_end:history_end], rows[head_end:event_end]
        key = latest_key[1:]
        prev = txn.keep_prev(overlay.get(key) or b"") if txn.with_prev else b""
        if kv:
            batch.put(latest_key, kv)
            batch.put(history_key, rows[history_end:head_end])
            size += len(kv)
        else:
            batch.delete(latest_key)
            batch.put(history_key, b"")
            txn.deleted.append(key)
        overlay.set(key, kv or None)
        age = ends[i + offsets.CHANGE_AGE]
        if age:
            txn.visits.append((history_key, age if kv else -age))
        else:
            txn.created.append(key)
        changes.append(Change(main + ends[i + offsets.CHANGE_REVISION], rows[history_end:event_end], prev))
        begin = event_end
    txn.size += size


def _merge_with_results(
    txn: Changes, done: FastPathResult, numbers: list[int], batch: bytes, at: int, results: list[Result]
) -> None:
    """Merge the changes one at a time and build the responses, so that each read sees exactly the writes before it."""
    revision, change = txn.revision, 0
    for outcome in done.outcomes:
        if outcome == fast_path.PUT:
            _merge_changes(txn, done, change, change + fast_path.ENDS)
            change += fast_path.ENDS
            revision += 1
            results.append(Result(0, revision, b""))
            at += scanner.PUT_NUMBERS
            continue
        branches = _branches(numbers, at)
        op, count = branches + offsets.BRANCHES_OPS, numbers[branches + offsets.BRANCHES_SUCCESS_COUNT]
        body, wrote = [SUCCEEDED], 0
        if outcome != fast_path.SUCCESS:
            op, count, body = op + scanner.OP_NUMBERS * count, numbers[branches + offsets.BRANCHES_FAILURE_COUNT], []
        for _ in range(count):
            kind, response = numbers[op + offsets.OP_KIND], b""
            writes = kind == scanner.PUT
            if kind != scanner.PUT:
                kv = txn.overlay.get(batch[numbers[op + offsets.OP_KEY] : numbers[op + offsets.OP_KEY_END]])
                if kv is not None:
                    writes = kind != scanner.GET
                    response = ONE_DELETED if writes else protobuf.single_kv_response(kv)
                    txn.returned += len(response)
            if writes:
                _merge_changes(txn, done, change, change + fast_path.ENDS)
                change += fast_path.ENDS
                wrote = 1
            body.append(response_op(kind, revision + wrote, response))
            op += scanner.OP_NUMBERS
        revision += wrote
        results.append(Result(0, revision, b"".join(body)))
        at = numbers[at + offsets.TXN_NEXT]
