"""Reads certificates and keys in PEM format, and answers questions about chains.

A *chain* is a certificate followed by the intermediate CAs that signed it. A *bundle* is a set of trusted CAs. Times
are seconds since the Unix epoch. No lasting process of a node imports this package: `cryptography` costs memory.
"""

from __future__ import annotations

import base64
import ipaddress
import itertools
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID, SignatureAlgorithmOID

RENEWAL_SHARE = 1 / 3
"""The share of a certificate's lifetime that is left when its renewal becomes due."""
PATHS_MAX = 100
"""The most certification paths that `path` compares. CAs that have signed each other form very many."""

BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----.*?-----END \1-----", re.DOTALL)
_KEY = re.compile(rb"-----BEGIN ([A-Z0-9 ]*)PRIVATE KEY-----(.*?)-----END", re.DOTALL)
_HOST_NAME = re.compile(r"(\*\.)?[a-z0-9_][a-z0-9_-]{0,62}(\.[a-z0-9_][a-z0-9_-]{0,62})*")
_ONLY_FOR_ROOTS = (
    SignatureAlgorithmOID.RSA_WITH_MD5,
    SignatureAlgorithmOID.RSA_WITH_SHA1,
    SignatureAlgorithmOID.ECDSA_WITH_SHA1,
)
"""The weak signature algorithms, which members accept only in a trust anchor. `cryptography` does not verify them."""


class CertificateError(ValueError):
    """A certificate, key or name is unusable. The text says why, and contains no secret."""


@dataclass(frozen=True)
class Certificate:
    pem: bytes = field(repr=False)
    common_name: str
    subject: str
    issuer: str
    hosts: tuple[str, ...]
    starts: float
    ends: float
    is_ca: bool
    serves: bool  # a server may present it
    connects: bool  # a client may present it
    fingerprint: str
    parsed: x509.Certificate = field(repr=False, compare=False)

    def signed(self, other: Certificate) -> bool:
        try:
            other.parsed.verify_directly_issued_by(self.parsed)
        except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
            return False
        return True

    def is_self_signed(self) -> bool:
        """Whether its own key has signed it. Equal names do not prove that: a certificate may be named like its CA."""
        if self.parsed.signature_algorithm_oid in _ONLY_FOR_ROOTS:
            return self.subject == self.issuer
        return self.signed(self)

    def has_key(self, key: PrivateKeyTypes) -> bool:
        return key.public_key() == self.parsed.public_key()


def certificates(pem: bytes) -> list[Certificate]:
    """The certificates of a chain or a bundle; at least one. Raises CertificateError."""
    if b"CERTIFICATE-----" not in pem:
        raise CertificateError("it contains no certificate in PEM format")
    try:
        return [_described(certificate) for certificate in x509.load_pem_x509_certificates(pem)]
    except (ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise CertificateError("it contains a damaged certificate") from error


def extension[E: x509.ExtensionType](certificate: x509.Certificate, kind: type[E]) -> E | None:
    return next((present.value for present in certificate.extensions if isinstance(present.value, kind)), None)


def _described(parsed: x509.Certificate) -> Certificate:
    names = extension(parsed, x509.SubjectAlternativeName) or ()
    constraints = extension(parsed, x509.BasicConstraints)
    usages = extension(parsed, x509.ExtendedKeyUsage)
    any_usage = usages is None or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages
    common_names = parsed.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return Certificate(
        pem=parsed.public_bytes(serialization.Encoding.PEM),
        common_name=str(common_names[-1].value) if common_names else "",
        subject=parsed.subject.rfc4514_string(),
        issuer=parsed.issuer.rfc4514_string(),
        hosts=tuple(str(entry.value).lower() for entry in names if isinstance(entry, x509.DNSName | x509.IPAddress)),
        starts=parsed.not_valid_before_utc.timestamp(),
        ends=parsed.not_valid_after_utc.timestamp(),
        # A version 1 certificate has no extensions, so it counts as a CA if it names itself as its issuer.
        is_ca=constraints.ca if constraints else parsed.version is x509.Version.v1 and parsed.issuer == parsed.subject,
        serves=any_usage or ExtendedKeyUsageOID.SERVER_AUTH in (usages or ()),
        connects=any_usage or ExtendedKeyUsageOID.CLIENT_AUTH in (usages or ()),
        fingerprint=parsed.fingerprint(hashes.SHA256()).hex(),
        parsed=parsed,
    )


def private_key(pem: bytes) -> PrivateKeyTypes:
    """The first private key in `pem`. Its format is detected from its content, as a node does, and not from its PEM
    label. Raises CertificateError."""
    found = _KEY.search(pem)
    if not found:
        raise CertificateError("it contains no private key in PEM format")
    if b"ENCRYPTED" in found[1] or b"Proc-Type" in found[2]:
        raise CertificateError("the key has a password; `openssl pkey -in FILE -out COPY` makes a copy without one")
    try:
        return serialization.load_der_private_key(base64.b64decode(found[2]), None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateError("the private key is damaged, or of an unknown kind") from error


def key_matches(chain: bytes, key: bytes) -> bool:
    """Whether `key` belongs to the first certificate. Raises CertificateError."""
    return certificates(chain)[0].has_key(private_key(key))


def path(chain: Sequence[Certificate], trusted: Sequence[Certificate], now: float | None = None) -> list[Certificate]:
    """The certification path of the first certificate of `chain`: that certificate and its signers, up to one in
    `trusted` if that can be reached.

    Of several such paths, one that is valid at `now` is preferred, and then the one whose signer expires later.
    """

    def extensions(found: list[Certificate]) -> Iterator[list[Certificate]]:
        """Yield each path that begins with `found`, and ends at a trusted certificate or one without a known signer."""
        candidates = () if found[-1] in trusted else dict.fromkeys((*trusted, *chain))
        signers = [ca for ca in candidates if ca not in found and ca.is_ca and ca.signed(found[-1])]
        if not signers:
            yield found
        for signer in sorted(signers, key=lambda ca: (ca in trusted, ca.ends), reverse=True):
            yield from extensions([*found, signer])

    def rank(found: list[Certificate]) -> tuple[bool, bool]:
        return found[-1] in trusted, now is None or all(cert.starts <= now <= cert.ends for cert in found)

    return max(itertools.islice(extensions([chain[0]]), PATHS_MAX), key=rank)


def anchor(chain: bytes, trusted: bytes) -> Certificate | None:
    """The certificate in the bundle `trusted` at which the chain's certification path ends, or None if the chain is not
    trusted. Raises CertificateError."""
    anchors = certificates(trusted)
    last = path(certificates(chain), anchors)[-1]
    return last if last in anchors else None


def ends(chain: bytes, trusted: bytes = b"") -> float:
    """The earliest expiry among the first certificate of `chain` and its signers. Raises CertificateError."""
    presented = certificates(chain)
    anchors = certificates(trusted) if trusted else []
    return min(certificate.ends for certificate in path(presented, anchors))


def renewal_due(chain: bytes, now: float) -> bool:
    """Whether the first certificate is in the last part of its lifetime, or past it. Raises CertificateError."""
    first = certificates(chain)[0]
    return first.ends - now < RENEWAL_SHARE * (first.ends - first.starts)


def normal_host(text: str) -> str:
    """A host name or address in the form of `Certificate.hosts`. Raises CertificateError."""
    try:
        return str(ipaddress.ip_address(text.strip().strip("[]").partition("%")[0]))
    except ValueError:
        pass
    try:
        name = text.strip().removesuffix(".").encode("idna").decode().lower()
    except UnicodeError:
        name = ""
    if len(name) > 253 or not _HOST_NAME.fullmatch(name) or re.fullmatch(r"\d+(\.\d+)+", name):
        raise CertificateError(f"{text!r} is not a host name or an IP address (give no scheme and no port)")
    return name


def covers(chain: bytes, host: str) -> bool:
    """Whether the first certificate is valid for this name or address. Raises CertificateError."""
    hosts = certificates(chain)[0].hosts
    name = normal_host(host)
    is_ipv4 = name.replace(".", "").isdigit()
    wildcard = "*." + name.partition(".")[2]
    return name in hosts or (not is_ipv4 and wildcard in hosts)
