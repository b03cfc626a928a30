"""A cluster whose nodes have clocks that a test can step (by clock.c, compiled here)."""

from __future__ import annotations

import time
from functools import cached_property
from pathlib import Path

from tests.system.harness.cluster import Cluster
from tests.system.harness.disk import compiled


class Clocks(Cluster):
    """Each node has a clock of its own (clock.c)."""

    @cached_property
    def library(self) -> str:
        return str(compiled(self.directory, Path(__file__).with_name("clock.c")))

    def start(self, node: int, **options: object) -> None:  # type: ignore[override]
        super().start(node, LD_PRELOAD=self.library, TEST_CLOCK=str(self._control(node)), **options)  # type: ignore[arg-type]

    def step(self, node: int, ahead: int) -> None:
        new = self._control(node).with_suffix(".new")
        new.write_text(str(ahead))
        new.rename(self._control(node))

    def ahead(self, node: int) -> float:
        """How many seconds a process of the node thinks it is ahead."""
        return self.metric(node, 'kvorum_process_last_turn_timestamp_seconds{process="raft"}') - time.time()

    def _control(self, node: int) -> Path:
        return self.directory / f"clock.{node}"
