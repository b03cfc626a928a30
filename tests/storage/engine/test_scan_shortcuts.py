"""Scans that use gaps (storage/engine/gaps.py) or the range cache, against the engine in memory."""

from __future__ import annotations

import random
import threading
from collections import Counter
from contextlib import closing
from itertools import chain, count
from weakref import WeakSet

from storage.engine import gaps, range_cache, rocks_handles
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.protobuf import field
from tests.support.memory_engine import MemoryEngine
from tests.system.harness.cluster import eventually


def row(dice):
    return b"k%03d" % dice.randrange(200)


def random_batch(dice):
    batch, kind = Batch(), dice.random()
    if kind < 0.03:
        batch.delete_range(*sorted([row(dice), row(dice)]))
    for _ in range(dice.choice([1, 3, 30])):
        key = row(dice)
        if kind < 0.3:
            batch.put(key, field(b"\x0a", key[1:]) + dice.randbytes(2))
        else:
            batch.delete(key)
    return batch


def reader(engine, kind, start, end):
    if kind == "values":
        values = engine.values(start, end)
        return chain.from_iterable(iter(lambda: values.next_batch(2, 1000), []))
    if kind == "reverse":
        return engine.scan(start, end, reverse=True)
    return getattr(engine, kind)(start, end)


def test_every_scan_returns_the_rows_as_of_its_start(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks_handles, "MARKERS_MAX", 3)
    monkeypatch.setattr(gaps, "GAPS_MAX", 6)
    seen, resume = Counter(), rocks_handles.CursorHandle.resume

    def counted(handle, last):
        seen["a stop after a write" if handle.twin else "a stop"] += handle.cursor.has_stopped()
        return resume(handle, last)

    monkeypatch.setattr(rocks_handles.CursorHandle, "resume", counted)
    dice, model, scans = random.Random(1), MemoryEngine(), []
    with closing(RocksEngine(tmp_path)) as engine:
        known = engine._handles.gaps
        for turn in range(1500):
            batch = random_batch(dice)
            seen["a put into a gap"] += any(value and known.skip(key) != key for key, value in batch.rows.items())
            engine.write(batch)
            model.write(batch)
            if turn % 400 == 399:
                engine.flush()
            assert not any(model.first(start, end) for start, end in zip(known._starts, known._ends, strict=True))
            seen["all gaps in use"] += len(known) == 6
            kind, bounds = dice.choice(["scan", "scan_keys", "values", "reverse"]), sorted([row(dice), row(dice)])
            seen["a scan starts in a gap"] += known.skip(bounds[0]) != bounds[0]
            scans.append((reader(engine, kind, *bounds), reader(model, kind, *bounds)))
            for rows, expected in scans[-5:]:
                for _ in range(dice.choice([0, 1, 20])):
                    assert next(rows, None) == next(expected, None)
            del scans[:-5]
    assert len(seen) == 5
    assert min(seen.values()) > 50, seen


def test_a_cached_range_equals_the_store(tmp_path, monkeypatch):
    for name, limit in {"RANGES_MAX": 3, "RANGE_BYTES": 3000, "IDLE_ROWS": 60, "RETRY_SCANS": 2}.items():
        monkeypatch.setattr(range_cache, name, limit)
    dice, model, seen = random.Random(2), MemoryEngine(), Counter()
    ranges = [(b"k000", b"k030"), (b"k020", b"k070"), (b"k100", b"k101"), (b"k150", b"l")]
    with closing(RocksEngine(tmp_path)) as engine:
        cached = engine._ranges._ranges
        for _ in range(1000):
            bounds, batch = dice.choice(ranges), random_batch(dice)
            seen["a hit"] += bounds in cached
            seen["too large"] += engine._ranges._misses.get(bounds, 0) < 0
            scans = [(each.rows(*bounds, brief=True), each.scan_keys(*bounds)) for each in (engine, model)]
            before = list(cached.values())
            engine.write(batch)
            model.write(batch)
            seen["grown too large"] += any(one.size > 3000 for one in before)
            seen["idle"] += any(one.idle > 60 for one in before)
            assert list(map(list, scans[0])) == list(map(list, scans[1]))
            assert len(cached) <= 3
    assert min(seen.values()) >= 5, seen


def test_ranges_that_are_served_by_their_parent_equal_the_store(tmp_path, monkeypatch):
    limits = {"RANGES_MAX": 2, "RANGE_BYTES": 2500, "PARENT_SCANS": 3, "PARENT_BYTES": 1500, "RETRY_SCANS": 5}
    for name, limit in limits.items():
        monkeypatch.setattr(range_cache, name, limit)
    dice, model, seen = random.Random(3), MemoryEngine(), Counter()
    names = [b"klock/%d" % number for number in range(12)] + [b"klock", b"klock/", b"klock/1/x", b"klock0", b"kloc/k"]
    parent = (b"klock/", b"klock0")
    with closing(RocksEngine(tmp_path)) as engine:
        cached = engine._ranges._ranges
        for turn in range(1200):
            name, batch = dice.choice(names), Batch()
            bounds = (name + b"/", dice.choice([name + b"0"] * 8 + [b"klock0", b"klock1"]))
            for _ in range(3):
                key = dice.choice(names) + dice.choice([b"/a", b"/", b"0"])
                if dice.random() < (0.6 if turn % 200 > 150 else 0.1):
                    batch.put(key, field(b"\x0a", key[1:]) + dice.randbytes(2))
                else:
                    batch.delete(key)
            if turn % 50 == 49:
                batch.delete_range(name, name + b"1")
            before, is_inside = cached.get(parent), parent[0] <= bounds[0] and bounds[1] <= parent[1]
            seen["served by the parent"] += before is not None and is_inside and bounds not in cached
            seen["beyond the parent"] += before is not None and not is_inside
            seen["the parent is too large"] += engine._ranges._misses.get(parent, 0) < 0
            scans = [(each.rows(*bounds, brief=True), each.scan_keys(*bounds)) for each in (engine, model)]
            seen["the parent is loaded"] += before is None and parent in cached
            engine.write(batch)
            model.write(batch)
            assert list(map(list, scans[0])) == list(map(list, scans[1]))
            assert len(cached) <= 2
    assert min(seen.values()) >= 5, seen


def test_a_large_parent_is_rarely_read(monkeypatch):
    monkeypatch.setattr(range_cache, "PARENT_BYTES", 1000)
    cache, scanned = range_cache.RangeCache(), []

    def scan(start, end):
        scanned.append(start)
        return ((b"klock/%d/a" % number, b"") for number in count())

    for number in range(1000):
        assert cache.get(b"klock/%d/" % number, b"klock/%d0" % number, scan) is None
    assert scanned == [b"klock/"]


def test_a_scan_that_begins_while_a_compaction_ends_keeps_its_state(tmp_path, monkeypatch):
    """The compaction thread must not take part in making twins: it could declare that a new scan has one."""
    monkeypatch.setattr(rocks_handles, "MARKERS_MAX", 3)
    puts, deletions, late = Batch(), Batch(), Batch()
    for number in range(50):
        puts.put(b"k%03d" % number, b"")
    for number in range(1, 49):
        deletions.delete(b"k%03d" % number)
    late.delete(b"k049")
    paused, may_continue = threading.Event(), threading.Event()

    class Preempted(WeakSet):
        """Another thread is interrupted when it has looked at all scans."""

        def __iter__(self):
            yield from super().__iter__()
            if threading.current_thread() is not threading.main_thread():
                paused.set()
                may_continue.wait()

    monkeypatch.setattr(rocks_handles, "WeakSet", Preempted)
    with closing(RocksEngine(tmp_path)) as engine:
        engine.write(puts)
        assert engine.first(b"k", b"l") == (b"k000", b"")
        pin = engine._handles.snapshot()
        engine.write(deletions)
        assert engine.first(b"k", b"l") == (b"k000", b"")
        engine.begin_defragment()  # `pin` keeps the markers
        eventually(lambda: paused.is_set() or engine.defragmented())
        scan = engine.scan(b"k", b"l")
        may_continue.set()
        eventually(engine.defragmented)
        engine.write(late)
        assert [key for key, _ in scan] == [b"k000", b"k049"]
        assert pin.get(b"k001") == b""
