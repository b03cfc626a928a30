"""Writes a bbolt file from beginning to end: the format in which etcd's own tools read a keyspace.

    page 0, 1   meta: the newer one (by txid) is used; it points to the root, the free list and the end of the file
    page 2      free list, empty: nothing here was ever freed
    page 3 ..   per bucket: leaves in key order, and each branch after its children
    last        the root: a leaf that maps each bucket's name to the page of its tree

A page is 4096 bytes, or a multiple of that. A leaf grows until little of it is padding. If each leaf had only one
element, values of 4 KB would take 8 KB.

Entries come in key order, so a tree is built bottom up. Each full page is yielded at once, so memory holds one page for
each level. The metas come first in the file and point to the root, so there are two passes: `plan` only counts the
pages, and `pages` builds them in the order of the file. Both must find the same entries. So a database can be sent
while it is generated, and its size is known from the beginning.

kvorum/_shared/bbolt.py defines the layout of a page and reads such files. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from kvorum._shared.bbolt import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    BUCKET_VALUE,
    CHECKSUM,
    FREELIST,
    LEAF,
    LEAF_ELEMENT,
    MAGIC,
    META,
    META_BODY,
    PAGE,
    VERSION,
    Entry,
    fnv1a,
)

PAGE_BYTES: Final = 4096

_FIRST: Final = 3
"""The number of the first page after the meta pages and the free list."""
_HEADER_BYTES: Final[int] = PAGE.size
_ELEMENT_BYTES: Final[int] = LEAF_ELEMENT.size
_PADDING_BYTES: Final = 512
_PADDING_DIVISOR: Final = 16
"""The divisor that limits a leaf's padding, the unused rest of its last page, to a fraction of the leaf's size.

A leaf grows until its padding is within this limit or within _PADDING_BYTES. A leaf of 64 KiB always meets it.
"""


Source = Callable[[], Iterable[Entry]]
"""A function that returns a bucket's entries, each once, in ascending order of their keys. Every call must return the
same entries."""
Buckets = Mapping[bytes, Source]
"""The source of each bucket, by name."""


@dataclass(frozen=True)
class Plan:
    """The layout of a database: the number of its root page, and how many pages it has."""

    root: int
    end: int

    @property
    def size(self) -> int:
        """The size of the database in bytes."""
        return self.end * PAGE_BYTES


def plan(buckets: Buckets) -> Plan:
    """Compute the layout of the database, in one pass over all entries. Raises ValueError if keys are empty, repeat, or
    are out of order."""
    file = _File(builds=False)
    for _ in file.pages(buckets):
        pass
    return Plan(file.root, file.next_page)


def pages(buckets: Buckets, plan: Plan) -> Iterator[bytes]:
    """The database from beginning to end, in pieces of whole pages.

    Raises ValueError as `plan` does, and at the end if the entries were not those that were planned.
    """
    for txid in (0, 1):
        yield _meta(txid, plan)
    yield _page(2, FREELIST, 0, b"")
    file = _File(builds=True)
    yield from file.pages(buckets)
    found = Plan(file.root, file.next_page)
    if found != plan:
        raise ValueError(f"the entries have changed: {plan} was planned, {found} were found")


class _Branch:
    """An unfinished branch: the first key and the page of each child."""

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []
        self.used = _HEADER_BYTES


class _File:
    """Lays out the pages after the free list. With `builds`, it also encodes them; otherwise it only counts them."""

    def __init__(self, *, builds: bool) -> None:
        self.root = 0
        self.next_page = _FIRST
        self._builds = builds
        self._built: list[bytes] = []

    def pages(self, buckets: Buckets) -> Iterator[bytes]:
        """Lay out the B+ tree of each bucket, and then the root that lists them. Yields the pages if it builds them.

        Entries are collected into a leaf until the next one needs a further page and the leaf has little padding.
        """
        roots: list[Entry] = []
        for name in sorted(buckets):
            levels: list[_Branch] = []
            keys: list[bytes] = []
            values: list[bytes] = []
            used = _HEADER_BYTES
            last = b""
            for key, value in buckets[name]():
                if key <= last:
                    raise ValueError(f"{key!r} cannot follow {last!r}")
                last = key
                size = _ELEMENT_BYTES + len(key) + len(value)
                free = -used % PAGE_BYTES
                if size > free and keys and free <= max(_PADDING_BYTES, used // _PADDING_DIVISOR):
                    self._link(levels, 0, keys[0], self._leaf(0, keys, values, used))
                    keys = []
                    values = []
                    used = _HEADER_BYTES
                    yield from self._take()
                keys.append(key)
                values.append(value)
                used += size
            top = self._end_tree(levels, keys[0] if keys else b"", self._leaf(0, keys, values, used))
            roots.append((name, BUCKET_VALUE.pack(top, 0)))
        used = _HEADER_BYTES + sum(_ELEMENT_BYTES + len(name) + len(root) for name, root in roots)
        self.root = self._leaf(BUCKET, [name for name, _ in roots], [root for _, root in roots], used)
        yield from self._take()

    def _take(self) -> list[bytes]:
        built = self._built
        self._built = []
        return built

    def _end_tree(self, levels: list[_Branch], first: bytes, page: int) -> int:
        """End the unfinished branches above the last leaf, whose first key is `first`. Returns the root's page."""
        depth = 0
        while depth < len(levels):  # linking can add a level
            self._link(levels, depth, first, page)
            first = levels[depth].children[0][0]
            page = self._branch(levels[depth])
            depth += 1
        return page

    def _link(self, levels: list[_Branch], depth: int, key: bytes, page: int) -> None:
        """Add a child to the unfinished branch at `depth` above the leaves, and end the branches that are full."""
        if depth == len(levels):
            levels.append(_Branch())
        branch = levels[depth]
        size = BRANCH_ELEMENT.size + len(key)
        if len(branch.children) > 1 and branch.used + size > PAGE_BYTES:  # at least two, or the levels would never end
            self._link(levels, depth + 1, branch.children[0][0], self._branch(branch))
            branch = levels[depth] = _Branch()
        branch.children.append((key, page))
        branch.used += size

    def _leaf(self, flags: int, keys: list[bytes], values: list[bytes], used: int) -> int:
        """Append a leaf of `used` bytes, and return its page number."""
        if self._builds:
            count = len(keys)
            pack = LEAF_ELEMENT.pack
            heads: list[bytes] = []
            data: list[bytes] = []
            # The element headers come first. Each has the offset of its key, counted from that header.
            offset = _ELEMENT_BYTES * count
            for at in range(count):
                key, value = keys[at], values[at]
                heads.append(pack(flags, offset, len(key), len(value)))
                data.append(key)
                data.append(value)
                offset += len(key) + len(value) - _ELEMENT_BYTES
            self._built.append(_page(self.next_page, LEAF, count, b"".join(heads + data)))
        return self._allocate(used)

    def _branch(self, branch: _Branch) -> int:
        """Append a branch, and return its page number."""
        if self._builds:
            heads: list[bytes] = []
            # As in a leaf, a key's offset is counted from its own element header.
            offset = BRANCH_ELEMENT.size * len(branch.children)
            for key, page in branch.children:
                heads.append(BRANCH_ELEMENT.pack(offset, len(key), page))
                offset += len(key) - BRANCH_ELEMENT.size
            body = b"".join(heads + [key for key, _ in branch.children])
            self._built.append(_page(self.next_page, BRANCH, len(heads), body))
        return self._allocate(branch.used)

    def _allocate(self, used: int) -> int:
        page = self.next_page
        self.next_page += -(-used // PAGE_BYTES)
        return page


def _page(id: int, flags: int, count: int, body: bytes) -> bytes:
    pages = -(-(PAGE.size + len(body)) // PAGE_BYTES)
    return (PAGE.pack(id, flags, count, pages - 1) + body).ljust(pages * PAGE_BYTES, b"\0")


def _meta(txid: int, plan: Plan) -> bytes:
    body = META_BODY.pack(MAGIC, VERSION, PAGE_BYTES, 0, plan.root, 0, 2, plan.end, txid)
    return _page(txid, META, 0, body + CHECKSUM.pack(fnv1a(body)))
