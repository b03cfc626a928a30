"""The fetcher of snapshots, with a source that is a thread of the test."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from cluster.apply.snapshots import fetcher
from cluster.apply.snapshots.sender import HAVE_MAX, UNKNOWN
from cluster.config.node import NodeConfig, resolve
from cluster.ipc.peer_protocol import FETCH, HEAD, VERSION
from cluster.ipc.snapshot_sources import Source
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.snapshot.replacement import Incoming
from tests.conftest import PortBlock
from tests.support.talks import Place
from tests.system.harness.cluster import eventually


class ReleasedSource:
    """The peer port of commit 89e0005, which drops the first call of a connection if it exceeds 4 KiB."""

    def __init__(self, place: Place) -> None:
        self.source = Source(2, place.url)
        self.begun: list[pb.SnapshotRequest] = []
        self.delay_seconds = 0.0
        self._port, self._known = place.listener(), set[bytes]()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while not self._stopping.is_set():
            self._port.turn(10)
            for identity, _, frame in self._port.taken():
                if identity in self._known or len(frame) <= 4096:
                    self._known.add(identity)
                    time.sleep(self.delay_seconds)
                    self._port.send(HEAD.pack(VERSION, FETCH, 0, 2, 0), identity, self._answer(frame))

    def _answer(self, frame: bytes) -> bytes:
        (call,) = wire.decode(frame)
        request = pb.SnapshotRequest.FromString(call.payload)
        if request.snapshot not in (0, 7 << 32):
            return wire.encode(Method.SNAPSHOT, Kind.CALL, UNKNOWN.code, call.id, UNKNOWN.text.encode())
        if not request.snapshot:
            self.begun.append(request)
        response = pb.SnapshotResponse(blob=b"piece") if request.snapshot else pb.SnapshotResponse(snapshot=7 << 32)
        return wire.encode(Method.SNAPSHOT, Kind.CALL, 0, call.id, response.SerializeToString())

    def close(self) -> None:
        self._stopping.set()
        self._thread.join()


@pytest.fixture
def source(ports: PortBlock) -> Iterator[ReleasedSource]:
    made = ReleasedSource(Place("127.0.0.1", str(ports.base)))
    yield made
    made.close()


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    return resolve({"data-dir": str(tmp_path)})


@pytest.mark.parametrize("count", [0, 139, 140, 141, 142, 5000, HAVE_MAX + 1])
def test_a_released_source_learns_of_any_number_of_tables(
    source: ReleasedSource, config: NodeConfig, count: int, capfd: pytest.CaptureFixture[str]
) -> None:
    have = [f"{number:06d}.sst.{number:016x}" for number in range(count)]
    reader = fetcher.Reader(config, source.source, fetcher.request_for(config, 40, have))
    assert reader.read(100) == b"piece"
    assert source.begun == [pb.SnapshotRequest(member=config.member_id, applied=40, have=have[:HAVE_MAX])]
    assert ("are fetched again" in capfd.readouterr().err) == (count > HAVE_MAX)


def test_abandoning_a_transfer_removes_only_its_files(config: NodeConfig) -> None:
    store = Path(config.store_dir)
    store.mkdir()
    (store / "000007.sst").write_bytes(b"table")
    assert Incoming(store).have
    process = fetcher.FetcherProcess(config, Mock())
    for _ in range(2):
        process.abandon()
        eventually(lambda: [*store.parent.iterdir()] == [store])
    assert (store / "000007.sst").read_bytes() == b"table"


def test_a_source_may_be_silent_for_an_election_timeout(
    source: ReleasedSource, config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It answers a request for a piece that is not ready only after that time."""
    monkeypatch.setattr(fetcher, "SILENCE_SECONDS", 0.05)
    source.delay_seconds = 0.2
    reader = fetcher.Reader(config._replace(election_ms=20_000), source.source, pb.SnapshotRequest())
    assert reader.read(100) == b"piece"
