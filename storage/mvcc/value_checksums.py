"""Computes the CRC of values in key order from a scan in revision order, for HashKV (storage.state.hashes).

    r   4.0  7.0  9.0 ...      one scan: the CRC and the size of each value, 16 bytes with its position
    h   key1 ~9  key2 ~4 ...   one scan: combines these CRCs in the order of the keys

Fetching the values in key order would read a block of the store for each. A CRC is linear, so appending a value has the
same effect as appending as many zeros and adding the value's own CRC. The result is exactly that of the fetched values.

The table may lack any row, which the caller then fetches. So the scan gives up what would cost more than it saves:
large values, rows among many deleted ones, and all that exceeds the memory. Pure.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from typing import Final
from zlib import crc32

from storage import protobuf, row_keys
from storage.engine.base import Engine
from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc.reads import KEY_COST, Meter, Steps
from storage.sizes.memory import SIZES

VALUE_MARK: Final = b"\x0a"
"""A hashed value is framed like a protobuf field with this tag. All releases must use this byte."""
ROW_BYTES: Final = 16
AVERAGE_BYTES_MAX = 2048
"""The scan ends when its values exceed this size on average, by more than SPARE_BYTES in all."""
SPARE_BYTES = 4 << 20
VALUE_BYTES_MAX = 16 << 10
DENSE_ROWS = 8
"""This many rows between two stops at deleted rows are worth a seek."""
STOP_COST: Final = 16 * KEY_COST

_SUB_BITS: Final = 20
_SUB_END: Final = 1 << _SUB_BITS
_SPAN_MAX: Final = 1 << 40
"""A position is stored as one number, so the table spans at most this many revisions."""
_ONES: Final = 0xFFFFFFFF
_ZEROS: Final = memoryview(bytes(VALUE_BYTES_MAX + 16))


class ValueChecksums:
    """For the values up to revision `last`."""

    def __init__(self, last: int) -> None:
        self._first, self._last = max(last - _SPAN_MAX, 0), last
        self._positions = array("q")  # ascending
        self._sums = array("q")  # the size of the framed value, and in the low half its CRC from a zero register

    def collect(self, engine: Engine, meter: Meter) -> Steps[None]:
        """Fill the table. Its memory is added to `meter.kept`."""
        try:
            yield from self._collect(engine, meter)
        except StoreDamaged:
            return  # the damaged row may be obsolete; whoever needs it reports it

    def _collect(self, engine: Engine, meter: Meter) -> Steps[None]:
        main, spare, rows_max = self._first, SPARE_BYTES, SIZES.transaction_cache // ROW_BYTES
        probe = engine.probe(row_keys.revision_key(main, 0), row_keys.revision_key(self._last + 1, 0))
        found = stride = 0  # the rows since the last stop, and the revisions that it has skipped
        while spare >= 0 and len(self._sums) < rows_max and main <= self._last:
            row = probe.next_row()
            if row is not None:
                main, sub = row_keys.revision_position(row[0])
                event = row[1]
                if sub < _SUB_END and len(event) <= VALUE_BYTES_MAX and not protobuf.is_deletion(event):
                    framed = protobuf.field(VALUE_MARK, protobuf.event_kv(event))
                    self._positions.append((main - self._first) << _SUB_BITS | sub)
                    self._sums.append(len(framed) << 32 | crc32(framed, _ONES) ^ _ONES)
                    meter.kept += ROW_BYTES
                found += 1
                spare += AVERAGE_BYTES_MAX - len(event)
                cost = KEY_COST + len(event)
            elif probe.has_stopped:
                stride = 1 if found >= DENSE_ROWS else stride + stride // 4 + 1
                main, found, cost = main + stride, 0, STOP_COST
                probe.seek(row_keys.revision_key(main, 0))
            else:
                return
            if meter.charge(cost):
                yield

    def find(self, change: bytes) -> int:
        """The entry for the value with this `h` key, for `extended` and `size_of`. 0 if the table lacks it."""
        main, sub = row_keys.history_position(change)
        if sub >= _SUB_END:
            return 0
        position = (main - self._first) << _SUB_BITS | sub
        at = bisect_left(self._positions, position)
        return self._sums[at] if at < len(self._sums) and self._positions[at] == position else 0


def size_of(entry: int) -> int:
    return entry >> 32


def extended(crc: int, entry: int) -> int:
    """`crc` after the framed value of this entry."""
    return crc32(_ZEROS[: entry >> 32], crc) ^ entry & _ONES
