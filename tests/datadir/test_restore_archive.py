"""`kvorum snapshot restore ARCHIVE` and `kvorumctl backup verify`: points, flags, and damage of each kind."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.datadir.restore import verify_archive
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import encryption, past, point
from kvorum._shared.backup.layout import Head, History, Point, Position
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from tests.conftest import environment
from tests.kvorum._shared.backup.archived import START, Archived, State, state_of
from tests.kvorum._shared.backup.damage import flip
from tests.timing import HANG_SECONDS

BUMP = 10**9
SECRET = b"a value that must stay secret"


class Site:
    """An encrypted archive with snapshots at the revisions 1 and 4, and a segment for each revision from 2 to 7."""

    def __init__(self, root: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.root, self._capsys, self.data = root, capsys, root / "data"
        identity, recipient = encryption.generate_key()
        self.key = root / "key"
        self.key.write_text(identity)
        self.recipients = encryption.load_recipients([recipient])
        self.original = original = Archived(root / "archive", self.recipients)
        self.snapshots, self.segments = [original.snapshot()], dict[int, Path]()
        for revision in range(2, 8):
            original.put(b"%d" % revision, SECRET)
            (self.segments[revision],) = original.segments()
            original.record_hash()
            if revision == 4:
                self.snapshots.append(original.snapshot())

    def run(self, *flags: str) -> tuple[int, str, str]:
        shutil.rmtree(self.data, ignore_errors=True)
        keys = [] if any("identity" in flag for flag in flags) else [f"--age-identity={self.key}"]
        code = main.main(
            ["snapshot", "restore", str(self.original.directory), f"--data-dir={self.data}", *keys, *flags]
        )
        return code, *self._capsys.readouterr()

    def original_state(self, *flags: str, warning: str = "") -> State:
        return self.restored("--keep-history", *flags, warning=warning)

    def restored(self, *flags: str, warning: str = "") -> State:
        code, self.printed, error = self.run(*flags)
        assert code == 0, error
        assert warning in error if warning else not error
        assert {path.name for path in self.data.iterdir()} == {"LOCK", "epoch", "member.json", "store", "wal"}
        with closing(RocksEngine(self.data / "store")) as engine:
            assert not Keyspace(engine).alarms.listed()
            return state_of(Keyspace(engine))

    def refused(self, code: Exit, *flags: str) -> str:
        found, _, error = self.run(*flags)
        assert (found, self.data.exists()) == (code, False), error
        return error

    def snapshot_id(self, *flags: str) -> str:
        self.restored(*flags)
        return self.recorded("snapshot_id")

    def recorded(self, field: str) -> str:
        return str(json.loads((self.data / "member.json").read_text())[field])

    def verify(self) -> verify_archive.Report:
        before = sorted(self.root.rglob("*"))
        report = verify_archive.verify(self.original.archive(encryption.load_identities([self.key])), str(self.root))
        assert sorted(self.root.rglob("*")) == before
        return report


@pytest.fixture
def site(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setattr("native.compile.prefer", lambda: None)
    return Site(tmp_path, capsys)


def offered(error: str) -> list[str]:
    return error.split("To restore it, use ")[1].split()


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-9])


each_damage = pytest.mark.parametrize("damage", [Path.unlink, truncate, flip])
one_damage = pytest.mark.parametrize(
    "damage", [flip, *(pytest.param(damage, marks=pytest.mark.soak) for damage in (Path.unlink, truncate))]
)
Damage = Callable[[Path], None]


def test_the_flags_select_the_point(site: Site) -> None:
    states = site.original.by_revision
    assert site.original_state() == states[7]
    assert site.original_state("--to-revision=3") == states[3]
    assert site.original_state("--to-time", point.show_time(START + 5.5), warning="--to-time is 2027-01-1") == states[5]
    assert site.restored("--to-revision=6", "--bump-revision=1000")[:3] == (2000, 2000, states[6].kvs)


def test_the_three_flags_and_the_archives_cluster_id_are_the_default(site: Site) -> None:
    site.original.write(pb.LeaseGrantRequest(ID=5, TTL=60))
    site.original.segments()
    state, snapshot_id = site.restored(), site.recorded("snapshot_id")
    assert (state.revision, state.compacted, site.recorded("cluster_id")) == (2 * BUMP, 2 * BUMP, "7")
    assert (len(state.leases), 5 in state.leases) == (1, False)
    flags = f"--bump-revision={BUMP}", "--mark-compacted", "--new-lease-ids"
    assert (site.restored(*flags), site.recorded("snapshot_id")) == (state, snapshot_id)
    assert site.restored(*flags, "--cluster-id=7") == state
    assert site.restored("--new-lease-ids=false")[:4] == (*state[:3], site.original.by_revision[7].leases)


def test_a_copy_keeps_the_history_under_another_id(site: Site) -> None:
    state = site.restored("--keep-history", "--cluster-id=1")
    assert (state, site.recorded("cluster_id")) == (site.original.by_revision[7], "1")
    assert site.restored(*site.printed.split(" with ")[-1].split()) == state
    assert site.restored("--bump-revision=0") == state


def test_a_second_restore_starts_above_the_archived_timeline_of_the_first(site: Site) -> None:
    first = site.restored().revision
    end = Point(Position(first + 1), START + 100)
    site.original.writer.head(History(2, 2), Head(Position(first), end))
    for point_flag in ("--to-revision=3", "--to-point=1:7"):
        code, printed, _ = site.run(point_flag, "--history=1")
        assert (code, f", revision {4 * BUMP}, " in printed) == (0, True)


def test_members_differ_unless_they_have_the_same_list(site: Site) -> None:
    def snapshot_id(own: int, *listed: int) -> str:
        members = ",".join(f"n{number}=http://10.0.0.{number}:2380" for number in listed)
        url = f"--initial-advertise-peer-urls=http://10.0.0.{own}:2380"
        return site.snapshot_id(f"--name=n{own}", url, f"--initial-cluster={members}")

    assert snapshot_id(1, 1, 2) == snapshot_id(2, 2, 1) != snapshot_id(2, 1, 2, 3)


def test_new_lease_ids_are_the_same_from_every_chain(site: Site) -> None:
    site.original.write(pb.LeaseGrantRequest(ID=5, TTL=60))
    site.original.write(pb.PutRequest(key=b"lock", lease=5))
    site.original.segments()
    replayed, snapshot_id = site.restored(), site.recorded("snapshot_id")
    site.original.snapshot()
    assert (site.restored(), site.recorded("snapshot_id")) == (replayed, snapshot_id)
    assert site.snapshot_id("--new-lease-ids=false") != snapshot_id


def test_members_differ_unless_they_have_the_same_point(site: Site) -> None:
    first = site.snapshot_id()
    exact = site.printed.split()[-2:]
    site.original.write(pb.LeaseGrantRequest(ID=5, TTL=60))  # the revision stays
    site.original.segments()
    with_lease = site.snapshot_id()
    site.original.snapshot()
    assert site.snapshot_id() == with_lease
    assert site.snapshot_id(*exact) == first != with_lease
    assert site.snapshot_id(*exact, "--bump-revision=1", "--mark-compacted") not in (first, with_lease)


def test_an_alarm_of_the_snapshot_does_not_come_back(site: Site) -> None:
    for action in (pb.AlarmRequest.ACTIVATE, pb.AlarmRequest.DEACTIVATE):
        site.original.write(
            *(pb.AlarmRequest(action=action, memberID=1, alarm=kind) for kind in (pb.NOSPACE, pb.CORRUPT))
        )
        if action == pb.AlarmRequest.ACTIVATE:
            site.original.snapshot()
    site.original.put(b"later")
    site.original.segments()
    assert site.original_state(warning="a CORRUPT alarm was active").revision == 8


@pytest.mark.parametrize(
    "flag",
    ["--to-revision=0", "--to-revision=8", "--to-point=2:3", "--to-point=1:7:99", "--to-time=2020-01-01 00:00"],
)
def test_a_point_outside_gets_the_ranges(site: Site, flag: str) -> None:
    assert "Available: revisions 1 to 7, " in site.refused(Exit.USAGE, flag)


def test_bad_arguments_are_named(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    assert "is not a time" in site.refused(Exit.USAGE, "--to-time=soon")
    assert "is not a point" in site.refused(Exit.USAGE, "--to-point=7")
    assert "--mark-compacted required" in site.refused(Exit.USAGE, "--mark-compacted=false")
    assert "--keep-history cannot be used" in site.refused(Exit.USAGE, "--keep-history", "--bump-revision=1")
    (site.root / "other").write_text(encryption.generate_key()[0])
    assert "identit" in site.refused(Exit.USAGE, f"--age-identity={site.root}/other")
    assert main.main(["snapshot", "restore", str(site.key), f"--data-dir={site.data}", "--to-revision=2"]) == Exit.USAGE
    assert "--to-revision needs a backup archive" in capsys.readouterr().err


@each_damage
@pytest.mark.parametrize("revision", [pytest.param(6, marks=pytest.mark.soak), 7])
def test_a_damaged_segment_is_named_and_the_last_good_point_offered(site: Site, damage: Damage, revision: int) -> None:
    damage(site.segments[revision])
    name = site.segments[revision].name.split("-")[0]
    for flags in ([], ["--to-revision=7"], ["--to-time", point.show_time(START + 7)]):
        error = site.refused(Exit.DAMAGED, *flags)
        assert name in error
    assert site.original_state(*offered(error), warning=name) == site.original.by_revision[revision - 1]
    report = site.verify()
    assert name in report.faults[0]
    assert report.last_good is not None
    assert report.last_good["point"] == offered(error)[1]
    with pytest.raises(point.Unavailable, match=name):
        past.from_archive(site.original.archive(encryption.load_identities([site.key])), b"", None).__enter__()


@one_damage
def test_a_newer_snapshot_bypasses_a_damaged_segment(site: Site, damage: Damage) -> None:
    damage(site.segments[3])
    assert site.run()[0] == 0
    assert offered(site.refused(Exit.DAMAGED, "--to-revision=3")) == ["--to-point", "1:2"]
    assert site.verify().faults


@each_damage
def test_an_older_snapshot_replaces_a_damaged_one(site: Site, damage: Damage) -> None:
    older, newer = site.snapshots
    damage(newer)
    assert site.original_state(warning=newer.name) == site.original.by_revision[7]
    report = site.verify()
    assert (len(report.faults), report.last_hash_revision) == (1, 7)
    flip(site.segments[3])
    error = site.refused(Exit.DAMAGED)
    assert (newer.name in error, site.segments[3].name in error, offered(error)[1]) == (True, True, "1:2")
    damage(older)
    error = site.refused(Exit.DAMAGED)
    assert (newer.name in error, older.name in error, "no earlier good point" in error) == (True, True, True)


@one_damage
def test_an_older_history_is_never_restored_unasked(site: Site, damage: Damage) -> None:
    second = Archived(site.original.directory, site.recipients, generation=2, start=START + 100)
    snapshot = second.snapshot()
    second.put(b"second")
    second.segments()
    assert site.original_state() == second.by_revision[2]
    assert site.original_state("--to-revision=2", "--history=2") == second.by_revision[2]
    assert "--history 1: cluster 7, revisions 1 to 7" in site.refused(Exit.USAGE, "--to-revision=2")
    assert site.original_state("--to-revision=5", warning="(history 1)") == site.original.by_revision[5]
    damage(snapshot)
    assert "is ambiguous" in site.refused(Exit.USAGE, "--to-revision=2")
    for flags in (["--to-revision=2", "--history=2"], []):
        error = site.refused(Exit.DAMAGED, *flags)
        assert snapshot.name in error
    assert offered(error) == ["--to-point", "1:7"]
    assert site.run(*offered(error))[0] == 0


def test_a_crash_leaves_no_member_and_no_snapshot(site: Site) -> None:
    command = [sys.executable, "-m", "cluster.cli.main", "snapshot", "restore", str(site.original.directory)]
    command += [f"--data-dir={site.data}", f"--age-identity={site.key}"]
    variables = environment(KVORUM_FAILPOINT="restore.before_rename:panic", TMPDIR=str(site.root))
    assert subprocess.run(command, env=variables, timeout=HANG_SECONDS).returncode == -9
    assert not (site.data / "member.json").exists()
    readable = [path for path in site.root.rglob("*") if path.is_file() and SECRET in path.read_bytes()]
    assert {path.parent for path in readable} <= {site.data / "store"}
    assert main.main(command[3:]) == 0


def test_verify_compares_the_hashes(site: Site) -> None:
    report = site.verify()
    assert (report.faults, report.snapshots, report.segments, report.last_hash_revision) == ([], 2, 6, 7)
    site.original.record_hash(wrong=True)
    assert re.match(r"revision 7 has the hash \d+ when restored", site.verify().faults[0])


@pytest.mark.integration
def test_the_verify_command(site: Site) -> None:
    def run(*flags: str) -> subprocess.CompletedProcess[str]:
        (scratch := site.root / "scratch").mkdir()
        command = [str(Path(sys.executable).with_name("kvorumctl")), "backup", "verify", str(site.original.directory)]
        command += [f"--age-identity={site.key}", f"--temp-dir={scratch}", *flags]
        done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=HANG_SECONDS)
        scratch.rmdir()
        return done

    shutil.rmtree(site.original.directory / "hashes")
    done = run()
    assert (done.returncode, "is intact" in done.stdout, "no recorded hash" in done.stderr) == (0, True, True)
    flip(site.segments[7])
    done = run("-w", "json")
    assert (done.returncode, json.loads(done.stdout)["last_good"]["revision"]) == (1, 6)
