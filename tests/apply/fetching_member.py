"""An apply process whose fetches of snapshots end as the test decides."""

from __future__ import annotations

from cluster.apply.snapshots.catch_up import CatchUp, Progress
from cluster.ipc.message_types import SnapshotReady
from cluster.ipc.snapshot_sources import Source
from storage.state.membership import Contents
from tests.apply.harness import ApplydHarness

SOURCES = [Source(2, "tcp://two:1"), Source(3, "tls://three:1")]


class Fetcher:
    """The test decides what comes of a fetch."""

    def __init__(self) -> None:
        self.started: list[tuple[Source, int]] = []
        self.progress = Progress(0, 0)
        self.going = False
        self.abandoned = 0
        self.found: Contents | None = None

    def start(self, source: Source, index: int) -> None:
        self.started.append((source, index))
        self.going = True

    def running(self) -> bool:
        return self.going

    def ready(self) -> Contents | None:
        return self.found

    def discard(self) -> None:
        self.found = None

    def abandon(self) -> None:
        self.abandoned += 1


class Member:
    """Member 1, attached to raft, with an empty store."""

    def __init__(self, found: Contents | None = None) -> None:
        self.fetcher = Fetcher()
        self.fetcher.found = found
        self.harness = ApplydHarness()
        apply = self.harness.apply
        self.catch_up = apply._catch_up = CatchUp(apply.keyspace, apply.node, apply.raft, self.fetcher, apply.health)
        self.harness.attach()
        self.session = self.harness.session

    def ready(self) -> list[object]:
        return list(self.harness.sent_to_raft(SnapshotReady))

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            self.catch_up.tick()
