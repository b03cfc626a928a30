"""Fixtures for pytest. Load them in conftest.py with `pytest_plugins = ["kvorum.testing.fixtures"]`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from kvorum.testing._local import Cluster, cluster

__all__ = ["kvorum_cluster", "kvorum_node"]


@pytest.fixture
def kvorum_node() -> Iterator[Cluster]:
    """An empty cluster of one member."""
    with cluster() as started:
        yield started


@pytest.fixture
def kvorum_cluster() -> Iterator[Cluster]:
    """An empty cluster of three members."""
    with cluster(members=3) as started:
        yield started
