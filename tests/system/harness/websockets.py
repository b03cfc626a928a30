"""A WebSocket client for the JSON API."""

from __future__ import annotations

import json
import socket
from typing import Any

from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, CloseConnection, Event, Message, Request, TextMessage

from tests.system.harness.json_api import bare
from tests.timing import HANG_SECONDS


class Socket:
    def __init__(self, port: int, path: str, *headers: tuple[str, str]) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=HANG_SECONDS)
        self._frames = WSConnection(ConnectionType.CLIENT)
        more = [(name.encode(), text.encode()) for name, text in headers]
        self._socket.sendall(self._frames.send(Request(host="127.0.0.1", target=path, extra_headers=more)))
        self._waiting: list[Event] = []
        self.accepted = isinstance(self.next(), AcceptConnection)

    def say(self, *requests: Any) -> None:
        for request in requests:
            text = request if isinstance(request, str | bytes) else json.dumps(request)
            self._socket.sendall(self._frames.send(Message(data=text)))

    def send(self, event: Event) -> None:
        self._socket.sendall(self._frames.send(event))

    def next(self) -> Event:
        while not self._waiting:
            self._frames.receive_data(self._socket.recv(65536) or None)
            self._waiting += self._frames.events()
        return self._waiting.pop(0)

    def line(self) -> Any:
        """The next message without the fields that may differ; a word for the end of the connection."""
        text = ""
        while True:
            event = self.next()
            if isinstance(event, CloseConnection):
                return "closed"
            assert isinstance(event, TextMessage), event
            text += event.data
            if event.message_finished:
                return bare(json.loads(text))

    def close(self) -> None:
        self._socket.close()
