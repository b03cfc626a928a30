"""A fake of a node's port for etcd's clients, which only names a native port."""

from __future__ import annotations

import json
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.kvorum.fake import CLUSTER


class EtcdPort(socketserver.ThreadingTCPServer):
    """Answers HTTP with `body`, or not at all if that is None. Hangs up on ZeroMQ, as the gateway does."""

    body: bytes | None = None

    def names(self, address: str, member: int = 0xA1, **fields: str) -> None:
        header = {"cluster_id": str(CLUSTER), "member_id": str(member)}
        members = [{"member_id": str(member), "native": address}]
        self.body = json.dumps({"header": header, "members": members, **fields}).encode()

    @property
    def authority(self) -> str:
        return f"127.0.0.1:{self.server_address[1]}"


class Handler(socketserver.StreamRequestHandler):
    server: EtcdPort

    def handle(self) -> None:
        if self.rfile.read(1) == b"P" and self.server.body is not None:
            while self.rfile.read(1) not in (b"}", b""):
                pass
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + self.server.body)


@contextmanager
def client_port() -> Iterator[EtcdPort]:
    with EtcdPort(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()
