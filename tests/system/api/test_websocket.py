"""The WebSocket bridge of etcd's JSON gateway, with wsproto as the client: kvorum and an etcd 3.5.1 answer the same."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from typing import Any

from wsproto.events import CloseConnection, Ping, Pong

from tests.system.harness.json_api import Asker, b64, both, put
from tests.system.harness.websockets import Socket
from tests.timing import HANG_SECONDS


def create(key: str, **more: Any) -> dict[str, Any]:
    return {"create_request": {"key": b64(key), **more}}


def watch(port: int) -> list[Any]:
    watching, asker = Socket(port, "/v3/watch"), Asker(port)
    watching.say(
        create("w"), json.dumps(create("x")) + json.dumps(create("w", watch_id=9)), json.dumps(create("z")).encode()
    )
    output = [watching.line() for _ in range(4)]
    asker.post(*put("x", "1"))
    output.append(watching.line())
    watching.say({"cancel_request": {"watch_id": 1}})
    output.append(watching.line())
    large = "y" * 300_000
    asker.post(*put("z", large))
    output.append(watching.line())
    watching.send(Ping(payload=b"p"))
    output.append(watching.next() == Pong(payload=b"p"))
    watching.say("no json", create("never"))
    asker.post(*put("z", "2"))
    output.append(watching.line())
    watching.close()  # etcd reads no more frames
    asker.close()
    return output


def renewals(port: int) -> list[Any]:
    asker = Asker(port)
    asker.post("lease/grant", {"ID": "7", "TTL": 600})
    asker.close()
    renewing = Socket(port, "/v3/lease/keepalive")
    output = []
    for id in ("7", 8, "7"):
        renewing.say({"ID": id})
        output.append(renewing.line())
    renewing.send(CloseConnection(code=1000))
    output.append(renewing.line())
    renewing.close()
    return output


def mistakes(port: int) -> list[Any]:
    output: list[Any] = [Socket(port, "/version").accepted, Socket(port, "/health").accepted]
    for path, text in (("/v3/watch", "x"), ("/v3beta/watch", "]"), ("/v3/lease/keepalive", '{"ID":"x"}')):
        wrong = Socket(port, path)
        wrong.say(text)
        output.append((wrong.accepted, wrong.line(), wrong.line()))
        wrong.close()
    return output


def subprotocol(port: int) -> list[Any]:
    """A browser sends a token in this way. The handshake is answered with only the word "Bearer"."""
    asking = (
        "GET /v3/watch HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
        "Sec-WebSocket-Protocol: Bearer, t.1\r\n\r\n"
    )
    with socket.create_connection(("127.0.0.1", port), timeout=HANG_SECONDS) as plain:
        plain.sendall(asking.encode())
        head = b""
        while b"\r\n\r\n" not in head:
            head += plain.recv(4096)
    return sorted(head.partition(b"\r\n\r\n")[0].lower().split(b"\r\n"))


def test_a_real_etcd_answers_the_same(tmp_path: Path) -> None:
    with both(tmp_path) as (ours, theirs):
        for story in (watch, renewals, mistakes, subprotocol):
            assert story(ours) == story(theirs), story
