"""A client says whether it is connected, and logs each outage once (docs/internals/protocol.md, "Connection state")."""

import contextlib
import re
import time

import pytest

from tests.bindings.faults import isolated, member
from tests.support.relay import Relay
from tests.system.harness.cluster import eventually
from tests.timing import upper_bound

LINE = re.compile("lost the connection to|cannot connect to the cluster|connected to|the watches")
NOTICE_SECONDS = 6


class Observed:
    """A client with a listener, and what its driver has logged since."""

    def __init__(self, client):
        self.client = client
        self._skipped = len(client.driver.logged())
        self.listener = client.create("on_connection")

    @property
    def is_connected(self):
        return self.client("connected")["connected"]

    def await_states(self, *expected):
        await_states(self.listener, *expected)
        assert self.is_connected == expected[-1], self.client.language

    def lines(self, count, about=""):
        """The lines about connections that contain `about`, which must be exactly so many."""

        def found():
            return [
                line for line in self.client.driver.logged()[self._skipped :] if LINE.search(line) and about in line
            ]

        eventually(lambda: len(found()) >= count, what=f"line {count} in the log of {self.client.language}")
        assert len(found()) == count, found()
        return found()


def states(listener):
    return tuple(notice["connected"] for notice in list(listener.notices))


def await_states(listener, *expected):
    language = listener.client.language
    eventually(lambda: len(states(listener)) >= len(expected), what=f"the states {expected} in {language}")
    assert states(listener) == expected, language


def await_all(clients, *expected):
    for client in clients:
        client.await_states(*expected)


def assert_noticed_in_time(clients, *expected):
    began = time.monotonic()
    await_all(clients, *expected)
    assert time.monotonic() - began < upper_bound(NOTICE_SECONDS, busy=True)


def test_c42_to_c44_an_outage_is_told_and_logged_once_for_all_connections(route, connect, cluster, prefix):
    with Relay(cluster.endpoint(0)) as relay:
        clients = [Observed(connect(language, [relay.address], discover=False)) for language in route.languages]
        await_all(clients, True)
        raising, removed = [], []
        for each in clients:
            each.client.create("watch", key=prefix)
            each.client.create("lease", ttl=60)
            raising += [each.client.create("on_connection", listener=how) for how in ("raise", "fatal")]
            removed.append(each.client.create("on_connection"))
            await_states(removed[-1], True)
            removed[-1].end()
            each.lines(0)
        with relay.outage():
            await_all(clients, True, False)
            for each in clients:
                each.client.start("get", key=prefix, timeout_ms=100).failure()
        await_all(clients, True, False, True)
        for listener in raising:
            await_states(listener, True, False, True)
        for each in clients:
            each.client.close()
            lost, regained = each.lines(2)
            assert re.search(f"lost the connection to .*{relay.address}: .", lost)
            assert re.search(rf"connected to .*{relay.address} after [\d.]+ s", regained)
            assert states(each.listener) == (True, False, True)


def test_c42_a_client_is_connected_when_its_first_call_returns(client, prefix):
    client("put", key=prefix, value=b"")
    assert client("connected") == {"connected": True}


@pytest.mark.soak
@pytest.mark.parametrize("fault", ["frozen", "no quorum"])
def test_c42_idle_watching_and_leasing_clients_notice_an_outage_and_its_end(route, connect, cluster, prefix, fault):
    survivor = member(cluster, "leader")
    clients = []
    for language in route.languages:
        for op, fields in ("connected", {}), ("watch", {"key": prefix}), ("lease", {"ttl": 600}):
            clients.append(Observed(connect(language, route.starting_at(cluster, survivor), namespace=b"n/")))
            clients[-1].client.create(op, **fields)
    await_all(clients, True)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.resume)
        for node in {0, 1, 2} if fault == "frozen" else {0, 1, 2} - {survivor}:
            for process in ["supervisor"] if route.is_etcd else cluster.pids(node):
                cluster.pause(node, process)
        assert_noticed_in_time(clients, True, False)
        time.sleep(8)  # for several attempts at each member, which must not be told
        await_all(clients, True, False)
        for each in clients:
            each.lines(3)
    cluster.await_ready()
    for each in clients:
        eventually(lambda each=each: each.is_connected, what=f"a connection in {each.client.language}")


@pytest.mark.soak
def test_c42_an_idle_client_leaves_a_member_that_is_cut_off(route, connect, cluster):
    victim = member(cluster, "follower")
    clients = [Observed(connect(language, route.starting_at(cluster, victim))) for language in route.languages]
    await_all(clients, True)
    with isolated(cluster, victim):
        await_all(clients, True, False, True)
        for each in clients:
            lost, regained = each.lines(2)
            assert cluster.endpoint(victim) in lost
            assert cluster.endpoint(victim) not in regained


@pytest.mark.soak
def test_c43_a_healthy_client_is_silent_and_one_that_cannot_start_says_so_once(route, connect, cluster):
    with Relay(cluster.endpoint(0)) as relay, Relay(cluster.endpoint(0)) as healthy_relay:
        with relay.outage():
            healthy = [Observed(connect(each, [healthy_relay.address], discover=False)) for each in route.languages]
            clients = [Observed(connect(each, [relay.address], discover=False)) for each in route.languages]
            for each in clients:
                [line] = each.lines(1)
                assert re.search(f"cannot connect to the cluster: .*{relay.address}", line)
                assert (each.is_connected, states(each.listener)) == (False, ())
        await_all(clients + healthy, True)
        for each in clients:
            each.lines(2, about=relay.address)
        for each in healthy:
            each.lines(0, about=healthy_relay.address)


@pytest.mark.soak
@pytest.mark.routes("native")
def test_c43_the_loss_of_only_the_watches_connection_is_logged(route, connect, cluster, prefix):
    """Java's calls leave the member together with the watches, so it logs an outage of the client."""
    node = member(cluster, "follower")
    clients = [Observed(connect(each, [cluster.endpoint(node)], discover=False)) for each in route.languages]
    watches = [each.client.create("watch", key=prefix) for each in clients]
    await_all(clients, True)
    cluster.kill(node, "watch")
    clients[0].client("put", key=prefix, value=b"")
    for each, watch in zip(clients, watches, strict=True):
        watch.events(1)
        lost, regained = each.lines(2)
        assert "lost" in lost
        assert re.search(r"after [\d.]+ s", regained)


@pytest.mark.soak
@pytest.mark.routes("native", "grpc")
def test_c43_a_large_request_or_response_on_a_slow_link_is_no_outage(each_language):
    def case(client, relay, name):
        observed = Observed(client)
        observed.await_states(True)
        relay.bytes_per_second = 100_000
        client("put", key=name, value=bytes(800_000))
        client("get", key=name)
        observed.await_states(True)

    each_language(case)


@pytest.mark.soak
def test_c44_a_listener_that_blocks_delays_no_other(route, connect, cluster, prefix):
    """In asyncio, it would block the event loop."""
    with Relay(cluster.endpoint(0)) as relay:
        languages = [language for language in route.languages if language != "python"]
        clients = [Observed(connect(language, [relay.address], discover=False)) for language in languages]
        blocked = [each.client.create("on_connection", listener="block") for each in clients]
        await_all(clients, True)
        relay.reset()
        await_all(clients, True, False, True)
        for each, listener in zip(clients, blocked, strict=True):
            each.client("put", key=prefix, value=b"")
            each.lines(2)
            await_states(listener, True)
