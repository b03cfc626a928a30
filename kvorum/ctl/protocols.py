"""Chooses the protocol for an endpoint, from its form and the TLS settings.

    https://, unix:, unixs:        gRPC
    http://HOST:PORT               the native port that it names, or else gRPC
    with a TLS flag                gRPC, with TLS unless the scheme is http
    HOST:PORT                      native; if it is a client port, like http://, or like https:// with TLS variables
    tcp://, ipc://                 native

etcdctl's variables are set in any shell that is configured for it, so they take no native endpoint away. With CURVE
keys, no endpoint falls back to gRPC without TLS, which would reveal what the user has asked to encrypt.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from kvorum.core.client_urls import TLS_SCHEMES, ClientUrl, GrpcOptions, NativeFirst
from kvorum.core.endpoints import DEFAULT_PORT, ETCD_PORT, parse
from kvorum.overview.addresses import PIN

DEFAULT_ENDPOINT, DEFAULT_CLIENT_PORT = f"127.0.0.1:{DEFAULT_PORT}", f"127.0.0.1:{ETCD_PORT}"
NO_TLS = "kvorum's own protocol has CURVE instead of TLS: use a client URL, or --curve-server-key"


def is_native(text: str) -> bool:
    """Whether the form of an endpoint shows that it is no client port."""
    return text.startswith(("tcp://", "ipc://")) or ("://" not in text and text.endswith(f":{DEFAULT_PORT}"))


@dataclass
class Protocols:
    options: GrpcOptions = field(default_factory=GrpcOptions)
    has_tls: bool = False
    """A flag or a variable asks for TLS."""
    requires_tls: bool = False
    """A flag does."""
    has_curve: bool = False
    is_default: bool = False
    """The user has named no endpoint."""
    _chosen: dict[str, str] = field(default_factory=dict)

    def endpoint(self, text: str) -> str:
        """The endpoint for a client. The same text gives the same object, which remembers the protocol that works.

        Raises:
          ValueError: the text is malformed, or a TLS file that it needs is unusable.
        """
        if isinstance(text, ClientUrl | NativeFirst):
            return text
        return self._chosen.get(text) or self._chosen.setdefault(text, self._choose(text.strip()))

    def is_downgrade(self, text: str, given: list[str]) -> bool:
        """Whether `text` is an http:// URL, although the `given` endpoints have only been used with TLS."""
        if text in given or not text.lower().startswith("http://"):
            return False
        used = [address for one in given if (address := self._address(one))]
        return bool(used) and all(address.startswith(TLS_SCHEMES) for address in used)

    def shown(self, text: str) -> str:
        """The endpoint for the output. The default one has another port if it has turned to TLS."""
        has_turned = self.is_default and text == DEFAULT_ENDPOINT and self._address(text).startswith(TLS_SCHEMES)
        return DEFAULT_CLIENT_PORT if has_turned else text

    def _address(self, text: str) -> str:
        """Empty until the protocol is known."""
        chosen = self._chosen.get(text, "")
        if isinstance(chosen, NativeFirst):
            return {None: "", True: chosen, False: chosen.url}[chosen.is_native]
        return chosen

    def _choose(self, text: str) -> str:
        if text.startswith(("unix:", "unixs:")):
            secured = self.has_tls and text.startswith("unix:")  # as in clientv3
            return self._url("unixs" + text.removeprefix("unix") if secured else text)
        scheme, _, rest = text.rpartition("://")
        scheme = scheme.lower()
        if scheme in ("tcp", "ipc"):
            if self.requires_tls:
                raise ValueError(f"{text}: {NO_TLS}")
            return text
        if scheme not in ("", "http", "https"):
            raise ValueError(f"endpoint {text!r}: expected HOST:PORT, or a URL with http, https, unix or unixs")
        rest, _, member = rest.partition(PIN)
        rest = rest.partition("/")[0] if scheme else rest  # etcdctl ignores a path
        if rest.startswith(":") and rest[1:].isdigit():  # Go dials this machine
            rest = f"localhost{rest}"
        (native,) = parse([f"http://{rest}" if scheme or self.requires_tls else rest])
        authority = native.partition("://")[2]
        if self.is_default and self.has_tls and rest == DEFAULT_ENDPOINT:
            authority = DEFAULT_CLIENT_PORT
        url = f"{scheme or ('https' if self.has_tls else 'http')}://{authority}"
        if self.has_curve and url.startswith("http://"):
            return native
        if member or scheme == "https" or self.requires_tls:
            return self._url(url, int(member or "0", 16))
        return NativeFirst(native, ClientUrl(url, self.options))

    def _url(self, url: str, member_id: int = 0) -> ClientUrl:
        # Not at the top, which would slow down every command, and not later, which would count towards --dial-timeout.
        from kvorum._grpc.dialing import tls_context

        if url.startswith(TLS_SCHEMES):
            tls_context(self.options.tls)
        return ClientUrl(url, self.options._replace(member_id=member_id))
