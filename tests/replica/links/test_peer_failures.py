"""The log lines about a peer that cannot be reached."""

from __future__ import annotations

import pytest

from cluster.replica.health.cluster_log import ClusterLog
from cluster.replica.links.peer_failures import LINES, REPEAT_SECONDS, SECONDS, PeerFailures
from cluster.runtime import log

URL = "http://n3:2380"


def messages(capfd: pytest.CaptureFixture[str]) -> list[str]:
    return [line.partition("n1: ")[2] for line in capfd.readouterr().err.splitlines()]


def test_a_reason_is_logged_once_for_an_outage(capfd: pytest.CaptureFixture[str]) -> None:
    log.setup("n1")
    now = 0.0
    failures = PeerFailures(0xAB, lambda: now)
    for reason in ("refused", "timed out") * 3:
        failures.failed(URL, reason)
    subject = f"no connection to the member at {URL} (ID ab)"
    assert messages(capfd) == [f"{subject}: refused", f"{subject}: timed out"]
    failures.connected()
    failures.failed(URL, "refused")
    assert len(messages(capfd)) == 1
    now = REPEAT_SECONDS
    failures.failed(URL, "refused")
    assert len(messages(capfd)) == 1


def test_a_suppressed_reason_is_logged_later(capfd: pytest.CaptureFixture[str]) -> None:
    log.setup("n1")
    now = 0.0
    failures = PeerFailures(1, lambda: now)
    for number in range(100):
        failures.failed(URL, str(number))
    assert len(messages(capfd)) == LINES
    now = SECONDS
    failures.failed(URL, "99")
    assert messages(capfd)[0].endswith(": 99")


def test_a_new_member_is_not_lost_before_its_time(capfd: pytest.CaptureFixture[str]) -> None:
    log.setup("n1")
    lines = ClusterLog(1, 30, 0.1)
    lines.peers({}, {}, 99)
    for tick in (100, 130):
        lines.peers({3: URL}, {3: False}, tick)
    assert messages(capfd) == []
    lines.peers({3: URL}, {3: False}, 131)
    assert messages(capfd) == [f"lost member 3 at {URL}: no message for 3.0 s"]
