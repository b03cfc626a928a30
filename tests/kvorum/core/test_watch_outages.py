"""Which losses of the watches' connection are logged (kvorum.core.watch_outages)."""

from __future__ import annotations

import pytest

from kvorum.core.watch_outages import WatchOutages

LOSS = "the watches have lost a: reset"


@pytest.fixture
def outages() -> WatchOutages:
    outages = WatchOutages()
    outages.served("a", 50)
    outages.lost("a", "reset", 100)
    return outages


def test_an_outage_is_logged_once_the_calls_have_outlasted_its_start(outages: WatchOutages) -> None:
    assert list(outages.take(100.5, regained_at=0)) == []
    assert list(outages.take(102, regained_at=0)) == [LOSS]
    outages.lost("a", "refused", 103)
    assert list(outages.take(104, regained_at=0)) == []
    outages.served("b", 105)
    assert list(outages.take(106, regained_at=0)) == ["the watches continue at b after 5.0 s"]
    assert list(outages.take(108, regained_at=0)) == []


@pytest.mark.parametrize("regained_at", [99, 100.5, 102])
def test_an_outage_that_the_calls_have_shared_is_not_logged_again(outages: WatchOutages, regained_at: float) -> None:
    outages.served("b", 101)
    assert list(outages.take(110, regained_at)) == []


def test_watches_that_stay_down_after_a_shared_outage_are_logged(outages: WatchOutages) -> None:
    assert list(outages.take(103, regained_at=101)) == []
    assert list(outages.take(107, regained_at=101)) == [LOSS]


def test_a_port_that_has_never_served_is_no_loss() -> None:
    outages = WatchOutages()
    outages.lost("a", "refused", 100)
    outages.served("b", 101)
    assert list(outages.take(110, regained_at=0)) == []
