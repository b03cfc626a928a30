"""The URL of an etcd in `kvorumctl migrate --from` or `--to`.

etcd is reached by gRPC or by its JSON API. Both take their address and their TLS settings from the same object.
"""

from __future__ import annotations

import copy
import http.client
import socket
import ssl
from urllib.parse import urlsplit

from kvorum import errors
from kvorum._connections import tls_causes
from kvorum._connections.grpc.dialing import tls_context
from kvorum._connections.resolver import Rotation
from kvorum._shared import host_port
from kvorum.core.client_urls import Tls
from kvorum.core.endpoints import ETCD_PORT

BROKEN = (OSError, http.client.HTTPException)


class Url:
    """A parsed URL of etcd. Without a scheme, `text` means https if there are TLS settings, as in etcdctl.

    Raises:
      ValueError: the URL has another form, or it has TLS and a file of `tls` is unusable.
    """

    def __init__(self, text: str, tls: Tls) -> None:
        default_scheme = "http" if tls == Tls() else "https"
        parts = urlsplit(text if "://" in text else f"{default_scheme}://{text}")
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.path.strip("/") or parts.query:
            raise ValueError(f"a URL of etcd has the form http://HOST:PORT or https://HOST:PORT, not {text!r}")
        self.scheme = parts.scheme
        self.host = parts.hostname
        self.port = parts.port or ETCD_PORT
        self.address = host_port.join(self.host, self.port)
        self.tls = tls
        self.rotation = Rotation()
        self.dialed_host = self.host
        """The host to which JSON requests connect: `host` at first, and later the IP address that responded when
        detection.py last tested the URL. TLS still verifies `host`."""
        self._has_implied_tls = self.scheme == "https" and "://" not in text
        if self.scheme == "https":
            tls_context(tls)

    def context(self) -> ssl.SSLContext:
        """The TLS context for a new connection. Raises Unavailable if a file is unusable now, as during a renewal."""
        try:
            return tls_context(self.tls)
        except ValueError as error:
            raise errors.Unavailable(str(error)) from None

    def at(self, address: str) -> Url:
        """A copy that dials this IP address."""
        pinned = copy.copy(self)
        pinned.dialed_host = address
        return pinned

    def http_connection(self, seconds: float) -> http.client.HTTPConnection:
        """A connection that is dialed by its first request."""
        connection = self._by_name(seconds)
        target = (self.dialed_host, self.port)
        # http.client has no public way to dial one address of a name.
        vars(connection)["_create_connection"] = lambda _, *options: socket.create_connection(target, *options)
        return connection

    def _by_name(self, seconds: float) -> http.client.HTTPConnection:
        if self.scheme == "https":
            return http.client.HTTPSConnection(self.host, self.port, timeout=seconds, context=self.context())
        return http.client.HTTPConnection(self.host, self.port, timeout=seconds)

    def failure(self, error: Exception) -> errors.KvorumError:
        """The KvorumError to raise for an error of a connection to this URL (see BROKEN)."""
        kind = errors.DeadlineExceeded if isinstance(error, TimeoutError) else errors.ConnectionLost
        text = f"{self.address}: {str(error) or type(error).__name__}"
        if isinstance(error, ssl.SSLCertVerificationError):
            if error.verify_code in tls_causes.NO_ISSUER:
                text += f": {tls_causes.explain(error, self.tls.ca_file, self.context())}"
        elif self._has_implied_tls and isinstance(error, ssl.SSLError | ConnectionResetError):
            text += f". The TLS flags make this an https:// URL: if it has no TLS, write http://{self.address}"
        return kind(text)
