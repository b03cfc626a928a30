"""Sockets for both ends of a ZMTP connection over TLS."""

from __future__ import annotations

from native.poller import Dealer, Router, TlsConfig
from tests.support.talks import Lone, Place
from tests.support.tls_files import TlsFiles


def mutual(files: TlsFiles) -> TlsConfig:
    return TlsConfig(files.certificate, files.key, files.ca_file)


def listener(place: Place, tls: TlsConfig | None, message_max: int = 0) -> Lone:
    return Lone(Router([place.listen().detach()], message_max, tls=tls))


def caller(place: Place, tls: TlsConfig | None) -> Lone:
    return Lone(Dealer(*place, queue_offline=True, retry_ms=(10, 20), tls=tls))
