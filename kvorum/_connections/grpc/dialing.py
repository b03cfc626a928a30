"""Connects to a client URL, and names the cause if that fails.

A mistake in the settings raises Misconfigured, so that the command ends at once. Whatever an outage can also cause
raises OSError or EOFError, and is retried. A connection that is closed at once can be either. Then the other scheme is
tried, without credentials or a request: if the server speaks that, the URL is wrong.
"""

from __future__ import annotations

import asyncio
import os
import re
import ssl
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from kvorum._connections import tls_causes, tls_contexts
from kvorum._connections.grpc.http2 import Http2, NotHttp2
from kvorum.core.client_urls import TLS_SCHEMES, ClientUrl, GrpcOptions, Tls

DIAGNOSIS_SECONDS = 1.0
KEY_BYTES_MAX = 1 << 20
NEXT_ADDRESS_SECONDS = 0.25
"""After this time, the next address of a host name is dialed too (RFC 8305)."""

_ENCRYPTED = re.compile(rb"BEGIN ENCRYPTED PRIVATE KEY|Proc-Type: 4,ENCRYPTED")
_CLOSED = (EOFError, ConnectionResetError, BrokenPipeError, ssl.SSLError, NotHttp2)


class Misconfigured(Exception):
    """The message names the cause and the remedy."""


def tls_context(tls: Tls) -> ssl.SSLContext:
    """Raises ValueError, which names the unusable file."""
    for flag, path in (("--cert", tls.cert_file), ("--key", tls.key_file)):
        if os.path.exists(path) and Path(path).is_fifo():
            raise ValueError(f"{flag}: {path} is a pipe, but it is read again for each connection: name a file")
    key = tls.key_file or tls.cert_file
    with suppress(OSError), open(key, "rb") as file:  # from_files() reports an unreadable file
        if _ENCRYPTED.search(file.read(KEY_BYTES_MAX)):  # OpenSSL would prompt for each connection
            raise ValueError(f"--key: {key} is encrypted: decrypt it with `openssl pkey`")
    context = tls_contexts.from_files(*tls)
    context.hostname_checks_common_name = False  # as in Go: a user's certificate must not pass for a host's
    return context


def _context_for(options: GrpcOptions) -> ssl.SSLContext:
    if isinstance(options.loaded_tls, ssl.SSLContext):
        return options.loaded_tls
    return tls_context(options.tls)


async def dial(url: ClientUrl) -> Http2:
    """Without `loaded_tls`, each connection reads the TLS files, so a long-running command follows their renewal."""
    tls = url.options.tls
    if not (url.startswith("unix") or _is_host_and_port(url)):
        raise Misconfigured("expected HOST:PORT without a user, and an IPv6 address in brackets, as in [::1]:2379")
    try:
        context = _context_for(url.options) if url.startswith(TLS_SCHEMES) else None
    except ValueError as error:
        raise Misconfigured(str(error)) from None
    try:
        return await _handshake(url, context)
    except ssl.SSLCertVerificationError as error:
        raise Misconfigured(await _unverified(error, url, context)) from None
    except _CLOSED as error:
        alert = (getattr(error, "reason", None) or "").partition("_ALERT_")[2].lower().replace("_", " ")
        if "certificate" in alert or alert == "unknown ca":
            raise Misconfigured(f"{_rejected(tls)} (TLS alert: {alert})") from None
        if alert == "handshake failure":  # TLS 1.2 has no alert for a missing certificate
            raise Misconfigured(f"{_rejected(tls)} (TLS alert: {alert}; or it shares no cipher suite)") from None
        if await _speaks_tls(url):
            if context is None:
                raise Misconfigured("the server uses TLS: use an https:// URL, and --cacert") from None
            if not isinstance(error, NotHttp2):
                raise ConnectionError(f"closed during the TLS handshake; probably {_rejected(tls)}") from None
        elif context is not None and await _speaks_plain_grpc(url):
            raise Misconfigured("the server does not use TLS: use an http:// URL") from None
        if isinstance(error, NotHttp2) or getattr(error, "reason", None) == "WRONG_VERSION_NUMBER":
            raise Misconfigured("the server does not speak gRPC: use one of its --listen-client-urls") from None
        raise


def _is_host_and_port(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.port is not None and parts.username is None
    except ValueError:
        return False


async def _connect(url: ClientUrl, context: ssl.SSLContext | None) -> Http2:
    if context is not None:
        context.set_alpn_protocols(["h2"])
    if url.startswith("unix"):
        path = url.partition(":")[2].removeprefix("//")
        name = os.path.basename(path).partition(":")[0]  # as clientv3 derives it
        streams = await asyncio.open_unix_connection(path, ssl=context, server_hostname=name if context else None)
        return Http2(*streams, "localhost", url.options)
    parts = urlsplit(url)
    streams = await asyncio.open_connection(
        parts.hostname,
        parts.port,
        ssl=context,
        server_hostname=(parts.hostname or "").removesuffix(".") if context else None,  # RFC 6066, section 3
        happy_eyeballs_delay=NEXT_ADDRESS_SECONDS,
    )
    return Http2(*streams, parts.netloc, url.options)


async def _handshake(url: ClientUrl, context: ssl.SSLContext | None) -> Http2:
    connection = await _connect(url, context)
    try:
        await connection.handshake()
    except BaseException:
        connection.close()
        raise
    return connection


async def _speaks_tls(url: ClientUrl) -> bool:
    try:
        (await asyncio.wait_for(_connect(url, tls_contexts.from_files(verify=False)), DIAGNOSIS_SECONDS)).close()
    except OSError as error:
        return "_ALERT_" in str(error)
    return True


async def _speaks_plain_grpc(url: ClientUrl) -> bool:
    try:
        (await asyncio.wait_for(_handshake(url, None), DIAGNOSIS_SECONDS)).close()
    except (OSError, EOFError):
        return False
    return True


async def _server_certificate(url: ClientUrl) -> bytes:
    """In DER, and not verified. Empty if the server does not show it to a client without a certificate."""
    try:
        connection = await asyncio.wait_for(_connect(url, tls_contexts.from_files(verify=False)), DIAGNOSIS_SECONDS)
    except OSError:
        return b""
    connection.close()
    return connection.server_certificate


async def _unverified(error: ssl.SSLCertVerificationError, url: ClientUrl, context: ssl.SSLContext | None) -> str:
    assert context is not None
    certificate = await _server_certificate(url) if error.verify_code in tls_causes.NO_ISSUER else b""
    remedy = tls_causes.explain(error, url.options.tls.ca_file, context, certificate)
    return f"cannot verify the server's certificate ({error.verify_message.rstrip('.')}): {remedy}"


def _rejected(tls: Tls) -> str:
    if tls.cert_file:
        return f"the server rejects the client certificate {tls.cert_file}"
    return "the server requires a client certificate: give --cert and --key"
