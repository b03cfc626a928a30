"""The results of a client session are part of the store that members replay and send to each other."""

from __future__ import annotations

from pathlib import Path

import pytest
import zmq

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.system.harness.batches import next_batch
from tests.system.harness.catch_up import SETTINGS, expect_same_contents, fill, received, shorten_logs
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.kills import kill_cluster
from tests.system.harness.verdict import head


def write(cluster: Cluster, node: int, session: bytes, id: int) -> tuple[int, bytes]:
    """Put a key in the session until the node succeeds. Returns the revision and the previous value."""
    request = pb.PutRequest(key=b"k", value=b"%d" % id, prev_kv=True).SerializeToString()
    frame = wire.encode(0, Kind.SESSION, 0, 1, session) + wire.encode(Method.PUT, Kind.CALL, 0, id, request)

    def attempt() -> tuple[int, bytes] | None:
        with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
            socket.setsockopt(zmq.LINGER, 0)
            socket.connect(f"tcp://{cluster.endpoint(node)}")
            socket.send(frame)
            if not socket.poll(3000):
                return None
            (reply,) = next_batch(socket)
        if reply.status == errors.Code.UNAVAILABLE:
            return None
        assert reply.status == 0, reply
        response = pb.PutResponse.FromString(reply.payload)
        return response.header.revision, response.prev_kv.value

    result = eventually(attempt, what="a result")
    assert result is not None
    return result


@pytest.mark.soak
def test_a_retry_gets_the_first_result_after_a_snapshot_and_after_a_crash(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=3, settings=SETTINGS) as cluster:
        leader = cluster.leader()
        away = (leader + 1) % 3
        session = cluster.request(away, Method.SESSION_OPEN, pb.SessionOpenRequest()).session  # type: ignore[attr-defined]
        cluster.stop(away)
        results = {id: write(cluster, leader, session, id) for id in (1, 2)}
        fill(cluster, "meanwhile", 20)
        shorten_logs(cluster, *{0, 1, 2} - {away})
        cluster.start(away)
        expect_same_contents(cluster)
        assert received(cluster, away) == 1
        results[3] = write(cluster, away, session, 3)
        assert [previous for _, previous in results.values()] == [b"", b"1", b"2"]
        kill_cluster(cluster)
        for node in range(3):
            cluster.start(node, wait=False)
        for node in range(3):
            assert {id: write(cluster, node, session, id) for id in results} == results
        assert head(cluster) == results[3][0]
