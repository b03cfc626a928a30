"""Endpoints that may be reached by gRPC (kvorum._connections.grpc). kvorum.core.protocols creates them.

They are subclasses of str, so the client's core handles them like any other endpoint. Each carries the options that are
needed to dial it, which thus also reach the separate connections for watches and lease renewals. Pure.
"""

from __future__ import annotations

import re
from typing import NamedTuple, Self

TLS_SCHEMES = ("https://", "unixs:")
_TLS_ARGUMENTS = {"--cacert": "ca_cert", "--cert": "cert_cert", "--key": "cert_key"}
_TLS_FLAG = re.compile(r"(?<![^ (])--(cacert|cert|key)\b")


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
    """The size limit of a request. 0 leaves the limit to the server."""
    response_bytes_max: int = 0
    """The size limit of a response. 0 means protobuf's limit of 2 GiB."""
    needs_kvorum: bool = False
    """Whether to refuse a server that lacks kvorum's own methods."""
    member_id: int = 0
    """The member to reach through a load balancer, or 0 for any. The client redials until the URL leads to it."""
    is_default: bool = False
    """Whether the URL is the default one, which the user has not named."""
    is_discovered: bool = False
    """Whether a member has advertised the URL, and the user has not named it."""
    is_library: bool = False
    """Whether the client belongs to an application, which may run for long, and not to one of kvorum's commands."""


class Chosen(str):
    """An endpoint for which kvorum.core.protocols has already decided which protocols may be tried.

    A client that is given one uses it as it is, and does not parse it again.
    """


class NativeOnly(Chosen):
    """A native endpoint, as kvorum.core.endpoints.parse() returns it, that must not fall back to gRPC."""


class ClientUrl(Chosen):
    """A URL with the scheme http, https, unix or unixs."""

    options: GrpcOptions
    reached: str
    """The IP address that the latest connection has reached. The separate connections for watches and lease renewals
    try it first, so that they use the same member as the calls."""
    is_shared: bool
    """Whether the host name resolved to the addresses of several hosts at the latest dial."""

    def __new__(cls, url: str, options: GrpcOptions) -> Self:
        self = super().__new__(cls, url)
        self.options = options
        self.reached = ""
        self.is_shared = False
        return self

    def __reduce__(self) -> tuple[type[Self], tuple[str, GrpcOptions]]:
        return type(self), (str(self), self.options)


class NativeFirst(Chosen):
    """An endpoint that is dialed with kvorum's native protocol first, and by gRPC at `url` if that fails."""

    url: ClientUrl
    may_look_up: bool
    """Whether the client may ask the endpoint for the node's native port and use that, if the endpoint turns out to be
    a port for etcd's clients. False if the user's TLS settings would then go unused."""
    is_native: bool | None
    """Whether the native protocol (True) or gRPC (False) has worked, or None while neither has. All clients that share
    this object stay with that protocol."""

    def __new__(cls, endpoint: str, url: ClientUrl, may_look_up: bool = True) -> Self:
        self = super().__new__(cls, endpoint)
        self.url = url
        self.may_look_up = may_look_up
        self.is_native = None
        return self

    def __reduce__(self) -> tuple[type[Self], tuple[str, ClientUrl, bool]]:
        return type(self), (str(self), self.url, self.may_look_up)


def url_of(endpoint: str) -> ClientUrl | None:
    """The URL at which gRPC may be tried for this endpoint, if there is one."""
    if isinstance(endpoint, NativeFirst) and not endpoint.is_native:
        return endpoint.url
    return endpoint if isinstance(endpoint, ClientUrl) else None


def with_argument_names(text: str) -> str:
    """Replace kvorumctl's TLS flags in an error text with the arguments of the Python clients."""
    return _TLS_FLAG.sub(lambda flag: _TLS_ARGUMENTS[flag[0]], text)
