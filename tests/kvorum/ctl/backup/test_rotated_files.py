"""`snapshot rotate` removes only its own snapshots, and none from before the revision went back."""

import fcntl
import hashlib
import os
import subprocess
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from kvorum.ctl.backup import rotated_files, rotation, snapshot
from kvorum.ctl.backup.rotation import Rotation
from kvorum.ctl.backup.space import MemberSpace, Need
from tests.kvorum.snapshot_files import KV, written
from tests.slips.bystander import Bystander

OURS, THEIRS = 0xA, 0xB


class Days:
    """A directory that gets one snapshot a day, and keeps them for two days."""

    def __init__(self, directory, monkeypatch):
        directory.mkdir()
        self.directory = directory
        self.today = 0
        self.space = MemberSpace(directory, [], nullcontext)
        monkeypatch.setattr(rotated_files, "current_name", lambda: f"2020-01-{self.today:02}T000000Z.db")

    def _write(self, revision):
        database = written({b"key": [(revision.to_bytes(8, "big") + b"_" + bytes(8), KV)]})
        path = self.directory / rotated_files.current_name()
        path.write_bytes(database + hashlib.sha256(database).digest())
        os.utime(path, (self.today, self.today))

    def add_unlabelled(self, revision):
        self.today += 1
        self._write(revision)

    def rotate(self, revision, cluster_id=OURS, *, download_fails=False):
        self.today += 1
        run = Rotation(self.space, print)
        run.remove_partial()
        run.label(run.begin(cluster_id, revision))
        run.make_room(1)
        if not download_fails:
            self._write(revision)
            run.expire(self.today - 1)
        return run.setback

    def kept(self):
        return sorted(int(path.stat().st_mtime) for path in self.directory.glob("2020-*Z.db"))


@pytest.fixture
def days(tmp_path, monkeypatch):
    return Days(tmp_path / "it's $HOME", monkeypatch)


def test_other_files_stay_even_if_space_is_short(days):
    bystander = Bystander(days.directory)
    days.space.need = Need(wanted=1 << 60)
    for revision in (1, 2, 3):
        days.rotate(revision)
    bystander.assert_unchanged()
    assert days.kept() == [3]
    assert [path.name for path in days.directory.glob(".*")] == [".2020-01-03T000000Z.db.a.3"]


def test_only_abandoned_partial_files_are_removed(days):
    alive, dead = "2020-01-01T000000Z.db.part", ("2020-01-02T000000Z.db.part", f".kvorum-{'0' * 16}.part")
    for name in (alive, *dead):
        (days.directory / name).touch()
    with open(days.directory / alive, "ab") as writer:
        fcntl.flock(writer, fcntl.LOCK_EX)
        Rotation(days.space, print).remove_partial()
    assert os.listdir(days.directory) == [alive]


def test_a_second_run_at_once_is_refused(days):
    with Rotation(days.space, print).locked(), pytest.raises(OSError, match="another `snapshot rotate`"):
        Rotation(days.space, print).locked().__enter__()


def test_a_second_run_in_the_same_second_waits_for_the_next(days, monkeypatch):
    days.rotate(5)
    monkeypatch.setattr(rotation, "time", Mock(time=lambda: 0.5, sleep=lambda _: setattr(days, "today", 2)))
    assert Rotation(days.space, print).begin(OURS, 5).path.name == "2020-01-02T000000Z.db"


def test_the_snapshots_of_earlier_releases_expire(days):
    days.add_unlabelled(5)
    days.add_unlabelled(6)
    assert days.rotate(6) is None
    assert days.kept() == [2, 3]


def test_another_clusters_snapshots_stay(days):
    days.rotate(5, THEIRS)
    assert [days.rotate(revision) for revision in (100, 101, 102)] == [None] * 3
    assert days.kept() == [1, 3, 4]


def test_a_stray_run_of_another_cluster_fails_alone(days):
    days.rotate(100)
    assert days.rotate(5, THEIRS)
    assert days.rotate(101) is None
    assert days.kept() == [2, 3]


@pytest.mark.parametrize("download_fails", [False, True])
@pytest.mark.parametrize("former", [OURS, THEIRS, None])
def test_a_setback_keeps_the_earlier_snapshots_until_the_printed_remedy_is_run(days, former, download_fails):
    for revision in (90, 100):
        days.rotate(revision, former) if former else days.add_unlabelled(revision)
    days.space.need = Need(wanted=1 << 60)
    assert days.rotate(2, download_fails=download_fails)
    for revision in (120, 130, 140):
        setback = days.rotate(revision)
        assert (setback.former_revision, setback.run.revision) == (100, 2)
    assert days.kept() == ([1, 2, 6] if download_fails else [1, 2, 3, 6])

    subprocess.run(["sh", "-c", snapshot._described(setback).splitlines()[-1]], check=True)
    assert days.rotate(150) is None
    assert days.kept() == [7]
    assert len(list(days.directory.glob("before-*/*.db"))) == 2


def test_a_snapshot_from_a_clock_that_was_ahead_is_no_setback(days):
    days.today = 20
    days.rotate(5)
    days.today = 0
    assert [days.rotate(revision) for revision in (6, 7)] == [None, None]
