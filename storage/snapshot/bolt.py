"""Writes a bbolt file from beginning to end: the format in which etcd's own tools read a keyspace.

    page 0, 1   meta: the newer one (by txid) is used; it points to the root, the free list and the end of the file
    page 2      free list, empty: nothing here was ever freed
    page 3 ..   per bucket: leaves in key order, and each branch after its children
    last        the root: a leaf that maps each bucket's name to the page of its tree

A page is 4096 bytes, or a multiple of that. A leaf grows until little of it is padding: with one element in each,
values of 4 KB would take 8 KB.

Entries come in key order, so a tree is built bottom up. Each full page is yielded at once, so memory holds one page for
each level. The metas come first in the file and point to the root, so there are two passes: `plan` finds the root and
the size and keeps nothing else, `pages` yields the pages in the order of the file. Both must find the same entries. So
a database can be sent while it is generated, and its size is known from the beginning.

kvorum/_bbolt.py defines the layout of a page and reads such files. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from typing import NamedTuple

from kvorum._bbolt import (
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

PAGE_BYTES = 4096

_FIRST = 3
"""The first page after the meta pages and the free list."""
_PADDING_BYTES, _PADDING_DIVISOR = 512, 16
"""A leaf can end with so many bytes of padding, or with this part of its size. So any leaf of 64 KiB can end."""


Source = Callable[[], Iterable[Entry]]
"""Returns a bucket's entries, each once, in ascending order of their keys. Each call returns the same."""
Buckets = Mapping[bytes, Source]
"""The source of each bucket, by name."""


class Plan(NamedTuple):
    """The page of a database's root, and how many pages the database has."""

    root: int
    end: int

    @property
    def size(self) -> int:
        """The size of the database in bytes."""
        return self.end * PAGE_BYTES


def plan(buckets: Buckets) -> Plan:
    """Walk over all entries once. Raises ValueError if keys are empty, repeat, or are out of order."""
    found: list[Plan] = []
    deque(_planned(buckets, found), maxlen=0)
    return found[0]


def pages(buckets: Buckets, plan: Plan) -> Iterator[bytes]:
    """The database from beginning to end, in pieces of whole pages.

    Raises ValueError as `plan` does, and at the end if the entries were not those that were planned.
    """
    for txid in (0, 1):
        yield _meta(txid, plan)
    yield _page(2, FREELIST, 0, b"")
    found: list[Plan] = []
    yield from _planned(buckets, found)
    if found != [plan]:
        raise ValueError(f"the entries have changed: {plan} was planned, {found[0]} were found")


def _planned(buckets: Buckets, found: list[Plan]) -> Iterator[bytes]:
    tree = _Tree(_FIRST)
    roots: list[tuple[int, bytes, bytes]] = []
    for name in sorted(buckets):
        page = yield from tree.bucket(buckets[name]())
        roots.append((BUCKET, name, BUCKET_VALUE.pack(page, 0)))
    root = tree.next_page
    yield tree.leaf(roots)
    found.append(Plan(root, tree.next_page))


class _Branch:
    """An unfinished branch: the first key and the page of each child."""

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []
        self.free = PAGE_BYTES - PAGE.size


class _Tree:
    """Pages in the order of the file, from `first` on."""

    def __init__(self, first: int) -> None:
        self.next_page = first

    def bucket(self, entries: Iterable[Entry]) -> Generator[bytes, None, int]:
        """Yield the pages of one bucket's tree, and return the id of its root page."""
        levels: list[_Branch] = []
        leaf: list[tuple[int, bytes, bytes]] = []
        used, last = PAGE.size, b""
        for key, value in entries:
            if key <= last:
                raise ValueError(f"{key!r} cannot follow {last!r}")
            last = key
            size, free = LEAF_ELEMENT.size + len(key) + len(value), -used % PAGE_BYTES
            if leaf and size > free and free <= max(_PADDING_BYTES, used // _PADDING_DIVISOR):
                page = self.next_page
                yield self.leaf(leaf)
                yield from self._link(levels, 0, leaf[0][1], page)
                leaf, used = [], PAGE.size
            leaf.append((0, key, value))
            used += size
        page, first = self.next_page, leaf[0][1] if leaf else b""
        yield self.leaf(leaf)
        depth = 0
        while depth < len(levels):  # linking can add a level
            yield from self._link(levels, depth, first, page)
            page, first = self.next_page, levels[depth].children[0][0]
            yield self._branch(levels[depth].children)
            depth += 1
        return page

    def _link(self, levels: list[_Branch], depth: int, key: bytes, page: int) -> Iterator[bytes]:
        """Add a child to the unfinished branch at `depth` above the leaves. Yields the branches that are full."""
        if depth == len(levels):
            levels.append(_Branch())
        branch, size = levels[depth], BRANCH_ELEMENT.size + len(key)
        if len(branch.children) > 1 and size > branch.free:  # at least two, or the levels would never end
            full = self.next_page
            yield self._branch(branch.children)
            yield from self._link(levels, depth + 1, branch.children[0][0], full)
            branch = levels[depth] = _Branch()
        branch.children.append((key, page))
        branch.free -= size

    def leaf(self, elements: list[tuple[int, bytes, bytes]]) -> bytes:
        heads: list[bytes] = []
        data: list[bytes] = []
        at = LEAF_ELEMENT.size * len(elements)
        for i, (flags, key, value) in enumerate(elements):
            heads.append(LEAF_ELEMENT.pack(flags, at - i * LEAF_ELEMENT.size, len(key), len(value)))
            data += (key, value)
            at += len(key) + len(value)
        return self._append(LEAF, len(elements), b"".join(heads + data))

    def _branch(self, elements: list[tuple[bytes, int]]) -> bytes:
        heads: list[bytes] = []
        data: list[bytes] = []
        at = BRANCH_ELEMENT.size * len(elements)
        for i, (key, page) in enumerate(elements):
            heads.append(BRANCH_ELEMENT.pack(at - i * BRANCH_ELEMENT.size, len(key), page))
            data.append(key)
            at += len(key)
        return self._append(BRANCH, len(elements), b"".join(heads + data))

    def _append(self, flags: int, count: int, body: bytes) -> bytes:
        page = _page(self.next_page, flags, count, body)
        self.next_page += len(page) // PAGE_BYTES
        return page


def _page(id: int, flags: int, count: int, body: bytes) -> bytes:
    pages = -(-(PAGE.size + len(body)) // PAGE_BYTES)
    return (PAGE.pack(id, flags, count, pages - 1) + body).ljust(pages * PAGE_BYTES, b"\0")


def _meta(txid: int, plan: Plan) -> bytes:
    body = META_BODY.pack(MAGIC, VERSION, PAGE_BYTES, 0, plan.root, 0, 2, plan.end, txid)
    return _page(txid, META, 0, body + CHECKSUM.pack(fnv1a(body)))
