"""Parsing endpoints, and choosing the next one (kvorum.core.endpoints)."""

from __future__ import annotations

from random import Random

import pytest

import kvorum
import kvorum.aio
from kvorum.core.endpoints import BACKOFF_MAX, RELAPSE_SECONDS, Endpoints, of_same_host, parse, usable

ABC = ["tcp://a:1", "tcp://b:1", "tcp://c:1"]


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1", "tcp://127.0.0.1:2381"),
        ("127.0.0.1:99", "tcp://127.0.0.1:99"),
        ("tcp://db.example:2381", "tcp://db.example:2381"),
        ("[::1]", "tcp://[::1]:2381"),
        ("[::1]:5", "tcp://[::1]:5"),
        ("ipc:///run/kvorum.sock", "ipc:///run/kvorum.sock"),
        (" a:1 ", "tcp://a:1"),
    ],
)
def test_an_endpoint_may_leave_out_scheme_and_port(text: str, address: str) -> None:
    """The port is 2381 if none is given."""
    assert parse(text) == [address]


def test_endpoints_are_separated_by_commas_or_a_list_and_duplicates_are_dropped() -> None:
    assert parse("a:1, b:1,a:1") == ["tcp://a:1", "tcp://b:1"]
    assert parse(["a:1", "b:1"]) == ["tcp://a:1", "tcp://b:1"]


@pytest.mark.parametrize("text", ["", ":1", "a:", "a:x", "a:0", "a:65536", "https://a:2379", "ipc://", "a/b:1", "a:1,"])
def test_a_malformed_endpoint_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"endpoint|least one"):
        parse(text)


def test_an_empty_list_of_endpoints_is_refused() -> None:
    with pytest.raises(ValueError, match="at least one endpoint"):
        parse([])


def test_clients_spread_over_the_list() -> None:
    """A thousand clients with the same list must not all connect to its first node."""
    starts = [Endpoints(ABC, Random(seed)).choose(0) for seed in range(300)]
    assert all(80 <= starts.count(address) <= 120 for address in ABC)


def test_a_failed_endpoint_backs_off_and_the_next_is_tried() -> None:
    endpoints = Endpoints(ABC, Random(0), spread=False)
    for address in ABC:
        assert endpoints.choose(0) == address
        endpoints.failed(address, 0, "refused")
    assert endpoints.choose(0) is None
    assert 0 < endpoints.usable_at() <= 0.05
    assert endpoints.choose(endpoints.usable_at()) in ABC
    assert endpoints.reasons() == "tcp://a:1: refused; tcp://b:1: refused; tcp://c:1: refused"


def test_the_backoff_grows_to_a_bound_and_a_lasting_success_resets_it() -> None:
    endpoints = Endpoints(ABC[:1], Random(0))
    rests = []
    for _ in range(40):
        endpoints.failed(ABC[0], 0, "refused")
        rests.append(endpoints.usable_at())
    assert max(rests[:2]) <= 0.1
    assert BACKOFF_MAX / 2 <= min(rests[-10:]) <= max(rests[-10:]) <= BACKOFF_MAX
    endpoints.succeeded(ABC[0])
    assert endpoints.choose(0) == ABC[0]
    endpoints.failed(ABC[0], 0, "lost")
    assert endpoints.usable_at() >= BACKOFF_MAX / 2
    later = endpoints.usable_at() + RELAPSE_SECONDS
    endpoints.succeeded(ABC[0])
    endpoints.failed(ABC[0], later, "lost")
    assert endpoints.usable_at() <= later + 0.05


def test_clients_of_a_dead_node_retry_at_different_times() -> None:
    rests = set()
    for seed in range(20):
        endpoints = Endpoints(ABC[:1], Random(seed))
        endpoints.failed(ABC[0], 0, "refused")
        rests.add(endpoints.usable_at())
    assert len(rests) == 20


def test_only_reachable_addresses_are_used() -> None:
    """A loopback address only works on the node's own machine, and an "any" address nowhere."""
    told = [
        "tcp://db2:1",
        "tcp://127.0.0.1:1",
        "tcp://localhost:1",
        "tcp://[::1]:1",
        "tcp://0.0.0.0:1",
        "tcp://*:1",
        ":",
    ]
    assert usable(told, "tcp://db1:1") == ["tcp://db2:1"]
    assert usable(told, "tcp://127.0.0.1:9") == told[:4]
    assert usable(told, "ipc:///run/kvorum") == told[:4]


@pytest.mark.parametrize(
    ("told", "via", "address"),
    [
        ("tcp://0.0.0.0:2", "tcp://db1:1", "tcp://db1:2"),
        ("tcp://127.0.0.1:2", "tcp://db1:1", "tcp://db1:2"),
        ("tcp://127.0.0.1:2", "tcp://localhost:1", "tcp://127.0.0.1:2"),
        ("tcp://other:2", "tcp://db1:1", "tcp://other:2"),
        ("ipc:///w", "tcp://db1:1", "ipc:///w"),
        ("tcp://*:2", "ipc:///run/kvorum", "tcp://*:2"),
    ],
)
def test_another_port_of_the_same_node_is_on_the_same_host(told: str, via: str, address: str) -> None:
    assert of_same_host(told, via) == address


def behind_a_firewall(spread: bool) -> Endpoints:
    endpoints = Endpoints(["tcp://balancer:1"], Random(0), spread=spread)
    endpoints.succeeded("tcp://balancer:1")
    endpoints.learn(ABC)
    return endpoints


@pytest.mark.parametrize("spread", [False, True])
def test_a_reconnect_alternates_between_the_given_endpoint_and_the_discovered_ones(spread: bool) -> None:
    endpoints, now, dials = behind_a_firewall(spread), 100.0, []
    endpoints.failed("tcp://balancer:1", now, "connection lost", again=True)
    while now < 120:
        address = endpoints.choose(now)
        seconds = endpoints.step_seconds(address, 2.0)
        dials.append((address, seconds))
        if address in ABC:
            now += seconds
            endpoints.ran_out(seconds)
        endpoints.failed(address, now, "no answer")
    assert [address for address, _ in dials[:6:2]] == ["tcp://balancer:1"] * 3
    assert sorted(address for address, _ in dials[1:6:2]) == ABC
    assert (dials[0][1], dials[5][1], dials[-1][1]) == pytest.approx((0.3, 0.3, 2.0))
    endpoints.recovered()
    assert endpoints.step_seconds(ABC[0], 2.0) == 0.3


def test_an_endpoint_that_keeps_ending_its_connections_is_not_tried_first_again() -> None:
    endpoints = behind_a_firewall(spread=True)
    for now, expected in ((0.0, ["tcp://balancer:1"]), (0.1, ABC)):
        endpoints.succeeded("tcp://balancer:1")
        endpoints.failed("tcp://balancer:1", now, "connection lost", again=True)
        assert endpoints.choose(now) in expected


@pytest.mark.parametrize("client", [kvorum.client, kvorum.aio.client])
@pytest.mark.parametrize(
    ("arguments", "options", "address"),
    [
        ((), {"host": "db", "port": 2379, "timeout": None, "user": None, "cert_key": None}, "tcp://db:2379"),
        ((), {"host": "db"}, "tcp://db:2379"),
        ((), {"port": "12379"}, "tcp://127.0.0.1:12379"),
        ((), {"host": "::1", "port": 1}, "tcp://[::1]:1"),
        (("db", 1), {}, "tcp://db:1"),
    ],
)
def test_the_arguments_of_python_etcd3_name_an_endpoint(client, arguments, options, address) -> None:
    assert client(*arguments, **options).via == address


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"endpoints": "a:1", "host": "b"}, "either endpoints, or a host"),
        ({"host": "db:2379"}, "without a scheme or port"),
        ({"host": "db", "port": "x"}, "is not host:port"),
        ({"ca_cert": "ca.pem"}, "has no TLS"),
        ({"hots": "db"}, "unexpected keyword argument 'hots'"),
    ],
)
def test_wrong_arguments_of_python_etcd3_are_named(options, error) -> None:
    with pytest.raises((TypeError, ValueError), match=error):
        kvorum.client(**options)


def test_a_slow_grpc_dial_is_not_reported_as_the_failure_of_the_native_port_alone():
    endpoints = Endpoints(["a"], Random(0))
    endpoints.note("a", "connection refused")
    assert endpoints.reasons() == "a: connection refused; over gRPC: no response yet"
    endpoints.failed("a", 0.0, "connection reset")
    assert endpoints.reasons() == "a: connection refused; over gRPC: connection reset"
