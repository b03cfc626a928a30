"""Scales down the memory budget of clients (cluster/serving/budget.py)."""

from __future__ import annotations

import pytest

from storage.sizes.memory import SIZES


def scale_budget(monkeypatch: pytest.MonkeyPatch, unread: int) -> None:
    """The other sizes keep the proportions that they have on a large machine."""
    quarter, double = unread // 4, 2 * unread
    scaled = {"unread": unread, "building": quarter, "requests": quarter, "response": double, "unread_max": double}
    for name, size in scaled.items():
        monkeypatch.setattr(SIZES, name, size)
