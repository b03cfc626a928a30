"""A real cluster for an application's tests (docs/develop/testing.md).

    with kvorum.testing.cluster() as cluster:
        cluster.client().put("color", "blue")

kvorum/testing/fixtures.py has the fixtures for pytest.
"""

from kvorum.testing._local import Cluster, ClusterError, Member, cluster

__all__ = ["Cluster", "ClusterError", "Member", "cluster"]
