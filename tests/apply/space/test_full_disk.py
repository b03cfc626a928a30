"""The apply process keeps the space that the recovery from a full disk needs, and recovers by itself."""

from __future__ import annotations

import errno
from dataclasses import replace

import pytest

from cluster.apply.space.defragmenter import SETTLE_SECONDS
from cluster.apply.space.reserve_file import ReserveFile
from cluster.apply.space.sweeper import STALL_SECONDS
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.engine.blob_garbage import BlobBytes
from storage.engine.rocks_errors import StoreDamaged
from storage.sizes.disk import REWRITE_BYTES_MAX, SEGMENT_BYTES, DiskSizes
from storage.sizes.memory import SIZES
from tests.apply.harness import ApplydHarness, proposals, put
from tests.support.memory_engine import MemoryEngine

MIB = 1 << 20
RESERVE = DiskSizes().reserve_bytes
DEFRAGMENT = wire.encode(Method.DEFRAGMENT, Kind.CALL, 0, 1, b"")


class Disk(MemoryEngine):
    """An engine with files of a given size, on a disk with a reserve."""

    file_bytes = RESERVE
    is_lent = False
    is_busy = False
    now = 1000.0

    def __init__(self, files: int, free: int) -> None:
        super().__init__()
        self.files, self.free, self.held = files, free, True
        self.defragmentations = self.rewriting = self.blobs = self.memtable = 0
        self.failure: OSError | None = None

    def size_bytes(self) -> int:
        return self.files

    def memtable_bytes(self) -> int:
        return self.memtable

    def blob_bytes(self) -> BlobBytes:
        return BlobBytes(self.blobs, self.blobs)

    def is_settled(self) -> bool:
        return not self.is_busy

    def begin_defragment(self) -> None:
        self.defragmentations += 1

    def defragmented(self) -> bool:
        if self.failure is not None:
            raise self.failure
        return True

    def hold(self) -> None:
        self.held, self.is_lent, self.free = True, False, self.free - RESERVE

    def lend(self) -> None:
        self.release()
        self.is_lent = True

    def release(self) -> None:
        self.free += RESERVE * self.held
        self.held = self.is_lent = False


def member(disk: Disk, data: int) -> ApplydHarness:
    harness = ApplydHarness(
        engine=disk,
        disk_free_bytes=lambda: disk.free,
        rewriting_bytes=lambda: disk.rewriting,
        reserve=disk,
        clock=lambda: disk.now,
    )
    resize(harness, data)
    harness.attach()
    harness.catch_up()
    harness.tick(1)
    return harness


def resize(harness: ApplydHarness, data: int) -> None:
    harness.keyspace.state = replace(harness.keyspace.state, size=data)


@pytest.mark.parametrize(("files", "rewrite"), [(300 * MIB, 150 * MIB), (9 * REWRITE_BYTES_MAX, REWRITE_BYTES_MAX)])
@pytest.mark.parametrize("spare", [0, MIB])
def test_writes_leave_room_to_rewrite_half_of_the_store(files: int, rewrite: int, spare: int) -> None:
    harness = member(Disk(files, RESERVE + rewrite + spare), files // 2)
    assert harness.apply.metrics.disk_headroom_bytes.value == spare
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    assert len(proposals(harness)) == bool(spare)
    assert [status for status, _ in harness.answers().values()] == ([] if spare else [Code.RESOURCE_EXHAUSTED])


def test_a_burst_of_writes_is_refused_before_the_next_tick() -> None:
    disk = Disk(300 * MIB, RESERVE + 150 * MIB + MIB)
    harness = member(disk, 150 * MIB)
    for number in range(10):
        harness.turn(ClientFrame(b"c", put(number, b"%d" % number, bytes(100_000))))
        for proposal in proposals(harness):
            disk.free -= 300_000
            harness.commit(proposal)
    statuses = [status for status, _ in harness.answers().values()]
    assert statuses == [Code.OK] * 4 + [Code.RESOURCE_EXHAUSTED] * 6


@pytest.mark.parametrize(("blobs", "rewrite"), [(30, 150), (90, 225), (100, 250), (120, 225), (290, 150)])
@pytest.mark.parametrize("spare", [0, MIB])
def test_writes_leave_more_room_if_the_store_can_consist_of_long_keys(blobs: int, rewrite: int, spare: int) -> None:
    disk = Disk(300 * MIB, RESERVE + rewrite * MIB + spare)
    disk.blobs = blobs * MIB
    harness = member(disk, (300 + blobs) * MIB // 2)
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    assert len(proposals(harness)) == bool(spare)


@pytest.mark.parametrize(("free", "accepted"), [(RESERVE + MIB, 1), (RESERVE, 0)])
def test_a_running_rewrite_may_use_its_room_but_not_that_for_flushes(free: int, accepted: int) -> None:
    disk = Disk(300 * MIB, free)
    disk.rewriting = 200 * MIB
    harness = member(disk, 150 * MIB)
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    assert len(proposals(harness)) == accepted


@pytest.mark.parametrize(
    ("free", "left", "defragmentations", "held"),
    [
        (200 * MIB, 90 * MIB, 1, True),
        (200 * MIB, 145 * MIB, 0, True),  # too little was deleted
        (900 * MIB, 0, 0, True),  # the disk is not full
        (0, 20 * MIB, 1, False),
        (0, 100 * MIB, 0, True),  # the rest would not fit
    ],
)
def test_a_full_disk_is_defragmented_once_when_that_helps(
    free: int, left: int, defragmentations: int, held: bool
) -> None:
    disk = Disk(300 * MIB, free)
    harness = member(disk, 150 * MIB)
    resize(harness, left)
    harness.tick(10)
    assert (disk.defragmentations, disk.held) == (defragmentations, held)


def test_a_full_disk_with_large_values_recovers_when_half_of_them_are_deleted() -> None:
    """They are stored once, so the free space is less than twice the rest."""
    disk = Disk(1010 * MIB, 500 * MIB)
    disk.blobs = 1000 * MIB
    harness = member(disk, 1000 * MIB)
    harness.tick(10)
    assert disk.defragmentations == 0
    resize(harness, 500 * MIB)
    harness.tick(10)
    assert disk.defragmentations == 1


def test_a_caller_gets_the_reserve_and_it_is_taken_back_when_there_is_room() -> None:
    disk = Disk(300 * MIB, 0)
    harness = member(disk, 150 * MIB)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    harness.tick(10)
    assert (harness.answers(), disk.held) == ({1: (Code.OK, b"")}, False)
    disk.files, disk.free = 0, 300 * MIB
    harness.tick(1)
    assert disk.held


@pytest.mark.parametrize(
    ("left", "files", "is_returned"),
    [(150, 300, True), (60, 120, True), (130, 265, False)],
    ids=["nothing was deleted", "enough was freed", "writes need it"],
)
def test_a_defragmentation_borrows_the_reserve_before_it_could_run_out_of_space(left, files, is_returned) -> None:
    disk = Disk(300 * MIB, 150 * MIB)
    harness = member(disk, 150 * MIB)
    resize(harness, left * MIB)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    while not disk.defragmentations:
        harness.tick(1)
    assert not disk.held
    assert harness.apply.metrics.disk_headroom_bytes.value == -RESERVE
    disk.free += disk.files - files * MIB
    disk.files = files * MIB
    harness.tick(10)
    assert (harness.answers(), disk.held) == ({1: (Code.OK, b"")}, is_returned)


def test_a_new_process_takes_back_a_reserve_that_was_lent(tmp_path) -> None:
    reserve = ReserveFile(str(tmp_path), str(tmp_path), DiskSizes())
    reserve.hold()
    reserve.lend()
    assert ReserveFile(str(tmp_path), str(tmp_path), DiskSizes()).is_lent
    disk = Disk(300 * MIB, 150 * MIB)
    disk.lend()
    member(disk, 150 * MIB).tick(1)
    assert (disk.held, disk.free) == (True, 150 * MIB)


def lack(mebibytes: int) -> bytes:
    remedy = f"free {mebibytes * MIB} bytes ({mebibytes} MiB) on the member's disk, or enlarge it"
    return f"No space left on device: {remedy}".encode()


def refusal(mebibytes: int) -> tuple[int, bytes]:
    return Code.RESOURCE_EXHAUSTED, b"kvorum: cannot defragment: %s, and try again" % lack(mebibytes)


@pytest.mark.parametrize(
    ("free", "rewriting", "blobs", "lacking"), [(200, 0, 0, 164), (0, 0, 0, 364), (0, 50, 0, 314), (0, 0, 100, 296)]
)
def test_a_defragmentation_without_space_is_tried_twice_and_names_what_it_lacks(
    free, rewriting, blobs, lacking
) -> None:
    """The tables, a blob file, a WAL segment and the space for flushes must fit. The reserve file provides a part."""
    disk = Disk(300 * MIB, free * MIB)
    disk.rewriting, disk.blobs = rewriting * MIB, blobs * MIB
    disk.failure = OSError(errno.ENOSPC, "full")
    harness = member(disk, 300 * MIB)
    for attempts in 2, 4:
        harness.turn(ClientFrame(b"c", DEFRAGMENT))
        harness.tick(10)
        assert (disk.defragmentations, harness.answers()) == (attempts, {1: refusal(lacking)})


def test_a_defragmentation_that_fails_despite_free_space_says_so() -> None:
    disk = Disk(300 * MIB, 900 * MIB)
    disk.failure = OSError(errno.ENOSPC, "full")
    harness = member(disk, 150 * MIB)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    harness.tick(10)
    assert b"although %d bytes are free now" % (900 * MIB + RESERVE) in harness.answers()[1][1]


def test_the_automatic_defragmentation_after_an_opening_is_not_repeated() -> None:
    disk = Disk(300 * MIB, 200 * MIB)
    disk.failure = OSError(errno.ENOSPC, "full")
    member(disk, 0).tick(10)
    assert disk.defragmentations == 1


@pytest.mark.parametrize("settles", [False, True])
def test_a_defragmentation_waits_for_a_busy_store_but_not_for_ever(settles: bool) -> None:
    disk = Disk(300 * MIB, 900 * MIB)
    disk.is_busy = True
    harness = member(disk, 150 * MIB)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    harness.tick(3)
    assert (disk.defragmentations, harness.answers()) == (0, {})
    if settles:
        disk.is_busy = False
    else:
        disk.now += SETTLE_SECONDS
    harness.tick(2)
    assert (disk.defragmentations, harness.answers()) == (1, {1: (Code.OK, b"")})


def test_callers_learn_what_is_lacking_before_a_full_disk_ends_the_process() -> None:
    disk = Disk(300 * MIB, 900 * MIB)
    disk.is_busy = True
    harness = member(disk, 150 * MIB)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    harness.tick(1)
    harness.turn(ClientFrame(b"d", DEFRAGMENT))
    disk.free = 0
    assert harness.apply.report_full_disk()
    assert not harness.apply.report_full_disk(), "nobody waits any longer"
    assert harness.answers() == harness.answers(b"d") == {1: refusal(364)}


def test_a_sweep_without_space_tells_those_who_wait_for_it_and_continues_later() -> None:
    disk = Disk(300 * MIB, 900 * MIB)
    harness = member(disk, 150 * MIB)
    harness.turn(ClientFrame(b"c", put(1, b"a") + put(2, b"a")))
    harness.commit_all()
    harness.answers()
    disk.held, disk.free, disk.memtable = False, 0, DiskSizes().memtable_bytes_max
    request = pb.CompactionRequest(revision=harness.keyspace.revision, physical=True)
    harness.turn(ClientFrame(b"c", wire.encode(Method.COMPACT, Kind.CALL, 0, 3, request.SerializeToString())))
    harness.commit_all()
    assert harness.answers() == {3: (Code.INTERNAL, b"kvorum: compacted, but cannot free the space yet: " + lack(428))}
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    disk.now += STALL_SECONDS
    harness.tick(2)
    assert (harness.answers(), harness.keyspace.sweeping) == ({1: refusal(428)}, True)
    assert not harness.apply.space.sweeper.busy
    disk.free = disk.memtable // 4
    disk.now += STALL_SECONDS
    harness.tick(5)
    assert not harness.keyspace.sweeping


@pytest.mark.parametrize(("free", "has_reserve"), [(900 * MIB, True), (200 * MIB, False), (0, False)])
def test_a_defragmentation_that_runs_out_of_space_is_repeated_with_the_reserve(free, has_reserve) -> None:
    disk = Disk(300 * MIB, 900 * MIB)
    harness = member(disk, 150 * MIB)
    for attempts in 2, 4:
        disk.free = 900 * MIB
        harness.tick(1)
        disk.failure = OSError(errno.ENOSPC, "full")
        harness.turn(ClientFrame(b"c", DEFRAGMENT))
        harness.tick(1)
        assert (disk.defragmentations, disk.held) == (attempts - 1, True)
        disk.free = free
        harness.tick(1 if has_reserve else 2)
        assert (disk.defragmentations, disk.held, harness.answers()) == (attempts, has_reserve, {})
        disk.failure = None
        harness.tick(1)
        assert harness.answers() == {1: (Code.OK, b"")}


@pytest.mark.parametrize(
    ("filled", "free", "held"), [(0.5, 0, False), (0.4, 0, True), (1.0, DiskSizes().flush_free_bytes, True)]
)
def test_a_sweep_gets_the_reserve_before_the_next_tick_only_if_its_flush_needs_it(filled, free, held) -> None:
    disk = Disk(300 * MIB, 900 * MIB)
    harness = member(disk, 150 * MIB)
    disk.free = free
    disk.memtable = int(filled * min(SIZES.memtable, DiskSizes().memtable_bytes_max))
    harness.apply.space.sweeper.sweeping = True
    harness.turn()
    assert disk.held == held


def test_damage_that_a_defragmentation_finds_ends_the_process() -> None:
    disk = Disk(0, 900 * MIB)
    disk.failure = StoreDamaged("000008.sst")
    harness = member(disk, 0)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    with pytest.raises(StoreDamaged):
        harness.tick(2)


OTHER_DISK = "/proc"


def test_the_reserve_file_of_a_small_disk_waits_for_two_segments_and_a_new_measurement(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("TEST_KVORUM_SEGMENT_BYTES", str(MIB))
    wal = tmp_path / "wal"
    reserve = ReserveFile(str(tmp_path), str(wal), DiskSizes(400 * MIB))
    reserve.hold()
    wal.mkdir()
    for name in ("0000000000000001.wal", "spare.tmp", "0000000000000001.spare"):
        (wal / name).touch()
        reserve.hold()
        assert not (tmp_path / "reserve").exists()
    reserve.hold()
    assert reserve.held


@pytest.mark.parametrize(("segment", "size"), [("", RESERVE), (str(MIB), MIB)])
def test_the_reserve_file_takes_blocks_and_outlives_its_process(tmp_path, monkeypatch, segment, size) -> None:
    monkeypatch.setenv("TEST_KVORUM_SEGMENT_BYTES", segment)
    ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes()).hold()
    assert size <= (tmp_path / "reserve").stat().st_blocks * 512 < 2 * size
    reserve = ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes())
    assert reserve.held
    reserve.release()
    assert not reserve.held
    assert not list(tmp_path.iterdir())


def test_a_reserve_file_for_another_size_of_the_disk_is_replaced(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("TEST_KVORUM_SEGMENT_BYTES", str(MIB))
    ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes()).hold()
    reserve = ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes(256 * MIB))
    assert (reserve.held, list(tmp_path.iterdir())) == (False, [])
    reserve.hold()
    assert (tmp_path / "reserve").stat().st_size == MIB // 4


@pytest.mark.parametrize("free", range(200, 400, 28))
def test_the_reserve_file_leaves_space_for_writes_also_if_a_segment_follows_it(free) -> None:
    disk = Disk(0, free * MIB)
    disk.held = False
    harness = member(disk, 0)
    assert disk.held == (free >= 256)
    disk.free -= SEGMENT_BYTES
    harness.tick(1)
    assert not harness.apply.space.quota.disk_full
