"""Runs the sender of snapshots alone. The test plays its clients and its exports."""

from __future__ import annotations

from typing import Any

from cluster import version
from cluster.apply.proposer.callers import Caller
from cluster.apply.snapshots.sender import (
    ExportOptions,
    Snapshots,
    window_for,
)
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.apply.exports import Export

ELECTION = 10


class SenderHarness:
    def __init__(self) -> None:
        self.exports: list[Export] = []
        self.answers: dict[int, tuple[int, bytes]] = {}
        self.durable = 1
        self.ticks = 0
        self.refuse: OSError | None = None
        self.possible = True
        self.applied = 1
        self.transfers: list[object] = []
        self.gone: set[bytes] = set()
        self.snapshots = Snapshots(
            self.start,
            self.answer,
            self,  # type: ignore[arg-type]
            self,
            is_gone=self.gone.__contains__,
            epoch=7,
            election_ticks=ELECTION,
        )

    def flush(self) -> int:
        """cluster.apply.space.flushes.Flushes."""
        return self.applied

    def sending(self, member: int) -> None:
        self.transfers.append(member)

    def sent(self, member: int, *, complete: bool) -> None:
        self.transfers.append((member, complete))

    def start(self, order: ExportOptions) -> Export:
        if self.refuse is not None:
            raise self.refuse
        self.exports.append(Export(order))
        return self.exports[-1]

    def answer(self, caller: Caller, status: int, payload: bytes) -> None:
        assert caller.id not in self.answers
        self.answers[caller.id] = status, payload

    def caller(self, id: int, identity: bytes = b"c") -> Caller:
        return Caller(identity, id, Method.SNAPSHOT)

    def begin(self, identity: bytes = b"c", **request: Any) -> int:
        self.snapshots.begin(self.caller(-1, identity), pb.SnapshotRequest(**request))
        begun = self.told(-1)
        window = window_for(request.get("member", 0))
        assert begun == pb.SnapshotResponse(snapshot=begun.snapshot, window=window, version=version.ETCD)
        self.snapshots.turn()
        return begun.snapshot

    def ask(self, id: int, snapshot: int, identity: bytes = b"c", **more: bool) -> None:
        self.snapshots.request(self.caller(id, identity), pb.SnapshotRequest(snapshot=snapshot, **more))

    def told(self, id: int) -> pb.SnapshotResponse:
        status, payload = self.answers.pop(id)
        assert status == 0, payload
        return pb.SnapshotResponse.FromString(payload)

    def refused(self, id: int) -> str:
        status, payload = self.answers.pop(id)
        assert status
        return payload.decode()

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.ticks += 1
            self.snapshots.tick(self.ticks)
