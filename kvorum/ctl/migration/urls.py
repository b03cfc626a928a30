"""The URL of an etcd in `kvorumctl migrate --from` or `--to`, with its TLS settings."""

from __future__ import annotations

import ssl
from urllib.parse import urlsplit

from kvorum import errors
from kvorum._connections import tls_causes
from kvorum._connections.grpc.dialing import tls_context
from kvorum._shared import host_port
from kvorum.core.client_urls import Tls
from kvorum.core.endpoints import ETCD_PORT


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
        self.shown = text.replace(parts.netloc, parts.netloc.rpartition("@")[2], 1)
        """`text` for messages: without a user and a password, which are ignored."""
        self.tls = tls
        self._has_implied_tls = self.scheme == "https" and "://" not in text
        if self.scheme == "https":
            tls_context(tls)

    def context(self) -> ssl.SSLContext:
        """The TLS context for a new connection. Raises Unavailable if a file is unusable now, as during a renewal."""
        try:
            return tls_context(self.tls)
        except ValueError as error:
            raise errors.Unavailable(str(error)) from None

    def failure(self, error: Exception) -> errors.KvorumError:
        """The KvorumError to raise for an error of a connection to this URL."""
        kind = errors.DeadlineExceeded if isinstance(error, TimeoutError) else errors.ConnectionLost
        text = f"{self.address}: {str(error) or type(error).__name__}"
        if isinstance(error, ssl.SSLCertVerificationError):
            if error.verify_code in tls_causes.NO_ISSUER:
                text += f": {tls_causes.explain(error, self.tls.ca_file, self.context())}"
        elif self._has_implied_tls and isinstance(error, ssl.SSLError | ConnectionResetError):
            text += f". The TLS flags make this an https:// URL: if it has no TLS, write http://{self.address}"
        return kind(text)
