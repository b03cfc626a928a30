"""The TLS settings of the client port and the metrics port. They are etcd's. See peer_tls.py for peer TLS.

    https or unixs in --listen-client-urls, https in --listen-metrics-urls ──▶ TLS, which needs
    --cert-file and --key-file, or --auto-tls
    --trusted-ca-file                 clients must present a certificate signed by this CA, as in etcd
    --client-cert-auth                ... whose common name is their user. Without a CA file, system CAs are trusted
    --client-crl-file                 ... that is not revoked by this list
    --client-cert-allowed-hostname    ... that is for one of these names or addresses
    allowed-cn in etcd's YAML file    ... that has one of these common names
    --client-cert-file                can only turn the JSON API off (cluster/gateway/json_access.py)

A setting that etcd accepts but that has no effect, such as a certificate with only http URLs, causes a warning.

This module checks only the settings. The files are checked before the node starts (cluster/startup/certificates.py),
and read again when they change (native/src/tls/tls_files.h).
"""

from __future__ import annotations

import ipaddress
import os
from typing import NamedTuple

from cluster.config.settings import ConfigError
from cluster.config.values import Get, Warn, boolean, texts

_OPENSSL = {
    **{
        f"TLS_ECDHE_{key}_WITH_{cipher}": f"ECDHE-{key}-{theirs}"
        for key in ("ECDSA", "RSA")
        for cipher, theirs in (
            ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
            ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
            ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
            ("CHACHA20_POLY1305", "CHACHA20-POLY1305"),
            ("AES_128_CBC_SHA", "AES128-SHA"),
            ("AES_256_CBC_SHA", "AES256-SHA"),
            ("AES_128_CBC_SHA256", "AES128-SHA256"),
        )
    },
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
}
"""OpenSSL's name for each TLS 1.2 cipher suite, by etcd's (Go's) name."""
_TLS_1_3_SUITES = {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
"""The suites of TLS 1.3. They are not configurable: all of them are allowed, as in etcd."""
_BROKEN_SUITES = {
    *(f"TLS_{keys}_WITH_RC4_128_SHA" for keys in ("RSA", "ECDHE_RSA", "ECDHE_ECDSA")),
    *(f"TLS_{keys}_WITH_3DES_EDE_CBC_SHA" for keys in ("RSA", "ECDHE_RSA")),
}
"""The insecure suites whose names etcd accepts, but whose ciphers OpenSSL is built without."""
_VERSIONS = {"TLS1.2": 12, "TLS1.3": 13}
_SYSTEM_CA_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
"""Where Debian, Red Hat, SUSE and Alpine keep the system's CAs."""
_FILES = ("cert-file", "key-file", "trusted-ca-file", "client-crl-file")
_RESTRICTIONS = ("client-crl-file", "client-cert-allowed-hostname", "client-cert-allowed-cn")
"""The settings that restrict client certificates. They apply only if clients must present a certificate."""
_JSON_FILES = ("client-cert-file", "client-key-file")
YEARS_MAX = 100


class Tls(NamedTuple):
    """The validated TLS settings of the client port and the metrics port.

    Files are absolute paths, "" for none. Most fields are arguments of native.edge.Edge.tls.
    """

    certificate: str
    key: str
    ca: str
    crl: str
    hosts: str
    ciphers: str
    version_min: int
    version_max: int
    make_years: int  # if the files are missing, generate a certificate valid for this many years; 0: don't
    names_users: bool = False  # the common name of a client's certificate is its user
    name: str = ""  # the allowed common names, comma-separated; "": any
    client_certificate: str = ""  # what etcd's JSON API would present to this port; no connection uses it
    client_key: str = ""

    @property
    def arguments(self) -> dict[str, str | int]:
        """These settings as the dict that native.tls_socket.TlsServer takes."""
        others = ("make_years", "client_certificate", "client_key")
        return {name: value for name, value in self._asdict().items() if name not in others}


def resolve(get: Get, *, wanted: str, data_dir: str, warn: Warn) -> Tls | None:
    """Validate the client TLS settings, and return them. Raises ConfigError.

    `wanted` names a setting with a TLS URL. If it is "", no port has TLS, and the result is None.
    """
    certificate, key, ca, crl = (os.path.abspath(get(name)) if get(name) else "" for name in _FILES)
    automatic = boolean("auto-tls", get)
    mutual = boolean("client-cert-auth", get)
    ciphers, version_min, version_max = versions(get, used=bool(wanted))
    if broken := [name for name in texts(get("cipher-suites")) if name in _BROKEN_SUITES]:
        warn(f"--cipher-suites: {', '.join(broken)} will not be offered, because RC4 and 3DES are insecure")
    if not wanted:
        unused = [name for name in dict.fromkeys((*_FILES, *_RESTRICTIONS, *_JSON_FILES)) if get(name)]
        unused += [name for name in ("auto-tls", "client-cert-auth") if boolean(name, get)]
        ignore(unused, "clients connect WITHOUT encryption, since no URL of --listen-client-urls has https://", warn)
        return None
    if bool(certificate) != bool(key):
        raise ConfigError("--cert-file and --key-file go together: one of them is missing")
    make_years = 0
    if not certificate:
        if not automatic:
            raise ConfigError(f"--cert-file and --key-file, or --auto-tls, are needed for https in --{wanted}")
        make_years = self_signed_years(get)
        certificate, key = (os.path.join(data_dir, "fixtures", "client", name) for name in ("cert.pem", "key.pem"))
    elif automatic:
        ignore(["auto-tls"], "--cert-file is used", warn)
    if mutual and not ca and not make_years:  # with --auto-tls, etcd ignores --client-cert-auth
        ca = system_ca_file("client-cert-auth", "trusted-ca-file", warn)
    if not ca:
        unused = [name for name in (*_RESTRICTIONS, *_JSON_FILES) if get(name)]
        if mutual:
            unused.append("client-cert-auth")
        ignore(unused, "without --trusted-ca-file, EVERY client can connect, and presents no certificate", warn)
        return Tls(certificate, key, "", "", "", ciphers, version_min, version_max, make_years)
    names = hosts("client-cert-allowed-hostname", get)
    common_names = get("client-cert-allowed-cn")
    tls = Tls(certificate, key, ca, crl, names, ciphers, version_min, version_max, make_years, mutual, common_names)
    if all(url.lower().startswith(("https:", "unixs:")) for url in texts(get("listen-client-http-urls"))):
        unused = [name for name in _JSON_FILES if get(name)]
        ignore(unused, "--listen-client-http-urls has no plain address, whose JSON API could be turned off", warn)
    client_certificate, client_key = (os.path.abspath(get(name)) if get(name) else "" for name in _JSON_FILES)
    return tls._replace(client_certificate=client_certificate, client_key=client_key)


def ignore(settings: list[str], why: str, warn: Warn) -> None:
    """Log one warning that these settings have no effect, unless the list is empty."""
    if settings:
        flags = ", ".join(f"--{name}" for name in settings)
        verb = "has" if len(settings) == 1 else "have"
        warn(f"{flags} {verb} no effect: {why}")


def system_ca_file(setting: str, missing: str, warn: Warn) -> str:
    """Warn that all of the system's CAs are trusted, and return the path of their file.

    As in etcd, they apply if `setting` requires certificates, but the CA setting named by `missing` is unset. Raises
    ConfigError if the system has no such file.
    """
    chosen = os.environ.get("SSL_CERT_FILE")
    candidates = [chosen] if chosen else _SYSTEM_CA_FILES
    for path in filter(os.path.isfile, candidates):
        warn(f"--{setting} without --{missing} accepts certificates from EVERY CA of the system, in {path}")
        return os.path.abspath(path)
    raise ConfigError(f"--{setting} needs --{missing}: the system has no file of CAs to verify certificates with")


def versions(get: Get, *, used: bool) -> tuple[str, int, int]:
    """The allowed cipher suites in OpenSSL's syntax, and the lowest and the highest TLS version: 12, 13, or 0 if unset.

    `used` says whether the port has TLS. Raises ConfigError.
    """
    ciphers = _ciphers(get)
    version_min, version_max = _version("tls-min-version", get), _version("tls-max-version", get)
    if 0 < version_max < version_min:
        raise ConfigError("--tls-min-version is above --tls-max-version")
    if ciphers and version_min == 13:
        raise ConfigError("--cipher-suites apply only to TLS 1.2, which --tls-min-version rules out")
    if texts(get("cipher-suites")) and not ciphers:  # no usable TLS 1.2 suite is named, so TLS 1.2 is disabled
        if version_max == 12 and used:
            raise ConfigError("--cipher-suites names none of TLS 1.2, the only version that --tls-max-version allows")
        version_min = 13
    return ciphers, version_min, version_max


def _version(setting: str, get: Get) -> int:
    text = get(setting)
    if text and text not in _VERSIONS:
        raise ConfigError(f"--{setting} {text!r}: expected one of {', '.join(_VERSIONS)}")
    return _VERSIONS.get(text, 0)


def _ciphers(get: Get) -> str:
    chosen = []
    for name in texts(get("cipher-suites")):
        if name in _OPENSSL:
            chosen.append(_OPENSSL[name])
        elif name not in _TLS_1_3_SUITES | _BROKEN_SUITES:
            raise ConfigError(f"--cipher-suites: {name!r} is not one of {', '.join((*_OPENSSL, *_TLS_1_3_SUITES))}")
    return ":".join(chosen)


def hosts(setting: str, get: Get) -> str:
    """Normalize a list of hosts to the form used in certificates. As in etcd, any string is a valid name:
    `*.example.com` matches only a certificate with that same wildcard. Raises ConfigError."""
    found = []
    for text in texts(get(setting)):
        try:
            found.append(str(ipaddress.ip_address(text.strip("[]"))))
        except ValueError:
            found.append(text.removesuffix(".") or text)
    if get(setting).strip() and not found:  # "" would admit every host
        raise ConfigError(f"--{setting} {get(setting)!r}: expected host names or addresses")
    return ",".join(found)


def self_signed_years(get: Get) -> int:
    """The validity of a self-signed certificate, in years: at most YEARS_MAX. Raises ConfigError."""
    text = get("self-signed-cert-validity")
    if not (text.isascii() and text.isdecimal() and len(text) <= 20 and int(text) >= 1):
        raise ConfigError(f"--self-signed-cert-validity {text!r}: expected 1 to {YEARS_MAX} years")
    return min(int(text), YEARS_MAX)
