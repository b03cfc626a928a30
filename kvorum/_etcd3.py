"""The connection arguments of python-etcd3's client(), which both clients accept."""

from __future__ import annotations

from collections.abc import Iterable

from kvorum import _deprecation
from kvorum.core.endpoints import ETCD_PORT, parse

DEFAULT_ENDPOINT = "127.0.0.1:2381"


def check_grpc_arguments(ca_cert: object, cert_key: object, cert_cert: object, grpc_options: object) -> None:
    """Raises ValueError if they ask for TLS."""
    if (ca_cert, cert_key, cert_cert) != (None, None, None):
        raise ValueError("kvorum's client has no TLS: encrypt with curve_server_key and curve_client_key")
    if grpc_options:
        _deprecation.ignored("grpc_options", "because kvorum's client does not use gRPC")


def endpoints_of(endpoints: str | Iterable[str], host: str | None, port: int | str | None) -> list[str]:
    """The addresses that a client's arguments name. With a `port`, `endpoints` can be the host.

    Raises:
      TypeError: the arguments name the host twice.
      ValueError: an address is malformed.
    """
    if host is None and port is None:
        return parse(endpoints)
    if not isinstance(endpoints, str) or (host is not None and endpoints is not DEFAULT_ENDPOINT):
        raise TypeError("give either endpoints, or a host and a port")
    if host is None:
        host = "127.0.0.1" if endpoints is DEFAULT_ENDPOINT else endpoints
    if not isinstance(host, str) or host.count(":") == 1 or "/" in host or "," in host:
        raise ValueError(f"host must be one name or IP address, without a scheme or port, not {host!r}")
    host = f"[{host}]" if ":" in host and not host.startswith("[") else host
    return parse(f"{host}:{ETCD_PORT if port is None else port}")
