"""A client at each host keeps writing new keys, and checks the responses.

Each write is a transaction that reads its own key back, so a response shows which request has caused it. The first
write of a cluster also leaves its number under a key that all later ones read. That number names the cluster: two
clusters can have the same IDs.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import count
from typing import NamedTuple

from google.protobuf.message import Message

from cluster.config.initial_cluster import DEFAULT_TOKEN
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.poller import Dealer
from tests.simulation.mistakes.host import Host
from tests.simulation.mistakes.kernel import Process
from tests.simulation.mistakes.sockets import Poller
from tests.simulation.safety import Violation
from tests.simulation.world import MILLISECOND, SECOND, World


class Write(NamedTuple):
    key: bytes
    cluster: int
    time: int


def check(condition: object, message: str) -> None:
    if not condition:
        raise Violation(message)


def call(host: Host, method: Method, request: Message) -> Message | None:
    """Blocks the calling process. Returns None after an error or a timeout."""
    poller = Poller()
    socket = poller.add(Dealer(f"{host.directory}.run/calls", queue_offline=True, notify_disconnect=True))
    poller.send(socket, wire.encode(method, Kind.CALL, 0, 1, request.SerializeToString()))
    poller.wait(1 << socket, 4000)
    for (frame,) in poller.take(socket)[0]:
        for record in wire.decode(frame):
            check(record.method == method, f"foreign response: {host.name} responds to {method.name} with {record}")
            if not record.status:
                return wire.METHODS[method].response.FromString(record.payload)
            host.world.tell(lambda record=record: f"{host.name} refuses {method.name}: {record.payload.decode()}")
    return None


class Clients:
    def __init__(self, world: World, hosts: Sequence[Host]) -> None:
        self._world = world
        self._hosts = hosts
        self._numbers = count(1)
        self._tokens: dict[int, str] = {}  # of each cluster
        self.writes: list[Write] = []
        """Those that were acknowledged, and that the operator has not rolled back."""
        self.served_at = dict.fromkeys(hosts, -1)
        """When the last acknowledged write at each host was sent."""
        self._tick()

    def _tick(self) -> None:
        for host in self._hosts:
            listener = host.ports.get(f"{host.directory}.run/calls")
            if listener is not None and not listener.is_closed and not host.is_paused:
                process = Process(host, "client", partial(self._write, host))
                listener.process.resources.callback(process.end)
        self._world.after(self._world.rng.randint(200 * MILLISECOND, SECOND), self._tick)

    def _write(self, host: Host) -> int:
        key = b"%d" % next(self._numbers)
        name = b"cluster %x" % host.config.history_id
        operations = [{"request_put": {"key": key}}, {"request_range": {"key": key}}, {"request_range": {"key": name}}]
        request = pb.TxnRequest(
            compare=[{"key": name, "target": pb.Compare.CREATE, "create_revision": 0}],
            success=[{"request_put": {"key": name, "value": key}}, *operations],
            failure=operations,
        )
        sent = self._world.now
        response = call(host, Method.TXN, request)
        if response is None:
            return 1
        found = [pair for one in response.responses for pair in one.response_range.kvs]
        keys = [pair.key for pair in found]
        check(keys == [key, name], f"foreign response: {host.name} responds to the write of {key} with {keys[:1]}")
        cluster = int(found[1].value)
        if cluster not in self._tokens:
            self._world.tell(lambda: f"{host.name} serves the new cluster {cluster}")
            self._check_bootstrap(host)
            self._tokens[cluster] = host.config.initial_cluster_token
        host.facts = host.facts._replace(cluster=cluster)
        self.served_at[host] = sent
        self.writes.append(Write(key, cluster, self._world.now))
        return 0

    def _check_bootstrap(self, host: Host) -> None:
        """A restore by command asks for a new cluster, and so does a token that the old one lacks. Otherwise the rule
        of docs/reference/guarantees.md applies: enough founders are empty, and no member with data has reached them."""
        config = host.config
        listed = [one for one in self._hosts if one.name in {member.name for member in config.members}]
        if host.facts.is_restored:
            return
        token = config.initial_cluster_token
        own = {cluster for cluster, its in self._tokens.items() if token in ("", DEFAULT_TOKEN, its)}
        aware = [one.name for one in listed if own & {one.facts.cluster, *one.facts.reached_by}]
        needed = len(listed) if config.auto_join else len(listed) // 2 + 1
        check(
            len(listed) - len(aware) >= needed,
            f"second cluster: {host.name} serves a new one, although the old one has reached {', '.join(aware)}",
        )
