"""Decodes ordinary puts, deletions and transactions without the protobuf library, which takes several times as long.

The decoder accepts a request only if it is valid, except for duplicate keys, and the result is then exactly what
storage.state.requests makes of the protobuf message. For anything else it returns None, and the caller uses the
library. So it has no errors that a client could see. It declines:

  - unknown fields, negative numbers, varints that are longer than necessary, and an operation with several requests
  - nested transactions, ignore_value, ignore_lease and bounds on revisions, which are rare

As in protobuf, fields can come in any order, and the last of a repeated scalar wins. The tags are literals so that the
compiler can inline them: the field number times 8, plus 2 for a length-delimited field. tests/storage/test_decoder.py
compares the results with the library's. Pure.
"""

from __future__ import annotations

from typing import Final

from storage.state.ops import Compare, Delete, Get, Op, Put, Txn

_BYTES: Final = 2
_KEY: Final = 1 << 3 | _BYTES
_RANGE_END: Final = 2 << 3 | _BYTES

_PUT_VALUE: Final = 2 << 3 | _BYTES
_PUT_LEASE: Final = 3 << 3
_PUT_PREV_KV: Final = 4 << 3

_DELETE_PREV_KV: Final = 3 << 3

_GET_LIMIT: Final = 3 << 3
_GET_REVISION: Final = 4 << 3
_GET_SORT_ORDER: Final = 5 << 3
_GET_SORT_TARGET: Final = 6 << 3
_GET_SERIALIZABLE: Final = 7 << 3
_GET_KEYS_ONLY: Final = 8 << 3
_GET_COUNT_ONLY: Final = 9 << 3

_COMPARE_RESULT: Final = 1 << 3
_COMPARE_TARGET: Final = 2 << 3
_COMPARE_KEY: Final = 3 << 3 | _BYTES
_COMPARE_VERSION: Final = 4 << 3
_COMPARE_CREATE: Final = 5 << 3
_COMPARE_MOD: Final = 6 << 3
_COMPARE_VALUE: Final = 7 << 3 | _BYTES
_COMPARE_LEASE: Final = 8 << 3
_COMPARE_RANGE_END: Final = 64 << 3 | _BYTES
_FIRST_UNION_FIELD: Final = 4
"""The union's fields are numbered in the order of the targets."""

_OP_GET: Final = 1 << 3 | _BYTES
_OP_PUT: Final = 2 << 3 | _BYTES
_OP_DELETE: Final = 3 << 3 | _BYTES

_TXN_COMPARE: Final = 1 << 3 | _BYTES
_TXN_SUCCESS: Final = 2 << 3 | _BYTES
_TXN_FAILURE: Final = 3 << 3 | _BYTES


def put(payload: bytes) -> Put | None:
    try:
        return _Decoder(payload).put(len(payload))
    except _Declined:
        return None


def delete(payload: bytes) -> Delete | None:
    try:
        return _Decoder(payload).delete(len(payload))
    except _Declined:
        return None


def txn(payload: bytes, ops_max: int | None) -> Txn | None:
    """Also returns None if one of the three lists is longer than `ops_max`."""
    try:
        return _Decoder(payload).txn(len(payload) if ops_max is None else ops_max)
    except _Declined:
        return None


class _Declined(Exception):
    pass


class _Decoder:
    """A method that takes `end` reads the message from the current position up to that offset."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    def txn(self, ops_max: int) -> Txn:
        end, found = len(self._data), Txn([], [], [])
        while self._at < end:
            tag = self._number(end)
            if tag == _TXN_COMPARE and len(found.compare) < ops_max:
                found.compare.append(self._compare(self._field_end(end)))
            elif tag == _TXN_SUCCESS and len(found.success) < ops_max:
                found.success.append(self._op(self._field_end(end)))
            elif tag == _TXN_FAILURE and len(found.failure) < ops_max:
                found.failure.append(self._op(self._field_end(end)))
            else:
                raise _Declined
        return found

    def _compare(self, end: int) -> Compare:
        key = range_end = value = b""
        target = result = number = union_tag = 0
        while self._at < end:
            tag = self._number(end)
            if tag == _COMPARE_KEY:
                key = self._bytes(end)
            elif tag == _COMPARE_TARGET:
                target = self._enum(end, 4)
            elif tag == _COMPARE_RESULT:
                result = self._enum(end, 3)
            elif tag in (_COMPARE_MOD, _COMPARE_CREATE, _COMPARE_VERSION, _COMPARE_LEASE):
                union_tag, number, value = tag, self._number(end), b""
            elif tag == _COMPARE_VALUE:
                union_tag, number, value = tag, 0, self._bytes(end)
            elif tag == _COMPARE_RANGE_END:
                range_end = self._bytes(end)
            else:
                raise _Declined
        if not key:
            raise _Declined
        if union_tag >> 3 != _FIRST_UNION_FIELD + target:
            number, value = 0, b""
        return Compare(key, range_end, target, result, number, value)

    def _op(self, end: int) -> Op:
        tag = self._number(end)
        if self._field_end(end) == end:
            if tag == _OP_PUT:
                return self.put(end)
            if tag == _OP_GET:
                return self._get(end)
            if tag == _OP_DELETE:
                return self.delete(end)
        raise _Declined

    def put(self, end: int) -> Put:
        key = value = b""
        lease, prev_kv = 0, False
        while self._at < end:
            tag = self._number(end)
            if tag == _KEY:
                key = self._bytes(end)
            elif tag == _PUT_VALUE:
                value = self._bytes(end)
            elif tag == _PUT_LEASE:
                lease = self._number(end)
            elif tag == _PUT_PREV_KV:
                prev_kv = self._bool(end)
            else:
                raise _Declined
        if not key:
            raise _Declined
        return Put(key, value, lease, prev_kv, False, False)

    def delete(self, end: int) -> Delete:
        key = range_end = b""
        prev_kv = False
        while self._at < end:
            tag = self._number(end)
            if tag == _KEY:
                key = self._bytes(end)
            elif tag == _RANGE_END:
                range_end = self._bytes(end)
            elif tag == _DELETE_PREV_KV:
                prev_kv = self._bool(end)
            else:
                raise _Declined
        if not key:
            raise _Declined
        return Delete(key, range_end, prev_kv)

    def _get(self, end: int) -> Get:
        get = Get(b"", b"", self._data[self._at : end])
        while self._at < end:
            tag = self._number(end)
            if tag == _KEY:
                get.key = self._bytes(end)
            elif tag == _RANGE_END:
                get.range_end = self._bytes(end)
            elif tag == _GET_LIMIT:
                get.limit = self._number(end)
            elif tag == _GET_REVISION:
                get.revision = self._number(end)
            elif tag == _GET_SORT_ORDER:
                self._enum(end, 2)
            elif tag == _GET_SORT_TARGET:
                self._enum(end, 4)
            elif tag == _GET_SERIALIZABLE:
                get.serializable = self._bool(end)
            elif tag == _GET_KEYS_ONLY:
                get.keys_only = self._bool(end)
            elif tag == _GET_COUNT_ONLY:
                get.count_only = self._bool(end)
            else:
                raise _Declined
        if not get.key:
            raise _Declined
        return get

    # ---- the parts of a field, which must not extend beyond `end`

    def _number(self, end: int) -> int:
        """A varint of at most 63 bits, in its shortest form."""
        data, at = self._data, self._at
        if at < end and data[at] < 128:
            self._at = at + 1
            return data[at]
        number = shift = 0
        while at < end and shift < 63:
            byte = data[at]
            number |= (byte & 127) << shift
            at, shift = at + 1, shift + 7
            if byte == 0:
                break
            if byte < 128:
                self._at = at
                return number
        raise _Declined

    def _enum(self, end: int, highest: int) -> int:
        number = self._number(end)
        if number > highest:
            raise _Declined
        return number

    def _bool(self, end: int) -> bool:
        return self._enum(end, 1) == 1

    def _field_end(self, end: int) -> int:
        """Read the length of a length-delimited field, and return where the field ends."""
        length = self._number(end)
        if length > end - self._at:
            raise _Declined
        return self._at + length

    def _bytes(self, end: int) -> bytes:
        stop = self._field_end(end)
        start, self._at = self._at, stop
        return self._data[start:stop]
