"""Authenticates clients by the user name in their TLS certificate (--client-cert-auth).

    OPENED ──▶ token = node secret + user name ──▶ used for calls that carry no token
                  └─ first such call: pin a token slot ──IDENTIFY──▶ the edge adds the slot to all plain calls

Only the first plain call of a connection goes through Python. Apply trusts the name because it is prefixed with the
secret that only this node's processes have (cluster/apply/auth/logins.py).

JSON calls never use the certificate (Dispatcher._token). Neither do calls that an external JSON gateway forwards over
gRPC, because its clients are not the certificate's owner (CVE-2018-16886).
"""

from __future__ import annotations

from collections.abc import Callable

from native import edge


class CertificateUsers:
    """Tracks the certificate user of each connection.

    secret: the secret shared by this node's processes.
    pin: Tokens.pin for the apply process.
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
        """The token for a gRPC call that carries none, or b"" without a certificate. `flags` is an enum edge_flag."""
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
        """Reset all slots after apply has exited. The records must reach the edge before it is polled again."""
        for connection in self._identified:
            self._to_edge(edge.IDENTIFY, connection, b"", 0)
        self._identified.clear()
