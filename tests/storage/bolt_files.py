"""Writes bbolt files, and reads them with a reader that shares no code with the writer."""

from __future__ import annotations

import struct
from collections.abc import Iterator

from storage.snapshot import bolt

PAGE = bolt.PAGE_BYTES


def written(buckets: dict[bytes, list[tuple[bytes, bytes]]]) -> bytes:
    sources = sources_of(buckets)
    plan = bolt.plan(sources)
    pages = list(bolt.pages(sources, plan))
    assert all(len(page) % PAGE == 0 for page in pages)
    assert sum(map(len, pages)) == plan.size
    return b"".join(pages)


def sources_of(buckets: dict[bytes, list[tuple[bytes, bytes]]]) -> bolt.Buckets:
    return {name: lambda entries=entries: iter(entries) for name, entries in buckets.items()}  # type: ignore[misc]


def entries(data: bytes, page: int, seen: set[int]) -> Iterator[tuple[int, bytes, bytes]]:
    """Everything below a page, in order, as bbolt would walk it."""
    at = page * PAGE
    id, flags, count, overflow = struct.unpack_from("<QHHI", data, at)
    assert id == page
    mine = set(range(page, page + overflow + 1))
    assert not mine & seen, "a page belongs to two trees"
    seen |= mine
    for i in range(count):
        element = at + 16 + 16 * i
        if flags == 2:
            kind, offset, key, value = struct.unpack_from("<IIII", data, element)
            start = element + offset
            assert start + key + value <= (page + overflow + 1) * PAGE
            yield kind, data[start : start + key], data[start + key : start + key + value]
        else:
            assert flags == 1
            offset, key, child = struct.unpack_from("<IIQ", data, element)
            below = list(entries(data, child, seen))
            assert below[0][1] == data[element + offset : element + offset + key], "a branch names another first key"
            yield from below


def read(data: bytes) -> dict[bytes, list[tuple[bytes, bytes]]]:
    assert len(data) % PAGE == 0
    magic, version, size, _, root, _, free, end, txid = struct.unpack_from("<IIIIQQQQQ", data, PAGE + 16)
    assert (magic, version, size, free, end, txid) == (0xED0CDAED, 2, PAGE, 2, len(data) // PAGE, 1)
    seen = {0, 1, 2}
    found = {}
    for kind, name, value in list(entries(data, root, seen)):
        assert kind == 1
        page, sequence = struct.unpack("<QQ", value)
        assert sequence == 0
        below = list(entries(data, page, seen))
        assert all(kind == 0 for kind, _, _ in below)
        found[name] = [(key, value) for _, key, value in below]
    assert seen == set(range(end)), "a page is neither used nor free"
    return found
