"""The TLS settings for peer traffic, which are the same as etcd's.

    https in --listen-peer-urls ─────▶ the others connect by TLS, which needs
                                       --peer-cert-file and --peer-key-file, or --peer-auto-tls
    https in another's peer URL ─────▶ this member connects to it by TLS. It accepts only a certificate for that host,
                                       and presents --peer-client-cert-file, or else --peer-cert-file
    --peer-trusted-ca-file             every peer must present a certificate signed by this CA, as in etcd. Without it,
                                       a connecting member trusts the system's CAs, and needs no certificate
    --peer-client-cert-auth           without that file: peers must present a certificate signed by a system CA
    --peer-crl-file                    ... that is not revoked by this list
    --peer-cert-allowed-hostname       ... that is for one of these names or addresses
    --peer-cert-allowed-cn             ... that has one of these common names
    --peer-skip-client-san-verification  ... even if a member connects from a host that its certificate doesn't name

The sockets verify certificates and reload changed files (native/src/zmtp/zmtp_tls.h). The files are checked before the
node starts (cluster/startup/certificates.py).
"""

from __future__ import annotations

import os
from typing import NamedTuple

from cluster.config import tls
from cluster.config.settings import ConfigError
from cluster.config.values import Get, Warn, boolean


class PeerTls(NamedTuple):
    """The validated TLS settings for peer traffic.

    Files are absolute paths, "" for none. native/src/tls/tls_files.h describes the fields that have no comment here.
    """

    certificate: str
    key: str
    client_certificate: str  # presented on outgoing connections
    client_key: str
    ca: str
    crl: str
    hosts: str
    name: str
    ciphers: str
    version_min: int
    version_max: int
    unchecked: bool  # --peer-auto-tls: protects against eavesdropping, but proves no identity
    make_years: int  # if the files are missing, generate a certificate valid for this many years; 0: don't
    check_origin: bool = True  # accept a peer only from a host that its certificate names


def resolve(get: Get, *, listens: bool, data_dir: str, warn: Warn) -> PeerTls:
    """Validate the peer TLS settings, and return them. Raises ConfigError.

    `listens` says whether --listen-peer-urls has a TLS URL.
    """
    certificate, key, client_certificate, client_key, ca, crl = (
        os.path.abspath(get(f"peer-{name}")) if get(f"peer-{name}") else ""
        for name in ("cert-file", "key-file", "client-cert-file", "client-key-file", "trusted-ca-file", "crl-file")
    )
    hosts = tls.hosts("peer-cert-allowed-hostname", get)
    name = _common_names(get("peer-cert-allowed-cn"))
    if bool(certificate) != bool(key):
        raise ConfigError("--peer-cert-file and --peer-key-file go together: one of them is missing")
    if bool(client_certificate) != bool(client_key):
        raise ConfigError("--peer-client-cert-file and --peer-client-key-file go together: one of them is missing")
    automatic = boolean("peer-auto-tls", get) and not certificate
    mutual = boolean("peer-client-cert-auth", get)
    # The settings that authenticate peers and are set, for a warning if they cannot take effect.
    given = {"trusted-ca-file": ca, "crl-file": crl, "cert-allowed-hostname": hosts, "cert-allowed-cn": name}
    checks = [f"peer-{setting}" for setting, value in (given | {"client-cert-auth": mutual}).items() if value]
    if automatic:  # etcd, too, drops these settings: no CA has signed the members' certificates
        tls.ignore(checks, "with --peer-auto-tls, members are NOT authenticated; use --peer-cert-file for that", warn)
        ca = ""
        crl = ""
        hosts = ""
        name = ""
    elif mutual and listens and not ca:
        ca = tls.system_ca_file("peer-client-cert-auth", "peer-trusted-ca-file", warn)
    elif not ca:
        tls.ignore(checks, "without --peer-trusted-ca-file, members that connect present no certificate", warn)
        crl = ""
    if certificate and boolean("peer-auto-tls", get):
        tls.ignore(["peer-auto-tls"], "--peer-cert-file is used", warn)
    if hosts and name and certificate:
        raise ConfigError("--peer-cert-allowed-cn and --peer-cert-allowed-hostname: give only one of them")
    if listens and not certificate and not automatic:
        raise ConfigError(
            "--peer-cert-file and --peer-key-file, or --peer-auto-tls, are needed for https in --listen-peer-urls"
        )
    years = tls.self_signed_years(get) if listens and automatic else 0
    if years:
        certificate, key = (os.path.join(data_dir, "fixtures", "peer", file) for file in ("cert.pem", "key.pem"))
    return PeerTls(
        certificate,
        key,
        client_certificate or ("" if years else certificate),  # a generated certificate is not presented
        client_key or ("" if years else key),
        ca,
        crl,
        hosts,
        name,
        *tls.versions(get, used=listens),
        unchecked=automatic,
        make_years=years,
        check_origin=not boolean("peer-skip-client-san-verification", get),
    )


def _common_names(text: str) -> str:
    """Expand --peer-cert-allowed-cn to a list that admits each comma-separated part, and also the whole text.

    etcd splits the setting at commas, but release 89e0005 treated it as one name. In the result, a backslash escapes
    the commas within a name.
    """
    return ",".join((text, text.replace(",", "\\,"))) if "," in text and "\\," not in text else text
