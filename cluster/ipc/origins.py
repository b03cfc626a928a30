"""Finds the address and protocol of the client behind a request.

    native client ──a connection of its own──▶ the socket knows the address
    etcd's client ──▶ gateway ──one connection for all──▶ the gateway reports each client once, with Kind.CLIENT

If a call comes through a gateway, the upper half of its id identifies the client's connection; 0 there marks the
gateway's own calls. Only processes of this node are trusted to report clients: they use a local socket in a directory
that is closed to others.

An `identity` names one connection to this process: a native client's, a gateway's, or another local process's. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

PURGE_TICKS = 100
CLOSED_MAX = 4096
"""The size of a generation of remembered addresses of gateways' disconnected clients. Two generations are kept, and a
new one begins when the current one is full, and every PURGE_TICKS. So an address stays known for at least that time, or
until this many more clients have disconnected."""
JSON_CALL = 3 << 30
"""The two bits that mark the id of a call as one from a JSON client. No call from a gRPC client has both: an HTTP/2
stream id never has the upper bit, and the calls that the gateway makes for such a client never have the lower one."""
WITHHELD = 1 << 63
"""A flag that a gateway adds when it reports to apply how many bytes of responses wait for a client. It means that the
client reads its connection, but blocks those responses by HTTP/2 flow control."""


class Origin(NamedTuple):
    """Where a request comes from. `address` is "unix" for a Unix socket, and "" if the client is gone. `via` is the
    protocol: native, grpc, json or local."""

    address: str
    via: str


def via_gateway(id: int) -> str:
    """The protocol of the gateway's client that has made this call."""
    return "json" if id & JSON_CALL == JSON_CALL else "grpc"


class Origins:
    """The clients that gateways have reported.

    Args:
      address: returns the peer address of a connection; "" if it is local, None if it is gone.
    """

    def __init__(self, address: Callable[[bytes], str | None]) -> None:
        self._address = address
        self._clients: dict[bytes, dict[int, str]] = {}  # by gateway: the addresses of its clients, by connection
        self._closed: dict[tuple[bytes, int], str] = {}
        self._closed_earlier: dict[tuple[bytes, int], str] = {}
        self._ticks = 0

    def record_client(self, identity: bytes, connection: int, address: bytes) -> bool:
        """Record a gateway's client; `address` b"" means that it has disconnected. The upper half of `connection`
        identifies the client, as in a call's id. Returns False if the sender is not a process of this node."""
        if self._address(identity) != "":
            return False
        clients = self._clients.setdefault(identity, {})
        if address:
            clients[connection >> 32] = address.decode("ascii", "replace")
        elif connection >> 32 in clients:
            self._closed[identity, connection >> 32] = clients.pop(connection >> 32)
            if len(self._closed) >= CLOSED_MAX:
                self._closed_earlier = self._closed
                self._closed = {}
        return True

    def of(self, identity: bytes, id: int) -> Origin | None:
        """The origin of this call or stream. None for an internal call of this node."""
        clients = self._clients.get(identity)
        if clients is None:  # the sender has reported no clients, so it is itself the caller
            address = self._address(identity)
            return Origin(address or "", "native") if address != "" else None
        if not id >> 32:
            return None
        return Origin(clients.get(id >> 32, ""), via_gateway(id))

    def connection(self, identity: bytes, id: int) -> int:
        """The connection of the gateway's client that has made this call; 0 for any other caller."""
        return id >> 32 if identity in self._clients else 0

    def is_local(self, identity: bytes) -> bool:
        """Whether the sender is a process of this node."""
        return self._address(identity) == ""

    def is_gone(self, identity: bytes) -> bool:
        return self._address(identity) is None

    def last_address(self, identity: bytes, connection: int) -> str:
        """The address of a gateway's client, also if it has disconnected recently; "" if it is unknown."""
        clients = self._clients.get(identity)
        key = (identity, connection)
        return (clients and clients.get(connection)) or self._closed.get(key) or self._closed_earlier.get(key, "")

    def accepts_parts(self, identity: bytes, id: int) -> bool:
        """Whether the response to this call may be split into several records, because the call comes from a gateway on
        behalf of one of its clients."""
        return bool(id >> 32 and identity in self._clients)

    def tick(self) -> None:
        """Every PURGE_TICKS, forget the gateways that have disconnected, and the older generation of addresses of
        disconnected clients."""
        self._ticks += 1
        if self._ticks % PURGE_TICKS == 0:
            self._closed_earlier = self._closed
            self._closed = {}
            for identity in [identity for identity in self._clients if self._address(identity) is None]:
                del self._clients[identity]
