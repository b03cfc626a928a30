"""Decodes puts, deletions and transactions without the protobuf library, which takes several times as long.

The decoder reads any content, but only in a *plain* encoding, on which all parsers and all earlier releases agree:

  - only known fields; they can come in any order, and the last of a repeated scalar wins
  - varints in their shortest form, bools that are 0 or 1, and enums in the range of an int32
  - at most one request in an operation

Every client's library writes that, and the canonical form is plain. For other bytes the decoder raises Malformed, and
the caller tries again with the result of storage.requests.normalizer. The request is not validated
(storage.requests.validation).

The tags are literals so that the compiler can inline them: the field number times 8, plus 2 for a length-delimited
field. Pure.
"""

from __future__ import annotations

from typing import Final

from kvorum import errors
from storage.requests.normalizer import DEPTH_MAX
from storage.requests.ops import Compare, Delete, Get, Op, Put, Txn

_INT64_MIN: Final = -(1 << 63)

_BYTES: Final = 2
_KEY: Final = 1 << 3 | _BYTES
_RANGE_END: Final = 2 << 3 | _BYTES

_PUT_VALUE: Final = 2 << 3 | _BYTES
_PUT_LEASE: Final = 3 << 3
_PUT_PREV_KV: Final = 4 << 3
_PUT_IGNORE_VALUE: Final = 5 << 3
_PUT_IGNORE_LEASE: Final = 6 << 3

_DELETE_PREV_KV: Final = 3 << 3

_GET_LIMIT: Final = 3 << 3
_GET_REVISION: Final = 4 << 3
_GET_SORT_ORDER: Final = 5 << 3
_GET_SORT_TARGET: Final = 6 << 3
_GET_SERIALIZABLE: Final = 7 << 3
_GET_KEYS_ONLY: Final = 8 << 3
_GET_COUNT_ONLY: Final = 9 << 3
_GET_MIN_MOD: Final = 10 << 3
_GET_MAX_MOD: Final = 11 << 3
_GET_MIN_CREATE: Final = 12 << 3
_GET_MAX_CREATE: Final = 13 << 3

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
"""The number of the first field in Compare's `target_union`. The union's fields are numbered in the
order of the targets."""

_OP_GET: Final = 1 << 3 | _BYTES
_OP_PUT: Final = 2 << 3 | _BYTES
_OP_DELETE: Final = 3 << 3 | _BYTES
_OP_TXN: Final = 4 << 3 | _BYTES

_TXN_COMPARE: Final = 1 << 3 | _BYTES
_TXN_SUCCESS: Final = 2 << 3 | _BYTES
_TXN_FAILURE: Final = 3 << 3 | _BYTES


def put(payload: bytes) -> Put:
    return _Decoder(payload).put(len(payload))


def delete(payload: bytes) -> Delete:
    return _Decoder(payload).delete(len(payload))


def txn(payload: bytes, ops_max: int | None) -> Txn:
    """Decode a TxnRequest. Raises TooManyOps as soon as one of the three outermost lists is longer than `ops_max`."""
    return _Decoder(payload).txn(len(payload), 0, len(payload) if ops_max is None else ops_max)


class _Decoder:
    """Reads the messages of one payload from front to back. A method that takes `end` reads from the current position
    up to that offset. `depth` is the number of enclosing messages."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def txn(self, end: int, depth: int, ops_max: int) -> Txn:
        decoded = Txn([], [], [])
        while self._at < end:
            if depth >= DEPTH_MAX:  # depth and the limit are even, so an operation's request is within it too
                raise errors.Malformed
            tag = self._number(end)
            if tag == _TXN_COMPARE:
                decoded.compare.append(self._compare(self._field_end(end)))
            elif tag == _TXN_SUCCESS:
                decoded.success.append(self._op(self._field_end(end), depth + 1))
            elif tag == _TXN_FAILURE:
                decoded.failure.append(self._op(self._field_end(end), depth + 1))
            else:
                raise errors.Malformed
            if len(decoded.compare) > ops_max or len(decoded.success) > ops_max or len(decoded.failure) > ops_max:
                raise errors.TooManyOps
        return decoded

    def _compare(self, end: int) -> Compare:
        key = b""
        range_end = b""
        value = b""
        target = 0
        result = 0
        number = 0
        union_tag = 0
        while self._at < end:
            tag = self._number(end)
            if tag == _COMPARE_KEY:
                key = self._bytes(end)
            elif tag == _COMPARE_TARGET:
                target = self._enum(end)
            elif tag == _COMPARE_RESULT:
                result = self._enum(end)
            elif tag in (_COMPARE_MOD, _COMPARE_CREATE, _COMPARE_VERSION, _COMPARE_LEASE):
                union_tag = tag
                number = self._number(end)
                value = b""
            elif tag == _COMPARE_VALUE:
                union_tag = tag
                number = 0
                value = self._bytes(end)
            elif tag == _COMPARE_RANGE_END:
                range_end = self._bytes(end)
            else:
                raise errors.Malformed
        # An operand that belongs to another target counts as unset, as in etcd.
        if union_tag >> 3 != _FIRST_UNION_FIELD + target:
            number = 0
            value = b""
        return Compare(key, range_end, target, result, number, value)

    def _op(self, end: int, depth: int) -> Op:
        if self._at == end:
            return Op()
        tag = self._number(end)
        # In a plain encoding, one request fills the whole operation.
        if self._field_end(end) == end:
            if tag == _OP_PUT:
                return self.put(end)
            if tag == _OP_GET:
                return self._get(end)
            if tag == _OP_DELETE:
                return self.delete(end)
            if tag == _OP_TXN:
                # Only the outermost lists are limited here. No list can have as many as `end` items.
                return self.txn(end, depth + 1, end)
        raise errors.Malformed

    def put(self, end: int) -> Put:
        key = b""
        value = b""
        lease = 0
        prev_kv = False
        ignore_value = False
        ignore_lease = False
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
            elif tag == _PUT_IGNORE_VALUE:
                ignore_value = self._bool(end)
            elif tag == _PUT_IGNORE_LEASE:
                ignore_lease = self._bool(end)
            else:
                raise errors.Malformed
        return Put(key, value, lease, prev_kv, ignore_value, ignore_lease)

    def delete(self, end: int) -> Delete:
        key = b""
        range_end = b""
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
                raise errors.Malformed
        return Delete(key, range_end, prev_kv)

    def _get(self, end: int) -> Get:
        get = Get(b"", b"", self._data[self._at : end])
        min_mod = 0
        max_mod = 0
        min_create = 0
        max_create = 0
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
                get.sort_order = self._enum(end)
            elif tag == _GET_SORT_TARGET:
                get.sort_target = self._enum(end)
            elif tag == _GET_SERIALIZABLE:
                get.serializable = self._bool(end)
            elif tag == _GET_KEYS_ONLY:
                get.keys_only = self._bool(end)
            elif tag == _GET_COUNT_ONLY:
                get.count_only = self._bool(end)
            elif tag == _GET_MIN_MOD:
                min_mod = self._number(end)
            elif tag == _GET_MAX_MOD:
                max_mod = self._number(end)
            elif tag == _GET_MIN_CREATE:
                min_create = self._number(end)
            elif tag == _GET_MAX_CREATE:
                max_create = self._number(end)
            else:
                raise errors.Malformed
        get.filtered = bool(min_mod or max_mod or min_create or max_create)
        return get

    # ---- the parts of a field, which must not extend beyond `end`

    def _number(self, end: int) -> int:
        """Read an int64 varint, which must be in its shortest form."""
        data = self._data
        at = self._at
        if at < end and data[at] < 128:
            self._at = at + 1
            return data[at]
        number = 0
        shift = 0
        while at < end and shift < 63:
            byte = data[at]
            number |= (byte & 127) << shift
            at = at + 1
            shift = shift + 7
            # A last byte of 0 is padding, so the form is not the shortest.
            if byte == 0:
                break
            if byte < 128:
                self._at = at
                return number
            if shift == 63 and at < end and data[at] == 1:  # the sign
                self._at = at + 1
                return number + _INT64_MIN
        raise errors.Malformed

    def _enum(self, end: int) -> int:
        number = self._number(end)
        if not -0x80000000 <= number <= 0x7FFFFFFF:
            raise errors.Malformed
        return number

    def _bool(self, end: int) -> bool:
        number = self._number(end)
        if not 0 <= number <= 1:
            raise errors.Malformed
        return number == 1

    def _field_end(self, end: int) -> int:
        """Read the length of a length-delimited field, and return where the field ends."""
        length = self._number(end)
        if not 0 <= length <= end - self._at:
            raise errors.Malformed
        return self._at + length

    def _bytes(self, end: int) -> bytes:
        stop = self._field_end(end)
        start = self._at
        self._at = stop
        return self._data[start:stop]
