"""Checks the node's TLS files before the node starts: `python -m cluster.startup.certificates NODE_JSON`.

This separate process exits before the others start. So an unusable file stops the node as any other invalid
setting does (cluster/runtime/exits.py), and the supervisor need not keep OpenSSL in its memory. If a file becomes
unusable later, for example while certificates are being renewed, the node keeps running; a gateway that starts at that
moment exits and is restarted.

The certificates of --auto-tls and --peer-auto-tls are first created or renewed (self_signed.py).
"""

from __future__ import annotations

import errno
import os
import sys
import time
from collections.abc import Sequence

from cluster.config.peer_tls import PeerTls
from cluster.config.tls import Tls
from cluster.ipc.job_entry import enter
from cluster.runtime import log
from cluster.runtime.exits import Exit, exit_for_setting
from cluster.startup.tls_watch import TlsWatch
from native._edge import ffi, lib
from native.edge import Edge, TlsError


def load(front: Edge, tls: Tls | PeerTls) -> None:
    """Load the certificate, the key and the other TLS settings into `front`, the C server behind the node's ports.
    Raises TlsError."""
    front.tls(
        tls.certificate,
        tls.key,
        ca=tls.ca or None,
        crl=tls.crl or None,
        hosts=tls.hosts or None,
        name=tls.name or None,
        ciphers=tls.ciphers or None,
        version_min=tls.version_min,
        version_max=tls.version_max,
        names_users=isinstance(tls, Tls) and tls.names_users,
    )


class TlsLog:
    """Logs rejected TLS connections, and watches the TLS files of a gateway."""

    def __init__(self, front: Edge, run_dir: str, process: str) -> None:
        self._front = front
        self._watch = TlsWatch(ffi, lib, run_dir, process)
        self._refused = 0
        self._refusals = log.RateLimited()

    def check(self) -> None:
        stats = self._front.stats()
        refused = stats["tls_refusals"] - self._refused
        self._refused = stats["tls_refusals"]
        if refused:
            more = f" (and {refused - 1} more)" if refused > 1 else ""
            self._refusals.warn(f"TLS: no connection with {self._front.tls_refusal}{more}")
        self._watch.check()


def main(argv: Sequence[str]) -> int:
    """Create or renew the self-signed certificates, and try to load all the node's TLS files. Returns the exit code."""
    config = enter(argv)
    tls = config.tls
    peers = config.peer_tls
    front = Edge([])
    try:
        # `make_years`, the validity of a self-signed certificate, is 0 unless the node makes its own.
        if (tls and tls.make_years) or peers.make_years:
            from cluster.startup import self_signed  # the gateway imports this module, and must not load `cryptography`

            self_signed.maintain(config, time.time())
        if tls:
            load(front, tls)
        client_crl = tls.crl if tls else ""
        peer_crl = peers.crl if peers.certificate else ""
        for crl in filter(None, dict.fromkeys((client_crl, peer_crl))):
            if not os.path.exists(crl):
                log.warn(f"TLS: the CRL {crl} does not exist; until it does, every certificate is refused")
        if peers.certificate:
            load(front, peers)
        if peers.client_certificate:
            load(front, peers._replace(certificate=peers.client_certificate, key=peers.client_key))
    except (TlsError, OSError) as error:
        log.final_error(f"TLS: {error}")
        if isinstance(error, TlsError) and error.has_errno(errno.ENOENT):
            return Exit.UNAVAILABLE  # a missing file may still be mounted or issued
        return exit_for_setting(error)
    finally:
        front.close()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
