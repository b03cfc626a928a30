"""A WebSocket client of a gateway whose edge, apply and watch only record what they get."""

from __future__ import annotations

import json

from wsproto import ConnectionType
from wsproto.connection import Connection
from wsproto.events import Event, Message, TextMessage

from tests.gateway.http.jsonclient import Client

ASKING = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
KEY = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
CREATE = '{"create_request":{"key":"Zm9v"}}'


class Socket:
    """The client of an open WebSocket."""

    def __init__(self, client: Client, path: str, more: str = "", ahead: bytes = b"") -> None:
        self.client, self.frames = client, Connection(ConnectionType.CLIENT)
        client.send(f"GET {path} HTTP/1.1\r\nHost: a\r\n{ASKING}{KEY}{more}\r\n".encode() + ahead)
        self.head, _, rest = client.got().partition(b"\r\n\r\n")
        self.frames.receive_data(rest)

    def say(self, *texts: str) -> None:
        self.client.send(b"".join(self.frames.send(Message(data=text)) for text in texts))

    def told(self) -> list[Event]:
        self.frames.receive_data(self.client.got())
        return list(self.frames.events())

    def texts(self) -> list[object]:
        return [json.loads(event.data) for event in self.told() if isinstance(event, TextMessage)]
