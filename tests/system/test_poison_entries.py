"""Small requests that name more stored data than a process may hold. No process may die of them."""

from __future__ import annotations

import os
import sys

import pytest

from kvorum import Client, errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.storage.support import delete_op, put_op, range_op
from tests.system.cluster import Cluster, eventually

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


@pytest.mark.long
@pytest.mark.parametrize(
    ("nodes", "counts"), [(1, (200, 30, 128)), pytest.param(3, (600, 600, 600), marks=pytest.mark.soak)]
)
def test_large_values_under_a_memory_cap(tmp_path, nodes, counts):
    """Three groups of values: 0.5 GB in all, or 2.5 GB."""
    settings = {"quota-backend-bytes": str(8 << 30), "election-timeout": "10000" if nodes > 1 else "3000"}
    with CappedCluster(tmp_path, nodes, settings) as cluster, Client(cluster.endpoints[:1], timeout=120) as client:
        pids = [cluster.pids(node) for node in range(nodes)]
        cluster.request(0, Method.LEASE_GRANT, pb.LeaseGrantRequest(ID=LEASE, TTL=3600))
        ranged, leased, single = (keys(prefix, count) for prefix, count in zip((b"a", b"b", b"c"), counts, strict=True))
        for group in ranged, leased, single:
            for key in group:
                client.put(key, VALUE, lease=LEASE if group is leased else 0)
        refuse_requests_beyond_the_limits(cluster, ranged)
        events, cancel = client.watch(single[0], prev_kv=True)  # so this member keeps previous values
        client.put(b"!", b"")
        assert len(client.delete_range(ranged[-45], b"a0", prev_kv=True).prev_kvs) == 45  # the largest response
        copies = pb.TxnRequest(success=[put_op(key, ignore_value=True) for key in ranged[:12]])
        cluster.request(0, Method.TXN, copies, 30)
        cluster.request(0, Method.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=LEASE), 30)
        cluster.request(0, Method.TXN, pb.TxnRequest(success=[put_op(key) for key in single[:128]]), 30)
        assert next(events).prev_value == VALUE
        deletion = pb.DeleteRangeRequest(key=b"a/", range_end=b"a0")
        assert cluster.request(0, Method.DELETE_RANGE, deletion, 30).deleted == len(ranged) - 45
        with client.pipeline() as pipeline:
            deletions = [pipeline.delete(key) for key in single]
        assert all(deletion.result() for deletion in deletions)
        cancel()
        assert [cluster.pids(node) for node in range(nodes)] == pids
        cluster.kill(nodes - 1, "apply")  # the replay is bounded, too
        everything = pb.RangeRequest(key=b"\0", range_end=b"\0")
        for node in range(nodes):
            eventually(lambda node=node: cluster.healthy(node), 60, f"node {node} healthy")
            assert [kv.key for kv in cluster.request(node, Method.RANGE, everything, 30).kvs] == [b"!"]
            assert "MemoryError" not in cluster.log(node)
