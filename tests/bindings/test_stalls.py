"""Connections that stop forwarding in a proxy, while new ones work (docs/internals/protocol.md, C23)."""

import contextlib
import time

import pytest

from cluster.cli import local
from tests.bindings.driver import Handle
from tests.bindings.locks import is_held
from tests.bindings.programs import LANGUAGES
from tests.support.relay import DIRECTIONS, Relay
from tests.system.harness.cluster import Cluster
from tests.timing import upper_bound

pytestmark = [pytest.mark.soak, pytest.mark.alone, pytest.mark.routes("native")]

PORTS = {"native": local.STEP_NATIVE, "watch": local.STEP_WATCH, "broadcast": local.STEP_BROADCAST}
TTL_SECONDS = 12


@pytest.fixture
def relays(tmp_path):
    """The relays to a single member's ports, which advertises only these."""
    with contextlib.ExitStack() as stack:
        cluster = Cluster(tmp_path, nodes=1)
        by_port = {}
        for name, step in PORTS.items():
            by_port[name] = stack.enter_context(Relay(f"127.0.0.1:{cluster.places[0].port + step}"))
            cluster.settings[f"advertise-{name}-url"] = f"tcp://{by_port[name].address}"
        stack.enter_context(cluster)
        yield by_port


def assert_within(seconds, began, what):
    elapsed = time.monotonic() - began
    print(f"{what}: {elapsed:.1f} s")
    assert elapsed < upper_bound(seconds, busy=True), what


def versions(watch, count):
    return [event["pair"]["version"] for event in watch.events(count)]


@pytest.mark.parametrize("direction", DIRECTIONS)
def test_c23_calls_watches_and_renewals_leave_stalled_connections_and_handshakes(relays, connect, direction):
    for language in LANGUAGES:
        with connect(language, [relays["native"].address]) as client:
            key = language.encode()
            watch = client.create("watch", key=key)
            client("put", key=key, value=b"")
            for port in ("native", "watch"):
                relays[port].stall(direction, handshakes=1)
            began = time.monotonic()
            client("put", key=key, value=b"")
            client("put", key=key, value=b"")
            assert versions(watch, 3) == [1, 2, 3]
            assert client("get", key=key)["pairs"][0]["version"] == 3
            assert_within(10, began, language)

    clients = [connect(language, [relays["native"].address]) for language in LANGUAGES]
    holders = [client.create("lock", name=b"lock/" + client.language.encode(), ttl=TTL_SECONDS) for client in clients]
    time.sleep(TTL_SECONDS / 3 + 1)  # the connections for renewals exist now
    relays["native"].stall(direction, handshakes=1)
    time.sleep(TTL_SECONDS + 1)
    assert all(is_held(holder) for holder in holders)


def test_c23_a_watch_starts_although_its_connection_only_delivers_the_events_of_another(relays, connect):
    clients = [connect(language, [relays["native"].address]) for language in LANGUAGES]
    busy = [client.create("watch", key=client.language.encode()) for client in clients]
    time.sleep(2)  # the node learns the TTL from the first heartbeat
    relays["watch"].stall("requests")
    began = time.monotonic()
    added = [Handle(client, "watch", key=b"new" + client.language.encode()) for client in clients]
    count = 0
    while not all(watch.created.done() for watch in added) and time.monotonic() < began + 60:
        for client in clients:
            client("put", key=client.language.encode(), value=b"")
        count += 1
        time.sleep(0.2)
    assert_within(15, began, "the new watches")
    assert [watch.created.answer() for watch in added] == [{}] * len(clients)
    assert all(versions(watch, count) == list(range(1, count + 1)) for watch in busy)


@pytest.mark.parametrize("direction", DIRECTIONS)
def test_c23_watches_leave_a_stalled_subscription(relays, connect, direction):
    clients = [connect(language, [relays["native"].address]) for language in ("python", "sync", "python", "sync")]
    watches = [client.create("watch", key=b"k") for client in clients]
    for _ in range(5):
        clients[0]("put", key=b"k", value=b"")
        time.sleep(0.2)
    assert relays["broadcast"].accepted >= 2
    relays["broadcast"].stall(direction, handshakes=1)
    began = time.monotonic()
    clients[0]("put", key=b"k", value=b"")
    assert all(versions(watch, 6) == [1, 2, 3, 4, 5, 6] for watch in watches)
    assert_within(11, began, "the event")
    clients[0]("put", key=b"k", value=b"")
    assert all(versions(watch, 7) == [1, 2, 3, 4, 5, 6, 7] for watch in watches)
