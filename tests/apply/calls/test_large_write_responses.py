"""Every write gets its whole response, also when many large ones are ready at once and the client does not read."""

from __future__ import annotations

import pytest

from cluster.ipc.transport import ClientFrame
from cluster.serving import budget
from kvorum.wire import Method
from tests.apply.harness import ApplydHarness, put
from tests.support.sizes import scale_budget

VALUE = bytes(10_000)
KEYS = 30


class SlowConnection(ApplydHarness):
    blocked = disconnected = False

    def deliver(self, identity: bytes, frame: bytes) -> bool | None:
        return not self.blocked and super().deliver(identity, frame)

    def disconnect(self, identity: bytes) -> None:
        self.disconnected = True


def overwrite_all(monkeypatch: pytest.MonkeyPatch, address: str, values_max: int) -> SlowConnection:
    """Send KEYS puts that each return VALUE, and one that returns nothing. The process may hold so many values."""
    harness = SlowConnection(address=lambda identity: address)
    harness.attach()
    harness.catch_up()
    harness.turn(ClientFrame(b"c", b"".join(put(id, b"%02d" % id, VALUE) for id in range(1, KEYS + 1))))
    harness.commit_all()
    harness.inbox.clear()
    scale_budget(monkeypatch, values_max * len(VALUE) // 2)
    monkeypatch.setattr(budget, "SMALL_BYTES", len(VALUE) // 2)
    harness.blocked = True
    harness.turn(ClientFrame(b"c", b"".join(put(id, b"%02d" % id, b"") for id in range(1, KEYS + 2))))
    harness.commit_all()
    return harness


@pytest.mark.parametrize(("address", "values_max"), [("192.0.2.1", KEYS + 1), ("", KEYS + 1), ("", 5)])
def test_responses_wait_for_the_client(monkeypatch: pytest.MonkeyPatch, address: str, values_max: int) -> None:
    harness = overwrite_all(monkeypatch, address, values_max)
    total = harness.apply._calls.budget.total
    assert total.unread > KEYS * len(VALUE)
    harness.blocked = False
    harness.turn()
    harness.commit_all()
    *large, _ = responses = sorted(harness.inbox[b"c"], key=lambda each: each.id)
    assert [(each.id, each.method, each.status) for each in responses] == [
        (n + 1, Method.PUT, 0) for n in range(KEYS + 1)
    ]
    assert all(VALUE in each.payload for each in large)
    assert (total.held, harness.disconnected) == (0, False)


def test_client_is_disconnected_beyond_the_limit_of_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = overwrite_all(monkeypatch, "192.0.2.1", KEYS - 1)
    assert (harness.apply._calls.budget.total.held, harness.disconnected) == (0, True)
    assert harness.apply.metrics.clients_dropped.value == 1
