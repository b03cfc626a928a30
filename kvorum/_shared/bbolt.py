"""The page layout of bbolt, the format of etcd's snapshots, and a reader. kvorumctl and the server both use it.

    newer valid meta page ──▶ root ──▶ bucket "key" ──▶ branches ──▶ leaf, leaf, leaf ...
                                  └──▶ bucket "meta", small enough to be stored inline after its name

A page, as in version 2 of bbolt's page, node and meta structures:

    0    8       10      12         16
    | id | flags | count | overflow | elements, then what they point to ...             little-endian, no padding

    element of a leaf     u32 flags (1: a bucket) | u32 offset of the key from here | u32 key bytes | u32 value bytes
    element of a branch   u32 offset of the key from here | u32 key bytes | u64 page

The reader keeps one path from the root to a leaf in memory, whatever the size of the file. It handles what etcd's files
have and storage/snapshot/bolt.py does not write: free pages, inline buckets and other page sizes.

The reader trusts nothing in the file. It raises Damaged for a reference beyond the file, a page with a wrong id, and
keys that are out of order. It also raises Damaged when a tree has more pages than the file, which ends reference
cycles. It does not detect a changed value: only the checksum at the end of a snapshot does. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator

MAGIC = 0xED0CDAED
VERSION = 2
BRANCH = 0x01
LEAF = 0x02
META = 0x04
FREELIST = 0x10
BUCKET = 0x01

PAGE = struct.Struct("<QHHI")
LEAF_ELEMENT = struct.Struct("<IIII")
BRANCH_ELEMENT = struct.Struct("<IIQ")
BUCKET_VALUE = struct.Struct("<QQ")  # root page, sequence
META_BODY = struct.Struct("<IIIIQQQQQ")  # ... page size, flags, root, sequence, free list, end, txid
CHECKSUM = struct.Struct("<Q")

_FNV_START = 0xCBF29CE484222325
_FNV_PRIME = 0x100000001B3
_PAGE_SIZES = (4096, 8192, 16384, 32768, 65536)
_DEPTH_MAX = 64
HEAD_BYTES = 2 * max(_PAGE_SIZES)
"""A prefix of this size contains both meta pages of any file."""

Entry = tuple[bytes, bytes]
Read = Callable[[int, int], bytes]
"""The type of a function read(offset, size), which returns bytes of the file: fewer than `size` only at its end."""


class Damaged(ValueError):
    """The file is not a complete bbolt file."""


def fnv1a(data: bytes) -> int:
    """64-bit FNV-1a, the checksum of a meta page."""
    hash = _FNV_START
    for byte in data:
        hash = (hash ^ byte) * _FNV_PRIME & 0xFFFFFFFFFFFFFFFF
    return hash


def stated_size(head: bytes) -> int:
    """The size of the database whose file begins with `head`, its first HEAD_BYTES. 0 if it is no database."""
    meta = _current_meta(lambda offset, size: head[offset : offset + size])
    if meta is None:
        return 0
    _, page_bytes, _, pages = meta
    return pages * page_bytes


def _current_meta(read: Read) -> tuple[int, int, int, int] | None:
    """The valid meta page with the highest transaction ID, as `_meta` returns it. None if there is none."""
    # The second meta page begins at the page size, which is not known yet, so every size is tried.
    return max((meta for at in (0, *_PAGE_SIZES) if (meta := _meta(read, at))), default=None)


def _meta(read: Read, at: int) -> tuple[int, int, int, int] | None:
    """(transaction ID, page size, root page, page count) from the meta page at the offset `at`.

    None if there is no valid meta page there.
    """
    data = read(at, PAGE.size + META_BODY.size + CHECKSUM.size)
    if len(data) < PAGE.size + META_BODY.size + CHECKSUM.size or not PAGE.unpack_from(data)[1] & META:
        return None
    body = data[PAGE.size : -CHECKSUM.size]
    magic, version, size, _, root, _, _, end, txid = META_BODY.unpack(body)
    valid = (magic, version) == (MAGIC, VERSION) and size in _PAGE_SIZES and at in (0, size)
    return (txid, size, root, end) if valid and data[-CHECKSUM.size :] == CHECKSUM.pack(fnv1a(body)) else None


class Database:
    """A bbolt file of `size` bytes. The constructor and the methods raise Damaged, and whatever `read` raises."""

    def __init__(self, read: Read, size: int) -> None:
        self._read = read
        meta = _current_meta(read)
        if meta is None:
            raise Damaged("invalid database: it is not a bbolt database, or its beginning is damaged")
        _, self._page_bytes, root, self._end = meta
        if self.size > size:
            raise Damaged(f"file size too small: it is cut off after {size} of {self.size} bytes")
        self._pages_read = 0
        self._buckets: dict[bytes, bytes] = {}
        for page, flags, count in self._leaves(root):
            for name, value in _elements(page, flags, count, BUCKET):
                if len(value) < BUCKET_VALUE.size:
                    raise Damaged(f"{name!r} is not a bucket")
                self._buckets[name] = value

    @classmethod
    def from_bytes(cls, data: bytes | memoryview) -> Database:
        """Open a file that is in memory or memory-mapped."""
        return cls(lambda offset, size: bytes(data[offset : offset + size]), len(data))

    @property
    def size(self) -> int:
        """The size of the database in bytes. The file can be longer."""
        return self._end * self._page_bytes

    @property
    def buckets(self) -> list[bytes]:
        """The names of the buckets, in the order of the file."""
        return list(self._buckets)

    @property
    def walked(self) -> float:
        """The fraction of the file that has been read. It exceeds 1 if pages were read twice."""
        return self._pages_read / self._end

    def leaves(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Entry]]:
        """Yield a bucket's entries in key order, one list per page, from the page on which the key `start` belongs.
        Yields nothing if there is no such bucket."""
        value = self._buckets.get(bucket)
        if value is None:
            return
        root, _ = BUCKET_VALUE.unpack_from(value)
        last = b""
        # A root page of 0 means that the bucket's only leaf is stored inline, after its header.
        pages = self._leaves(root, start) if root else _inline(value[BUCKET_VALUE.size :])
        for page, flags, count in pages:
            entries = _elements(page, flags, count, 0)
            for key, _ in entries:
                if key <= last:
                    raise Damaged(f"{key!r} follows {last!r} in bucket {bucket!r}")
                last = key
            yield entries

    def entries(self, bucket: bytes) -> Iterator[Entry]:
        """Yield a bucket's entries one by one, in key order. Yields nothing if there is no such bucket."""
        for leaf in self.leaves(bucket):
            yield from leaf

    def _leaves(self, root: int, start: bytes = b"") -> Iterator[tuple[bytes, int, int]]:
        """Yield (page, flags, element count) for each leaf of the tree at `root`, from the one for the key `start`."""
        # A depth-first walk: `path` has the unvisited pages of each level. `left` counts down the file's pages, so that
        # a reference cycle ends.
        path = [iter([root])]
        left = self._end
        while path:
            number = next(path[-1], None)
            if number is None:
                path.pop()
                continue
            page = self._page(number)
            pages = len(page) // self._page_bytes
            left -= pages
            self._pages_read += pages
            if left < 0 or len(path) > _DEPTH_MAX:
                raise Damaged(f"page {number} is in a tree more than once")
            _, flags, count, _ = PAGE.unpack_from(page)
            if flags != BRANCH:
                yield page, flags, count
            elif PAGE.size + count * BRANCH_ELEMENT.size > len(page):
                raise Damaged(f"page {number} is too small for its {count} elements")
            else:
                path.append(iter(_children(page, count, start)))

    def _page(self, number: int) -> bytes:
        if number >= self._end:
            raise Damaged(f"page {number} is beyond the end of the database")
        at = number * self._page_bytes
        size = self._page_bytes
        page = self._read(at, size)
        if len(page) == size:
            id, _, _, overflow = PAGE.unpack_from(page)
            if id != number or number + overflow >= self._end:
                raise Damaged(f"page {number} has id {id} and {overflow} overflow pages in its header")
            if overflow:
                page += self._read(at + size, overflow * size)
                size += overflow * size
        if len(page) != size:
            raise Damaged(f"page {number} is cut off")
        return page


def _children(page: bytes, count: int, start: bytes) -> list[int]:
    """The pages below a branch page with `count` elements, without those whose keys are all before `start`."""
    children: list[int] = []
    for at in range(PAGE.size, PAGE.size + count * BRANCH_ELEMENT.size, BRANCH_ELEMENT.size):
        offset, key_bytes, below = BRANCH_ELEMENT.unpack_from(page, at)
        if start and page[at + offset : at + offset + key_bytes] <= start:
            children.clear()
        children.append(below)
    return children


def _inline(page: bytes) -> Iterator[tuple[bytes, int, int]]:
    if len(page) < PAGE.size:
        raise Damaged("an inline bucket is truncated")
    _, flags, count, _ = PAGE.unpack_from(page)
    yield page, flags, count


def _elements(page: bytes, flags: int, count: int, expected: int) -> list[Entry]:
    """The (key, value) pairs of a leaf page, given the `flags` and the `count` in its header.

    Each element must have the flags `expected`: BUCKET for a bucket, 0 for a plain key. Raises Damaged otherwise.
    """
    at = PAGE.size
    step = LEAF_ELEMENT.size
    size = len(page)
    if flags != LEAF or at + count * step > size:
        raise Damaged(f"a page of kind {flags} with {count} elements where a leaf should be")
    entries = []
    for kind, offset, key_bytes, value_bytes in LEAF_ELEMENT.iter_unpack(page[at : at + count * step]):
        start = at + offset
        middle = start + key_bytes
        end = middle + value_bytes
        if end > size:
            raise Damaged("an element points out of its page")
        if kind != expected:
            raise Damaged(f"{page[start:middle]!r} is not a {'bucket' if expected else 'key'}")
        entries.append((page[start:middle], page[middle:end]))
        at += step
    return entries
