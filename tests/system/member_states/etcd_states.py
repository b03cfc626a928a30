"""A cluster of etcd 3.7, and its counterpart of each state.

A member that cannot apply entries must look like an etcd that has stopped. So that is the counterpart of a slow
catch-up. etcd does not repair its store: an operator replaces the member. It has no apply process either, so the
whole member is killed.
"""

from __future__ import annotations

import grpc

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from tests import etcd_build
from tests.system.harness.cluster import Cluster, alive, eventually
from tests.system.harness.disk import fill
from tests.system.harness.network import PartitionedCluster
from tests.system.member_states import states
from tests.timing import slowness

ONLY_KVORUM = ("node", "--listen-native-url", "--listen-watch-url", "--listen-broadcast-url", "--insecure")


class EtcdMembers(Cluster):
    def command(self, node, arguments):
        flags = [argument for argument in arguments if argument.partition("=")[0] not in ONLY_KVORUM]
        return [etcd_build.program("etcd"), *flags, f"--advertise-client-urls=http://{self.gateway(node)}"]

    def raft_metric(self, node, name):
        return self.metric(node, name)

    def request(self, node, method, message, timeout=10.0):
        shape = wire.METHODS[method]
        with grpc.insecure_channel(self.gateway(node), [("grpc.enable_http_proxy", 0)]) as channel:
            try:
                response = channel.unary_unary(shape.path)(message.SerializeToString(), timeout * slowness())
            except grpc.RpcError as error:
                raise errors.from_wire(error.code().value[0], error.details()) from error
        return shape.response.FromString(response)


class EtcdCluster(PartitionedCluster, EtcdMembers):
    """The only process of a member goes by the name "supervisor"."""


def stopped(cluster, node, hold):
    cluster.stop(node)
    hold()
    cluster.start(node, wait=False)


def killed(cluster, node, hold):
    cluster.destroy(node)
    hold()
    cluster.start(node, wait=False)


@states.on_small_disk
def ended_by_full_disk(cluster, node, hold):
    def has_ended():
        cluster.request((node + 1) % 3, wire.Method.PUT, pb.PutRequest(key=b"more", value=bytes(1_000_000)))
        return not alive(cluster.pid(node, "supervisor"))

    ballast = fill(cluster.data_dir(node))
    eventually(has_ended, what="the end of etcd")
    cluster.wait(node)
    hold()
    ballast.unlink()
    cluster.start(node, wait=False)


COUNTERPARTS = {
    states.restarting: stopped,
    states.catching_up_by_log: stopped,
    states.catching_up_by_snapshot: stopped,
    states.joining: states.joining,
    states.repairing: states.joining,
    states.low_on_space: states.low_on_space,
    states.out_of_space: ended_by_full_disk,
    states.stalled_by_full_disk: ended_by_full_disk,
    states.cut_off: states.cut_off,
    states.crashing: killed,
}
OPEN_PORT_STATES = (states.catching_up_by_log, states.catching_up_by_snapshot)
"""A member that catches up keeps its port open for liveness probes. So neither a JSON client nor a TCP balancer can
avoid it."""
