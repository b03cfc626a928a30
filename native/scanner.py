"""Finds the plain puts of a batch in one C call.

A *batch* is a sequence of encoded requests, its *records*. A *plain put* has a key and a value, and no lease or option.
The result is an array of integers ("the numbers") with the kind and the offsets of each record.
native/src/fast_path/scanner.h defines its layout, and native.offsets names its fields.
"""

from __future__ import annotations

from typing import Final

from native import offsets
from native._fast_path import ffi, lib

OTHER: Final[int] = lib.SCAN_OTHER
PUT: Final[int] = lib.SCAN_PUT
_scan: Final = lib.scan_batch
_unpack: Final = ffi.unpack
NO_LIMIT = (1 << 32) - 1


class Scanner:
    """Classifies the records of a batch as PUT or OTHER. Its result array grows as needed. Not thread-safe.

    Args:
      payload_max: a larger request is classified as OTHER.
      records_max: the array stops growing once it has room for this many records.
    """

    def __init__(self, payload_max: int = NO_LIMIT, records_max: int = NO_LIMIT) -> None:
        self._payload_max = payload_max
        self._capacity_max = records_max * offsets.RECORD_NUMBERS
        self._capacity = 4096
        self.out = ffi.new("uint64_t[]", self._capacity)
        self._others = ffi.new("uint64_t *")
        self.others = 0
        """How many records of the last batch are OTHER."""
        self.count = 0
        """How many integers the last batch's result array has."""
        self._numbers: list[int] | None = None

    def load(self, batch: bytes) -> bool:
        """Scan a batch, and keep the result. Returns False if the batch is not a sequence of whole records, or if the
        array cannot grow enough."""
        size = len(batch)
        while True:
            found: int = _scan(batch, size, self._payload_max, self.out, self._capacity, self._others)
            if found >= 0:
                self.count = found
                self.others = self._others[0]
                self._numbers = None
                return True
            # -1 means that the batch is malformed, and -2 that the array is too small.
            if found == -1 or self._capacity >= self._capacity_max:
                return False
            self._capacity *= 2
            self.out = ffi.new("uint64_t[]", self._capacity)

    def numbers(self) -> list[int]:
        """The last batch's array as a list. The conversion is cached."""
        if self._numbers is None:
            self._numbers = _unpack(self.out, self.count)
        return self._numbers

    def status(self, batch: bytes) -> int | None:
        """The value of the header field `status`, if all records of `batch` have the same one; otherwise None.

        `batch` must be the one that was loaded last.
        """
        found: int = lib.scan_status(batch, self.out, self.count)
        return None if found < 0 else found
