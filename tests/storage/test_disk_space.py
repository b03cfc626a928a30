"""The thresholds of storage/disk_space.py agree with the code that cannot import them, or that they depend on."""

import re
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.backup_agent import space
from kvorum.overview.diagnosis import problems
from kvorum.overview.survey import Seen, Survey
from kvorum.overview.thresholds import DISK_SPARE_BYTES
from storage import disk_space
from storage.engine.rocks_options import MEMTABLES_MAX
from storage.sizes.memory import SIZES
from storage.state.requests import Limits

ROOT = Path(__file__).parents[2]


def test_the_wal_writer_leaves_the_same_reserve():
    (mib,) = re.findall(r"DISK_RESERVE_BYTES = (\d+) << 20", (ROOT / "native/src/wal/wal_writer.c").read_text())
    assert int(mib) << 20 == disk_space.DISK_RESERVE_BYTES


def test_memtables_and_batches_fit_into_their_reserves():
    assert min(disk_space.FLUSH_FREE_BYTES, disk_space.FLUSHES_BYTES // 2) >= MEMTABLES_MAX * SIZES.memtable
    assert Limits().batch_bytes_max < disk_space.WAL_RESERVE_BYTES


def test_backups_leave_the_reserve_and_a_segment():
    assert space.RESERVE_BYTES == disk_space.DISK_RESERVE_BYTES == disk_space.SEGMENT_BYTES


def test_warnings_come_before_refusals():
    assert DISK_SPARE_BYTES > disk_space.TRANSFER_FREE_BYTES


@pytest.mark.parametrize(("headroom", "reports"), [(None, 0), (DISK_SPARE_BYTES, 0), (DISK_SPARE_BYTES - 1, 1)])
def test_the_diagnosis_uses_the_headroom_if_the_member_reports_it(headroom, reports):
    values = {'kvorum_disk_free_bytes{directory="data"}': 2e9, "kvorum_disk_headroom_bytes": headroom}
    member = Seen(pb.Member(ID=1, name="n1"), "tcp://n1:2381")
    metrics = [pb.Metric(name=name, value=value) for name, value in values.items() if value is not None]
    member.status = pb.StatusResponse(leader=1, metrics=metrics)
    found = [problem.what for problem in problems(Survey(1, (member,)))]
    assert found == ["Its disk is nearly full: 2.0 GB are free."] * reports
