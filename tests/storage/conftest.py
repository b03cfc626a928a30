"""All engines, for whatever must hold on each."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from storage.engine.base import Engine
from storage.engine.rocks import RocksEngine
from storage.engine.write_buffer import WriteBuffer
from tests.support.memory_engine import LossyEngine, MemoryEngine
from tests.support.stores import Store


@pytest.fixture(params=["memory", "lossy", "rocks", "buffered"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    engine: Engine
    if request.param == "memory":
        engine = MemoryEngine()
    elif request.param == "lossy":
        engine = LossyEngine()
    elif request.param == "buffered":
        engine = WriteBuffer(MemoryEngine(), rows_max=32)
    else:
        engine = RocksEngine(tmp_path / "store")
    yield engine
    engine.close()


@pytest.fixture
def store(engine: Engine) -> Store:
    return Store(engine)
