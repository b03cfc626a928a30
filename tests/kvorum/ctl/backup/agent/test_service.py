"""Which failures end the backup agent, and which it retries."""

from __future__ import annotations

import threading
import time
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.objects import StoreError, StoreUnavailable
from kvorum._shared.backup.store import open_store
from kvorum.ctl.backup.agent import service, source
from kvorum.ctl.backup.agent.metrics import BackupMetrics
from kvorum.ctl.backup.agent.service import Service, await_archive
from tests.kvorum._shared.backup.model import MemoryStore


@pytest.mark.parametrize(
    ("failure", "text"),
    [
        (errors.ChangesUnsupported(), "newer release on every member"),
        (errors.PermissionDenied(), "permission denied"),
        (errors.UserNotFound(), "user name not found"),
        (StoreError("no such bucket"), "no such bucket"),
    ],
)
def test_outages_are_retried_and_refusals_at_the_start_are_final(failure: Exception, text: str) -> None:
    agent = Mock(take_snapshot=lambda: False, record_hash=lambda: False)
    agent.follow.side_effect = [errors.NoLeader(), StoreUnavailable("timeout"), failure]
    running = Service(agent, Archive(MemoryStore({})), Mock(), Mock(seconds=60), BackupMetrics())
    with pytest.raises((errors.KvorumError, StoreError), match=text):
        running.run(lambda: False)
    assert agent.follow.call_count == 3
    assert agent.flush.call_count == 1 + isinstance(failure, errors.KvorumError)  # after each failure of the cluster


def test_no_later_refusal_ends_the_agent_and_each_is_reported(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(service, "POLL_SECONDS", 0.01)
    refused, metrics = Mock(side_effect=StoreError("access is denied")), BackupMetrics()
    tasks = ["changes", "snapshot", "hash", "check", "retention", "uploads"]

    def all_are_failing() -> bool:
        return all(f'kvorum_backup_failing{{task="{task}"}} 1' in metrics.render() for task in tasks)

    agent = Mock(take_snapshot=refused, record_hash=refused, check_archive=refused)
    stopping: list[bool] = []
    agent.follow.side_effect = lambda: agent.follow.call_count > 1 and not stopping and refused()
    archive = Mock(store=Mock(clean_up=refused))
    running = Service(agent, archive, Mock(), Mock(seconds=60, run=refused), metrics)
    running.run(lambda: all_are_failing() and not stopping.append(True))
    assert caplog.text.count("and will retry: access is denied") >= len(tasks)


def test_an_outage_at_the_start_is_outlasted(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    store = open_store(str(tmp_path))
    monkeypatch.setattr(service, "time", Mock(monotonic=time.monotonic))
    monkeypatch.setattr(service, "open_store", Mock(side_effect=[StoreUnavailable("down"), store, StoreError("key")]))
    assert await_archive("archive", BackupMetrics(), lambda: False).store is store
    with pytest.raises(StoreError, match="key"):
        await_archive("archive", BackupMetrics(), lambda: False)


def test_a_member_keeps_its_snapshot_during_a_slow_upload(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.ctl.backup.download.HOLD_SECONDS", 0.001)
    monkeypatch.setattr(source, "SnapshotScan", Mock())
    holds = threading.Semaphore(0)

    def call(request):
        if pb.SnapshotRequest.FromString(request.payload) == pb.SnapshotRequest(snapshot=7, hold=True):
            holds.release()
        return pb.SnapshotResponse(snapshot=7, blob=b"part", remaining_bytes=100)

    with closing(source.ClusterMember(Mock(call=call), threading.Event())) as member:
        assert next(member.snapshot()) == b"part"
        assert member.snapshot_bytes() == 104
        assert all(holds.acquire(timeout=60) for _ in range(3))
