"""The cluster's CURVE key and a client's own key are replaced while everything runs."""

from __future__ import annotations

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from cluster.config import curve
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.support.rotating_cluster import Rotating
from tests.system.harness.batches import next_batch
from tests.system.harness.cluster import eventually

pytestmark = pytest.mark.soak


def test_nothing_fails_or_restarts_in_a_rotation(tmp_path: Path) -> None:
    with Rotating(tmp_path, 2) as cluster, cluster.client() as client, ThreadPoolExecutor() as pool:
        client.add_user("root", no_password=True)
        client.add_role("root")
        client.grant_role("root", "root")
        client.enable_auth()
        pids, stop = [cluster.pids(node) for node in range(2)], threading.Event()
        watches = [client.watch("k")[0] for _ in range(3)]  # enough for a broadcast

        def write() -> int:
            count = 0
            while not stop.wait(0.01):
                client.put("k", str(count))
                count += 1
            return count

        writer = pool.submit(write)
        try:
            new = (cluster.keys / "new.key_secret").read_text()
            cluster.file(0, curve.NEXT).write_text(new[:-20])
            failed = f'kvorum_reload_failed{{file="{cluster.file(0)}"}}'
            eventually(lambda: cluster.metric(0, failed) == 1)
            for node in range(2):
                cluster.file(node, curve.NEXT).write_text(new)
                cluster.await_keys(node, "old", "new")
                cluster.check_pages()
            assert cluster.metric(0, failed) == 0
            shutil.copy(cluster.keys / "new.key", cluster.server)
            shutil.copy(cluster.keys / "new-app.key_secret", cluster.keys / "app.key_secret")
            (cluster.allowed / "app.key").unlink()
            for node in range(2):
                cluster.file(node, curve.NEXT).rename(cluster.file(node))
                cluster.await_keys(node, "new")
                cluster.check_pages()
        finally:
            stop.set()
        count = writer.result()
        for events in watches:
            assert [int(next(events).value) for _ in range(count)] == list(range(count))
        assert [cluster.pids(node) for node in range(2)] == pids
        assert_broadcasts_work(cluster, client)


def assert_broadcasts_work(cluster: Rotating, client: kvorum.Client) -> None:
    with (
        cluster.socket(0, local.STEP_WATCH, "new") as streams,
        cluster.socket(0, local.STEP_BROADCAST, "new") as subscriber,
    ):
        streams.connect(cluster.places[0].url(local.STEP_WATCH))
        subscriber.connect(cluster.places[0].url(local.STEP_BROADCAST))
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"last", broadcast=True))
        for stream in (1, 2):  # the second watch of a key is offered the broadcast
            streams.send(
                wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, stream, b"")
                + wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, request.SerializeToString())
            )
            (record,) = next_batch(streams)
        subscriber.subscribe(pb.WatchResponse.FromString(record.payload).topic)
        subscriber.recv()  # where the broadcast stands
        client.put("last", "published")
        assert any(b"published" in subscriber.recv() for _ in range(20))
