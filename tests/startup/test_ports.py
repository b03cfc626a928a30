"""Fixed, chosen and movable ports of nodes on one machine."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.config import listeners
from cluster.config.node import NodeConfig, resolve
from cluster.startup.ports import Ports
from tests.conftest import PortBlock

NATIVE = "listen-native-url"
ALL = (
    "listen-peer-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "listen-watch-url",
    "listen-broadcast-url",
    NATIVE,
)


@pytest.fixture
def claims() -> Iterator[Callable[[], Ports]]:
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(contextlib.closing(Ports()))


def config(settings: dict[str, str]) -> NodeConfig:
    return resolve(dict.fromkeys(ALL, "http://127.0.0.1:0") | settings)


def with_default(port: int) -> NodeConfig:
    """As if `port` were the default of the native port."""
    return config({NATIVE: f"tcp://localhost:{port}"})._replace(movable_ports=(NATIVE,))


def port_of(url: str) -> int:
    return listeners.host_and_port(url)[1]


def test_port_0_gets_a_number_that_can_be_bound_and_is_advertised(claims: Callable[[], Ports]) -> None:
    given = config({"listen-client-urls": "http://127.0.0.1:0,https://127.0.0.1:0,http://127.0.0.2:0", "auto-tls": "1"})
    found = claims().claim_all(given)
    plain, secure, other = found.listen_client
    assert port_of(plain) == port_of(secure)
    assert [url.partition("://")[2] for url in found.advertise_client_urls] == [url[6:] for url in found.listen_client]
    assert (found.advertise_native, found.members) == (found.listen_native, given.members)
    own = found.listen_native, found.listen_watch, found.listen_broadcast
    with contextlib.ExitStack() as stack:
        for url in (plain, other, *own, *found.listen_peers, *found.listen_metrics):
            assert stack.enter_context(listeners.listening(url, 1)).getsockname()[1] == port_of(url)


def test_the_first_node_has_the_default_even_before_it_listens(claims: Callable[[], Ports], ports: PortBlock) -> None:
    first, second = (claims().claim_all(with_default(ports.base)) for _ in range(2))
    assert port_of(first.listen_native) == ports.base != port_of(second.listen_native)
    assert second.advertise_native == f"tcp://localhost:{port_of(second.listen_native)}"


def test_a_default_that_another_program_has_is_left(claims: Callable[[], Ports], ports: PortBlock) -> None:
    with socket.create_server(("127.0.0.1", ports.base)):
        assert port_of(claims().claim_all(with_default(ports.base)).listen_native) != ports.base


def test_a_fixed_port_of_an_earlier_node_is_left(claims: Callable[[], Ports], ports: PortBlock) -> None:
    claims().claim_all(config({"listen-client-urls": f"http://0.0.0.0:{ports.base}"}))
    assert port_of(claims().claim_all(with_default(ports.base)).listen_native) != ports.base


def test_a_default_is_given_up_for_a_fixed_port_of_a_later_node(claims: Callable[[], Ports], ports: PortBlock) -> None:
    earlier, url = claims(), f"tcp://127.0.0.1:{ports.base}"
    settled = earlier.claim_all(with_default(ports.base))
    with ThreadPoolExecutor() as pool:
        with listeners.listening(url, 1):
            later = pool.submit(claims().claim_all, config({"listen-peer-urls": url}))
            while not (wanted := earlier.requested()):
                assert not later.done()
                time.sleep(0.01)
            assert wanted == [NATIVE]
            assert port_of(earlier.move(settled, NATIVE, "is wanted").listen_native) != ports.base
        earlier.release()
        assert later.result().listen_peers == (url,)
    assert earlier.requested() == []


def test_reuse_port_shares_etcds_ports_only(claims: Callable[[], Ports], ports: PortBlock) -> None:
    url = f"tcp://127.0.0.1:{ports.base}"
    with listeners.listening(url, 1, reuse_port=True):
        assert claims().claim_all(config({"listen-peer-urls": url, "socket-reuse-port": "true"})).listen_peers == (url,)
        for settings in ({"listen-peer-urls": url}, {NATIVE: url, "socket-reuse-port": "true"}):
            with pytest.raises(OSError, match="Address already in use"):
                claims().claim_all(config(settings))
