"""The way back after a connection has become silent or has ended (docs/internals/protocol.md, C21 and C22)."""

import contextlib
import socket
import time

import pytest

from tests.bindings.driver import Handle
from tests.bindings.faults import member, network_of
from tests.bindings.locks import await_queue, is_held
from tests.bindings.programs import LANGUAGES
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import upper_bound

SILENCE_SECONDS, GRPC_SILENCE_SECONDS = 3, 8


@contextlib.contextmanager
def frozen(cluster, victim):
    try:
        for process in cluster.pids(victim):
            cluster.pause(victim, process)
        yield
    finally:
        cluster.resume()


@contextlib.contextmanager
def dropping_packets(cluster, victim):
    network = network_of(cluster)
    try:
        network.isolate(victim)
        network.mute(victim)
        yield
    finally:
        network.heal()


@pytest.mark.soak(except_for=["frozen"])
@pytest.mark.alone
@pytest.mark.parametrize("fault", [frozen, dropping_packets])
def test_c21_calls_watches_holders_and_waiters_leave_a_silent_member(route, cluster, connect, prefix, fault):
    silence = SILENCE_SECONDS if route.is_native else GRPC_SILENCE_SECONDS
    victim = member(cluster, "follower")
    other = connect("python", [cluster.endpoint((victim + 1) % 3)], discover=False)
    clients = [connect(language, route.starting_at(cluster, victim)) for language in route.languages]
    watches = [client.create("watch", key=prefix) for client in clients]
    holders = [client.create("lock", name=prefix + b"held" + client.language.encode(), ttl=10) for client in clients]
    rivals, waiters = [], []
    for client in clients:
        name = prefix + client.language.encode()
        rivals.append(other.create("lock", name=name, ttl=600))
        waiters.append(Handle(client, "lock", name=name, ttl=600))
        await_queue(other, name, 2)
    with fault(cluster, victim):
        began = time.monotonic()
        puts = [client.start("put", key=prefix + b"put", value=b"") for client in clients]
        other("put", key=prefix, value=b"")
        for rival in rivals:
            rival.end()
        for client, put, watch, waiter in zip(clients, puts, watches, waiters, strict=True):
            if route.is_native:
                put.answer()
            else:
                assert put.failure().kind == "ambiguous"
                client("put", key=prefix + b"put", value=b"")
            watch.events(1), waiter.created.answer()
            assert time.monotonic() - began < upper_bound(silence + 1, busy=True), client.language
    cluster.await_ready()
    in_doubt = 0 if route.is_native else len(puts)
    assert len(clients) <= other("get", key=prefix + b"put")["pairs"][0]["version"] <= len(clients) + in_doubt
    assert all(is_held(holder) for holder in (*holders, *waiters))


class Firewall:
    """Addresses at which nothing responds. They have the balancer's port, so clients cannot tell that it forwards."""

    def __init__(self, stack, port):
        self._listeners = [stack.enter_context(socket.create_server((f"127.0.0.{2 + n}", port))) for n in range(3)]
        self.urls = [f"tcp://127.0.0.{2 + n}:{port}" for n in range(3)]

    def attempts(self):
        """The number of connections since the last call."""
        count = 0
        for listener in self._listeners:
            listener.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                while True:
                    listener.accept()[0].close()
                    count += 1
        return count


class HiddenCluster(Cluster):
    urls = ()

    def start(self, node, **options):
        settings = dict.fromkeys(("advertise-native-url", "advertise-watch-url"), self.urls[node])
        super().start(node, **options | {"settings": settings})


@pytest.mark.alone
@pytest.mark.routes("native")
def test_c22_a_client_behind_a_balancer_reconnects_to_it_first(connect, tmp_path):
    with contextlib.ExitStack() as stack:
        cluster = HiddenCluster(tmp_path)
        balancer = stack.enter_context(Relay(cluster.endpoint(0)))
        firewall = Firewall(stack, int(balancer.address.rpartition(":")[2]))
        cluster.urls = firewall.urls
        stack.enter_context(cluster)
        clients = [connect(language, [balancer.address], spread=True) for language in LANGUAGES]
        watches = [Handle(client, "watch", key=b"k") for client in clients]
        holders = [client.create("lock", name=client.language.encode(), ttl=10) for client in clients]

        def all_work():
            before = [len(watch.events()) for watch in watches if watch.created.answer() == {}]
            for put in [client.start("put", key=b"k", value=b"") for client in clients]:
                put.answer()
            for watch, count in zip(watches, before, strict=True):
                watch.events(count + len(clients))
            assert all(is_held(holder) for holder in holders)

        def settled():
            firewall.attempts()
            time.sleep(1.5)
            return not firewall.attempts()

        all_work()
        eventually(settled, what="the end of the first attempts at the watch ports")

        balancer.target = cluster.endpoint(1)
        balancer.reset()
        all_work()
        assert firewall.attempts() == 0

        balancer.target = cluster.endpoint(2)
        with frozen(cluster, 1):
            all_work()

        with balancer.outage():
            time.sleep(0.5)
        began = time.monotonic()
        all_work()
        assert time.monotonic() - began < upper_bound(2, busy=True)
