"""For the tests of the C parts."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from native.edge import Edge
from tests.support.memory_folder import in_memory

from .edges import Answering, Peer, stepped


@pytest.fixture
def tmp_path(tmp_path: Path) -> Iterator[Path]:
    """As ever, but in memory if possible."""
    with in_memory(tmp_path) as path:
        yield path


@pytest.fixture
def stepping() -> Iterator[tuple[Edge, Answering]]:
    """An edge that the test polls itself, and what answers there."""
    with stepped() as made:
        yield made


@pytest.fixture
def peer(stepping: tuple[Edge, Answering]) -> Iterator[Peer]:
    """A client of it."""
    made = Peer(*stepping)
    yield made
    made.close()
