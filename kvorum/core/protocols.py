"""Which protocols may be tried for an endpoint. The commands and the Python clients both decide it here.

A *native port* speaks kvorum's own protocol, which CURVE can encrypt. A *client port* serves etcd's gRPC API, and on a
kvorum node can name that node's native port.

The rule: trying another protocol never changes which server is reached, and never weakens what the user has asked for.

    https://, unix:, unixs:     gRPC
    tcp://, ipc://              native
    http://HOST:PORT            the native port that it names, or else gRPC
    HOST:PORT                   native; if it is a client port, like http://, or with `has_tls` like https://
    with `requires_tls`         gRPC, with TLS unless the scheme is http

It has these consequences:

- A native port that a client port names is used only if the same process responds there.
- With CURVE keys, no endpoint leads to gRPC without TLS.
- With TLS settings, a client port given as HOST:PORT is not left for its native port, unless CURVE encrypts that.
- An endpoint that the user has not named never leads to an etcd. With TLS settings the default is the native port
  and then the client port, because a node that requires client certificates keeps its native port from other accounts.

Pure. kvorum.core.route makes the attempts.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from kvorum.core.client_urls import ClientUrl, GrpcOptions, NativeFirst, NativeOnly
from kvorum.core.endpoints import DEFAULT_PORT, ETCD_PORT, parse

DEFAULT_ENDPOINT = f"127.0.0.1:{DEFAULT_PORT}"
DEFAULT_CLIENT_PORT = f"127.0.0.1:{ETCD_PORT}"
NO_TLS = "kvorum's own protocol has CURVE instead of TLS: use a client URL, or --curve-server-key"


def is_native(text: str) -> bool:
    """Whether an endpoint is evidently for the native protocol: by the scheme tcp or ipc, or by the port 2381."""
    return text.startswith(("tcp://", "ipc://")) or ("://" not in text and text.endswith(f":{DEFAULT_PORT}"))


@dataclass
class ProtocolRule:
    """Chooses the protocols for an endpoint from the user's settings."""

    options: GrpcOptions = field(default_factory=GrpcOptions)
    has_tls: bool = False
    """Whether there are TLS settings. They may come from etcdctl's environment variables, which any shell can have, so
    they do not rule out a native port."""
    requires_tls: bool = False
    """Whether a flag or an argument asks for TLS."""
    has_curve: bool = False
    is_default: bool = False
    """Whether the default endpoint is used, because the user has named none."""

    def choose(self, text: str, member_id: int = 0) -> str:
        """Turn `text` into an endpoint whose type tells which protocols may be tried, by the table above.

        A ClientUrl uses gRPC, a NativeFirst may use either protocol, and any other string is native. With a
        `member_id`, `text` is a load balancer in front of that member.

        Raises:
          ValueError: the text is malformed, or is a native endpoint although TLS is required.
        """
        if text.startswith("unix:") and self.has_tls:  # as in clientv3
            return self._url("unixs" + text.removeprefix("unix"))
        if text.startswith(("unix:", "unixs:")):
            return self._url(text)
        scheme, _, rest = text.rpartition("://")
        scheme = scheme.lower()
        if scheme in ("tcp", "ipc"):
            if self.requires_tls:
                raise ValueError(f"{text}: {NO_TLS}")
            return text
        if scheme not in ("", "http", "https"):
            raise ValueError(f"endpoint {text!r}: expected HOST:PORT, or a URL with http, https, unix or unixs")
        (native,) = parse([f"http://{rest}" if scheme or self.requires_tls else rest])
        authority = native.partition("://")[2]
        url_scheme = scheme or ("https" if self.has_tls else "http")
        if self.has_curve and url_scheme == "http":
            return NativeOnly(native)
        if member_id or scheme == "https" or self.requires_tls:
            return self._url(f"{url_scheme}://{authority}", member_id)
        is_default_port = self.is_default and text == DEFAULT_ENDPOINT
        if is_default_port and self.has_tls:
            authority = DEFAULT_CLIENT_PORT
        url = self._url(f"{url_scheme}://{authority}")
        return NativeFirst(native, url, may_look_up=url_scheme == "http" or self.has_curve or is_default_port)

    def _url(self, url: str, member_id: int = 0) -> ClientUrl:
        needs_kvorum = self.options.needs_kvorum or self.is_default
        options = self.options._replace(member_id=member_id, needs_kvorum=needs_kvorum, is_default=self.is_default)
        return ClientUrl(url, options)
