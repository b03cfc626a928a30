"""The times of revisions, against the list of the times in the log."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from kvorum import etcd_pb2 as pb
from storage.keyspace import Keyspace
from storage.state import times
from storage.state.times import COARSE_STEP_MS, STEP_MS
from tests.storage.test_change_feed import START_MS, Member, journal_rows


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
        named = keyspace.times.revision_at(time, keyspace.revision)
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
    assert (member.keyspace.times.time_of(2), member.keyspace.times.revision_at(START_MS, 2)) == (0, 0)
    member.write()
    member.put(after_ms=3_600_000)
    lookup, now = member.keyspace.times, member.now
    assert [lookup.time_of(revision) for revision in (-1, 0, 1, 2, 3)] == [0, 0, 0, 0, now]
    assert [lookup.revision_at(time, 3) for time in (START_MS - 1, START_MS, now - 1, now)] == [0, 2, 2, 3]
