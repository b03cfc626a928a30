"""Small requests that name more stored data than a process may hold. No process may die of them."""

from __future__ import annotations

import os
import sys

import pytest
import zmq

from kvorum import Client, errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.support.stores import delete_op, put_op, range_op
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

MEMORY_BYTES = 500 << 20
VALUE = os.urandom(1400_000)
LEASE = 7


class CappedCluster(Cluster):
    def command(self, node, arguments):
        capped = f'ulimit -d {MEMORY_BYTES >> 10} && exec "$@"'
        return ["sh", "-c", capped, "sh", sys.executable, "-m", "cluster.cli.main", *arguments]


def keys(prefix, count):
    return [b"%s/%04d" % (prefix, n) for n in range(count)]


def refuse_requests_beyond_the_limits(cluster, stored):
    everything = {"key": b"\0", "range_end": b"\0"}
    beyond = [
        (errors.ReturnsTooMuch, {"success": [range_op(stored[0], stored[3])] * 127}),
        (errors.ReturnsTooMuch, {"success": [range_op(stored[0])] * 127}),
        (errors.ReturnsTooMuch, {"success": [range_op(b"\0", b"\0", revision=len(stored))]}),
        (errors.ReturnsTooMuch, {"success": [put_op(key, prev_kv=True) for key in stored[:127]]}),
        (errors.ReturnsTooMuch, {"success": [delete_op(stored[0], b"\0", prev_kv=True)]}),
        (errors.CopiesTooMuch, {"success": [put_op(key, ignore_value=True) for key in stored[:127]]}),
        (errors.ExaminesTooMuch, {"success": [range_op(b"\0", b"\0", limit=1, sort_target="VALUE")]}),
        (errors.ExaminesTooMuch, {"compare": [pb.Compare(**everything, result="GREATER")] * 128}),
    ]
    for error, fields in beyond:
        request = pb.TxnRequest(**fields)
        request.success.append(put_op(b"!refused"))
        with pytest.raises(error):
            cluster.request(0, Method.TXN, request, 30)
    with pytest.raises(errors.ReturnsTooMuch):
        cluster.request(0, Method.TXN, pb.TxnRequest(success=[range_op(stored[0], stored[3])] * 127), 30)


def calls(socket, method, *requests):
    """Send the requests as one batch, and return the responses. The library's client would give up its connection
    while the disk stalls the apply process for two seconds."""
    socket.send(b"".join(wire.encode(method, wire.Kind.CALL, 0, 0, one.SerializeToString()) for one in requests))
    responses = []
    while len(responses) < len(requests):
        assert socket.poll(int(HANG_SECONDS * 1000))
        for record in wire.decode(socket.recv(), bytes_max=1 << 30):
            assert record.status == 0, record.payload
            responses.append(wire.METHODS[method].response.FromString(record.payload))
    return responses


@pytest.mark.soak
@pytest.mark.parametrize(
    ("nodes", "counts"),
    [(1, (200, 30, 128)), pytest.param(3, (500, 500, 500), marks=pytest.mark.alone)],
)
def test_large_values_under_a_memory_cap(tmp_path, context, nodes, counts):
    """Three groups of values: 0.5 GB in all, or 2.1 GB."""
    settings = {"quota-backend-bytes": str(8 << 30), "election-timeout": "10000" if nodes > 1 else "5000"}
    with CappedCluster(tmp_path, nodes, settings) as cluster, Client(cluster.endpoints[:1], timeout=120) as client:
        pids = [cluster.pids(node) for node in range(nodes)]
        socket = context.socket(zmq.DEALER)
        socket.connect(f"tcp://{cluster.endpoint(0)}")
        calls(socket, Method.LEASE_GRANT, pb.LeaseGrantRequest(ID=LEASE, TTL=3600))
        ranged, leased, single = (keys(prefix, count) for prefix, count in zip((b"a", b"b", b"c"), counts, strict=True))
        for group in ranged, leased, single:
            for key in group:
                calls(socket, Method.PUT, pb.PutRequest(key=key, value=VALUE, lease=LEASE if group is leased else 0))
        refuse_requests_beyond_the_limits(cluster, ranged)
        events, cancel = client.watch(single[0], prev_kv=True)  # so this member keeps previous values
        calls(socket, Method.PUT, pb.PutRequest(key=b"!"))
        largest = pb.DeleteRangeRequest(key=ranged[-45], range_end=b"a0", prev_kv=True)
        assert len(calls(socket, Method.DELETE_RANGE, largest)[0].prev_kvs) == 45
        calls(socket, Method.TXN, pb.TxnRequest(success=[put_op(key, ignore_value=True) for key in ranged[:12]]))
        calls(socket, Method.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=LEASE))
        calls(socket, Method.TXN, pb.TxnRequest(success=[put_op(key) for key in single[:128]]))
        assert next(events).prev_value == VALUE
        deletions = [pb.DeleteRangeRequest(key=b"a/", range_end=b"a0")]
        deletions += [pb.DeleteRangeRequest(key=key) for key in single]
        deleted = sorted(response.deleted for response in calls(socket, Method.DELETE_RANGE, *deletions))
        assert deleted == [1] * len(single) + [len(ranged) - 45]
        cancel()
        assert [cluster.pids(node) for node in range(nodes)] == pids
        cluster.kill(nodes - 1, "apply")  # the replay is bounded, too
        everything = pb.RangeRequest(key=b"\0", range_end=b"\0")
        for node in range(nodes):
            eventually(lambda node=node: cluster.healthy(node), timeout=2 * HANG_SECONDS, what=f"node {node} healthy")
            assert [kv.key for kv in cluster.request(node, Method.RANGE, everything, 30).kvs] == [b"!"]
            assert "MemoryError" not in cluster.log(node)
