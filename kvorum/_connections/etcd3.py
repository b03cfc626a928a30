"""Turns the connection arguments of both clients, which include python-etcd3's, into the endpoints for a channel."""

from __future__ import annotations

import os
import pathlib
from collections.abc import Iterable

from kvorum._connections.transport import NO_GREEN_GRPC, has_green_threads
from kvorum.core.client_urls import Chosen, ClientUrl, GrpcOptions, Tls, with_argument_names
from kvorum.core.endpoints import DEFAULT_PORT, ETCD_PORT, parse
from kvorum.core.ignored_arguments import warn_ignored
from kvorum.core.protocols import DEFAULT_ENDPOINT, ProtocolRule, is_native
from kvorum.errors import KvorumError, Unreachable

File = str | os.PathLike[str]

_GRPC_SCHEMES = ("https://", "unix://", "unixs://")


def rule_of(
    ca_cert: File | None, cert_cert: File | None, cert_key: File | None, grpc_options: object, *, has_curve: bool
) -> ProtocolRule:
    """Build the rule that chooses the native protocol or gRPC for each endpoint, from a client's encryption arguments.

    `has_curve` says whether the client has keys for CURVE, ZeroMQ's encryption. Raises ValueError if a path is empty.
    """
    if grpc_options:
        warn_ignored("grpc_options", "because kvorum's client does not use grpcio")
    tls = Tls(_path("ca_cert", ca_cert), _path("cert_cert", cert_cert), _path("cert_key", cert_key))
    has_tls = tls != Tls()
    return ProtocolRule(GrpcOptions(tls, is_library=True), has_tls=has_tls, requires_tls=has_tls, has_curve=has_curve)


def endpoints_of(
    endpoints: str | Iterable[str], host: str | None, port: int | str | None, rule: ProtocolRule
) -> list[str]:
    """The endpoints that a client's arguments name. With a `port`, `endpoints` can be the host.

    Raises:
      TypeError: the arguments name the host twice.
      ValueError: an endpoint is malformed or lacks the encryption that the rule asks for, or a TLS file is unusable.
    """
    if host is not None or port is not None:
        texts = [_host_and_port(endpoints, host, port)]
    elif endpoints is DEFAULT_ENDPOINT:  # native only: an endpoint that the user has not named must not lead to an etcd
        texts = [f"tcp://{DEFAULT_ENDPOINT}"]
    elif isinstance(endpoints, str) and not isinstance(endpoints, Chosen):
        texts = endpoints.split(",")
    elif isinstance(endpoints, str):
        texts = [endpoints]
    else:
        texts = list(endpoints)
    return parse([_endpoint(text, rule) for text in texts])


def port_hint(endpoints: str | Iterable[str], port: int | str | None, rule: ProtocolRule) -> str:
    """Advice to name etcd's port, for the text of an Unreachable error. Empty unless the only endpoint is a bare host.

    For a host without a port, python-etcd3 dials etcd's port, but this client dials kvorum's native port.
    """
    if not isinstance(endpoints, str) or port is not None or rule.requires_tls or rule.has_curve:
        return ""
    host = endpoints.strip()
    if "," in host or "/" in host or ":" in host.rpartition("]")[2]:  # a list, a URL, or a host with a port
        return ""
    return f'{DEFAULT_PORT} is the native port of kvorum; for an etcd, use "{host}:{ETCD_PORT}"'


def with_hint(error: KvorumError, hint: str) -> KvorumError:
    return Unreachable(f"{error.text} ({hint})") if hint and isinstance(error, Unreachable) else error


def _path(argument: str, file: File | None) -> str:
    """The absolute path of a TLS file, or "" for None.

    It is absolute because each connection reads the file, and the program may change its directory.
    """
    if file is None:
        return ""
    if not os.fspath(file):  # an unset variable must not turn TLS off
        raise ValueError(f"{argument} is empty: give the path of a file, or None")
    return str(pathlib.Path(file).absolute())


def _host_and_port(endpoints: str | Iterable[str], host: str | None, port: int | str | None) -> str:
    if not isinstance(endpoints, str) or (host is not None and endpoints is not DEFAULT_ENDPOINT):
        raise TypeError("give either endpoints, or a host and a port")
    if host is None:
        host = "127.0.0.1" if endpoints is DEFAULT_ENDPOINT else endpoints
    if not isinstance(host, str) or host.count(":") == 1 or "/" in host or "," in host:
        raise ValueError(f"host must be one name or IP address, without a scheme or port, not {host!r}")
    host = f"[{host}]" if ":" in host and not host.startswith("[") else host
    return f"{host}:{ETCD_PORT if port is None else port}"


def _endpoint(text: str, rule: ProtocolRule) -> str:
    """Turn the text of one endpoint into an endpoint that records which protocols may be tried there.

    Unlike etcdctl, this raises ValueError for an endpoint that would leave the user's certificates or keys unused.
    """
    # A Chosen endpoint already records its protocols.
    if isinstance(text, Chosen) and not (rule.has_tls or rule.has_curve):
        return text
    text = text.strip()
    if rule.has_tls and (is_native(text) or text.startswith("http://")):
        raise ValueError(f"{text} has no TLS: with ca_cert or cert_cert, name a client URL, such as https://HOST:2379")
    if not text.startswith(_GRPC_SCHEMES):
        parse([text])  # raises for malformed forms that the rule would accept
    chosen = rule.choose(text)
    if isinstance(chosen, ClientUrl) and rule.has_curve:
        raise ValueError(f"{chosen} is reached by gRPC, which has no CURVE: omit the CURVE keys, or name a native port")
    if isinstance(chosen, ClientUrl) and has_green_threads():
        raise ValueError(f"{chosen}: {NO_GREEN_GRPC}")
    if rule.has_tls:
        _check_files(rule.options.tls)
    return chosen


def _check_files(tls: Tls) -> None:
    from kvorum._connections.grpc.dialing import tls_context  # lazily, to keep the import of the client fast

    try:
        tls_context(tls)
    except ValueError as error:
        raise ValueError(with_argument_names(str(error))) from None
