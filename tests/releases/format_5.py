"""The state that store format 5 added and a backup omits: a client session, the journal and the times of revisions.

`write` creates it, and returns the references with which `read` finds it again, also under a later release.
"""

from __future__ import annotations

import random
from typing import Any

import zmq

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.releases.contents import call, digest
from tests.system.harness.batches import next_batch
from tests.system.harness.cluster import Cluster

LEASE = 3000
VALUE_BYTES = (10, 1000, 1024, 5000, 10, 10)
"""On both sides of the limits for a large value, and for results in the session's own row."""


def write(cluster: Cluster) -> dict[str, Any]:
    """No compaction may follow, because it would remove the events of the change feed."""
    start = call(cluster, 0, Method.CHANGES).position
    session = call(cluster, 0, Method.SESSION_OPEN).session
    call(cluster, 0, Method.LEASE_GRANT, ID=LEASE, TTL=1000)
    call(cluster, 0, Method.ROLE_ADD, name="journaled")
    call(cluster, 0, Method.LEASE_REVOKE, ID=LEASE)
    revisions = [response.header.revision for response in _put_in_session(cluster, 0, session)]
    return {
        "session": session.hex(),
        "position": start.SerializeToString().hex(),
        "changes": len(_changes(cluster, 0, start)),
        "revisions": revisions,
    }


def read(cluster: Cluster, node: int, references: dict[str, Any]) -> dict[str, Any]:
    """Sends the session's writes again. A member that has the session responds with their first results."""
    resent = _put_in_session(cluster, node, bytes.fromhex(references["session"]))
    assert [response.header.revision for response in resent] == references["revisions"]
    start = pb.ChangePosition.FromString(bytes.fromhex(references["position"]))
    times = list(call(cluster, node, Method.REVISION_TIME, revisions=references["revisions"]).times_ms)
    assert all(times)
    return {
        "results": digest(response.prev_kv.SerializeToString() for response in resent),
        "changes": digest(_changes(cluster, node, start)[: references["changes"]]),
        "times": times,
    }


def _put_in_session(cluster: Cluster, node: int, session: bytes) -> list[pb.PutResponse]:
    responses = []
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.setsockopt(zmq.LINGER, 0)
        socket.connect(f"tcp://{cluster.endpoint(node)}")
        for id, size in enumerate(VALUE_BYTES, 1):
            put = pb.PutRequest(key=b"k/session", value=random.Random(id).randbytes(size), prev_kv=True)
            request = wire.encode(Method.PUT, Kind.CALL, 0, id, put.SerializeToString())
            socket.send(wire.encode(0, Kind.SESSION, 0, 1, session) + request)
            (reply,) = next_batch(socket)
            assert reply.status == 0, reply
            responses.append(pb.PutResponse.FromString(reply.payload))
    return responses


def _changes(cluster: Cluster, node: int, start: pb.ChangePosition) -> list[bytes]:
    """The first page of the change feed, with one item for each event or other change."""
    page = pb.ChangeList.FromString(call(cluster, node, Method.CHANGES, position=start).changes)
    return [item for change in page.changes for item in change.events or [change.SerializeToString()]]
