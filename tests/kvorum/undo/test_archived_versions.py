"""The versions of a key in an archive, against the state at every revision."""

from __future__ import annotations

import random
from collections import Counter
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.undo import archived_versions as versions
from tests.kvorum._shared.backup.archived import Archived
from tests.storage.trial import scale_down

KEYS = [b"a", b"a\0", b"ab", b"b", b"c", b"d"]


def record(directory: Path, draw: random.Random) -> tuple[Archived, list[Path]]:
    original, segments = Archived(directory), []
    keyspace = original.keyspace
    for number in range(60):
        if number in (5, 50) or (number > 5 and draw.random() < 0.04):
            original.snapshot()
        dice, key = draw.random(), draw.choice(KEYS)
        if 1 not in keyspace.leases.granted:
            original.write(pb.LeaseGrantRequest(ID=1, TTL=60))
        elif dice < 0.08:
            original.write(pb.LeaseRevokeRequest(ID=1))
        elif dice < 0.22:
            original.write(pb.DeleteRangeRequest(key=key, range_end=draw.choice([b"", b"c", b"\0"])))
        elif dice < 0.32 and keyspace.compacted < keyspace.revision:
            original.write(pb.CompactionRequest(revision=keyspace.revision))
        else:
            original.put(key, b"%d" % number, draw.choice([0, 1, 1]))
        if number % 4 == 3:
            segments += original.segments()
            while keyspace.sweeping:
                keyspace.sweep()
    return original, segments


def changes_of(original: Archived, key: bytes) -> dict[int, pb.KeyValue | None]:
    states = {at: next((kv for kv in state.kvs if kv.key == key), None) for at, state in original.by_revision.items()}
    return {at: kv for at, kv in states.items() if kv != states.get(at - 1)}


def test_a_snapshot_that_retention_has_removed_meanwhile_is_no_damage(tmp_path: Path) -> None:
    original = Archived(tmp_path)
    expired = original.snapshot()
    original.put(b"a")
    original.snapshot()
    original.segments()
    archive = original.archive()
    chains = archive.catalogue().chains
    expired.with_suffix(".json").unlink()
    expired.unlink()
    with versions.read(archive, chains, b"a", 2, pytest.fail) as found:
        assert [event.kv.mod_revision for event, _ in found.newest_first(2)] == [2]


@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 60), marks=pytest.mark.soak)], ids=["few", "many"])
def test_every_version_is_listed_or_lies_in_a_gap(
    seeds: range, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: Counter[str] = Counter()
    apply = versions.Versions._apply

    def counting(self, event, time, *, is_range):
        seen["lease tombstone" if event.kv.lease else "range tombstone"] += is_range
        apply(self, event, time, is_range=is_range)

    monkeypatch.setattr(versions.Versions, "_apply", counting)
    for seed in seeds:
        draw = random.Random(seed)
        scale_down(draw, monkeypatch)
        original, segments = record(tmp_path / str(seed), draw)
        made = {state.revision: time for time, state in reversed(original.by_time.items())}
        if seed % 2:
            draw.choice(segments[2:7]).unlink()
        archive = original.archive()
        chains = archive.catalogue().chains
        for key in KEYS:
            last, warnings = draw.choice([original.keyspace.revision] * 2 + [20]), []
            with versions.read(archive, chains, key, last, warnings.append) as found:
                listed = list(found.newest_first(last))
            expected = changes_of(original, key)
            revisions = [event.kv.mod_revision for event, _ in listed]
            assert revisions == sorted(set(revisions), reverse=True)
            for event, time in listed:
                assert expected[event.kv.mod_revision] == (None if event.type == pb.Event.DELETE else event.kv)
                assert time in (None, made[event.kv.mod_revision])
                seen["from a snapshot" if time is None else "from the changes"] += 1
            covered = {at for at in expected if at <= last and any(low < at <= high for low, high in found.spans)}
            assert covered <= set(revisions), f"seed {seed}"
            if not warnings:
                assert len(found.spans) == 1
                assert found.spans[0][1] >= last
            seen["gap"] += len(found.spans) > 1
    assert len(+seen) == 5, seen
