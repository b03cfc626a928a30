"""Decodes the variable-length integers of protobuf and RocksDB. Pure.

protobuf's own decoder is private, and its parser refuses a message that is truncated or has no schema.
"""

from __future__ import annotations


def read(data: bytes, at: int) -> tuple[int, int]:
    """The varint at the offset `at`, and the offset after it. Raises ValueError if it is cut or exceeds 64 bits."""
    try:
        byte = data[at]
        if byte < 0x80:
            return byte, at + 1
        number = byte & 0x7F
        shift = 7
        while byte >= 0x80:
            at += 1
            byte = data[at]
            if shift == 63 and byte > 1:
                raise ValueError("the varint exceeds 64 bits")
            number |= (byte & 0x7F) << shift
            shift += 7
    except IndexError:
        raise ValueError("the varint is truncated") from None
    return number, at + 1
