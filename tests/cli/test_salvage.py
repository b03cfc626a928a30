"""`kvorum export --salvage` on real stores and WALs with damage, compared with an intact store."""

from __future__ import annotations

import ast
import fcntl
import random
import re
import shutil
from collections import Counter
from contextlib import closing
from pathlib import Path

import bcrypt
import pytest

from cluster.apply.proposer.high_water import open_high_water
from cluster.cli import export, main, salvage
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from storage import formats
from storage.engine import manifest, rocks_options
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.log.entry import Entry, HardState
from storage.log.wal import WriteAheadLog
from storage.mvcc import range_tombstones
from storage.salvage.losses import KeySet
from storage.snapshot import damage, restore
from tests.support.filled_stores import opened
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, delete_op, put_op, range_op

EQUAL, GREATER = pb.Compare.EQUAL, pb.Compare.GREATER


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rocks_options, "BLOCK_BYTES", 256)
    monkeypatch.setattr(rocks_options, "MANIFEST_BYTES", 500)
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 3)


class Member:
    """A data directory, and `model`, an intact store with all entries."""

    def __init__(self, path: Path) -> None:
        self.path, self.model = path, Store()
        path.mkdir()
        self.engine = RocksEngine(path / "store")
        self.engine.share_values(formats.STORE_DESCRIBED)
        self._keyspace = Keyspace(self.engine)

    def write(self, *requests) -> None:
        self.model.outcome(*requests)

    def flush(self) -> None:
        for data in self.model.log[self._keyspace.applied[0] :]:
            txn = self._keyspace.begin()
            txn.apply(txn.index + 1, 1, data)
            self._keyspace.commit(txn)
        self.engine.flush()

    def sweep(self) -> None:
        while self._keyspace.sweep():
            pass

    def stop(self, *, released: int | None = None, voters: int = 0) -> None:
        """The WAL begins after entry `released`, by default the last flushed one."""
        flushed = self._keyspace.applied[0]
        self.engine.close()
        damage.write_note(self.path / "store", damage.Note(flushed, voters))
        released = flushed if released is None else released
        prev = (released, min(released, 1))
        wal, _ = WriteAheadLog.open(self.path / "wal", cluster_id=1, member_id=1, segment_bytes=1 << 16, prev=prev)
        with closing(wal):
            for index, data in enumerate(self.model.log[released:], released + 1):
                wal.append(HardState(1, 1, index - 1), [Entry(1, index, 0, data)])
        open_high_water(str(self.path / "wal")).advance(len(self.model.log), 1, self.model.keyspace.revision)
        for spare in self.path.glob("wal/*spare*"):
            spare.unlink()

    def spoil(self, content: bytes, suffix: str = "*") -> None:
        """Damage every copy of `content` in the store."""
        files = [file for file in self.path.glob(f"store/0*.{suffix}") if content in file.read_bytes()]
        assert files
        for file in files:
            file.write_bytes(file.read_bytes().replace(content, content[:-1] + b"?"))


def files_in(path: Path) -> dict[Path, tuple[int, bytes]]:
    found = [path, *path.rglob("*")]
    return {file: (file.stat().st_mtime_ns, file.read_bytes() if file.is_file() else b"") for file in found}


class NoManifest(Exception):
    """MANIFEST is damaged before its first version, and the WAL is not complete."""


class Salvaged:
    """The restored snapshot, and the printed list."""

    def __init__(self, path: Path, capsys) -> None:
        target, before = path.with_suffix(".db"), files_in(path)
        code = salvage.main(str(path), str(target))
        self.text, self.errors = capsys.readouterr()
        assert files_in(path) == before
        if code == Exit.DAMAGED and re.search(r"has no MANIFEST|MANIFEST-\d+ is unusable", self.errors):
            raise NoManifest
        assert code == (0 if "no key is lost" in self.text else salvage.INCOMPLETE), self.errors
        assert not list(path.parent.glob("*.salvage"))
        engine = MemoryEngine()
        restore.restore(opened(target.read_bytes()), engine)
        self.store = Store(engine)
        self.kvs = {kv.key: kv for kv in self.store.range(b"\0", b"\0").kvs}
        self.lines = [line for line in self.text.splitlines() if re.match("[a-z]+: ", line)]

    def lists(self, kind: str, key: bytes) -> bool:
        for line in self.lines:
            names = [ast.literal_eval("b" + name) for name in re.findall(r'"(?:[^"\\]|\\.)*"', line)]
            if line.startswith(kind) and names:
                if len(names) > 1:
                    end = names[1]
                elif line.count('" on'):
                    end = b"\xff"
                else:
                    end = names[0] + b"\0"
                if names[0] <= key < end:
                    return True
        return False

    def compare(self, model: Store) -> None:
        """Each key is exact, or absent and listed as lost, or has the right value and is listed as inexact."""
        expected = {kv.key: kv for kv in model.range(b"\0", b"\0").kvs}
        assert not self.kvs.keys() - expected.keys(), "a deleted key is back"
        found = re.search(r"the revisions above (\d+)", self.text)
        for key, kv in expected.items():
            if key not in self.kvs:
                assert self.lists("lost", key), key
                continue
            got = pb.KeyValue.FromString(self.kvs[key].SerializeToString())
            if self.lists("inexact", key):
                got.version, got.create_revision = kv.version, kv.create_revision
            for name in ("create_revision", "mod_revision"):
                if found and getattr(got, name) > int(found[1]):
                    setattr(got, name, getattr(kv, name))
            assert got == kv
        if "of the leases" not in self.text:
            assert self.store.keyspace.leases.granted == model.keyspace.leases.granted
        if "position in the log" not in self.text:
            assert self.store.keyspace.revision > model.keyspace.revision


def random_request(dice: random.Random, model: Store, keys: list[bytes]):
    key, other = dice.sample(keys, 2)
    end = min(keys[-1], b"%03d" % (int(key) + dice.randrange(1, 7)))
    value = dice.randbytes(dice.choice([5, 40, 1100]))
    lease = dice.choice([0, 0, 0, 1, 2])
    kv = (model.range(key).kvs or [pb.KeyValue()])[0]
    compare = dice.choice(
        [
            pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=kv.mod_revision),
            pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=dice.choice([0, kv.create_revision])),
            pb.Compare(key=key, target=pb.Compare.VERSION, version=kv.version),
            pb.Compare(key=key, target=pb.Compare.LEASE, lease=kv.lease),
            pb.Compare(key=key, target=pb.Compare.VALUE, value=kv.value),
            pb.Compare(key=key, range_end=end, target=pb.Compare.VERSION, result=GREATER, version=1),
        ]
    )
    failure = dice.choice([range_op(key), put_op(key, b"failed"), delete_op(other)])
    weighted = [
        (20, pb.PutRequest(key=key, value=value, lease=lease)),
        (1, pb.PutRequest(key=key, ignore_value=True)),
        (1, pb.PutRequest(key=key, value=value, ignore_lease=True)),
        (8, pb.TxnRequest(compare=[compare], success=[put_op(other, value)], failure=[failure])),
        (3, pb.DeleteRangeRequest(key=key)),
        (1, pb.DeleteRangeRequest(key=key, range_end=end)),
        (3, pb.LeaseGrantRequest(ID=dice.choice([1, 2]), TTL=dice.randrange(10, 99))),
        (0.5, pb.LeaseRevokeRequest(ID=dice.choice([1, 2]))),
        (0.5, pb.CompactionRequest(revision=model.keyspace.revision)),
    ]
    return dice.choices([request for _, request in weighted], [weight for weight, _ in weighted])[0]


def random_member(path: Path, dice: random.Random) -> Member:
    member, keys = Member(path), [b"%03d" % number for number in range(40)]
    flushes = [0]
    for last in (False, False, False, False, True):
        write_count = dice.randrange(30) if last else dice.randrange(10, 60)
        for _ in range(write_count):
            member.write(*(random_request(dice, member.model, keys) for _ in range(dice.randrange(1, 4))))
        if last:
            break
        member.flush()
        if dice.random() < 0.5:
            member.sweep()
        if dice.random() < 0.2:
            member.engine.flush()
            member.engine._db.compact_range(None, None)
        flushes.append(len(member.model.log))
    member.stop(released=dice.choice([*flushes, *flushes[-1:] * 4]))
    return member


def damage_a_file(path: Path, dice: random.Random) -> None:
    pattern = dice.choice(["store/*.sst"] * 5 + ["store/*.blob"] * 3 + ["store/[CM]*", "wal/*.wal"])
    files = sorted(file for file in path.glob(pattern) if file.stat().st_size)
    if not files:
        return
    file = dice.choice(files)
    content, how = bytearray(file.read_bytes()), dice.random()
    at = dice.randrange(len(content.rstrip(b"\0")) or 1)
    if how < 0.75:
        for _ in range(dice.choice([1, 1, 10])):
            content[dice.randrange(len(content.rstrip(b"\0")) or 1)] ^= 1 << dice.randrange(8)
    elif how < 0.9:
        del content[at:]
    file.write_bytes(content)
    if how >= 0.9 and len(files) > 1:
        file.unlink()


def trial(tmp_path: Path, capsys, seed: int, rounds: int) -> Counter:
    dice, seen = random.Random(seed), Counter()
    member = random_member(tmp_path / f"member{seed}", dice)
    for number in range(rounds):
        path = shutil.copytree(member.path, tmp_path / f"copy{seed}-{number}")
        damage_count = dice.choice([1, 1, 2, 4]) if number else 0
        for _ in range(damage_count):
            damage_a_file(path, dice)
        try:
            result = Salvaged(path, capsys)
        except NoManifest:
            continue
        model = member.model
        if stale := re.search(r"stale: the log after entry (\d+)", result.text):
            model = Store()
            for data in member.model.log[: int(stale[1])]:
                txn = model.keyspace.begin()
                txn.apply(txn.index + 1, 1, data)
                model.keyspace.commit(txn)
        result.compare(model)
        assert number or not result.lines, "an intact member has no losses"
        seen.update({re.sub(r'\d+|".*', "", line)[:24].strip() for line in result.lines})
        seen["recovered"] += "damage:" in result.errors and not result.lines
        shutil.rmtree(path)
    return seen


@pytest.mark.integration
@pytest.mark.parametrize("first", [0, *(pytest.param(first, marks=pytest.mark.soak) for first in range(5, 20, 5))])
def test_every_key_is_exported_correctly_or_listed(tmp_path: Path, capsys, first: int) -> None:
    seen = sum((trial(tmp_path, capsys, seed, 12 if first else 4) for seed in range(first, first + 5)), Counter())
    assert first or {"recovered", "lost: key", "lost: keys from", "undecided: entry , whose"} <= seen.keys(), seen


VICTIM = b"V" * 2000


def small_value(number: int) -> bytes:
    """A value that does not compress, so that a test can find it in a table."""
    return random.Random(number).randbytes(8)


@pytest.fixture
def member(tmp_path: Path) -> Member:
    """The store has 50 small keys and the large key "victim"."""
    member = Member(tmp_path / "data")
    member.write(*(pb.PutRequest(key=b"key%02d" % number, value=small_value(number)) for number in range(50)))
    member.write(pb.PutRequest(key=b"victim", value=b"old"), pb.PutRequest(key=b"victim", value=VICTIM))
    member.flush()
    return member


def test_one_bad_value_loses_one_key(member: Member, capsys) -> None:
    member.stop()
    member.spoil(VICTIM)
    result = Salvaged(member.path, capsys)
    assert (result.lines, len(result.kvs)) == (['lost: key "victim"'], 50)
    assert export.main(str(member.path), str(member.path.with_name("plain"))) == Exit.DAMAGED
    assert "`kvorum export --salvage`" in capsys.readouterr().err


def test_later_entries_on_a_lost_value(member: Member, capsys) -> None:
    by_revision = pb.Compare(key=b"victim", target=pb.Compare.MOD, mod_revision=member.model.keyspace.revision)
    by_value = pb.Compare(key=b"victim", target=pb.Compare.VALUE, value=VICTIM)
    member.write(pb.TxnRequest(compare=[by_revision], success=[put_op(b"decided")]))
    member.write(pb.TxnRequest(compare=[by_value], success=[put_op(b'\x1b"\n')], failure=[delete_op(b"key00")]))
    member.write(pb.PutRequest(key=b"victim", value=b"new"))
    member.stop()
    member.spoil(VICTIM)
    result = Salvaged(member.path, capsys)
    result.compare(member.model)
    assert result.lines == [
        r'lost: key "\x1b\"\n"',
        'lost: key "key00"',
        "undecided: entry 4, whose outcome depends on lost data",
        "inexact: the revisions above 54",
        'inexact: the version and create revision of key "victim"',
    ]


def test_the_history_replaces_a_damaged_block_of_latest_values(member: Member, capsys) -> None:
    member.stop()
    (table,) = member.path.glob("store/*.sst")
    table.write_bytes(table.read_bytes().replace(small_value(25), bytes(8), 1))  # `k` rows precede `r` rows
    result = Salvaged(member.path, capsys)
    assert (result.lines, len(result.kvs), "checksum mismatch" in result.errors) == ([], 51, True)


@pytest.mark.parametrize("released", [0, 2, 3])
def test_the_wal_replaces_a_missing_table(member: Member, capsys, released: int) -> None:
    member.write(pb.DeleteRangeRequest(key=b"key00"), pb.PutRequest(key=b"key01", value=b"new"))
    member.flush()
    missing = max(member.path.glob("store/*.sst"))
    member.write(pb.PutRequest(key=b"key02", value=b"newest"))
    member.flush()
    member.stop(released=released)
    missing.unlink()
    result = Salvaged(member.path, capsys)
    result.compare(member.model)
    assert (len(result.kvs), bool(result.lines)) == ((1, True) if released == 3 else (50, False))


@pytest.mark.parametrize("lost", [b"authEnabled", b"root's hash"])
def test_lost_auth_rows_do_not_open_the_cluster(member: Member, capsys, lost: bytes) -> None:
    member.write(pb.AuthUserAddRequest(name="root", hashedPassword="cm9vdCdzIGhhc2g="))
    member.write(pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthEnableRequest())
    member.flush()
    member.stop()
    member.spoil(lost[-7:])
    result = Salvaged(member.path, capsys)
    auth, password = result.store.keyspace.auth, member.path.with_suffix(".db.root-password")
    assert auth.on
    assert "lost: some or all of the users and roles" in result.lines
    assert bcrypt.checkpw(password.read_bytes().strip(), auth.users["root"].password)
    assert password.stat().st_mode & 0o777 == 0o600


def test_entries_beyond_the_commit_index_are_listed_if_there_are_other_voters(member: Member, capsys) -> None:
    member.write(pb.PutRequest(key=b"committed"))
    member.write(pb.PutRequest(key=b"last"))
    member.stop(voters=2)
    result = Salvaged(member.path, capsys)
    result.compare(member.model)
    assert result.lines == ["unconfirmed: entry 4, which may not be committed", 'unconfirmed: key "last"']


def test_replaced_entries_are_not_replayed(member: Member, capsys) -> None:
    member.write(pb.PutRequest(key=b"discarded"))
    member.stop()
    with closing(WriteAheadLog.open(member.path / "wal", cluster_id=1, member_id=1, segment_bytes=1 << 16)[0]) as wal:
        wal.append(HardState(2, 1, 3), [Entry(2, 3, 0, b"")])
    result = Salvaged(member.path, capsys)
    assert (result.lines, b"discarded" in result.kvs) == ([], False)


def test_a_store_that_was_set_aside_is_salvaged(member: Member, capsys) -> None:
    member.stop()
    damage.set_aside(member.path / "store")
    RocksEngine(member.path / "store").close()
    result = Salvaged(member.path, capsys)
    assert (result.lines, len(result.kvs)) == ([], 51)


def test_refusals(member: Member, capsys) -> None:
    member.stop()
    target = member.path.with_suffix(".db")
    command = ["export", "--salvage", str(member.path)]
    assert main.main([*command, str(member.path / "x.db")]) == Exit.USAGE
    with open(member.path / "LOCK", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert main.main([*command, str(target)]) == Exit.USAGE
    next(member.path.glob("store/MANIFEST-*")).unlink()
    assert main.main([*command, str(target)]) == Exit.DAMAGED
    assert re.search("(?s)is inside.*is running.*has no MANIFEST", capsys.readouterr().err)
    assert not target.exists()


def test_a_key_set_behaves_like_a_set() -> None:
    dice, keys, model = random.Random(1), KeySet(), set()
    for _ in range(2000):
        start, end = dice.randrange(12), dice.randrange(13)
        numbers, span = set(range(start, end)), (bytes([start]), None if end == 12 else bytes([end]))
        assert keys.overlaps(span) == bool(numbers & model)
        if dice.random() < 0.4:
            keys.add(span)
            model |= numbers
        else:
            keys.discard(span)
            model -= numbers
        assert ({n for n in range(12) if bytes([n]) in keys}, bool(keys)) == (model, bool(model))


@pytest.mark.parametrize("rest", range(10))
def test_manifest_records_cross_blocks(rest: int) -> None:
    records = [b"a" * (32768 - 7 - rest), b"b" * 70000, b"c"]
    content = manifest.encode(records)
    assert manifest.intact_records(content) == records
    assert manifest.intact_records(content[:-9]) == records[:1]
