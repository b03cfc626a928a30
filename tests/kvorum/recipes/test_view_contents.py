"""The keys of a view, against a dict that is copied at each change."""

from __future__ import annotations

import random
import sys
import tracemalloc
from unittest.mock import Mock

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.recipes import view_contents
from kvorum.recipes.view import BaseView
from kvorum.recipes.view_contents import Contents
from kvorum.results import WatchResponse

KEYS = [b"%d" % number for number in range(6)]


class Writer:
    """Changes the contents at random. `states` has the expected values at each revision."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.contents = Contents()
        self.states = [{}]

    def write(self):
        revision = len(self.states)
        before = self.states[-1]
        chosen = self.rng.sample(KEYS, self.rng.randrange(4))
        changes = {key: self.rng.choice([None, b"%d" % revision]) for key in chosen}
        after = {key: value for key, value in (before | changes).items() if value is not None}
        self.states.append(after)
        if self.rng.random() < 0.1:
            found = self.contents.replace({key: pb.KeyValue(value=value) for key, value in after.items()}, revision)
            differences = {key: after.get(key) for key in KEYS if before.get(key) != after.get(key)}
            assert {key: pair and pair.value for key, pair in found.items()} == differences
        else:
            self.contents.apply({key: value and pb.KeyValue(value=value) for key, value in changes.items()}, revision)


def interleaved(action, other):
    """Run `action`, and call `other` before each line of view_contents, as another thread could."""

    def trace(frame, *_):
        if frame.f_code.co_filename != view_contents.__file__:
            return None
        other()
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        return action()
    finally:
        sys.settrace(before)


def looked_up(contents):
    return {key: pair.value for key in KEYS if (pair := contents.pair(key)) is not None}


@pytest.mark.parametrize("seed", range(5))
def test_a_reader_in_the_middle_of_a_change_sees_one_revision(seed):
    writer = Writer(seed)
    contents = writer.contents
    snapshots = []

    def read():
        expected = writer.states[contents.revision]
        assert looked_up(contents) == expected
        assert len(contents) == len(expected)
        if writer.rng.random() < 0.1:
            snapshots.append((contents.snapshot(), expected))

    for _ in range(60):
        interleaved(writer.write, read)
    assert snapshots
    assert all(dict(snapshot) == expected for snapshot, expected in snapshots)


@pytest.mark.parametrize("seed", range(5))
def test_a_snapshot_has_one_revision_although_changes_interrupt_it(seed):
    writer = Writer(seed)
    writes = []

    def write():
        if writes and writer.rng.random() < 0.3:
            writes.pop()()

    for _ in range(200):
        writer.write()
        first = writer.contents.revision
        writes[:] = [writer.write] * 4
        assert dict(interleaved(writer.contents.snapshot, write)) in writer.states[first:]
        assert dict(writer.contents.snapshot()) == writer.states[-1]


def work_of_changes(size):
    """The lines of Python and the peak of memory for some changes and lookups in a view of `size` keys."""
    view = BaseView("p/", None)
    view._load(Mock(pairs=dict.fromkeys((b"%d" % number for number in range(size)), pb.KeyValue()), revision=1))
    events = [pb.Event(type=number % 2, kv=pb.KeyValue(key=b"p/7", mod_revision=2 + number)) for number in range(10)]
    lines = 0

    def count():
        nonlocal lines
        lines += 1

    def change():
        for event in events:
            view._follow(WatchResponse(pb.ResponseHeader(), [event]))
            assert len(view) == size - ("7" not in view)

    tracemalloc.start()
    try:
        interleaved(change, count)
        return lines, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_a_change_takes_the_same_work_in_a_large_view_as_in_a_small_one():
    small_lines, _ = work_of_changes(100)
    lines, peak_bytes = work_of_changes(50_000)
    assert lines == small_lines
    assert peak_bytes < 50_000, "any copy of the keys takes at least 8 bytes for each"
