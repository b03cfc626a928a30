"""Reads the validity period of certificates with OpenSSL. Importing `cryptography` would cost each process memory."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from cluster.config.node import NodeConfig
from cluster.runtime import log


def certificate_dates(config: NodeConfig) -> Iterator[tuple[str, float, float]]:
    """The path, start and end of validity of each certificate and CA file of the node. Unusable files are skipped: the
    process that uses them logs the warning."""
    peers = config.peer_tls
    paths = [peers.certificate, peers.client_certificate, peers.ca]
    if config.tls:
        paths += [config.tls.certificate, config.tls.ca]
    for path in dict.fromkeys(filter(None, paths)):
        try:
            with open(path, "rb") as file:
                yield (path, *validity(file.read()))
        except (OSError, ValueError) as error:
            log.debug(f"{path}: {error}")


@lru_cache(maxsize=8)  # every scrape asks, and OpenSSL also decodes the public key
def validity(pem: bytes) -> tuple[float, float]:
    """The dates of the first certificate in a PEM file, in seconds since 1970. Raises ValueError."""
    from native._edge import ffi, lib  # a supervisor without certificates need not load it

    dates = ffi.new("int64_t[2]")
    if not lib.tls_validity(pem, len(pem), dates):
        raise ValueError("not a certificate")
    return float(dates[0]), float(dates[1])
