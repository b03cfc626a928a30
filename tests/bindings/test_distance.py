"""A distant client with short timeouts and rare calls (docs/internals/protocol.md, "Reconnecting").

If a listed member serves, and a call on an open connection fits its timeout, the client recovers after a bounded number
of failed calls.
"""

import contextlib
import time

import pytest

from tests.bindings.driver import CALL_SECONDS
from tests.bindings.faults import isolated, member
from tests.support.curve_cluster import CurveCluster
from tests.support.relay import Relay
from tests.timing import HANG_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.routes("native")]

ROUND_TRIP_SECONDS = 0.3
TIMEOUT_MS = 700
PAUSE_SECONDS = 3.5
"""Between two calls. It is longer than a dial and its backoff, so the client is idle meanwhile."""
FAILED_CALLS_MAX = 12


def connected(route, connect, endpoints, **options):
    clients = [
        connect(language, endpoints, timeout_ms=TIMEOUT_MS, discover=False, **options) for language in route.languages
    ]
    for get in [client.start("get", key=b"k", timeout_ms=CALL_SECONDS * 1000) for client in clients]:
        get.answer()
    return clients


def assert_recovery(clients, pause, **fields):
    """Each client reads with pauses, until a read succeeds."""
    failing = dict.fromkeys(clients)
    for failures in range(FAILED_CALLS_MAX + 1):
        for client, get in [(client, client.start("get", key=b"k", **fields)) for client in failing]:
            if get.exception(HANG_SECONDS):
                failing[client] = get.failure()
                assert failing[client].kind in ("unavailable", "ambiguous"), failing[client]
            else:
                print(f"{client.language}: {failures} failed calls")
                del failing[client]
        if not failing:
            return
        time.sleep(pause)
    pytest.fail(f"no recovery: {list(failing.values())}")


@pytest.mark.parametrize("fault", ["forgotten connection", "closed connection", "dead near member"])
def test_a_distant_client_reconnects(route, connect, tmp_path, fault):
    """Three relays to one node stand for three members."""
    cluster = CurveCluster(tmp_path)
    keys = {"curve_server_key": str(cluster.server), "curve_client_key": f"{cluster.key('app')}_secret"}
    with cluster, contextlib.ExitStack() as stack:
        round_trips = [0 if fault == "dead near member" else ROUND_TRIP_SECONDS, ROUND_TRIP_SECONDS, ROUND_TRIP_SECONDS]
        relays = [stack.enter_context(Relay(cluster.endpoint(0), round_trip=each)) for each in round_trips]
        clients = connected(route, connect, [relay.address for relay in relays], **keys)
        if fault == "forgotten connection":
            relays[0].stall()
        elif fault == "closed connection":
            relays[0].reset()
        else:
            stack.enter_context(relays[0].outage())
        assert_recovery(clients, PAUSE_SECONDS)


def test_a_near_member_without_a_leader_does_not_hide_the_distant_ones(route, connect, cluster):
    """Each dial of the near member succeeds quickly, which must not keep the time for the other dials short."""
    victim = member(cluster, "follower")
    with contextlib.ExitStack() as stack:
        relays = [stack.enter_context(Relay(cluster.endpoint(victim)))]
        for other in {0, 1, 2} - {victim}:
            relays.append(stack.enter_context(Relay(cluster.endpoint(other), round_trip=1.5 * ROUND_TRIP_SECONDS)))
        clients = connected(route, connect, [relay.address for relay in relays])
        with isolated(cluster, victim):
            assert_recovery(clients, 0, timeout_ms=3000)
    cluster.await_ready()
