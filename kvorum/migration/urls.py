"""A URL of --from or --to. Both protocols take their address and their TLS settings from the same object."""

from __future__ import annotations

import http.client
from urllib.parse import urlsplit

from kvorum import errors
from kvorum._grpc.dialing import tls_context
from kvorum.core.client_urls import Tls
from kvorum.core.endpoints import ETCD_PORT

BROKEN = (OSError, http.client.HTTPException)


class Url:
    """Without a scheme, `text` means https if there are TLS settings, as in etcdctl.

    Raises:
      ValueError: the URL has another form, or a TLS file is unusable.
    """

    def __init__(self, text: str, tls: Tls) -> None:
        default_scheme = "http" if tls == Tls() else "https"
        parts = urlsplit(text if "://" in text else f"{default_scheme}://{text}")
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.path.strip("/") or parts.query:
            raise ValueError(f"a URL of etcd has the form http://HOST:PORT or https://HOST:PORT, not {text!r}")
        self.scheme = parts.scheme
        self.host = parts.hostname
        self.port = parts.port or ETCD_PORT
        self.address = f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"
        self.tls = tls
        self._context = tls_context(tls)

    def http_connection(self, seconds: float) -> http.client.HTTPConnection:
        """A connection that is dialed by its first request."""
        if self.scheme == "https":
            return http.client.HTTPSConnection(self.host, self.port, timeout=seconds, context=self._context)
        return http.client.HTTPConnection(self.host, self.port, timeout=seconds)

    def failure(self, error: Exception) -> errors.KvorumError:
        """The error to raise for one of BROKEN."""
        kind = errors.DeadlineExceeded if isinstance(error, TimeoutError) else errors.ConnectionLost
        return kind(f"{self.address}: {error or type(error).__name__}")
