"""Decides whether the JSON API is served when a plain --listen-client-http-urls would bypass client certificates.

etcd's JSON API is a client of its own gRPC port, and presents --client-cert-file there, or else --cert-file. So if gRPC
requires certificates, the JSON API works only if the port accepts that one. If it does not, as with a certificate for
server use alone, etcd gives the clients of a plain HTTP address no access to keys, and neither does kvorum. etcd does
not start with an unusable --client-cert-file or key; kvorum starts without the JSON API.

An upgrade never opens a port. So the API also stays off wherever it is off in an earlier release: if the port refuses
--cert-file, whatever --client-cert-file is, or accepts it only by Go's rules (native/src/tls/tls_paths.h).
"""

from __future__ import annotations

import contextlib
import socket
import threading

from cluster.config import exposure
from cluster.config.node import NodeConfig
from cluster.config.tls import Tls
from cluster.runtime import log
from native.tls_socket import TlsServer, own_refusal

HANDSHAKE_SECONDS_MAX = 10.0
_CAUSE = "--listen-client-http-urls needs no client certificate"
_REMEDIES = "To serve it to clients with a certificate, use https:// there. To serve it to everybody"


def is_served(config: NodeConfig) -> bool:
    """Whether the gateway serves the JSON API.

    Logs a warning if the certificates turn it off, or if it lets clients bypass the required certificate.
    """
    if reason := refusal(config):
        log.warn(reason)
        return False
    if (plain := _bypassing_urls(config)) and not config.insecure:
        log.warn(
            f"as in etcd, the JSON API at {', '.join(plain)} (--listen-client-http-urls) serves clients WITHOUT A "
            "CERTIFICATE. Set --enable-grpc-gateway=false if that address is only for health checks and metrics"
        )
    return config.json_api


def refusal(config: NodeConfig) -> str:
    """The warning to log if the certificates turn the JSON API off; "" if they do not."""
    tls = config.tls
    if not (tls and _bypassing_urls(config)):
        return ""
    if reason := _client_certificate_refusal(tls):
        return (
            f"the JSON API is off, as in etcd: {_CAUSE}, and --client-cert-file is not accepted as one: {reason}. "
            f"{_REMEDIES}, the port must accept both --client-cert-file and --cert-file from a client"
        )
    if not _accepts_own_certificate(tls):
        if not tls.client_certificate:
            return f"the JSON API is off, as in etcd: {_CAUSE}, and --cert-file is not accepted as one"
        return (
            f"the JSON API is off: {_CAUSE}, and --cert-file is not accepted as one. etcd would serve it because of "
            f"--client-cert-file, but an upgrade of kvorum never opens a port. {_REMEDIES}, issue --cert-file again, "
            "so that the port accepts it from a client"
        )
    if not _accepts_own_certificate(tls, skips_search=True):
        return (
            f"the JSON API is off: {_CAUSE}, and OpenSSL alone does not accept --cert-file as one. etcd would serve "
            f"it, but an upgrade of kvorum never opens a port. {_REMEDIES}, issue --cert-file again from the current "
            "CA, with key identifiers and a subject of its own, so that `openssl verify` accepts it"
        )
    return ""


def _bypassing_urls(config: NodeConfig) -> list[str]:
    """The addresses at which the JSON API would need no certificate, although every address of gRPC needs one."""
    mutual = [exposure.needs_certificate(config, url) for url in config.listen_client]
    if not (config.json_api and mutual and all(mutual)):
        return []
    return [url for url in config.listen_http if not exposure.needs_certificate(config, url)]


def _client_certificate_refusal(tls: Tls) -> str:
    """Why the port would refuse --client-cert-file; "" if it would not, or if there is none.

    This makes no handshake, because Python's ssl cannot load all the files that etcd can.
    """
    if not (tls.client_certificate or tls.client_key):
        return ""
    if not (tls.client_certificate and tls.client_key):
        return "--client-cert-file and --client-key-file go together, and one of them is missing"
    files = {"certificate": tls.client_certificate, "key": tls.client_key}
    return own_refusal(tls.arguments | files, as_server=False)


def _accepts_own_certificate(tls: Tls, *, skips_search: bool = False) -> bool:
    """Whether the client port accepts --cert-file as a client certificate, tested by a local TLS handshake.

    With `skips_search`, only the certificate chain that OpenSSL chooses is tried, and not the others that Go would try.
    """
    import ssl  # imported lazily: few nodes get here

    near, far = socket.socketpair()

    def connect() -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with far, contextlib.suppress(OSError):  # the server's handshake then fails too
            far.settimeout(HANDSHAKE_SECONDS_MAX)
            context.load_cert_chain(tls.certificate, tls.key)
            with context.wrap_socket(far) as secure:
                secure.recv(1)

    client = threading.Thread(target=connect)
    client.start()
    try:
        with near:
            server = TlsServer(tls.arguments | {"skips_search": skips_search}).wrap(near)
        if server is None:
            return False
        with server:
            server.settimeout(HANDSHAKE_SECONDS_MAX)
            server.handshake()
    except OSError:
        return False
    finally:
        client.join()
    return True
