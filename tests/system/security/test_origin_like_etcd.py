"""etcd 3.7 gives the results that tests/native/test_origin.py expects of kvorum."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests import etcd_build
from tests.native.origins import ORDERS, results

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("order", ORDERS)
def test_etcd_admits_the_same_addresses(order: str, tmp_path: Path) -> None:
    expected = {title: case.admitted != case.etcd_differs for title, case in ORDERS[order].items()}
    assert results("etcd", order, tmp_path, TEST_ETCD=etcd_build.program("etcd")) == expected
