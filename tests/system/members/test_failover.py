"""Real processes replace a crashed leader without the election timeout. tests/simulation/test_failover.py has the
other cases."""

from __future__ import annotations

from pathlib import Path

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster


def test_a_crashed_leader_is_replaced_long_before_the_election_timeout(tmp_path: Path) -> None:
    """The timeout is 50 s, and a request fails after 10."""
    with Cluster(tmp_path, nodes=3, settings={"election-timeout": "50000"}) as cluster:
        leader = cluster.leader()
        cluster.destroy(leader)
        cluster.request((leader + 1) % 3, Method.PUT, pb.PutRequest(key=b"k", value=b"v"))
        found = cluster.request((leader + 2) % 3, Method.RANGE, pb.RangeRequest(key=b"k"))
        assert isinstance(found, pb.RangeResponse)
        assert found.kvs[0].value == b"v"
