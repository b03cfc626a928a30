"""Offsets of the fields in the integer arrays that the C fast path returns.

The headers in native/src/fast_path/ define the layouts, and tests/storage/test_constants.py checks these constants
against them. They are literals so that mypyc can inline them. A pair X, X_END is a slice of the batch.
"""

from __future__ import annotations

from typing import Final

# scanner.h: a record
RECORD_KIND: Final = 0
RECORD_ID: Final = 1
RECORD_PAYLOAD: Final = 2
RECORD_PAYLOAD_END: Final = 3
RECORD_KEY: Final = 4
RECORD_KEY_END: Final = 5
RECORD_NUMBERS: Final = 8

# row_encoder.h: where the parts of one change end in the encoded rows
LATEST_KEY_END: Final = 0
HISTORY_KEY_END: Final = 1
EVENT_HEAD_END: Final = 2
EVENT_END: Final = 3

# fast_path.h: the field of a put that follows the four above
CHANGE_AGE: Final = 4
"""The index, among a put's integers, of its age: the revisions since the key's previous change, or 0 for a new key."""
