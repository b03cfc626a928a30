"""The check of a caller's address against its certificate. origins.py has the cases."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.native.origins import ORDERS, results

pytestmark = pytest.mark.integration


@pytest.mark.soak(except_for=["hosts: files dns"])
@pytest.mark.parametrize("order", ORDERS)
def test_all_names_of_an_address_count(order: str, tmp_path: Path) -> None:
    assert results("kvorum", order, tmp_path) == {title: case.admitted for title, case in ORDERS[order].items()}
