"""Encodes the rows of a put in C (native/src/fast_path/row_encoder.h)."""

from __future__ import annotations

from typing import Final

from native import offsets
from native._fast_path import ffi, lib

ENDS: Final[int] = lib.ROW_ENDS
_BYTES_MORE: Final[int] = lib.ROW_BYTES_MORE
_BUFFER_BYTES: Final = 64 << 10
_UNSIGNED: Final = (1 << 64) - 1
_encode_put: Final = lib.encode_put
_unpack: Final = ffi.unpack


class RowEncoder:
    """Owns a reusable buffer for small puts. Not thread-safe."""

    def __init__(self) -> None:
        self._out = ffi.new("uint8_t[]", _BUFFER_BYTES)
        self._out_bytes = ffi.buffer(self._out)
        self._ends = ffi.new("uint32_t[]", ENDS)

    def put(
        self, key: bytes, value: bytes, lease: int, version: int, create: int, main: int, sub: int
    ) -> tuple[bytes, list[int]]:
        """Return the encoded rows, and the end offsets of their parts (native.offsets)."""
        size, out, out_bytes = _BYTES_MORE + 4 * len(key) + len(value), self._out, self._out_bytes
        if size > _BUFFER_BYTES:
            out = ffi.new("uint8_t[]", size)
            out_bytes = ffi.buffer(out)
        unsigned = lease if lease >= 0 else lease & _UNSIGNED
        _encode_put(key, len(key), value, len(value), unsigned, version, create, main, sub, out, self._ends)
        ends: list[int] = _unpack(self._ends, ENDS)
        return out_bytes[: ends[offsets.EVENT_END]], ends
