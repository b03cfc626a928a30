"""Clusters that have the same IDs, and differ only in their timelines."""

import kvorum
from cluster.cli.local import STEP_NATIVE, STEP_PEER
from kvorum.core.timelines import has_not_begun
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS


def admin(endpoint, **options):
    return kvorum.client(endpoint, timeout=HANG_SECONDS, discover=False, **options)


def twin_of(cluster, directory, kind=Cluster, settings=None):
    """A cluster with the same names and advertised addresses, and so with the same IDs, that listens elsewhere.

    It stands for a cluster on another machine. It has one member, because it could not reach its peers.
    """
    peer_url = cluster.places[0].url(STEP_PEER, "http")
    advertised = {
        "initial-cluster": f"{cluster.places[0].name}={peer_url}",
        "initial-advertise-peer-urls": peer_url,
        "advertise-native-url": cluster.places[0].url(STEP_NATIVE),
    }
    return kind(directory, nodes=1, settings=advertised | (settings or {}))


def await_timeline(endpoint):
    """Wait until a new cluster has its timeline, if it gets one."""
    with admin(endpoint) as client:
        eventually(lambda: not has_not_begun(client.hello()), what="the timeline")
