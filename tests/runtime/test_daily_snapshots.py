"""What a member reports about the daily snapshots of its machine."""

import os
import time
from pathlib import Path

import pytest

from cluster.runtime import daily_snapshots
from kvorum._shared.backup import daily_record
from ops import references

UNITS = Path(__file__).parents[2] / "ops/systemd"
HOUR = 3600


@pytest.fixture
def record(tmp_path, monkeypatch):
    """The record's directory on a machine whose timer was enabled just now."""
    (tmp_path / "timer").touch()
    (tmp_path / "link").symlink_to(tmp_path / "timer")
    monkeypatch.setattr(daily_snapshots, "TIMER_LINK", tmp_path / "link")
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path))
    return tmp_path / daily_snapshots.RECORD


def reported():
    """The age in hours, whether one was ever taken, and whether the last has failed; as /metrics has them."""
    lines = [line for line in references.sample_scrape().splitlines() if line.startswith("kvorum_daily_snapshot_")]
    values = [float(line.split()[1]) for line in lines]
    return values and [round(values[0] / HOUR), *values[1:]]


def test_failures_and_successes_are_reported_until_the_timer_is_disabled(record):
    assert reported() == [0, 0, 0]
    daily_record.write(record, succeeded=False)
    assert reported() == [0, 0, 1]
    daily_record.write(record, succeeded=True)
    assert reported() == [0, 1, 0]
    os.utime(record / "succeeded", (0, time.time() - 30 * HOUR))
    daily_record.write(record, succeeded=False)
    assert reported() == [30, 1, 1]
    daily_snapshots.TIMER_LINK.unlink()
    assert reported() == []


def test_a_timer_that_never_fires_is_counted_from_its_installation(record, monkeypatch):
    os.utime(daily_snapshots.TIMER_LINK, (0, 0), follow_symlinks=False)  # an earlier release enabled it
    later = time.time() + 30 * HOUR
    monkeypatch.setattr(time, "time", lambda: later)
    assert reported() == [30, 0, 0]


def test_a_node_outside_systemd_reports_nothing(record, monkeypatch):
    monkeypatch.delenv("STATE_DIRECTORY")
    assert reported() == []


def test_the_units_agree_with_the_member():
    assert "\nStateDirectory=kvorum\n" in (UNITS / "kvorum.service").read_text()
    assert f"--record /var/lib/kvorum/{daily_snapshots.RECORD} " in (UNITS / "kvorum-backup.service").read_text()
    target = daily_snapshots.TIMER_LINK.parent.name.removesuffix(".wants")
    assert f"\nWantedBy={target}\n" in (UNITS / daily_snapshots.TIMER_LINK.name).read_text()
