"""A wait returns the result, ends at its limit, and hides only the errors that it tolerates."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests import timing
from tests.timing import eventually


@pytest.mark.parametrize(("limit", "seconds"), [({}, 120), ({"timeout": 300}, 300)])
def test_a_wait_fails_at_its_limit(monkeypatch, limit, seconds):
    step = Mock()
    monkeypatch.setattr(timing, "time", SimpleNamespace(monotonic=lambda: step.call_count))
    with pytest.raises(AssertionError, match=f"a leader never happened in {seconds} s; last: TimeoutError"):
        eventually(Mock(side_effect=TimeoutError), what="a leader", step=step, **limit)


def test_only_tolerated_errors_count_as_false():
    assert eventually(Mock(side_effect=[0, ConnectionError, 7])) == 7
    with pytest.raises(ConnectionError):
        eventually(Mock(side_effect=[ConnectionError, 7]), tolerated=())
