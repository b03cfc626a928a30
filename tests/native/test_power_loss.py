"""The power goes after any change to the disk: what was durable is there, in order, and nothing else is.

A journal works on a watched disk (disk.py) and notes when each call was handed over and when each position was
reported durable. For every prefix of its changes, and for several choices of the sectors and names that were not
synced, the directory is laid out as the power loss left it and read again. It must stand for a prefix of the records:
none that was not handed over, all that had been reported.
"""

from __future__ import annotations

import errno
import random
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from native import segments
from native._wal import lib
from storage.log.entry import Entry, HardState
from storage.log.wal import WriteAheadLog

from .disk import CREATE, REMOVE, RENAME, SYNC, SYNC_DIR, WRITE, Crash, Disk, Op, crash, watched
from .logs import SMALL, Call, Expected, State, open_journal, peek, peek_last_index, random_call, state_of, steps


def work(journal: WriteAheadLog, disk: Disk, dice: random.Random, expected: Expected, calls: int) -> None:
    """Append at random, now and then waiting, now and then releasing, and close."""
    released = journal.first_index - 1
    for _ in range(calls):
        call = random_call(dice, expected.states[-1], floor=released)
        expected.call(call)
        disk.note("handed", len(expected.states) - 1)
        journal.append(call.hard, call.entries)
        if dice.random() < 0.4:
            journal.wait_idle()
        disk.note("durable", expected.records_at[journal.durable()])
        if dice.random() < 0.15:
            released = max(released, journal.last_index - 8)
            journal.release(released)
    journal.close()
    disk.note("durable", len(expected.states) - 1)


def noted(ops: list[Op], name: str) -> int:
    """The highest record number that was noted as `name`."""
    return max((op.offset for op in ops if op.name == name), default=0)


def same_log(found: State, released: int, expected: State) -> bool:
    """Equal, but for the `released` entries that are missing at the front. That may be all of them."""
    return len(expected.entries) >= released and found == State(expected.hard, expected.entries[released:])


def records_found(directory: Path, expected: Expected, at_least: int, at_most: int) -> int:
    """How many records the log in `directory` stands for."""
    found = peek(directory)
    released = found.entries[0].index - 1 if found.entries else peek_last_index(directory)
    for n in range(at_most, at_least - 1, -1):
        if same_log(found, released, expected.states[n]):
            return n
    brief = (found.hard, [(entry.index, entry.term) for entry in found.entries])
    raise AssertionError(f"not a state between record {at_least} and {at_most}: {brief}")


@pytest.mark.soak(except_for=["0"])
@pytest.mark.parametrize("seed", range(4))
def test_every_moment_of_a_life_with_switches_and_recycling(tmp_path: Path, seed: int) -> None:
    """The power fails at every step of appending, switching segments, preparing and recycling them."""
    dice = random.Random(seed)
    disk, expected = Disk(), Expected()
    with watched(disk):
        journal, _ = open_journal(tmp_path / "wal")
        work(journal, disk, dice, expected, 90)
    assert sum(op.kind in (RENAME, REMOVE) and op.name.endswith(".wal") for op in disk.ops) > 1  # segments did go
    torn = 0
    for k in range(len(disk.ops) + 1):
        durable, handed = noted(disk.ops[:k], "durable"), noted(disk.ops[:k], "handed")
        for survival in ((0.0, 0.9), (0.5, 1.0))[k % 2]:
            left = crash(disk.ops[:k], {}, dice, survival)
            if not left.files:
                assert durable == 0
                continue
            directory = tmp_path / "left"
            left.put(directory)
            try:
                records_found(directory, expected, durable, handed)
                torn += any(isinstance(s, segments.Segment) and s.dirty for s in segments.walk(directory))
            finally:
                shutil.rmtree(directory)
    assert torn  # groups were torn, and told from damage; how many depends on what the writer gathered into one


@pytest.mark.soak(except_every=5)
@pytest.mark.parametrize("seed", range(20))
def test_crash_after_crash_and_in_the_middle_of_repair(tmp_path: Path, seed: int) -> None:
    """Failures in a row. Each process ends at some change to the disk, by a power loss or by a kill, which keeps
    unsynced data unsynced. The next process opens what is left, and the power may fail at any step of that, too.
    Durable data stays, nothing new appears, and everything that opening reports is durable from then on.
    """
    dice = random.Random(100 + seed)
    before: dict[str, bytes] = {}  # durable
    earlier: list[Op] = []  # changes of processes that died since, perhaps not all durable
    expected, durable = Expected(), 0
    state = expected.states[0]
    for life in range(8):
        directory = tmp_path / f"life{life}"
        crash(earlier, before, None).put(directory)
        disk = Disk()
        disk.ops += earlier
        with watched(disk):
            journal, found = open_journal(directory)
            begin = len(expected.states) - 1
            assert state_of(journal, found) == state
            assert same_log(state, found.prev[0], expected.states[begin])
            _any_step_of_opening(list(disk.ops), len(earlier), before, expected, durable, tmp_path, dice)
            opened = len(disk.ops)
            work(journal, disk, dice, expected, 16)
        ops = disk.ops[: dice.randint(opened, len(disk.ops))]
        own = ops[len(earlier) :]  # an earlier process may have handed over records that no longer exist
        durable, handed = max(begin, noted(own, "durable")), max(begin, noted(own, "handed"))
        power_loss = dice.random() < 0.6
        left = crash(ops, before, dice if power_loss else None, dice.choice((0.0, 0.3, 0.7, 1.0)))
        left.put(tmp_path / "left")
        state = peek(tmp_path / "left")
        n = records_found(tmp_path / "left", expected, durable, handed)
        if power_loss:
            before, earlier, durable = left.files, [], 0
            expected.states = [expected.states[n]]
        else:
            earlier = ops
            del expected.states[n + 1 :]
        expected.records_at = [len(expected.states) - 1]
        shutil.rmtree(tmp_path / "left")
        shutil.rmtree(directory)


def _any_step_of_opening(
    ops: list[Op],
    earlier: int,
    before: dict[str, bytes],
    expected: Expected,
    durable: int,
    tmp_path: Path,
    dice: random.Random,
) -> None:
    """The power goes in the middle of opening, or right after it: then all that was found is durable."""
    found = len(expected.states) - 1
    for k in range(earlier, len(ops) + 1):
        for survival in (0.0, 0.5, 1.0):
            left = crash(ops[:k], before, dice, survival)
            if left.files:
                left.put(tmp_path / "opening")
                records_found(tmp_path / "opening", expected, found if k == len(ops) else durable, found)
                shutil.rmtree(tmp_path / "opening")


def test_a_name_that_only_the_page_cache_knew_is_durable_after_opening(tmp_path: Path) -> None:
    """The process dies after it has renamed a new segment and before it has synced the directory. The next process
    finds the segment, writes to it and reports that as durable. Then the power fails. (The ALICE study found this fault
    in other systems.)
    """
    disk = Disk()
    with watched(disk):
        journal, _ = open_journal(tmp_path / "first")
        for index in range(1, 40):
            journal.append(HardState(1, 1, 0), [Entry(1, index, 0, bytes(200))])
        journal.close()
    renamed = max(i for i, op in enumerate(disk.ops) if op.kind == RENAME and op.to.endswith(".wal"))
    assert disk.ops[renamed + 1].kind == SYNC_DIR
    again = Disk()
    again.ops += disk.ops[: renamed + 1]
    crash(again.ops, {}, None).put(tmp_path / "second")
    with watched(again):
        journal, found = open_journal(tmp_path / "second")
        last = found.last_index + 1
        journal.append(None, [Entry(2, last, 0, b"new")])
        journal.wait_idle()
        left = crash(again.ops, {}, random.Random(1), 0.0)
        journal.close()
    left.put(tmp_path / "third")
    assert peek(tmp_path / "third").entries[-1] == Entry(2, last, 0, b"new")


def test_a_torn_record_that_was_cut_never_comes_back(tmp_path: Path) -> None:
    """Of a group of three records the first is torn, and its replacement has its size, index and term. The other two
    are valid and of the same segment, and lie right behind it. They must not be read again
    (docs/internals/traps.md, T4)."""
    disk = Disk()
    with watched(disk):
        journal, _ = open_journal(tmp_path / "first")
        journal.append(HardState(1, 1, 0), [Entry(1, 1, 0, b"kept")])
        journal.wait_idle()
        journal.append(None, [Entry(1, 2 + i, 0, bytes([65 + i]) * 1000) for i in range(3)])
        journal.close()
    writes = [i for i, op in enumerate(disk.ops) if op.kind == WRITE and op.name.endswith(".wal")]
    group = max(i for i in writes if disk.ops[i].length > 2000)
    assert disk.ops[group + 1].kind == SYNC
    left = crash(disk.ops[: group + 1], {}, random.Random(1), 1.0).files
    name = segments.segment_name(1)
    content = bytearray(left[name])
    at = disk.ops[group].offset
    content[at + 600 : at + 700] = bytes(100)  # a sector of the first record never arrived
    left[name] = bytes(content)
    Crash(left).put(tmp_path / "second")
    found = next(s for s in segments.walk(tmp_path / "second") if isinstance(s, segments.Segment))
    assert (found.end, found.dirty) == (at, at + disk.ops[group].length)

    new = [Entry(1, 1, 0, b"kept"), Entry(1, 2, 0, b"x" * 1000)]
    again = Disk()
    with watched(again):
        journal, recovered = open_journal(tmp_path / "second")
        assert recovered.last_index == 1
        journal.append(None, new[1:])
        journal.wait_idle()
        journal.close()
    written = next(i for i, op in enumerate(again.ops) if b"x" * 1000 in op.data)
    for k in range(written + 1, len(again.ops) + 1):
        crash(again.ops[:k], left, random.Random(k), 1.0).put(tmp_path / str(k))
        assert list(peek(tmp_path / str(k)).entries) == new


def test_a_recycled_file_s_old_records_are_never_read(tmp_path: Path) -> None:
    """All records have one size, so that an old one lies exactly where the next new one will be
    (docs/internals/traps.md, T4)."""
    directory = tmp_path / "wal"
    makes_spares = True

    def policy(op: Op) -> int:
        return 0 if makes_spares or op.kind != CREATE else errno.ENOSPC

    stack = ExitStack()
    stack.enter_context(watched(Disk(policy, keep_data=False)))
    journal, _ = open_journal(directory)
    index = 0

    def fill(segments_wanted: int) -> None:
        nonlocal index
        begun = journal.stats().segments
        while journal.stats().segments < begun + segments_wanted:
            index += 1
            journal.append(HardState(1, 1, 0), [Entry(1, index, 0, b"%08d" % index * 20)])
            journal.wait_idle()

    fill(4)
    makes_spares = False  # otherwise there is a spare, and released segments are removed
    fill(1)
    journal.release(index)
    journal.wait_idle()
    assert journal.stats().recycled == 1
    makes_spares = True
    fill(1)
    journal.close()
    stack.close()
    newest = sorted(directory.glob("*.wal"))[-1]
    scan = next(s for s in segments.walk(directory) if isinstance(s, segments.Segment) and s.path == newest)
    behind = newest.read_bytes()[scan.end :]
    assert len(behind) > 2000
    assert behind.count(lib.WAL_ENTRY) > 10
    assert any(behind)  # an old life is there
    assert scan.dirty == 0  # and has no say
    _, found = reopened = open_journal(directory)
    assert found.last_index == index
    assert reopened[0].read(index, index, 1 << 20)[0].data == b"%08d" % index * 20
    reopened[0].close()


def test_a_log_without_entries_is_judged_by_its_last_index() -> None:
    """The judge itself: a cut can remove all entries that were not released."""
    empty = State(HardState(1), ())
    log = State(HardState(1), tuple(Entry(1, i, 0, b"") for i in (1, 2, 3)))
    assert [same_log(empty, released, log) for released in (0, 2, 3, 4)] == [False, False, True, False]


def test_expected_states_are_what_steps_say() -> None:
    """The judge itself: a call that replaces a tail goes through the cut log, entry by entry."""
    log = State(HardState(1), tuple(Entry(1, i, 0, b"") for i in (1, 2, 3)))
    seen = list(steps(log, Call(HardState(2), [Entry(2, 2, 0, b"a"), Entry(2, 3, 0, b"b")])))
    assert [(s.hard.term, len(s.entries), s.entries[-1].term) for s in seen] == [
        (2, 3, 1),
        (2, 1, 1),
        (2, 2, 2),
        (2, 3, 2),
    ]
    assert SMALL >= lib.WAL_SEGMENT_BYTES_MIN
