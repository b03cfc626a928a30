"""Which errors end a view while it reads its keys again after a compaction."""

from __future__ import annotations

import asyncio
import itertools
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from kvorum import errors
from kvorum.core.hello import key_refused
from kvorum.recipes import view
from kvorum.recipes.aio import view as aio_view

KEY_REFUSED = key_refused("tcp://127.0.0.1:1", "refused")


def reload_sync(outcomes):
    view.View._reload(Mock(_closed=False, _read=Mock(side_effect=outcomes), _ends_reload=ends_reload))


def reload_async(outcomes):
    asyncio.run(aio_view.View._reload(Mock(_read=AsyncMock(side_effect=outcomes), _ends_reload=ends_reload)))


def ends_reload(error, refusals):
    return view.BaseView._ends_reload(None, error, refusals)


@pytest.mark.parametrize("reload", [reload_sync, reload_async])
def test_a_refused_key_is_outlasted_for_a_while_and_a_lost_permission_is_not(reload, monkeypatch):
    monkeypatch.setattr(aio_view, "RETRY_SECONDS", 0)
    monkeypatch.setattr(view, "time", Mock(monotonic=itertools.count(step=30).__next__))
    success = Mock()
    reload([*[errors.Unreachable(), KEY_REFUSED, KEY_REFUSED] * 10, success])
    with pytest.raises(errors.PermissionDenied):
        reload([errors.PermissionDenied(), success])
    with pytest.raises(errors.Refused):
        reload([*[KEY_REFUSED] * 3, success])


def test_a_watch_that_has_given_up_on_the_key_ends_the_view_without_a_reload():
    mock = MagicMock(_closed=False)
    mock._follow_watch.side_effect = KEY_REFUSED
    mock._reload.side_effect = AssertionError
    view.View._run(mock)
    assert mock._failure is KEY_REFUSED

    with pytest.raises(errors.Refused):
        asyncio.run(aio_view.View._run(mock, Mock()))
