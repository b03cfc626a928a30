"""An edge that refuses clients, or has closed its port."""

import socket
import ssl

import grpc
import h2.connection
import pytest

from native import edge
from tests.support.tls_files import TlsFiles

from .edges import WAIT, Peer, listen, service, stepped
from .tls_edges import channel, prepare


def test_waiting_and_new_connections_are_closed_without_settings():
    with stepped() as (front, answering):
        front.set_mode(edge.HOLD)
        waiting = Peer(front, answering)
        waiting.turn()
        assert not waiting.ended
        front.set_mode(edge.REFUSE)
        for peer in (waiting, Peer(front, answering)):
            peer.until(lambda peer=peer: peer.ended)
            assert peer.seen == []
            peer.close()


def test_a_shut_port_refuses_connections_until_it_is_opened_again():
    with stepped() as (front, _), socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        address = reserved.getsockname()
        listen(front, *address)
        for count in (1, 2):
            front.set_mode(edge.SHUT)
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(address)
            front.set_mode(edge.SERVE)
            with socket.create_connection(address):
                while front.stats()["accepted"] < count:
                    front.poll(WAIT)
        front.set_mode(edge.SHUT)
        reserved.listen()
        with pytest.raises(OSError, match="client port again: Address already in use"):
            front.set_mode(edge.SERVE)


@pytest.mark.parametrize("content_type", ["text/plain", "application/grpc", None])
def test_over_tls_only_a_request_that_is_not_grpc_is_served(tmp_path, content_type):
    files = TlsFiles(tmp_path / "tls")
    context = ssl.create_default_context(cafile=files.ca_file)
    context.set_alpn_protocols(["h2"])
    client = h2.connection.H2Connection()
    client.initiate_connection()
    if content_type:
        head = {":method": "POST", ":scheme": "https", ":path": "/test.Echo/Echo", ":authority": "a"}
        client.send_headers(1, [*head.items(), ("content-type", content_type)])
    with service(prepare=prepare(files)) as running:
        running.call(lambda e: e.set_mode(edge.REFUSE))
        plain = socket.create_connection(("127.0.0.1", running.port), WAIT)
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
            connection.sendall(client.data_to_send())
            assert bool(connection.recv(1)) == (content_type == "text/plain")
        with channel(running, files) as refused:
            error = refused.unary_unary("/test.Echo/Echo").future(b"", timeout=WAIT).exception()
            assert error.code() == grpc.StatusCode.UNAVAILABLE
