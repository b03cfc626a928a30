"""When the backup agent is ready. tests/system/operations/test_backup_run.py has a real one."""

from __future__ import annotations

import time

import pytest

from kvorum import errors
from kvorum._shared.backup.objects import StoreError
from kvorum.ctl.backup.agent.failures import Failures
from kvorum.ctl.backup.agent.metrics import BackupMetrics
from kvorum.ctl.backup.agent.readiness import LATE_SECONDS, Readiness
from kvorum.ctl.backup.writer import DATED_HEAD_SECONDS, HEAD_SECONDS
from tests.kvorum._shared.backup.sites import World


def start(world: World) -> Readiness:
    site = world.production
    site.start()
    site.metrics.readiness = Readiness(lambda: world.now)
    return site.metrics.readiness


def test_a_new_archive_needs_a_snapshot_and_an_idle_cluster_stays_ready() -> None:
    world = World()
    readiness = start(world)
    assert readiness.problem() == "the agent is starting"
    world.production.write()
    world.production.agent.follow()
    world.production.agent.flush()
    assert readiness.problem() == "waiting for a snapshot: the archive has none"
    world.production.agent.take_snapshot()
    for _ in range(30):
        world.run(5, idle=True)
        assert readiness.problem() == ""


def test_a_restarted_agent_is_ready_once_it_has_continued_the_archive() -> None:
    world = World()
    world.run(10)
    readiness = start(world)
    assert readiness.problem() == "the agent is starting"
    world.run(10, idle=True)
    assert readiness.problem() == ""


@pytest.mark.parametrize(("refuses", "pause"), [(set(), HEAD_SECONDS), ({"overwrite"}, DATED_HEAD_SECONDS)])
def test_an_agent_that_hangs_stops_being_ready(refuses: set[str], pause: float) -> None:
    world = World()
    readiness = start(world)
    world.bucket.refuses = refuses
    world.run(15, idle=True)
    world.now += pause + LATE_SECONDS
    assert readiness.problem() == ""
    world.now += 1
    assert readiness.problem() == f"nothing was stored for {pause + LATE_SECONDS + 1:.0f} s"


def test_an_idle_agent_notices_that_the_storage_is_down() -> None:
    world = World()
    readiness = start(world)
    world.run(10, idle=True)
    world.bucket.refuses = {"everything"}
    world.run(5, idle=True)
    assert readiness.problem() == "cannot record how far the archive reaches: down"
    world.bucket.refuses = set()
    world.run(5, idle=True)
    assert readiness.problem() == ""


@pytest.mark.parametrize("lost", ["snapshots/", "changes/"])
def test_lost_objects_end_the_readiness_until_they_are_replaced(lost: str) -> None:
    world = World()
    readiness = start(world)
    world.run(30)
    for name in list(world.bucket.objects):
        if name.startswith(lost):
            del world.bucket.objects[name]
    world.now += 30
    world.production.agent.check_archive()
    assert "the archive has lost" in readiness.problem()
    world.run(15)
    assert readiness.problem() == ""


def test_only_the_failures_of_storing_tasks_count() -> None:
    metrics = BackupMetrics()
    failures, readiness = Failures(metrics, time.monotonic), metrics.readiness
    readiness.extended(3600)
    for task in ("hash", "check", "retention", "uploads"):
        failures.failed(task, StoreError("denied"))
    assert readiness.problem() == ""
    failures.failed("snapshot", StoreError("denied"))
    failures.failed("changes", errors.NoLeader())
    assert readiness.problem() == "cannot back up changes: etcdserver: no leader"
    failures.succeeded("changes")
    assert readiness.problem() == "cannot take a snapshot: denied"
    failures.succeeded("snapshot")
    assert readiness.problem() == ""
