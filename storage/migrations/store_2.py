"""From store format 2 (release 03e358d) to format 4.

    row        format 2                               format 4
    h          the KeyValue without key and value     the event's tag and size, and the lease
    c          none: the sweep read every `r` row     the changes that a compaction must visit
    i, n       none                                   padding
    m state    applied, term, revision, compacted     the same, and the size of all changes
    m sweep    a cursor in `r`                        a cursor in `c`

All other rows stay as they are. Each `h` row has one `r` row, so one scan of `r` yields all new rows.

An `r` row holds a change, and an `h` row indexes it by key (storage/row_keys.py). A *sweep* deletes the history that a
compaction has made obsolete.

An unfinished sweep begins again at the last finished one. Format 2 deletes the changes of a key oldest first, too, so
the rest is a valid history, and the result of a sweep depends on the compaction point alone. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys
from storage.engine.base import Batch, Engine

STEP_BYTES = 1 << 20
"""How many bytes of old rows are read before the batch of new rows is written, and progress is reported."""

_STATE_2 = struct.Struct("<BQQQq")
_STATE_4 = struct.Struct("<BQQQqQ")
_SWEEP = struct.Struct("<QQQI")


def migrate(engine: Engine, progress: Callable[[float], None]) -> None:
    """Rewrite a store of format 2 as format 4: first the `h` and `c` rows, then the padding, the sweep's position and
    the state. `progress` gets the completed fraction."""
    state = engine.get(row_keys.STATE)
    sweep = engine.get(row_keys.SWEEP)
    assert state is not None, "a store without a state has no format"
    _, applied, term, revision, compacted = _STATE_2.unpack(state)
    swept = 0 if sweep is None else _SWEEP.unpack(sweep)[0]
    size = _rewrite_history(engine, swept, lambda main: progress(max(0, main - swept) / max(1, revision - swept)))
    batch = Batch()
    for padding in row_keys.PADDING_KEYS:
        batch.put(padding, row_keys.PADDING)
    if sweep is not None:
        batch.put(row_keys.SWEEP, _SWEEP.pack(swept, swept, 0, 0))
    batch.put(row_keys.STATE, _STATE_4.pack(4, applied, term, revision, compacted, size))
    engine.write(batch)


def _rewrite_history(engine: Engine, swept: int, reached: Callable[[int], None]) -> int:
    """Write the new `h` rows, and the `c` rows from revision `swept` on. Returns the size of all changes.

    `swept` is the revision of the last finished sweep. `reached` is called with the current revision after each batch.
    """
    batch = Batch()
    size = 0
    read = 0
    visits: list[row_keys.Visit] = []

    def write_visits() -> None:
        if visits:
            batch.put(*row_keys.visits_row(visits))
            visits.clear()

    for revision_key, event in engine.scan(row_keys.REVISIONS, b"s"):
        main, sub = row_keys.revision_position(revision_key)
        kv = pb.Event.FromString(event).kv
        deletion = protobuf.is_deletion(event)
        history = row_keys.history_key(kv.key, main, sub)
        size += row_keys.CHANGE_BYTES
        if not deletion:  # the `h` row of a deletion is empty in both formats
            kv_bytes = len(protobuf.event_kv(event))
            batch.put(history, row_keys.history_head(event[:-kv_bytes], kv.lease))
            size += kv_bytes
        # A later compaction must visit each change that deleted or overwrote a key. Its age is unknown (0).
        if main >= swept and (deletion or kv.version > 1):
            visits.append((history, 0))
            if len(visits) == row_keys.VISITS_MAX:
                write_visits()
        read += len(revision_key) + len(event)
        if read >= STEP_BYTES:
            write_visits()
            engine.write(batch)
            batch = Batch()
            read = 0
            reached(main)
    write_visits()
    engine.write(batch)
    return size
