"""Creates and renews the certificates of auto-TLS: `python -m cluster.startup.self_signed NODE_JSON`.

They are in DATA-DIR/fixtures/client and .../peer, as with etcd. The check before the node's start calls `maintain`, and
renewal.py runs this module afterwards. The node's processes reload the files.

Why a crash between any two steps is harmless: each file is replaced atomically and durably. A renewal keeps the key, so
it replaces only the certificate. A new pair is written after the old certificate has been removed, and its certificate
last, so the next run finds either a pair that fits or no certificate.
"""

from __future__ import annotations

import ipaddress
import os
import re
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from cluster.certificates import files, issuing, reading
from cluster.certificates.reading import CertificateError
from cluster.config import listeners
from cluster.config.node import NodeConfig
from cluster.config.peer_tls import PeerTls
from cluster.config.tls import Tls
from cluster.ipc.job_entry import enter
from cluster.runtime import log
from kvorum._shared import host_port
from kvorum._shared.filesystem import sync_dir
from native.edge import TlsError

RENEWAL_DAYS = 45
"""How many days before its expiry a self-signed certificate is renewed.

That is before `check health` warns, but no earlier than necessary, because every client that trusts a copy of the
certificate needs the new one.
"""


def maintain(config: NodeConfig, now: float) -> None:
    """Create the node's missing self-signed certificates, and renew those that expire soon.

    Raises OSError or TlsError if a pair cannot be created. A failed renewal is only logged.
    """
    if config.tls and config.tls.make_years:
        metrics = filter(listeners.encrypted, config.listen_metrics)
        _maintain(config.tls, (*config.listen_gateway, *config.advertise_client_urls, *metrics), now)
    if config.peer_tls.make_years:
        own = next(member for member in config.members if member.id == config.member_id)
        _maintain(config.peer_tls, (*config.listen_peers, *own.addresses), now)


def _maintain(tls: Tls | PeerTls, urls: Sequence[str], now: float) -> None:
    """Create the certificate and key of `tls` for the hosts in `urls` if they are missing or damaged. Otherwise renew
    the certificate if it expires soon."""
    days = 365 * tls.make_years
    try:
        pair = issuing.Pair(Path(tls.certificate).read_bytes(), Path(tls.key).read_bytes())
        old = reading.certificates(pair.certificate)[0]
        if not old.has_key(reading.private_key(pair.key)):
            raise CertificateError(f"it does not belong to {tls.key}")
    except FileNotFoundError:
        _create(tls, urls, now, days)
        return
    except CertificateError as error:
        log.warn(f"TLS: replacing the self-signed certificate {tls.certificate} and its key: {error}")
        _create(tls, urls, now, days)
        return
    if old.ends - now < RENEWAL_DAYS * issuing.DAY:
        try:
            files.write(tls.certificate, issuing.extend_self_signed(pair, now=now, days=days), 0o600)
        except (OSError, CertificateError) as error:
            log.warn(f"TLS: cannot renew the self-signed certificate {tls.certificate}: {error}")
        else:
            log.info(f"TLS: renewed the self-signed certificate {tls.certificate} for {days} days")


def _create(tls: Tls | PeerTls, urls: Sequence[str], now: float, days: int) -> None:
    try:
        pair = issuing.make_self_signed(_hosts(urls), now=now, days=days)
    except CertificateError as error:
        raise TlsError(f"cannot make the self-signed certificate {tls.certificate}: {error}") from error
    folder = Path(tls.key).parent
    os.makedirs(folder, mode=0o700, exist_ok=True)
    Path(tls.certificate).unlink(missing_ok=True)
    sync_dir(folder)
    files.write(tls.key, pair.key, 0o600)
    files.write(tls.certificate, pair.certificate, 0o600)


def _hosts(urls: Sequence[str]) -> list[str]:
    """The names and addresses for the certificate, each once."""
    hosts = []
    for url in urls:
        if path := listeners.path(url):  # etcd's clients expect the file's name in the certificate
            if re.fullmatch(r"[A-Za-z0-9._-]+", os.path.basename(path)):
                hosts.append(os.path.basename(path))
            continue
        host = host_port.split(url).host
        try:
            hosts.append(str(ipaddress.ip_address(host)))
        except ValueError:
            hosts.append(host)
    return list(dict.fromkeys(hosts)) or ["localhost"]


def main(argv: Sequence[str]) -> int:
    config = enter(argv)
    try:
        maintain(config, time.time())
    except (TlsError, OSError) as error:
        log.warn(f"TLS: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
