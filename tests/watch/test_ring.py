"""The ring of newest changes beside a list that forgets nothing."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from cluster.watch.broadcast import ParsedChange
from cluster.watch.ring import Ring

blocks = st.lists(st.lists(st.integers(0, 60), min_size=1, max_size=5), min_size=1, max_size=30)


@given(blocks, st.integers(0, 300), st.integers(0, 200), st.integers(0, 5))
def test_the_ring_returns_what_was_added_without_a_gap(
    sizes: list[list[int]], most: int, slice: int, floor: int
) -> None:
    ring, everything, revision = Ring(most), list[ParsedChange](), floor
    ring.restart(floor)
    for block in sizes:
        changes = []
        for size in block:
            revision += 1
            changes.append(ParsedChange(revision, 0, b"k", b"e" * size, b""))
        everything += changes
        ring.add(changes, revision)
        kept = [seen for seen in everything if seen.revision > ring.floor]
        assert sum(len(seen.event) for seen in kept) <= most
        for start in range(ring.floor + 1, revision + 1):
            given, covered = ring.since(start, slice)
            assert covered >= start
            assert given == [s for s in kept if start <= s.revision <= covered]
            later_blocks = given[len(ring.since(start, 0)[0]) :]
            assert sum(len(seen.event) for seen in later_blocks) <= slice


def test_a_restart_of_the_ring_drops_everything() -> None:
    ring = Ring(100)
    ring.add([ParsedChange(1, 0, b"k", b"event", b"")], 1)
    ring.restart(7)
    ring.add([ParsedChange(8, 0, b"k", b"event", b"")], 8)
    assert ring.floor == 7
    assert [seen.revision for seen in ring.since(8, 0)[0]] == [8]
