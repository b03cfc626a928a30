"""What each failure of the disk does to a journal: errors, short writes, and no space left.

Which call fails is up to the watched disk (disk.py). An error is final; what was durable is there afterwards; a full
disk refuses whole what it has no room for, and takes more when there is room again.
"""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from native._wal import lib
from storage.log.entry import HardState
from storage.log.wal import ENTRY_OVERHEAD_BYTES, NoSpace, WalFailed, WriteAheadLog
from tests.timing import HANG_SECONDS

from .disk import ALLOCATE, CREATE, RENAME, SYNC, SYNC_DIR, WRITE, Disk, Nth, Op, watched
from .logs import entries, open_journal, recover, wait

CALL_OVERHEAD_BYTES = 128
"""The maximum overhead of one call of `append`, in addition to that of its entries."""


def live(directory: Path, durable: Callable[[int], None]) -> None:
    """Open a log and append, wait, append, through two dozen segments. `durable` is told each index that is on disk."""
    journal, _ = open_journal(directory)
    try:
        for index in range(1, 75):
            wait(journal, journal.append(HardState(1, 1, index - 1), entries(index, 1, size=1000)))
            durable(index)
    except WalFailed:
        _everything_fails(journal)
        raise


FAILURES = {
    "sync": lambda op: op.kind == SYNC,
    "sync_dir": lambda op: op.kind == SYNC_DIR,
    "write": lambda op: op.kind == WRITE,
    "rename": lambda op: op.kind == RENAME,
    "create": lambda op: op.kind == CREATE,
    "allocate": lambda op: op.kind == ALLOCATE,
}


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize("n", range(1, 21))
@pytest.mark.parametrize("what", FAILURES)
def test_the_nth_failure_is_final_and_loses_nothing_durable(tmp_path: Path, what: str, n: int) -> None:
    """At whatever call the disk fails, the errno is kept, nothing becomes durable afterwards, and every later call
    fails (docs/reference/guarantees.md, D4 and T3)."""
    policy = Nth(n, errno.EIO, FAILURES[what])
    reported: list[int] = [0]
    with watched(Disk(policy, keep_data=False)), pytest.raises(WalFailed) as failure:
        live(tmp_path / "wal", reported.append)
    assert failure.value.errno == errno.EIO
    assert policy.struck.is_set()
    state = recover(tmp_path / "wal")
    last = state.entries[-1].index if state.entries else 0
    assert reported[-1] <= last <= reported[-1] + 1
    assert state.entries == tuple(entries(1, last, size=1000))


def _everything_fails(journal: WriteAheadLog) -> None:
    """A journal that failed once never works again, and never counts anything durable."""
    position = lib.wal_durable(journal._writer)
    calls = (
        journal.durable,
        journal.wait_idle,
        lambda: journal.append(HardState(9, 9, 9), []),
        lambda: journal.append(None, entries(journal.last_index + 1, 1)),
    )
    for _ in range(2):
        for call in calls:
            with pytest.raises(WalFailed) as failure:
                call()
            assert failure.value.errno == errno.EIO
    with pytest.raises(WalFailed):
        journal.free_bytes()
    assert lib.wal_durable(journal._writer) == position
    with pytest.raises(WalFailed):
        journal.close()


def test_a_sync_that_fails_once_and_then_succeeds_is_not_believed(tmp_path: Path) -> None:
    """The kernel may report a failed write-back once and mark the pages as clean afterwards
    (docs/reference/guarantees.md, D4)."""
    policy = Nth(0, errno.EIO, lambda op: op.kind == SYNC and op.name.endswith(".wal"))
    with watched(Disk(policy)) as disk:
        journal, _ = open_journal(tmp_path / "wal", 64 << 10)
        wait(journal, journal.append(None, entries(1, 1)))
        journal.wait_idle()
        policy.n = policy.count + 1
        position = journal.append(None, entries(2, 1))
        with pytest.raises(WalFailed, match="Input/output error"):
            wait(journal, position)  # a failure is news too, perhaps behind an older one
        syncs = sum(op.kind == SYNC for op in disk.ops)
        with pytest.raises(WalFailed):
            journal.append(None, entries(3, 1))
        with pytest.raises(WalFailed):
            journal.close()
        assert sum(op.kind == SYNC for op in disk.ops) == syncs  # never tried again


def test_what_was_never_vouched_for_is_written_again_on_opening(tmp_path: Path) -> None:
    """After a failed sync the page cache may hold pages as clean that the disk never got, so another sync proves
    nothing. The new process writes the data again before it reports it as recovered (docs/reference/guarantees.md,
    D4)."""
    policy = Nth(0, errno.EIO, lambda op: op.kind == SYNC and op.name.endswith(".wal"))
    with watched(Disk(policy)):
        journal, _ = open_journal(tmp_path / "wal", 64 << 10)
        wait(journal, journal.append(None, entries(1, 1)))
        journal.wait_idle()
        policy.n = policy.count + 1
        journal.append(None, entries(2, 1))
        with pytest.raises(WalFailed):
            journal.wait_idle()
        with pytest.raises(WalFailed):
            journal.close()
    with watched(Disk()) as disk:
        journal, found = open_journal(tmp_path / "wal", 64 << 10)
        assert found.last_index == 2
        kinds = [op.kind for op in disk.ops if op.name.endswith(".wal")]
        assert kinds.index(WRITE) < kinds.index(SYNC)
        assert entries(2, 1)[0].data in next(op.data for op in disk.ops if op.kind == WRITE)
        journal.close()


@pytest.mark.parametrize("piece", [1, 7, 4095])
def test_short_writes_and_interruptions_are_carried_on(tmp_path: Path, piece: int) -> None:
    """A write may be short, and a signal may interrupt any call."""
    turn = 0

    def grudging(op: Op) -> int:
        nonlocal turn
        turn += 1
        if turn % 3 == 0 and op.kind in (SYNC, SYNC_DIR, WRITE, ALLOCATE, CREATE):
            return errno.EINTR
        return -piece if op.kind == WRITE and op.name.endswith(".wal") else 0

    with watched(Disk(grudging)):
        journal, _ = open_journal(tmp_path / "wal")
        for index in range(1, 60):
            journal.append(HardState(1, 1, 0), entries(index, 1))
        journal.close()
    assert recover(tmp_path / "wal").entries == tuple(entries(1, 59))


class Full:
    """A policy: while `full`, the disk gives no space for new files, and says so at `kind` of their changes."""

    def __init__(self, error: int, kind: int) -> None:
        self.full, self.error, self.kind = False, error, kind

    def __call__(self, op: Op) -> int:
        new = op.kind == self.kind and (op.kind not in (WRITE, SYNC) or op.name.endswith(".tmp"))
        return self.error if self.full and new else 0


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.parametrize("kind", [CREATE, ALLOCATE, WRITE, SYNC])
def test_a_full_disk_is_refused_before_anything_is_accepted(tmp_path: Path, kind: int, error: int) -> None:
    """What fits is written, what doesn't is refused as a whole, and the log goes on when there is space again."""
    policy = Full(error, kind)
    with watched(Disk(policy, keep_data=False)):
        journal, _ = open_journal(tmp_path / "wal")
        journal.wait_idle()
        policy.full = True
        accepted = 0
        while True:
            free_bytes = journal.free_bytes()
            batch = entries(accepted + 1, 3, size=200)
            try:
                position = journal.append(HardState(1, 1, accepted), batch)
            except NoSpace as caught:
                refusal = caught
                break
            accepted += 3
        assert refusal.errno == error
        assert free_bytes < 3 * (200 + ENTRY_OVERHEAD_BYTES) + CALL_OVERHEAD_BYTES  # free_bytes() had said so
        assert accepted > 20  # the current segment and the spare
        assert journal.last_index == accepted
        wait(journal, position)
        journal.append(HardState(1, 7, 0), [])  # a small one still fits
        with pytest.raises(NoSpace):
            journal.append(None, entries(accepted + 1, 30, size=200))
        policy.full = False
        while journal.free_bytes() < 1000:  # it looks for space once a second
            journal.wait_idle()
            time.sleep(0.01)
        wait(journal, journal.append(None, entries(accepted + 1, 3, size=200)))
        journal.close()
    state = recover(tmp_path / "wal")
    assert (state.hard, state.entries) == (HardState(1, 7, 0), tuple(entries(1, accepted + 3, size=200)))


def fill_up(journal: WriteAheadLog, first: int, shift: int) -> int:
    """Append smaller and smaller things until nothing fits, one of `shift` bytes among them. Returns the last index."""
    for size, times in ((1000, 99), (shift, 1), (104, 99), (8, 99), (0, 99)):
        for _ in range(times):
            try:
                journal.append(None, entries(first, 1, size=size))
            except NoSpace:
                break
            first += 1
            journal.wait_idle()
    while True:
        try:
            journal.append(HardState(1, 1, 0), [])
        except NoSpace:
            return first - 1
        journal.wait_idle()


@pytest.mark.parametrize("shift", range(0, 96, 8))
def test_releasing_makes_room_on_a_full_disk(tmp_path: Path, shift: int) -> None:
    """What frees space must not need any: the release has bytes of its own at the end of each segment."""
    policy = Full(errno.ENOSPC, ALLOCATE)
    with watched(Disk(policy, keep_data=False)):
        journal, _ = open_journal(tmp_path / "wal")
        journal.append(None, entries(1, 60))
        journal.wait_idle()
        policy.full = True
        last = fill_up(journal, 61, shift)
        for _ in range(5):
            assert journal.free_bytes() < ENTRY_OVERHEAD_BYTES
            journal.release(last)
            journal.wait_idle()
            assert fill_up(journal, last + 1, shift) > last
            last = journal.last_index
        journal.close()
    assert recover(tmp_path / "wal").entries[-1].index == last


def test_a_first_segment_that_finds_no_space_leaves_nothing_in_the_way(tmp_path: Path) -> None:
    policy = Full(errno.ENOSPC, ALLOCATE)
    policy.full = True
    with watched(Disk(policy)):
        with pytest.raises(NoSpace):
            open_journal(tmp_path / "wal")
        policy.full = False
        journal, found = open_journal(tmp_path / "wal")
        assert found.last_index == 0
        journal.close()


def test_the_disk_that_was_full_is_asked_again_without_being_told(tmp_path: Path) -> None:
    """room() is what a leader looks at before it takes proposals: it must come back by itself."""
    policy = Full(errno.ENOSPC, ALLOCATE)
    refused = threading.Event()
    asked_again = threading.Event()

    def watch(op: Op) -> int:
        answer = policy(op)
        if answer:
            (asked_again if refused.is_set() else refused).set()
        return answer

    with watched(Disk(watch, keep_data=False)):
        journal, _ = open_journal(tmp_path / "wal")
        journal.wait_idle()
        policy.full = True
        journal.append(None, entries(1, 20, size=200))
        assert refused.wait(HANG_SECONDS)
        assert asked_again.wait(HANG_SECONDS)
        journal.close()
