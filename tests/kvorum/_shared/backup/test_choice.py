"""A restore never guesses: drills, repeated restores, wrong clocks, points that never existed, and retention."""

import json
import os
import random
import re
import shutil
from collections import Counter
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from cluster.cli import main
from cluster.datadir.restore import verify_archive
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import choice, layout, past, point
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.layout import Head, History, Point, Position
from kvorum._shared.backup.point import ExactPoint, Target
from kvorum._shared.backup.store import open_store
from kvorum.ctl.backup.retention import Retention
from kvorum.ctl.backup.writer import Writer
from kvorum.ctl.history import history as history_command
from kvorum.ctl.main import cli
from tests.kvorum._shared.backup.archived import Archived
from tests.kvorum._shared.backup.damage import flip

T0, DAY = 1_700_000_000, 86400


def written(directory, generation=1, start=T0, puts=4, history=None):
    """Revision N is written at `start` + N."""
    cluster = Archived(directory, generation=generation, start=start)
    cluster.history = history or cluster.history
    cluster.snapshot()
    for _ in range(puts):
        cluster.put(b"key", str(cluster.history).encode())
        cluster.segments()
    return cluster


def read(cluster, warn=lambda text: None, **target):
    """The generation and the revision that a target gives."""
    with past.from_archive(cluster.archive(), b"", None, warn=warn, **target) as state:
        return int(state.get(b"key").value[:6]), state.revision


def idle(cluster, seconds):
    cluster.now += seconds
    cluster.segments()


@pytest.fixture
def restore(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("native.compile.prefer", lambda: None)

    def run(*flags):
        shutil.rmtree(tmp_path / "data", ignore_errors=True)
        code = main.main(["snapshot", "restore", str(tmp_path / "archive"), f"--data-dir={tmp_path}/data", *flags])
        member = tmp_path / "data" / "member.json"
        return code, "".join(capsys.readouterr()), json.loads(member.read_text())["snapshot_id"] if not code else None

    return run


# ---- histories


@pytest.mark.parametrize("target", [{}, {"revision": 3}, {"time": T0 + 3}])
def test_a_history_that_does_not_exist_is_named_as_the_cause(tmp_path, target):
    with pytest.raises(point.Outside, match=r"does not have history 7\.\nAvailable: .*\(history 1\)"):
        read(written(tmp_path), history="7", **target)


def test_the_start_of_a_history_is_not_called_the_start_of_the_archive():
    out = Mock(json=False)
    listing = history_command._Versions(out, limit=0, full=False)
    listing.compact_revision = 1004
    listing.end(b"key", 0, has_archive=True)
    out.note.assert_called_once_with("this history of the archive begins at revision 1004, and has no older versions")


def test_a_drill_beside_idle_production_needs_a_choice(tmp_path):
    production = written(tmp_path)
    written(tmp_path, 2, T0 + 10, puts=6)
    assert read(production) == (2, 7)  # so far it is an ordinary restore
    idle(production, 8)
    for target in ({}, {"revision": 3}, {"time": T0 + 12.5}, {"time": T0 + 16}):
        with pytest.raises(point.Ambiguous, match=r"--history 1: cluster 7, revisions 1 to 5, .*\n  --history 2: "):
            read(production, **target)
    assert (read(production, history="1"), read(production, history="2")) == ((1, 5), (2, 7))
    assert read(production, time=T0 + 12.5, history="2") == (2, 2)
    warnings = []
    assert (read(production, warnings.append, time=T0 + 3), read(production, warnings.append, revision=7)) == (
        (1, 3),
        (2, 7),
    )
    assert ["written beside it" in text for text in warnings] == [True, True]

    live = production.history.id.to_bytes(16, "big")
    assert read(production, pytest.fail, revision=3, live=live) == (1, 3)
    with pytest.raises(point.Outside, match="does not have revision 7"):
        read(production, revision=7, live=live)

    written(tmp_path, 3, T0 + 100)
    assert read(production) == (3, 5)


def test_damage_does_not_hand_the_restore_to_the_drill(tmp_path):
    production = written(tmp_path)
    written(tmp_path, 2, T0 + 2, puts=1)
    next(tmp_path.glob("snapshots/000001*.db")).unlink()
    for target in ({}, {"revision": 2}, {"time": T0 + 4}):
        with pytest.raises(point.Ambiguous, match="--history 1: up to revision 5, without a usable snapshot"):
            read(production, **target)


def test_the_storages_times_show_a_drill_whose_clock_is_ahead(tmp_path):
    production = written(tmp_path)
    written(tmp_path, 2, T0 + DAY, puts=1)
    for path in tmp_path.rglob("*.*"):
        stored = T0 + (2 if "000002-" in str(path) else 5)
        os.utime(path, (stored, stored))
    with pytest.raises(point.Ambiguous):
        read(production)


def test_histories_of_one_generation_are_told_apart(tmp_path):
    first = written(tmp_path, history=History(1, 0xAB << 120))
    written(tmp_path, puts=2, history=History(1, 0xCD << 120))
    with pytest.raises(point.Ambiguous, match=r"(?s)--history 1-ab000000: .*--history 1-cd000000: "):
        read(first, history="1")
    assert read(first, history="1-CD") == (1, 3)
    exact = point.read(first.archive(), Target().within("1-ab"), lambda reading: reading.point, pytest.fail)
    assert point.choose(first.archive(), Target.at(ExactPoint.parse(str(exact))), pytest.fail) == first.history


def test_the_commands_show_a_conflict(tmp_path, restore):
    production = written(tmp_path / "archive", puts=3)
    written(production.directory, 2, T0 + 1, puts=1)
    code, text, _ = restore()
    assert (code, "--history 1: " in text) == (Exit.USAGE, True)
    assert "is not a history" in restore("--history=production")[1]
    assert "is not in history 2" in restore("--history=2", "--to-point=1:2")[1]
    listed = CliRunner().invoke(cli, ["backup", "list", str(production.directory)])
    assert (listed.exit_code, "overlap in time" in listed.stderr, "Newest" in listed.stdout) == (0, True, False)
    listed = json.loads(CliRunner().invoke(cli, ["backup", "list", str(production.directory), "-w", "json"]).stdout)
    assert (listed["conflicts"], listed["newest"]) == ([["1", "2"]], None)
    report = verify_archive.verify(production.archive(), str(tmp_path))
    assert (report.faults, len(report.conflicts), report.last_good) == ([], 1, None)


def test_a_drill_that_is_being_removed_is_no_damage(tmp_path):
    production = written(tmp_path)
    written(tmp_path, 2, T0 + 1, puts=1)
    next(tmp_path.glob("snapshots/000002*.json")).unlink()
    assert production.archive().catalogue().damage == []
    next(tmp_path.glob("heads/000002*")).unlink()
    assert read(production) == (1, 5)


def test_dated_heads_continue_a_head_that_cannot_be_replaced(tmp_path):
    production = written(tmp_path)
    written(tmp_path, 2, T0 + 10, puts=1)
    archive = production.archive()
    end = archive.index().heads[production.history].end.position
    for seconds in (6, 7, 60):
        name, data = layout.encode_dated_head(production.history, Head(end, Point(end, T0 + seconds)))
        archive.store.put(name, data)
    os.utime(tmp_path / layout.head_name(production.history), (T0, T0))
    catalogue = archive.catalogue()
    assert (catalogue.chains[0].end.time, len(catalogue.conflicts), catalogue.damage) == (T0 + 60, 1, [])


# ---- revisions


def test_a_bump_starts_above_every_revision_and_the_point_pins_it(tmp_path, restore):
    first, bump = written(tmp_path / "archive", puts=2), ("--bump-revision=100", "--mark-compacted")

    def reaches(revision):  # a history without a snapshot, which ends inside a revision
        end = Point(Position(revision - 1, 1), T0 + 50)
        first.writer.segment(History(2, 2), Position(revision - 1), end, b"")

    reaches(500)
    _, text, id = restore("--to-revision=2", *bump)
    assert ", revision 600, " in text
    pinned = text.split()[-2:]
    reaches(601)
    _, text, same = restore(*pinned, *bump)
    assert (same, ", revision 600, " in text, "omit :500" in text) == (id, True, True)
    assert "give the same flags" in restore(*pinned, "--keep-history")[1]
    assert "below its revision" in restore("--to-point=1:3:0:2", *bump)[1]


def test_a_log_index_must_belong_to_its_revision(tmp_path):
    cluster = written(tmp_path, puts=1)  # entry 2 makes revision 2
    cluster.write(pb.LeaseGrantRequest(ID=5, TTL=60))
    for _ in range(2):  # the entries 4 and 5 make the revisions 3 and 4
        cluster.put(b"key")
    cluster.now -= 1  # no time mark for the entry 6
    cluster.put(b"key")
    cluster.segments()

    def exists(revision, index):
        try:
            point.read(cluster.archive(), Target(revision, None, 1, index), lambda it: list(it.changes()), pytest.fail)
        except point.Outside:
            return False
        return True

    assert [index for index in range(1, 9) if exists(2, index)] == [1, 2, 3]
    assert [index for index in range(1, 9) if exists(3, index)] == [3, 4]
    assert (exists(4, 5), exists(4, 99)) == (True, False)


# ---- times


class Marks:
    """An archive with any marks, and one event after each."""

    def __init__(self, directory, time, mark=0):
        self.store, self.history = open_store(str(directory), create=True), History(1, 1)
        self.writer, self.revision, self.mark = Writer(self.store), 1, mark
        self.stored, self.changes = Position(1, 0, 1), pb.ChangeList()
        self.snapshot(time)

    def snapshot(self, time):
        upload = self.writer.upload(self.history, self.stored, [b"unread"])
        resume = pb.ChangePosition(time_ms=self.mark).SerializeToString()
        self.writer.manifest(upload, Point(self.stored, T0 + time), 7, resume)

    def put(self, time=None):
        if time is not None:
            self.mark = int((T0 + time) * 1000)
            self.changes.changes.add(revision=self.revision, index=self.revision + 1, time_ms=self.mark)
        self.revision += 1
        self.changes.changes.add(events=[pb.Event(kv=pb.KeyValue(mod_revision=self.revision)).SerializeToString()])

    def segment(self, time, first=False):
        end, resume = Position(self.revision, 0, self.revision), pb.ChangePosition(time_ms=self.mark)
        after, changes = (end, b"") if first else (self.stored, self.changes.SerializeToString())
        self.writer.segment(
            self.history, after, Point(end, T0 + time), changes, resume.SerializeToString(), first=first
        )
        self.stored, self.changes = end, pb.ChangeList()

    def at(self, time, warn=lambda text: None):
        archive = Archive(self.store)
        return choice.make(archive, archive.catalogue(), Target(time=T0 + time), warn).target.revision


def test_times_outside_the_ranges_are_refused(tmp_path):
    marks = Marks(tmp_path, 10)
    marks.put(12)
    marks.segment(14)
    marks.put(20)
    marks.segment(30, first=True)
    marks.snapshot(31)
    marks.put(33)
    marks.segment(35)
    assert [marks.at(time) for time in (10, 12, 14, 31, 35)] == [1, 2, 2, 3, 4]
    for time in (9, 15, 30, 36):
        with pytest.raises(point.Outside, match="does not have the time"):
            marks.at(time)


def test_a_time_in_the_future_is_refused_although_a_clock_has_shown_it(tmp_path):
    marks = Marks(tmp_path, 10)
    marks.put(10_000 * DAY)
    marks.segment(10_000 * DAY)
    with pytest.raises(point.Uncertain, match=r"is in the future.*\. Give a revision instead of the time\."):
        marks.at(9_000 * DAY)


def test_a_snapshot_with_a_wrong_time_spoils_no_later_one(tmp_path):
    marks, warnings = Marks(tmp_path, DAY), []
    for time in (10, 20, 30):
        marks.put(time)
        marks.segment(time + 2)
    assert (marks.at(25, warnings.append), "a clock was wrong" in warnings[0]) == (3, True)


def test_a_snapshot_that_got_its_time_after_a_slow_upload_is_no_wrong_clock(tmp_path):
    marks = Marks(tmp_path, 100, mark=T0 * 1000)
    for time in (20, 60, 110):
        marks.put(time)
        marks.segment(time + 2)
    assert [marks.at(time, pytest.fail) for time in (30, 70, 105, 111)] == [2, 3, 3, 4]
    with pytest.raises(point.Outside, match="does not have the time"):
        marks.at(10)


def test_changes_without_marks_after_one_from_the_future_are_uncertain(tmp_path):
    marks = Marks(tmp_path, 0)
    for mark, end in ((DAY, 4), (None, 10), (None, 18)):  # as release 0.2.0 writes them
        marks.put(mark)
        marks.segment(end)
    with pytest.raises(point.Uncertain, match=r"from revision 3 to revision 4\. Give a revision instead of the time\."):
        marks.at(13)
    assert marks.at(18) == 4


@pytest.mark.parametrize(
    "seeds", [range(12), pytest.param(range(12, 400), marks=pytest.mark.soak)], ids=["few", "many"]
)
def test_a_time_gives_the_true_revision_or_a_range_that_has_it(tmp_path, seeds):
    seen = Counter()
    for seed in seeds:
        draw = random.Random(seed)
        marks, error = Marks(tmp_path / str(seed), 0), draw.choice([DAY, -DAY])
        wrong = range(begin := draw.randrange(2, 9), begin + draw.choice([0, 1, 1, 3]))
        flaps = seed % 2  # the clock can be right at the end of a segment, between two wrong writes
        for number in range(1, 14):  # revision N + 1 is made at 10 N
            marks.put(10 * number + error * (number in wrong))
            if draw.random() < 0.6 or number == 13:
                is_right = number not in wrong or ((flaps or number == wrong[-1]) and draw.random() < 0.5)
                marks.segment(10 * number + 2 + (0 if is_right else error))
        for number in draw.sample(range(13), 6):
            try:
                assert marks.at(10 * number + 5) == number + 1, seed
                seen["exact after a wrong clock"] += bool(wrong) and number > wrong[-1]
            except point.Uncertain as doubt:
                first, last = re.search(r"from \D*(\d*)\D* to \D*?(\d*)\.", str(doubt)).groups()
                assert wrong, seed
                assert int(first or 0) <= number + 1 <= int(last or 99), seed
                seen["uncertain"] += 1
    assert seen["exact after a wrong clock"]
    assert seen["uncertain"]


# ---- retention


@pytest.mark.parametrize("command", ["list", "restore", pytest.param("verify", marks=pytest.mark.soak)])
def test_retention_at_any_moment_is_no_damage(tmp_path, command):
    cluster = written(tmp_path / "original", puts=2)
    cluster.record_hash()
    cluster.put(b"key", b"000001")
    cluster.segments()
    cluster.snapshot()
    for path in cluster.directory.rglob("*"):  # the storage's clock must agree that they are old
        os.utime(path, (path.stat().st_mtime - 100,) * 2)
    idle(cluster, 100)
    for moment in range(1000):
        directory = shutil.copytree(cluster.directory, tmp_path / str(moment))
        store, calls = open_store(str(directory)), iter(range(1000))

        def get(name, real=store.get, calls=calls, moment=moment, directory=directory):
            if next(calls) == moment:
                assert Retention(Archive(open_store(str(directory))), 10).run(cluster.now, pytest.fail)
            return real(name)

        store.get = get
        if command == "list":
            assert Archive(store).catalogue().damage == []
        elif command == "verify":
            assert verify_archive.verify(Archive(store), str(tmp_path)).faults == []
        else:
            try:
                with past.from_archive(Archive(store), b"", None, revision=3, warn=pytest.fail) as state:
                    assert state.revision == 3
            except point.Outside:
                assert len(list(directory.glob("snapshots/*.json"))) == 1
        if next(calls) <= moment:
            break
    assert moment > 3


def test_a_damaged_segment_hides_the_times_in_it(tmp_path):
    cluster = written(tmp_path)
    cluster.snapshot()
    flip(max(tmp_path.glob("changes/*/*")))
    with pytest.raises(point.Broken, match="last good point is revision 4"):
        read(cluster, time=T0 + 4.5)
