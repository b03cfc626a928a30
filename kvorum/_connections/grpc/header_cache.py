"""HPACK coders for h2 that reuse their results, because nearly all calls and responses repeat the same headers.

What a header block means depends on the connection's table of recent fields, which a block can change. A block of only
*indexed fields* (RFC 7541, section 6.1) just reads that table. So the result for such a block is kept, and all results
are dropped at any other block, and when the table's size is set. The bytes are always those of hpack's own coders.

At the level DEBUG, hpack logs each field that it encodes or evicts, and each block, even with a field that is marked as
sensitive. One field is the auth token, so the log records that the encoder causes are dropped.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any

from hpack import Decoder, Encoder, HeaderTuple

BLOCKS_MAX = 128
"""The most results that a coder keeps."""

# An indexed field is one byte with the high bit set. 0xFF begins a longer index, which is rare enough to be left out.
_ONLY_INDEXED_FIELDS = re.compile(rb"[\x80-\xfe]{1,32}")

_may_log = ContextVar("kvorum_hpack_may_log", default=True)  # other users of hpack keep their logs
for _name in ("hpack.hpack", "hpack.table"):
    logging.getLogger(_name).addFilter(lambda _: _may_log.get())


class CachingEncoder(Encoder):
    def __init__(self) -> None:
        super().__init__()
        self._blocks: dict[tuple[Any, ...], bytes] = {}

    @property
    def header_table_size(self) -> int:
        return super().header_table_size

    @header_table_size.setter
    def header_table_size(self, value: int) -> None:
        if value != self.header_table_size:  # hpack would forget to announce a size that is set twice
            self._blocks.clear()
            with _may_log.set(False):
                Encoder.header_table_size.__set__(self, value)  # type: ignore[attr-defined]

    def encode(self, headers: Iterable[Any], huffman: bool = True) -> bytes:
        """Encode a sequence of pairs, each a name and a value."""
        fields = tuple(headers)
        block = self._blocks.get(fields)
        if block is None:
            with _may_log.set(False):
                block = super().encode(fields, huffman)
            _update(self._blocks, block, fields, block)
        return block


class CachingDecoder(Decoder):
    """A decoder whose limits must stay as they are at its first block."""

    def __init__(self, max_header_list_size: int) -> None:
        super().__init__(max_header_list_size)
        self._fields: dict[tuple[bytes, bool], tuple[HeaderTuple, ...]] = {}

    def decode(self, data: bytes, raw: bool = False) -> Iterable[HeaderTuple]:
        block = bytes(data)
        fields = self._fields.get((block, raw))
        if fields is None:
            fields = tuple(super().decode(block, raw))
            _update(self._fields, block, (block, raw), fields)
        return fields


def _update[K, V](cache: dict[K, V], block: bytes, key: K, result: V) -> None:
    """Keep the result for a block that has just been coded, or empty the cache if it may have changed the table."""
    if not _ONLY_INDEXED_FIELDS.fullmatch(block):
        cache.clear()
    elif len(cache) < BLOCKS_MAX:
        cache[key] = result
