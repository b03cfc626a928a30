"""Backups leave a member its space, and keep their last intact snapshot."""

import hashlib
import os
import random
from collections import Counter
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup.objects import StoreUnavailable
from kvorum._shared.backup.store import open_store
from kvorum._shared.overview.diagnosis import problems
from kvorum._shared.overview.roster import Entry, Roster
from kvorum._shared.overview.survey import Survey
from kvorum.ctl.backup import space as spaces
from kvorum.ctl.backup.retention import Retention
from kvorum.ctl.backup.rotation import Rotation
from kvorum.ctl.backup.space import MemberSpace, Need, need_of
from storage.sizes.disk import DiskSizes, rewrite_bytes
from tests.kvorum._shared.backup.archived import Archived
from tests.kvorum.snapshot_files import SAMPLE
from tests.support.surveys import DISK, seen

MIB, GIB = 1 << 20, 1 << 30
GOOD = SAMPLE + hashlib.sha256(SAMPLE).digest()
SIZE = len(GOOD)


class SmallDisk(MemberSpace):
    """A disk of `capacity` bytes that holds only this directory."""

    def __init__(self, directory, capacity, need):
        super().__init__(directory, [], nullcontext)
        self.capacity, self.need = capacity, need

    def free_bytes(self):
        return self.capacity - sum(path.stat().st_size for path in self.directory.rglob("*") if path.is_file())


def add(path, content, time):
    path.write_bytes(content)
    os.utime(path, (time, time))
    return path


def test_rotation_agrees_with_a_model(tmp_path):
    """The model counts in snapshots, and removes one at a time."""
    reached = Counter()
    for seed in range(300):
        chance = random.Random(seed)
        (directory := tmp_path / str(seed)).mkdir()
        intact = [chance.random() < 0.7 for _ in range(chance.randrange(6))]
        for day, is_intact in enumerate(intact):
            add(
                directory / f"{chance.randrange(1000, 2000)}-01-0{day + 1}T000000Z.db",
                GOOD if is_intact else GOOD[:-1] + b"?",
                day,
            )
        free, least, expiry = chance.randrange(5), chance.randrange(3), chance.randrange(-3, 4)
        wanted = least and least + chance.randrange(4)
        disk = SmallDisk(directory, (len(intact) + free) * SIZE, Need(least * SIZE, wanted * SIZE))

        kept = list(range(len(intact)))
        good = max((day for day in kept if intact[day]), default=None)
        spare = [day for day in kept if day != good]
        fits = free + len(spare) - 1 >= least
        while spare and free - fits < wanted:
            kept.remove(spare.pop(0))
            free += 1

        def days(directory=directory):
            return sorted(path.stat().st_mtime for path in directory.iterdir())

        rotation = Rotation(disk, lambda _: None)
        new = rotation.begin(cluster_id=1, revision=1 << 63)
        with nullcontext() if fits else pytest.raises(OSError, match="no space for"):
            rotation.make_room(SIZE)
        assert days() == kept, seed
        reached.update(refused=not fits, pruned=len(kept) < len(intact), damaged=good in kept[:-1])
        if fits:
            add(new.path, GOOD, 9)
            rotation.expire(expiry)
            young = [day for day in kept if day >= expiry]
            short = max(wanted - (free - 1 + len(kept) - len(young)), 0)
            assert days() == [*young[short:], 9], seed
            assert disk.free_bytes() >= disk.need.least
            reached.update(expired=young != kept, yielded=bool(young and short))
    assert min(reached.values()) >= 10, reached


def member(store, free, quota=2 * GIB, ratio=1):
    """`store` is the size of its files, and its data is `ratio` times as large."""
    reserved = DiskSizes().reserve_bytes + rewrite_bytes(store, 0)
    metrics = {DISK: free, "kvorum_disk_headroom_bytes": free - reserved, "kvorum_store_size_bytes": store}
    data = int(store * ratio)
    return seen(1, metrics=metrics, dbSize=data, dbSizeInUse=data, dbSizeQuota=quota)


def test_a_member_that_does_not_report_its_files_is_judged_by_db_size():
    earlier = seen(1, dbSize=GIB, dbSizeInUse=GIB // 2).status
    assert need_of(earlier).least == 2 * GIB + spaces.RESERVE_BYTES


@pytest.mark.parametrize("ratio", [0.5, 1, 16])
@pytest.mark.parametrize("data", [MIB, 100 * MIB, GIB, 3 * GIB // 2, 2 * GIB])
def test_what_is_left_lets_a_member_grow(data, ratio):
    store = int(data / ratio)
    least, wanted, snapshot = need_of(member(store, 3 * GIB, ratio=ratio).status)
    growth = int(min(data, 2 * GIB - data) / ratio)
    assert snapshot == data
    assert least <= 1.5 * store + 2 * spaces.RESERVE_BYTES + growth
    assert member(store, least - growth).metrics["kvorum_disk_headroom_bytes"] >= 0
    assert problems(Survey(1, [member(store + growth, wanted - growth, quota=0)])) == []


@pytest.mark.parametrize(
    ("free", "silent_at", "is_shared"),
    [(5 * GIB + MIB, None, True), (6 * GIB, None, False), (6 * GIB, "127.0.0.1", True), (6 * GIB, "[", False)],
)
def test_only_members_on_this_disk_count(tmp_path, monkeypatch, free, silent_at, is_shared):
    status = member(GIB, free).status
    entries = [Entry(pb.Member(), "n1"), Entry(pb.Member(), "")]
    entries += [Entry(pb.Member(peerURLs=[f"http://{silent_at}:2380"]), "n2", "refused")] if silent_at else []
    monkeypatch.setattr(spaces, "RollCall", lambda *_: Mock(take=lambda: Roster(1, entries, [])))
    ask = Mock(return_value=status.SerializeToString())
    space = MemberSpace(tmp_path, ["n1"], lambda: nullcontext(ask))
    space.free_bytes = lambda: 5 * GIB
    space.measure()
    ask.side_effect = errors.Unreachable("gone")
    with pytest.raises(errors.Unreachable):
        space.measure()
    assert space.need == (need_of(status) if is_shared else Need())


def test_members_that_share_a_disk_need_space_for_one_snapshot(tmp_path, monkeypatch):
    status = member(GIB, 5 * GIB).status
    entries = [Entry(pb.Member(), name) for name in ("n1", "n2", "n3")]
    monkeypatch.setattr(spaces, "RollCall", lambda *_: Mock(take=lambda: Roster(1, entries, [])))
    space = MemberSpace(tmp_path, ["n1"], lambda: nullcontext(Mock(return_value=status.SerializeToString())))
    space.free_bytes = lambda: 5 * GIB
    space.measure()
    each = need_of(status)
    assert space.need == Need(3 * each.least, 3 * each.wanted, GIB)


def test_an_archive_refuses_what_would_take_the_members_space(tmp_path):
    store = open_store(str(tmp_path), admit=SmallDisk(tmp_path, 1000, Need(600, 900)).check)
    for chunks, expected in (([bytes(300)] * 2, 0), ([b"a"], 500)):
        with pytest.raises(StoreUnavailable, match="a member on this disk needs 600 B"):
            store.put("large", chunks, expected_bytes=expected)
    store.put("small", bytes(400))
    assert os.listdir(tmp_path) == ["small"]


@pytest.mark.parametrize(("damaged", "left"), [(None, [3, 2, 1]), (1, [2, 1]), (3, [3, 2])])
def test_a_short_disk_costs_an_archive_its_oldest_snapshots_but_not_the_last_intact_one(tmp_path, damaged, left):
    archived = Archived(tmp_path)
    for _ in range(4):
        archived.put(b"k")
        archived.segments()
        archived.snapshot()
    archive = archived.archive()
    if damaged:
        path = tmp_path / archive.index().snapshots[damaged].name
        path.write_bytes(path.read_bytes()[::-1])
    retention, counts = Retention(archive, 7 * 86400), []
    while retention.shorten(archived.now + 1, lambda _: None, archived.history):
        counts.append(len(archive.index().snapshots))
    assert counts == left
