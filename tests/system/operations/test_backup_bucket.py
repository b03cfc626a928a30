"""The real backup agent and a real S3 server, with faults between them and kills of both."""

from __future__ import annotations

import io
import random
import re
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import encryption, layout, s3
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.store import open_store
from kvorum._shared.bbolt import Database
from tests.conftest import PortBlock, environment
from tests.kvorum._shared.backup.s3 import seaweed  # noqa: F401
from tests.kvorum._shared.backup.seaweed import FaultyProxy
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import kvorumctl_command
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak


def test_the_archive_has_every_change_after_faults_and_kills(
    tmp_path: Path,
    seaweed: FaultyProxy,  # noqa: F811
    ports: PortBlock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    identity, recipient = encryption.generate_key()
    (tmp_path / "key").write_text(identity)
    dice, written = random.Random(0), dict[int, bytes]()
    metrics_address = f"127.0.0.1:{ports.base}"

    @contextmanager
    def agent() -> Iterator[None]:
        """It must still run at the end of the block, and is then killed."""
        command = kvorumctl_command(cluster.endpoint(0), "backup", "run")
        command += [seaweed.location, f"--age-recipient={recipient}", f"--metrics-listen={metrics_address}"]
        with Child(command, cwd=ROOT, env=environment(**seaweed.environment)) as process:
            try:
                yield
                assert process.poll() is None
            finally:
                process.kill()

    def metric(name: str) -> float:
        with urllib.request.urlopen(f"http://{metrics_address}/metrics", timeout=HANG_SECONDS) as response:
            return float(re.findall(rf"^kvorum_backup_{name} (\S+)$", response.read().decode(), re.M)[0])

    def write(count: int) -> None:
        for _ in range(count):
            value = dice.randbytes(1000)
            written[client.put("key", value).header.revision] = value
            time.sleep(0.05)

    def await_metric(name: str, least: float) -> None:
        eventually(lambda: metric(name) >= least, timeout=6 * HANG_SECONDS, what=f"{name} at {least}")

    with (
        Cluster(tmp_path / "cluster", 1) as cluster,
        kvorum.client(cluster.endpoint(0), timeout=HANG_SECONDS) as client,
    ):
        for number in range(12):
            first = client.put(f"large/{number}", dice.randbytes(1 << 20)).header.revision
        seaweed.hang_on = "partNumber=2"
        with agent():
            eventually(
                lambda: seaweed.injected["hang"] > 0, timeout=6 * HANG_SECONDS, what="the second part of the snapshot"
            )
        seaweed.hang_on, seaweed.fault_rate = None, 0.1
        seaweed.faults.remove("hang")
        with agent():
            await_metric("restorable_revision", first)
            write(20)
        for _ in range(3):
            with agent():
                write(dice.randrange(40, 100))
        with agent():
            await_metric("restorable_revision", max(written))
            seaweed.target.kill()
            write(20)
            await_metric('failures_total{source="store"}', 1)
            seaweed.target.start()
            write(20)
            await_metric("restorable_revision", max(written))
            await_metric("restorable_timestamp_seconds", time.time() + 1)  # on an idle cluster

    seaweed.fault_rate = 0
    with open_store(seaweed.location) as store:
        archive, file = Archive(store, encryption.load_identities([tmp_path / "key"])), io.BytesIO()
        catalogue = archive.catalogue()
        assert catalogue.damage == []
        chain = catalogue.chains[0]
        archive.copy_snapshot(chain.snapshot, file)
        assert len(list(Database.from_bytes(file.getvalue()).entries(b"key"))) == 12
        events = [pb.Event.FromString(event).kv for change in archive.changes(chain) for event in change.events]
        assert [(kv.mod_revision, kv.value) for kv in events] == list(written.items())
        monkeypatch.setattr(s3, "UPLOAD_IDLE_SECONDS", -2)
        assert store.clean_up([layout.SNAPSHOTS]) >= 1
