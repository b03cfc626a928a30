"""Only the console's own user can exchange the ticket for the secret."""

import os
import socket

from werkzeug import Response
from werkzeug.test import Client

from kvorum.ctl.console.ticket import Ticket


def test_a_ticket_is_valid_once_and_only_on_an_open_connection_of_the_same_user(monkeypatch):
    ticket = Ticket(Response(status=403), "/secret/")

    def status(path, port):
        ends = {"REMOTE_ADDR": "127.0.0.1", "REMOTE_PORT": str(port), "SERVER_PORT": str(server.getsockname()[1])}
        return Client(ticket).get(path, environ_overrides=ends).status_code

    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as peer:
        with socket.create_connection(server.getsockname()) as closed:
            closed_port = closed.getsockname()[1]
        assert status(ticket.path, closed_port) == 403
        port = peer.getsockname()[1]
        assert status("/open-other", port) == 403
        with monkeypatch.context() as patch:
            patch.setattr(os, "geteuid", lambda: os.getuid() + 1)
            assert status(ticket.path, port) == 403
        assert [status(ticket.path, port) for _ in range(2)] == [303, 403]
