"""Decides whether the JSON API is served when a plain --listen-client-http-urls would bypass client certificates.

etcd's JSON API is a client of its own gRPC port, and presents the server's certificate there. So if gRPC requires
certificates, the JSON API works only if the port accepts that one. If it does not, as with a certificate for server use
alone, etcd gives the clients of a plain HTTP address no access to keys, and neither does kvorum.

The API also stays off if only the search for an issuer (native/src/tls/tls_paths.h) accepts the certificate. It is off
in 0.6.0, which has no such search, and an upgrade must not open the keys to everybody.
"""

from __future__ import annotations

import contextlib
import socket
import threading

from cluster.config import exposure
from cluster.config.node import NodeConfig
from cluster.config.tls import Tls
from cluster.runtime import log

HANDSHAKE_SECONDS_MAX = 10.0


def is_served(config: NodeConfig) -> bool:
    """Whether the gateway serves the JSON API. Logs a warning if that concerns clients without a certificate."""
    plain = [url for url in config.listen_http if not exposure.needs_certificate(config, url)]
    mutual = [exposure.needs_certificate(config, url) for url in config.listen_client]
    if not (config.json_api and config.tls and plain and mutual and all(mutual)):
        return config.json_api
    if not _accepts_own_certificate(config.tls):
        log.warn(
            "the JSON API is off, as in etcd: --listen-client-http-urls needs no client certificate, and --cert-file "
            "is not accepted as one"
        )
        return False
    if not _accepts_own_certificate(config.tls, skips_search=True):
        log.warn(
            "the JSON API is off: --listen-client-http-urls needs no client certificate, and OpenSSL alone does not "
            "find the CA of --cert-file. To serve it to clients with a certificate, use https:// there. To serve it to "
            "everybody, issue --cert-file again from the current CA, with key identifiers and a subject of its own"
        )
        return False
    if not config.insecure:
        log.warn(
            f"as in etcd, the JSON API at {', '.join(plain)} (--listen-client-http-urls) serves clients WITHOUT A "
            "CERTIFICATE. Set --enable-grpc-gateway=false if that address is only for health checks and metrics"
        )
    return True


def _accepts_own_certificate(tls: Tls, *, skips_search: bool = False) -> bool:
    import ssl  # imported lazily: few nodes get here

    from native.tls_socket import TlsServer

    near, far = socket.socketpair()

    def connect() -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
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
