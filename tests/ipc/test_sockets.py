"""The limits and options of a node's sockets."""

from __future__ import annotations

import errno
import time
from pathlib import Path
from socket import create_connection

import pytest
import zmq

from cluster.config.node import resolve
from cluster.ipc import sockets
from native.poller import Dealer, Poller
from tests.conftest import PortBlock
from tests.support.tls_files import TlsFiles
from tests.timing import HANG_SECONDS

NO_TLS = resolve({}).peer_tls


def test_the_broadcast_socket_finds_dead_peers_without_zmtp_heartbeats(ports: PortBlock) -> None:
    """libzmq 4.3.5 ends the process ("Assertion failed: !_io_error") at the second heartbeat to a client that has
    filled its queue while the process was busy and has then disconnected. TCP keep-alives replace the heartbeats."""
    context = zmq.Context()
    with sockets.broadcaster(context, f"tcp://127.0.0.1:{ports.base}") as socket:
        assert socket.getsockopt(zmq.RCVHWM) > 0, "without a bound a client could take all memory"
        assert socket.getsockopt(zmq.HEARTBEAT_IVL) == 0
        assert socket.getsockopt(zmq.TCP_KEEPALIVE) == 1
        assert 0 < socket.getsockopt(zmq.TCP_MAXRT) <= 20_000
    context.destroy(linger=0)


def test_messages_and_queues_over_tcp_are_bounded(ports: PortBlock) -> None:
    peers, clients = (f"tcp://127.0.0.1:{ports.base + i}" for i in range(2))
    ends = Poller()
    for made in (sockets.peer_listener(peers, NO_TLS), sockets.client_listener([clients], sockets.RESPONSES_MAX)):
        assert made.message_max > 0
        ends.add(made)
    assert sockets.client_listener([], sockets.RESPONSES_MAX).queue_max == sockets.RESPONSES_MAX
    assert sockets.peer_dealer(peers, NO_TLS).queue_max > 0


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("tcp://127.0.0.1:2379", ("127.0.0.1", "2379")),
        ("tcp://[::1]:2379", ("::1", "2379")),
        ("tcp://node-1.example:2379", ("node-1.example", "2379")),
        ("ipc:///run/kvorum/peer", ("/run/kvorum/peer", "")),
    ],
)
def test_addresses(url: str, address: tuple[str, str]) -> None:
    caller = sockets.peer_dealer(url, NO_TLS)
    assert (caller.host, caller.port) == address


def test_a_peer_may_have_a_name_from_dns(ports: PortBlock) -> None:
    """It is resolved at each attempt to connect, so a peer may get another address (native/src/zmtp/zmtp_dial.c)."""
    ends = Poller()
    listener = ends.add(sockets.peer_listener(f"tcp://127.0.0.1:{ports.base}", NO_TLS))
    caller = ends.add(sockets.peer_dealer(f"tcp://localhost:{ports.base}", NO_TLS))
    messages: list[list[bytes]] = []
    deadline = time.monotonic() + HANG_SECONDS
    while not messages and time.monotonic() < deadline:
        ends.send(caller, b"hello")
        if ends.wait(1 << listener | 1 << caller, 50) >> listener & 1:
            messages, _ = ends.take(listener)
    assert messages[0][1:] == [b"hello"]


def test_the_error_names_an_invalid_or_used_address(ports: PortBlock, tmp_path: Path) -> None:
    for url in ("http://127.0.0.1:1", "tcp://127.0.0.1", "127.0.0.1:2379"):
        with pytest.raises(ValueError, match="is neither"):
            sockets.peer_listener(url, NO_TLS)
    url = f"tcp://127.0.0.1:{ports.base}"
    ends = Poller()
    ends.add(sockets.peer_listener(url, NO_TLS))
    with pytest.raises(OSError, match=f"cannot listen on {url}: Address already in use") as raised:
        sockets.peer_listener(url, NO_TLS)
    assert raised.value.errno == errno.EADDRINUSE
    ends.add(sockets.local_listener(str(tmp_path / "s")))


@pytest.mark.integration  # needs IPv6
@pytest.mark.parametrize("host", ["*", "0.0.0.0", "[::]", "[::1]"])
def test_a_client_can_connect_to_a_wildcard_listener(host: str, ports: PortBlock) -> None:
    ends = Poller()
    listener = ends.add(sockets.peer_listener(f"tcp://{host}:{ports.base}", NO_TLS))
    near = "::1" if host == "[::1]" else "127.0.0.1"
    caller = ends.add(Dealer(near, str(ports.base), queue_offline=True))
    ends.send(caller, b"x")
    while not ends.wait(1 << listener | 1 << caller, 5000) >> listener & 1:
        pass
    assert [message for _, message in ends.take(listener)[0]] == [b"x"]


def test_peers_may_call_one_address_with_tls_and_another_without(ports: PortBlock, tmp_path: Path) -> None:
    files = TlsFiles(tmp_path / "tls")
    own = NO_TLS._replace(certificate=files.certificate, key=files.key)
    urls = [f"tls://127.0.0.1:{ports.base}", *(f"tcp://127.0.0.1:{ports.base + i}" for i in range(1, 6))]
    ends = Poller()
    listener = ends.add(sockets.peer_listener(urls, own))
    for url in urls:
        caller = ends.add(
            sockets.peer_request_socket(url, NO_TLS._replace(ca=files.ca_file))._replace(queue_offline=True)
        )
        ends.send(caller, url.encode())
        while not ends.wait(1 << listener | 1 << caller, 5000) >> listener & 1:
            pass
        assert [message for _, message in ends.take(listener)[0]] == [url.encode()]
    intruder = ends.add(Dealer("127.0.0.1", str(ports.base), queue_offline=True))
    ends.send(intruder, b"without TLS")
    while not ends.refusal(listener):
        assert not ends.wait(1 << listener | 1 << intruder, 10) >> listener & 1


@pytest.mark.integration  # needs IPv6
def test_the_broadcasts_of_a_wildcard_serve_both_families(ports: PortBlock) -> None:
    with zmq.Context() as context, sockets.broadcaster(context, f"tcp://0.0.0.0:{ports.base}"):
        for host in ("127.0.0.1", "::1"):
            with create_connection((host, ports.base), timeout=60) as connection:
                assert connection.recv(1) == b"\xff", "ZeroMQ's greeting"
