"""Connects to a client URL, and names the cause if that fails.

A mistake in the settings raises Misconfigured, so that the command ends at once. Whatever an outage can also cause
raises OSError or EOFError, and is retried. A connection that is closed at once can be either. Then the other scheme is
tried, without credentials or a request: if the server speaks that, the URL is wrong.

The addresses of a host name race, in the order of kvorum._connections.resolver. The first to complete all handshakes
wins, so neither a frozen member nor one with a wrong certificate hides the others. TLS verifies the name.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from pathlib import Path
from urllib.parse import urlsplit

from kvorum._connections import tls_causes, tls_contexts
from kvorum._connections.grpc.http2 import Http2, NotHttp2
from kvorum._connections.resolver import Rotation, addresses_of, are_several_hosts, is_closed_port
from kvorum.core.client_urls import TLS_SCHEMES, ClientUrl, Tls

DIAGNOSIS_SECONDS = 1.0

_CLOSED = (EOFError, ConnectionResetError, BrokenPipeError, ssl.SSLError, NotHttp2)


class Misconfigured(Exception):
    """Raised if a mistake in the settings prevents a connection. The message names the cause and the remedy."""


def tls_context(tls: Tls) -> ssl.SSLContext:
    """The TLS context for gRPC connections with these files. Raises ValueError, which names the unusable file."""
    for flag, path in (("--cert", tls.cert_file), ("--key", tls.key_file)):
        if os.path.exists(path) and Path(path).is_fifo():
            raise ValueError(f"{flag}: {path} is a pipe, but it is read again for each connection: name a file")
    context = tls_contexts.from_files(*tls)
    context.hostname_checks_common_name = False  # as in Go: a user's certificate must not pass for a host's
    return context


async def dial(url: ClientUrl, rotation: Rotation | None = None) -> Http2:
    """Open an HTTP/2 connection to a client URL. Raises Misconfigured, OSError or EOFError.

    The TLS files are read again, so a long-running command picks up renewed certificates. A host name is resolved in
    this thread, which blocks the event loop. In an executor, a silent name server would delay the program's exit.
    """
    if not (url.startswith("unix") or _is_host_and_port(url)):
        raise Misconfigured("expected HOST:PORT without a user, and an IPv6 address in brackets, as in [::1]:2379")
    try:
        context = tls_context(url.options.tls) if url.startswith(TLS_SCHEMES) else None
    except ValueError as error:
        raise Misconfigured(str(error)) from None
    if url.startswith("unix"):
        return await _dial_address(url, url.partition(":")[2].removeprefix("//"), context)
    return await _race(url, rotation or Rotation(), context)


async def _race(url: ClientUrl, rotation: Rotation, context: ssl.SSLContext | None) -> Http2:
    """Dial the addresses of the URL's host with staggered starts, and return the first connection that works.

    If none works, this raises the most informative failure. That is Misconfigured if an address has refused the
    settings. But if the URL has worked before and leads to several hosts, all addresses must have refused.
    """
    parts = urlsplit(url)
    untried = rotation.order(addresses_of(parts.hostname or "", parts.port or 0))
    url.is_shared = are_several_hosts(untried)
    # Once the settings have worked, one member's refusal says nothing about the others, as in a list of endpoints.
    needs_all_refusals = url.is_shared and bool(url.reached)
    running: dict[asyncio.Task[Http2], str] = {}
    failures: list[BaseException] = []
    try:
        while untried or running:
            if untried:
                address = untried.pop(0)
                rotation.dialed(address)
                running[asyncio.create_task(_dial_address(url, address, context))] = address
            # Wait until the next address is due. After the last, wait without a limit, unless there
            # is a refusal to report.
            is_refused = not needs_all_refusals and any(isinstance(error, Misconfigured) for error in failures)
            patience = DIAGNOSIS_SECONDS if is_refused else None
            timeout = rotation.head_start(untried[0]) if untried else patience
            done, _ = await asyncio.wait(running, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            if not (done or untried):
                break  # a silent address must not hide a mistake
            for task in done:
                address = running.pop(task)
                if (failure := task.exception()) is None:
                    rotation.reached(address)
                    url.reached = address
                    return task.result()
                failures.append(failure)
    finally:
        for task in running:
            task.cancel()
            task.add_done_callback(_discard)
    refusals = [error for error in failures if isinstance(error, Misconfigured)]
    if needs_all_refusals and 0 < len(refusals) < len(failures):
        raise ConnectionError(str(refusals[0]))
    raise min(refusals or failures, key=is_closed_port)  # "connection refused" only if there is no other failure


def _discard(loser: asyncio.Task[Http2]) -> None:
    if not loser.cancelled() and loser.exception() is None:
        loser.result().close()


async def _dial_address(url: ClientUrl, address: str, context: ssl.SSLContext | None) -> Http2:
    """Connect to one address of the URL, and diagnose a failure. `address` is an IP address or a Unix socket's path."""
    tls = url.options.tls
    try:
        return await _handshake(url, address, context)
    except ssl.SSLCertVerificationError as error:
        raise Misconfigured(await _explain_unverified(error, url, address, context)) from None
    except _CLOSED as error:
        alert = _alert(error)
        if "certificate" in alert or alert == "unknown ca":
            raise Misconfigured(f"{_rejected(tls)} (TLS alert: {alert})") from None
        if alert == "handshake failure":  # TLS 1.2 has no alert for a missing certificate
            raise Misconfigured(f"{_rejected(tls)} (TLS alert: {alert}; or it shares no cipher suite)") from None
        # No alert names the cause. Connect again to find out whether the server expects the other scheme.
        if await _speaks_tls(url, address):
            if context is None:
                raise Misconfigured("the server uses TLS: use an https:// URL, and --cacert") from None
            if not isinstance(error, NotHttp2):
                raise ConnectionError(f"closed during the TLS handshake; probably {_rejected(tls)}") from None
        elif context is not None and await _speaks_plain_grpc(url, address):
            raise Misconfigured("the server does not use TLS: use an http:// URL") from None
        if isinstance(error, NotHttp2) or getattr(error, "reason", None) == "WRONG_VERSION_NUMBER":
            raise Misconfigured("the server does not speak gRPC: use one of its --listen-client-urls") from None
        raise


def _alert(error: BaseException) -> str:
    """The name of the TLS alert that the server has sent, from OpenSSL's reason code. Empty without one."""
    return (getattr(error, "reason", None) or "").partition("_ALERT_")[2].lower().replace("_", " ")


def _is_host_and_port(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.port is not None and parts.username is None
    except ValueError:
        return False


async def _connect(url: ClientUrl, address: str, context: ssl.SSLContext | None) -> Http2:
    if context is not None:
        context.set_alpn_protocols(["h2"])
    loop = asyncio.get_running_loop()
    if url.startswith("unix"):
        name = os.path.basename(address).partition(":")[0]  # as clientv3 derives it
        connection = Http2("localhost", url.options)
        await loop.create_unix_connection(
            lambda: connection, address, ssl=context, server_hostname=name if context else None
        )
        return connection
    parts = urlsplit(url)
    connection = Http2(parts.netloc, url.options)
    await loop.create_connection(
        lambda: connection,
        address,
        parts.port or 0,
        ssl=context,
        server_hostname=(parts.hostname or "").removesuffix(".") if context else None,  # RFC 6066, section 3
    )
    return connection


async def _handshake(url: ClientUrl, address: str, context: ssl.SSLContext | None) -> Http2:
    connection = await _connect(url, address, context)
    try:
        await connection.handshake()
    except BaseException:
        connection.close()
        raise
    return connection


async def _connect_unverified(url: ClientUrl, address: str) -> Http2:
    """Connect with TLS without verifying the server's certificate. Only for a diagnosis, which sends nothing."""
    return await asyncio.wait_for(_connect(url, address, tls_contexts.from_files(verify=False)), DIAGNOSIS_SECONDS)


async def _speaks_tls(url: ClientUrl, address: str) -> bool:
    try:
        (await _connect_unverified(url, address)).close()
    except OSError as error:
        return bool(_alert(error))
    return True


async def _speaks_plain_grpc(url: ClientUrl, address: str) -> bool:
    try:
        (await asyncio.wait_for(_handshake(url, address, None), DIAGNOSIS_SECONDS)).close()
    except OSError, EOFError:
        return False
    return True


async def _server_certificate(url: ClientUrl, address: str) -> bytes:
    """The server's unverified certificate in DER. Empty if it is not shown to a client without a certificate."""
    try:
        connection = await _connect_unverified(url, address)
    except OSError:
        return b""
    connection.close()
    return connection.server_certificate


async def _explain_unverified(
    error: ssl.SSLCertVerificationError, url: ClientUrl, address: str, context: ssl.SSLContext | None
) -> str:
    assert context is not None
    certificate = await _server_certificate(url, address) if error.verify_code in tls_causes.NO_ISSUER else b""
    remedy = tls_causes.explain(error, url.options.tls.ca_file, context, certificate)
    return f"cannot verify the server's certificate ({error.verify_message.rstrip('.')}): {remedy}"


def _rejected(tls: Tls) -> str:
    if tls.cert_file:
        return f"the server rejects the client certificate {tls.cert_file}"
    return "the server requires a client certificate: give --cert and --key"
