"""Endpoints that are reached by gRPC (kvorum._grpc). Only kvorumctl creates them.

They are strings like any other endpoint, so the channels need not tell them apart. Each carries what a transport needs
to dial it, also to the connections for watches and renewals. Pure.
"""

from __future__ import annotations

from typing import NamedTuple, Self

TLS_SCHEMES = ("https://", "unixs:")


class Tls(NamedTuple):
    """The files of etcdctl's --cacert, --cert and --key. Each may be empty."""

    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    verify: bool = True


class GrpcOptions(NamedTuple):
    tls: Tls = Tls()
    keepalive_seconds: float = 2.0
    keepalive_timeout_seconds: float = 6.0
    request_bytes_max: int = 0
    """0 leaves the limit to the server."""
    response_bytes_max: int = 0
    """0 is protobuf's limit of 2 GiB."""
    needs_kvorum: bool = False
    """Refuse a server that lacks kvorum's own methods."""
    member_id: int = 0
    """If not 0, the URL is a load balancer's: connect again until it leads to this member."""


class ClientUrl(str):
    """A URL with the scheme http, https, unix or unixs."""

    options: GrpcOptions

    def __new__(cls, url: str, options: GrpcOptions) -> Self:
        self = super().__new__(cls, url)
        self.options = options
        return self


class NativeFirst(str):
    """An endpoint of kvorum.core.endpoints.parse(), and the URL to use if it leads to no native port."""

    url: ClientUrl
    is_native: bool | None
    """None until one of the two has worked. All clients that share this object then stay with that one."""

    def __new__(cls, endpoint: str, url: ClientUrl) -> Self:
        self = super().__new__(cls, endpoint)
        self.url, self.is_native = url, None
        return self
