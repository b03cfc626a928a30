"""Makes CAs, and issues and renews certificates. New keys are ECDSA P-256; a CA may also have an RSA or EdDSA key."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes as PublicKey
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from cluster.certificates import reading
from cluster.certificates.reading import CertificateError, extension

DAY = 86400
CA_DAYS = 3650
DAYS = 365
DAYS_MAX = 36500
BACKDATED_SECONDS = DAY
"""How long before its issue a certificate becomes valid, for clocks that are behind or in the wrong time zone."""
NAME_BYTES_MAX = 64
"""The maximum length of a common name (RFC 5280)."""

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey


@dataclass(frozen=True)
class Pair:
    """A certificate chain and its private key, in PEM format."""

    certificate: bytes
    key: bytes = field(repr=False)


def make_ca(name: str, now: float, days: int = CA_DAYS) -> Pair:
    """Make a self-signed CA with a new key. Raises CertificateError."""
    pem = _new_key()
    subject = _subject(name)
    key = _key(pem)
    builder = _builder(subject, key.public_key(), now, _end(now, days), is_ca=True).issuer_name(subject)
    return Pair(_sign(builder, key), pem)


def issue(
    ca: Pair, name: str, hosts: Iterable[str] = (), *, now: float, days: int = DAYS, key: bytes | None = None
) -> Pair:
    """Issue a certificate with the common name `name`. With `hosts`, it is a member's, for server and client use;
    without any, it is for client use only.

    It expires with its CA at the latest. If `key` is None, a new key is made. Raises CertificateError.
    """
    signer = signers(ca)[0]
    if _subject(name) == signer.parsed.subject:  # some programs would take it for self-signed
        raise CertificateError(f"a certificate needs another name than its CA, {signer.subject}")
    names = [_alternative_name(host) for host in dict.fromkeys(map(reading.normal_host, hosts))]
    usages = [ExtendedKeyUsageOID.SERVER_AUTH] if names else []
    usages.append(ExtendedKeyUsageOID.CLIENT_AUTH)
    pem = key or _new_key()
    return Pair(_issue(ca, _subject(name), names, usages, now, days, _key(pem).public_key()), pem)


def renew(ca: Pair, chain: bytes, *, now: float, days: int | None = None, key: bytes | None = None) -> Pair:
    """Issue a certificate with the subject, the names and the usages of the first certificate of `chain`, whichever CA
    signed that. Without `key`, it gets a new key. Raises CertificateError."""
    pem = key or _new_key()
    old = reading.certificates(chain)[0]
    return Pair(_again(ca, old, now, DAYS if days is None else days, _key(pem).public_key()), pem)


def extend(ca: Pair, chain: bytes, *, now: float, days: int = DAYS) -> bytes:
    """Renew the first certificate of `chain` for the same key, and return the new chain. This does not need the private
    key. Raises CertificateError."""
    old = reading.certificates(chain)[0]
    return _again(ca, old, now, days, old.parsed.public_key())


def make_self_signed(hosts: Iterable[str], *, now: float, days: int) -> Pair:
    """A server's certificate for auto-TLS: it protects against eavesdropping, but proves no identity. `hosts` need not
    be valid host names, because the name of a socket file is among them. Raises CertificateError."""
    pem = _new_key()
    subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "kvorum")])
    key = _key(pem)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_time(now))
        .not_valid_after(_time(_end(now, days)))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(enciphers=True, is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName(map(_alternative_name, hosts)), critical=False)
    )
    return Pair(_sign(builder, key), pem)


def extend_self_signed(pair: Pair, *, now: float, days: int) -> bytes:
    """Sign a self-signed certificate again, with a new expiry. Its start does not move forward, so it is also valid if
    `now` is wrongly in the future. Raises CertificateError."""
    old = reading.certificates(pair.certificate)[0]
    key = _key(pair.key)
    if not old.is_self_signed():
        raise CertificateError(f"it was issued by {old.issuer}")
    builder = (
        x509.CertificateBuilder(extensions=list(old.parsed.extensions))
        .subject_name(old.parsed.subject)
        .issuer_name(old.parsed.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_time(min(old.starts, now - BACKDATED_SECONDS)))
        .not_valid_after(_time(_end(now, days)))
    )
    return _sign(builder, key)


def _again(ca: Pair, old: reading.Certificate, now: float, days: int, key: PublicKey) -> bytes:
    if old.has_key(_key(ca.key)):
        raise CertificateError("it is the CA's own certificate; a CA is replaced by a rotation")
    names = list(extension(old.parsed, x509.SubjectAlternativeName) or ())
    usages = list(extension(old.parsed, x509.ExtendedKeyUsage) or ())
    return _issue(ca, old.parsed.subject, names, usages, now, days, key)


def signers(ca: Pair) -> list[reading.Certificate]:
    """The certificate that belongs to the CA's key, followed by the CAs that have signed it. Unrelated certificates in
    the same file are left out. Raises CertificateError."""
    listed = reading.certificates(ca.certificate)
    key = _key(ca.key)
    own = [certificate for certificate in listed if certificate.has_key(key)]
    if not own:
        raise CertificateError("the CA's key does not belong to the CA's certificate")
    signer = max(own, key=lambda certificate: certificate.ends)
    usage = extension(signer.parsed, x509.KeyUsage)
    if not signer.is_ca or (usage and not usage.key_cert_sign):
        raise CertificateError(f"{signer.subject} is not a CA: it may not sign certificates")
    return reading.path([signer, *(certificate for certificate in listed if certificate not in own)], ())


def _issue(
    ca: Pair,
    subject: x509.Name,
    names: Sequence[x509.GeneralName],
    usages: Sequence[x509.ObjectIdentifier],
    now: float,
    days: int,
    key: PublicKey,
) -> bytes:
    """Sign a certificate for the public key `key`. Returns it in PEM format, followed by the intermediate CAs. It
    expires after `days`, or with the first of its CAs to expire. Raises CertificateError."""
    above = signers(ca)
    ca_key = _key(ca.key)
    issuer = above[0].parsed
    first_to_end = min(above, key=lambda certificate: certificate.ends)
    if first_to_end.ends <= now:
        raise CertificateError(f"the CA {first_to_end.subject} expired on {_time(first_to_end.ends):%Y-%m-%d}")
    builder = _builder(subject, key, now, min(_end(now, days), first_to_end.ends), is_ca=False)
    if identifier := extension(issuer, x509.SubjectKeyIdentifier):
        authority = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)
    else:
        authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key())
    builder = builder.issuer_name(issuer.subject).add_extension(authority, critical=False)
    if names:
        # RFC 5280 requires the extension to be critical if the subject is empty.
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=not list(subject))
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    intermediates = b"".join(certificate.pem for certificate in above if not certificate.is_self_signed())
    return _sign(builder, ca_key) + intermediates


def _builder(subject: x509.Name, key: PublicKey, now: float, end: float, *, is_ca: bool) -> x509.CertificateBuilder:
    usage = _key_usage(enciphers=isinstance(key, rsa.RSAPublicKey), is_ca=is_ca)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_time(now - BACKDATED_SECONDS))
        .not_valid_after(_time(end))
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _key_usage(*, enciphers: bool, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=enciphers,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )


def _sign(builder: x509.CertificateBuilder, key: Key) -> bytes:
    digest = hashes.SHA256() if isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) else None
    return builder.sign(key, digest).public_bytes(serialization.Encoding.PEM)


def _new_key() -> bytes:
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _key(pem: bytes) -> Key:
    key = reading.private_key(pem)
    if not isinstance(key, Key):
        raise CertificateError("the private key is not an ECDSA, RSA or EdDSA key")
    return key


def _subject(name: str) -> x509.Name:
    if not name.isprintable() or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
        raise CertificateError(f"the name {name!r} must have 1 to {NAME_BYTES_MAX} bytes of printable text")
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host if host.isascii() else reading.normal_host(host))


def _end(now: float, days: int) -> float:
    if not 1 <= days <= DAYS_MAX:
        raise CertificateError(f"a validity of {days} days: expected 1 to {DAYS_MAX}")
    return now + days * DAY


def _time(seconds: float) -> datetime:
    return datetime.fromtimestamp(int(seconds), UTC)
