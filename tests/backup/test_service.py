"""Which failures end the backup agent, and which it retries."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from kvorum import errors
from kvorum.backup.archive import Archive
from kvorum.backup.objects import StoreError, StoreUnavailable
from kvorum.backup_agent.metrics import BackupMetrics
from kvorum.backup_agent.service import Service
from tests.backup.model import MemoryStore


@pytest.mark.parametrize(
    ("failure", "text"),
    [
        (errors.Refused("unknown method 46", errors.Code.UNIMPLEMENTED), "newer release on every member"),
        (errors.PermissionDenied(), "permission denied"),
        (StoreError("no such bucket"), "no such bucket"),
    ],
)
def test_outages_are_retried_and_refusals_are_final(failure: Exception, text: str) -> None:
    agent = Mock(take_snapshot=lambda: False, record_hash=lambda: False)
    agent.follow.side_effect = [errors.NoLeader(), StoreUnavailable("timeout"), failure]
    service = Service(agent, Archive(MemoryStore({})), Mock(), 60.0, BackupMetrics())
    with pytest.raises((errors.KvorumError, StoreError), match=text):
        service.run(lambda: False)
    assert agent.follow.call_count == 3
    assert agent.flush.call_count == 1 + isinstance(failure, errors.KvorumError)  # after each failure of the cluster
