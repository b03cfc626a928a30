"""Which errors end a view while it reads its keys again after a compaction."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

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


def ends_reload(error, began):
    return view.BaseView._ends_reload(None, error, began)


@pytest.mark.parametrize("reload", [reload_sync, reload_async])
def test_a_refused_key_is_outlasted_for_a_while_and_a_lost_permission_is_not(reload, monkeypatch):
    for module in (view, aio_view):
        monkeypatch.setattr(module, "RETRY_SECONDS", 0)
    success = (Mock(), Mock())
    reload([KEY_REFUSED, errors.Unreachable(), success])
    with pytest.raises(errors.PermissionDenied):
        reload([errors.PermissionDenied(), success])
    monkeypatch.setattr(view, "PATIENCE_SECONDS", 0)
    reload([errors.Unreachable(), success])
    with pytest.raises(errors.Refused):
        reload([KEY_REFUSED, success])
