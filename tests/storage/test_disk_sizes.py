"""The thresholds of storage/sizes/disk.py agree with the code that cannot import them, or that they depend on."""

import pytest

from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.diagnosis import problems
from kvorum._shared.overview.survey import Seen, Survey
from kvorum._shared.overview.thresholds import DISK_SPARE_BYTES
from kvorum.ctl.backup import space
from storage.engine.rocks_options import MEMTABLES_MAX
from storage.mvcc.range_tombstones import KEYS_MAX
from storage.sizes.disk import (
    DELETED_KEYS_MAX,
    DISK_BYTES_MIN,
    LARGE_DISK_BYTES,
    SEGMENT_BYTES,
    WAL_RESERVE_BYTES,
    DiskSizes,
    rewrite_bytes,
)
from storage.state.requests import Limits

MIB = 1 << 20


@pytest.mark.parametrize("total", [0, LARGE_DISK_BYTES, 1 << 50])
def test_a_large_or_unlimited_disk_gets_the_full_reserves(total):
    disk = DiskSizes(total)
    sizes = disk.reserve_bytes, disk.flush_free_bytes, disk.flush_bytes, disk.margin_bytes, disk.transfer_free_bytes
    assert (disk.is_small, [size / MIB for size in sizes]) == (False, [64, 40, 32, 16, 256])


def test_memtables_and_batches_fit_into_their_reserves_on_every_disk():
    for total in range(MIB, LARGE_DISK_BYTES + 2 * MIB, MIB):
        disk = DiskSizes(total)
        assert min(disk.flush_free_bytes, disk.reserve_bytes // 2) >= MEMTABLES_MAX * disk.memtable_bytes_max
        assert disk.reserve_bytes >= DiskSizes(DISK_BYTES_MIN).reserve_bytes
    assert Limits().batch_bytes_max < WAL_RESERVE_BYTES


def test_only_long_keys_keep_much_space_for_the_batch_of_a_deletion():
    assert DELETED_KEYS_MAX == KEYS_MAX
    usual = rewrite_bytes(90 * MIB, 30 * MIB)
    assert rewrite_bytes(90 * MIB, 30 * MIB, mean_key_bytes=60) < usual + 2 * MIB
    assert rewrite_bytes(90 * MIB, 30 * MIB, mean_key_bytes=5000) == 120 * MIB
    assert rewrite_bytes(120 * MIB, 30 * MIB, mean_key_bytes=5000) > 200 * MIB, "on a lease"
    assert rewrite_bytes(120 * MIB, 30 * MIB, mean_key_bytes=100_000) > 240 * MIB, "one request deletes them all"


def test_only_a_disk_below_the_minimum_gets_a_warning():
    assert "128 MiB, which is below the minimum of 160 MiB" in DiskSizes(128 * MIB).shortage()
    assert DiskSizes(DISK_BYTES_MIN).shortage() == DiskSizes(0).shortage() == ""


def test_backups_leave_the_reserve_and_a_segment():
    assert space.RESERVE_BYTES == DiskSizes().reserve_bytes == SEGMENT_BYTES


def test_warnings_come_before_refusals():
    assert DiskSizes().transfer_free_bytes < DISK_SPARE_BYTES


@pytest.mark.parametrize(("headroom", "reports"), [(None, 0), (DISK_SPARE_BYTES, 0), (DISK_SPARE_BYTES - 1, 1)])
def test_the_diagnosis_uses_the_headroom_if_the_member_reports_it(headroom, reports):
    values = {'kvorum_disk_free_bytes{directory="data"}': 2e9, "kvorum_disk_headroom_bytes": headroom}
    member = Seen(pb.Member(ID=1, name="n1"), "tcp://n1:2381")
    metrics = [pb.Metric(name=name, value=value) for name, value in values.items() if value is not None]
    member.status = pb.StatusResponse(leader=1, metrics=metrics)
    found = [problem.what for problem in problems(Survey(1, (member,)))]
    assert found == ["Its disk is nearly full: 2.0 GB are free."] * reports
