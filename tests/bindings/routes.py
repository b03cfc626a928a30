"""The ways from a client to a cluster. The suite runs on each of them, unless a test has the mark `routes`.

native   every binding, by kvorum's own protocol
grpc     the Python clients, through kvorum's client URLs
etcd     the Python clients, through the client URLs of etcd 3.7

docs/develop/python.md lists what differs through a client URL. A test asserts that result there.
"""

from __future__ import annotations

from dataclasses import dataclass

from tests.bindings.programs import LANGUAGES
from tests.system.harness.cluster import Cluster
from tests.system.harness.network import PartitionedCluster
from tests.system.member_states.etcd_states import EtcdCluster, EtcdMembers

PYTHONS = ("python", "sync")


class _ClientPorts(Cluster):
    def endpoint(self, node: int) -> str:
        return self.gateway(node)


class _PartitionedClientPorts(PartitionedCluster, _ClientPorts):
    pass


class _EtcdPorts(_ClientPorts, EtcdMembers):
    def pause(self, node: int, process: str) -> None:
        """A member is one process."""
        super().pause(node, "supervisor")


class _PartitionedEtcdPorts(EtcdCluster, _EtcdPorts):
    pass


@dataclass(frozen=True)
class Route:
    """The endpoints of its clusters are the ports that the route uses."""

    name: str
    languages: tuple[str, ...]
    cluster: type[Cluster]
    partitioned_cluster: type[PartitionedCluster]

    @property
    def is_native(self) -> bool:
        """Only then are there exactly-once writes, and the discovery of members."""
        return self.name == "native"

    @property
    def is_etcd(self) -> bool:
        return self.name == "etcd"

    def starting_at(self, cluster: Cluster, member: int) -> list[str]:
        """The fewest endpoints with which a client starts at this member and can leave it."""
        if self.is_native:
            return [cluster.endpoint(member)]
        return cluster.endpoints[member:] + cluster.endpoints[:member]


NATIVE = Route("native", LANGUAGES, Cluster, PartitionedCluster)
GRPC = Route("grpc", PYTHONS, _ClientPorts, _PartitionedClientPorts)
ETCD = Route("etcd", PYTHONS, _EtcdPorts, _PartitionedEtcdPorts)
ROUTES = (NATIVE, GRPC, ETCD)
