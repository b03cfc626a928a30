"""Authenticates clients by the user name in their TLS certificate (--client-cert-auth).

    OPENED ──▶ token = node secret + user name ──▶ used for calls that carry no token
                  └─ first such call: pin a token slot ──IDENTIFY──▶ the edge adds the slot to all plain calls

A token *slot* is the number by which calls refer to a token that apply already has (cluster/gateway/tokens.py).
A *plain* call is one that the gateway only forwards to apply. Python handles only the first one of a connection. Apply
trusts the name because it is prefixed with the secret that only this node's processes have
(cluster/apply/auth/logins.py).

JSON calls never use the certificate (Dispatcher._token). Neither do calls that an external JSON gateway forwards over
gRPC, because its clients are not the certificate's owner (CVE-2018-16886).

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections.abc import Callable

from native import edge


class CertificateUsers:
    """Tracks the certificate user of each connection.

    secret: the secret shared by this node's processes.
    pin: gives a token a permanent slot at apply, and returns the slot, or 0 if none is free.
    to_edge: sends a record (kind, connection, payload, status) to the edge.
    """

    def __init__(
        self, secret: bytes, pin: Callable[[bytes], int], to_edge: Callable[[int, int, bytes, int], None]
    ) -> None:
        self._secret = secret
        self._pin = pin
        self._to_edge = to_edge
        self._tokens: dict[int, bytes] = {}  # by connection
        self._identified: set[int] = set()  # connections with a slot

    def opened(self, connection: int, name: bytes) -> None:
        self._tokens[connection] = self._secret + b"\0" + name

    def closed(self, connection: int) -> None:
        self._tokens.pop(connection, None)
        self._identified.discard(connection)

    def token(self, call: int, flags: int = 0) -> bytes:
        """The token for a gRPC call that carries none. It is b"" if the client has no certificate, or if a JSON gateway
        has forwarded the call.

        The first call of a connection also pins a slot for the token, and tells the edge to use it for later calls.
        `flags` are the call's flags from the edge (enum edge_flag).
        """
        connection = call >> 32 << 32
        token = self._tokens.get(connection, b"")
        if not token or flags & edge.PROXIED:
            return b""
        if connection not in self._identified:
            slot = self._pin(token)
            if slot:
                self._identified.add(connection)
                self._to_edge(edge.IDENTIFY, connection, b"", slot)
        return token

    def forget(self) -> None:
        """Tell the edge to stop using the token slots, which apply has lost by exiting.

        The caller must deliver the queued records to the edge before it polls the edge again.
        """
        for connection in self._identified:
            self._to_edge(edge.IDENTIFY, connection, b"", 0)
        self._identified.clear()
