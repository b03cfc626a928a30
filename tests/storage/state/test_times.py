"""The times of revisions, against the list of the times in the log."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import astuple

import pytest

from kvorum import etcd_pb2 as pb
from kvorum._shared.time_marks import Cut
from storage.keyspace import Keyspace
from storage.mvcc import limits
from storage.proposal_format import pack_proposal, time_record
from storage.state import times
from storage.state.times import COARSE_STEP_MS, STEP_MS
from tests.storage.state.timed_member import START_MS, Member, journal_rows
from tests.support.stores import batch


def test_times_are_close_and_no_revision_is_too_new(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(times, "MARKS_MAX", (30, 20))
    chance, member, seen = random.Random(1), Member(), Counter[str]()
    made: dict[int, int] = {}  # by revision: the latest time in the log so far
    for _ in range(400):
        member.put(after_ms=chance.choice([0, 70, 150, 900, 20_000, 45_000, -400]))
        keyspace = member.keyspace
        made[keyspace.revision] = max([member.now, *made.values()])
        if chance.random() < 0.05:
            member.write(pb.CompactionRequest(revision=keyspace.revision))
            while keyspace.sweep():
                pass
            keyspace = member.keyspace = Keyspace(keyspace.engine)
        revision = chance.choice(list(made)[-chance.choice([25, 400]) :])
        recent, found = revision > keyspace.revision - 25, keyspace.times.time_of(revision)
        if found or recent:
            assert 0 <= made[revision] - found < (STEP_MS if recent else COARSE_STEP_MS + STEP_MS)
        seen["unknown" if not found else "fine" if made[revision] - found < STEP_MS else "coarse"] += 1
        time = made[revision] + chance.randrange(300)
        named, last, overruled = astuple(keyspace.times.revision_at(time, keyspace.revision, member.now + 700))
        assert (last, overruled) == (named, False)
        assert named or not found
        if named > 1:
            assert made[named] < time + STEP_MS
        if named and named < keyspace.revision:
            assert made[named + 1] > time - (0 if recent else COARSE_STEP_MS)
    assert min(seen["unknown"], seen["fine"], seen["coarse"]) > 5
    known = [member.keyspace.times.time_of(revision) for revision in made]
    assert known == sorted(known)
    assert len([key for key in journal_rows(member) if key[:1] == b"w"]) == 50


def test_what_precedes_the_first_time_is_unknown() -> None:
    member = Member()
    member.write(pb.PutRequest(key=b"old"), timed=False)
    assert member.keyspace.times.time_of(2) == 0
    assert member.keyspace.times.revision_at(START_MS, 2, START_MS) == Cut(0, 0, False)
    member.write()
    member.put(after_ms=3_600_000)
    lookup, now = member.keyspace.times, member.now
    assert [lookup.time_of(revision) for revision in (-1, 0, 1, 2, 3)] == [0, 0, 0, 0, now]
    found = [lookup.revision_at(time, 3, now) for time in (START_MS - 1, START_MS, now - 1, now)]
    assert found == [Cut(revision, revision, False) for revision in (0, 2, 2, 3)]


def put_at(member: Member, time_ms: int, level: int = times.BACK_LEVEL) -> None:
    marks = limits.MARK + time_record(time_ms, level)
    member.apply([pack_proposal(1, 1, len(member.log) + 1, marks, batch(pb.PutRequest(key=b"k")))])


@pytest.mark.parametrize("ring", [1000, 12])
def test_a_wrong_clock_gives_the_true_revision_or_a_range_around_it(ring: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The model is the true time of each revision. With the small ring, most lookups use the coarse marks."""
    monkeypatch.setattr(times, "MARKS_MAX", (ring, 1000))
    chance, seen = random.Random(3), Counter[str]()
    for _ in range(40):
        member, now, made = Member(), START_MS, [0, 0]
        error = chance.choice([-1, 1]) * chance.choice([600_000, 86_400_000, 10**12])
        begin = chance.randrange(1, 20)
        end = begin + chance.choice([1, 1, 5])
        for number in range(30):
            now += chance.choice([300, 2000, 15_000])
            put_at(member, now + error * (begin <= number < end))
            made.append(now)
        lookup = Keyspace(member.keyspace.engine).times
        for revision in range(2, 31):
            time = chance.randrange(made[revision], made[revision + 1])
            found = lookup.revision_at(time, 31, now)
            assert found.first <= revision
            if found.last < revision:
                assert revision <= 32 - ring
                assert made[found.last + 1] > time - 2 * COARSE_STEP_MS
            if found.first < found.last and ring > 30:
                assert begin < revision <= end + 1, "only its own period is uncertain"
            seen["range" if found.first < found.last else "overruled" if found.overruled else "plain"] += 1
    assert min(seen["range"], seen["overruled"], seen["plain"]) > 20


def test_a_mark_from_the_future_is_left_once_all_members_are_upgraded() -> None:
    member = Member()
    for time, level in [(0, 0), (10**9, 0), (10_000, 0), (20_000, 0)]:
        put_at(member, START_MS + time, level)
    assert member.keyspace.times.time_of(5) == START_MS + 10**9, "as on members of level 3"
    assert member.keyspace.times.revision_at(START_MS + 15_000, 5, START_MS + 25_000) == Cut(2, 5, False)
    for time in (30_000, 40_000):
        put_at(member, START_MS + time)
    assert member.keyspace.times.revision_at(START_MS + 35_000, 7, START_MS + 40_000) == Cut(6, 6, True)


def test_alternating_clocks_do_not_flood_the_marks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(times, "STEPS_BACK_MAX", 5)
    member = Member()
    for number in range(300):
        put_at(member, START_MS + number + 5000 * (number % 2))
    levels = Counter(key[1] for key in journal_rows(member) if key[:1] == b"w")
    assert 2 * 16 < levels[0] < 2 * 20
    assert levels[2] == 5
    for time in (100_000, 110_000):
        put_at(member, START_MS + time)
    assert member.keyspace.times.revision_at(START_MS + 105_000, 303, START_MS + 110_000) == Cut(302, 302, False)
