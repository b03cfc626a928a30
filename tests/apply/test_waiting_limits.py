"""A call beyond the limit of waiting calls gets an error at once, and a metric counts it."""

from __future__ import annotations

import pytest

from cluster.apply import change_feed
from cluster.apply.leases import keepalives
from cluster.apply.space import defragmenter
from cluster.ipc.transport import ClientFrame
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.sizes.memory import SIZES
from tests.apply.harness import attached


@pytest.mark.parametrize(
    ("method", "module", "limit"),
    [
        (Method.CHANGES, change_feed, "FOLLOWERS_MAX"),
        (Method.DEFRAGMENT, defragmenter, "CALLERS_MAX"),
        (Method.LEASE_TIME_TO_LIVE, keepalives, "WAITING_MAX"),
        (Method.SNAPSHOT, SIZES, "exports"),
    ],
)
def test_a_refusal_is_counted_once(monkeypatch, method, module, limit) -> None:
    monkeypatch.setattr(module, limit, 0)
    harness = attached()
    harness.turn(ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, 1, b"")))
    harness.catch_up()
    assert harness.answers()[1][0] == Code.RESOURCE_EXHAUSTED
    assert harness.apply.metrics.refused.value == 1
