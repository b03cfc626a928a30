"""The chains of a cluster's life, as several tools make them, each with etcd's verdict.

Go ignores key identifiers, and does not mind if all certificates have one subject. So a situation has the same verdict
in every style, and for a client as for a server. tests/native/test_tls_trust.py runs the table against kvorum, and
tests/system/security/test_tls_like_etcd.py against etcd.
"""

from __future__ import annotations

import functools
import ssl
from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from tests.native.tls_cases import DAY, Identity, with_sha1

TOOLS = ("cfssl", "kubeadm", "openssl", "no identifiers")
PAST, PRESENT, FUTURE = (-9, -1), (-1, 5), (2, 9)  # days from now


class Chain(NamedTuple):
    accepted: bool
    presented: Sequence[Identity]
    trusted: Sequence[Identity]

    @property
    def ca(self) -> bytes:
        return b"".join(one.pem for one in self.trusted)

    def write(self, directory: Path) -> dict[str, str]:
        """Returns the fields of a tls_config."""
        own, ca = directory / "chain.pem", directory / "trusted.pem"
        own.write_bytes(b"".join(one.pem for one in self.presented) + self.presented[0].key_pem())
        ca.write_bytes(self.ca)
        return {"certificate": str(own), "key": str(own), "ca": str(ca)}

    def context(self, directory: Path, *, serves: bool = False) -> ssl.SSLContext:
        """Presents the chain however weak it is, and accepts everybody."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if serves else ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.load_cert_chain(self.write(directory)["certificate"])
        return context


class Style(NamedTuple):
    tool: str
    has_one_subject: bool

    def issue(
        self,
        name: str,
        issuer: Identity | None = None,
        *critical: x509.ExtensionType,
        ca: bool = False,
        key: Any = None,
        days: tuple[int, int] = PRESENT,
        path_length: int | None = None,
        hosts: Sequence[str] = (),
        serial: int = 0,
        key_id: bytes = b"",
        digest: Any = hashes.SHA256,
    ) -> Identity:
        key = key or ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name.from_rfc4514_string(f"O={self.tool},CN={'store' if self.has_one_subject else name}")
        builder = x509.CertificateBuilder(issuer.certificate.subject if issuer else subject, subject, key.public_key())
        builder = builder.serial_number(serial or x509.random_serial_number())
        now = datetime.now(UTC)
        builder = builder.not_valid_before(now + days[0] * DAY).not_valid_after(now + days[1] * DAY)
        for extension in (x509.BasicConstraints(ca, path_length), *critical):
            builder = builder.add_extension(extension, critical=True)
        if hosts or not ca:
            names = [x509.IPAddress(IPv4Address("127.0.0.1")), *map(x509.DNSName, hosts)]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        if self.tool in ("cfssl", "openssl") or (self.tool == "kubeadm" and ca):
            builder = builder.add_extension(x509.SubjectKeyIdentifier(key_id or _key_id(key)), critical=False)
        if issuer and (authority := self._authority(issuer, subject)):
            builder = builder.add_extension(authority, critical=False)
        signer = issuer.key if issuer else key
        return Identity(builder.sign(signer, None if isinstance(signer, ed25519.Ed25519PrivateKey) else digest()), key)

    def _authority(self, issuer: Identity, subject: x509.Name) -> x509.AuthorityKeyIdentifier | None:
        parent = issuer.certificate
        if self.tool == "openssl":  # authorityKeyIdentifier=keyid,issuer:always
            names = [x509.DirectoryName(parent.issuer)]
            return x509.AuthorityKeyIdentifier(_key_id(issuer.key), names, parent.serial_number)
        if self.tool == "no identifiers" or subject == parent.subject:  # Go then writes none
            return None
        return x509.AuthorityKeyIdentifier(_key_id(issuer.key), None, None)


GUIDE = Style("cfssl", has_one_subject=True)
"""OpenSSL takes these certificates for self-signed, so it finds no path by itself."""
OPENSSL = Style("openssl", has_one_subject=False)
"""These certificates name the serial number of their CA, which a renewal changes."""


def _key_id(key: Any) -> bytes:
    return x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest


def _patched(identity: Identity, old: bytes, new: bytes) -> Identity:
    der = identity.certificate.public_bytes(Encoding.DER)
    assert old in der
    return identity._replace(certificate=x509.load_der_x509_certificate(der.replace(old, new)))


def _life(style: Style) -> dict[str, Chain]:
    leaf = functools.partial(style.issue, "member")
    root_ca = functools.partial(style.issue, "root", ca=True)
    middle_ca = functools.partial(style.issue, "middle", ca=True)
    root, rekeyed, successor = root_ca(), root_ca(), style.issue("successor", ca=True)
    renewed, expired, early = (root_ca(key=root.key, days=days) for days in (PRESENT, PAST, FUTURE))
    middle = middle_ca(root)
    old_middle = middle_ca(root, key=middle.key, days=PAST)
    crossed_middle = middle_ca(successor, key=middle.key, days=(-1, 9))
    crossed = root_ca(successor, key=root.key)
    member, below, alone = leaf(root), leaf(middle), leaf(hosts=["one"])
    return {
        "one CA": Chain(True, [member], [root]),
        "CA also presented": Chain(True, [member, root], [root]),
        "expired leaf": Chain(False, [leaf(root, days=PAST)], [root]),
        "early leaf": Chain(False, [leaf(root, days=FUTURE)], [root]),
        "altered leaf": Chain(False, [_patched(leaf(root, hosts=["honest"]), b"honest", b"forged")], [root]),
        "expired CA": Chain(False, [member, root], [expired]),
        "early CA": Chain(False, [member], [early]),
        "renewed CA": Chain(True, [member], [renewed]),
        "renewed CA with another key identifier": Chain(True, [member], [root_ca(key=root.key, key_id=b"other")]),
        "renewed CA, the expired one presented": Chain(True, [leaf(expired), expired], [renewed]),
        "expired and renewed CA": Chain(True, [leaf(expired)], [expired, renewed]),
        "renewed and expired CA": Chain(True, [leaf(expired)], [renewed, expired]),
        "early and current CA": Chain(True, [member], [early, root]),
        "new key": Chain(False, [member], [rekeyed]),
        "new key, the old CA presented": Chain(False, [member, root], [rekeyed]),
        "new key with the old identifier": Chain(False, [member], [root_ca(key_id=_key_id(root.key))]),
        "old and new key": Chain(True, [member], [root, rekeyed]),
        "new and old key": Chain(True, [member], [rekeyed, root]),
        "new and expired key": Chain(False, [member], [rekeyed, expired]),
        "new key, signed by the old": Chain(True, [leaf(rekeyed), root_ca(root, key=rekeyed.key)], [root]),
        "intermediate": Chain(True, [below, middle], [root]),
        "intermediate out of order": Chain(True, [below, root, middle_ca(root), middle], [root]),
        "missing intermediate": Chain(False, [below], [root]),
        "foreign intermediate": Chain(False, [below, middle], [rekeyed]),
        "expired intermediate": Chain(False, [below, old_middle], [root]),
        "expired and renewed intermediate": Chain(True, [leaf(old_middle), old_middle, middle], [root]),
        "expired intermediate in the bundle": Chain(True, [below, middle], [old_middle, root]),
        "intermediate anchor": Chain(True, [below], [middle]),
        "sibling of an intermediate anchor": Chain(False, [member, root], [middle]),
        "cross-signed root": Chain(True, [member, root, crossed], [successor]),
        "cross-signed root, itself expired": Chain(True, [member, crossed], [expired, successor]),
        "cross-signed intermediate": Chain(True, [below, crossed_middle, middle], [root]),
        "cycle": Chain(False, [member, crossed, style.issue("successor", root, ca=True, key=successor.key)], [rekeyed]),
        "pinned leaf": Chain(True, [member], [leaf(root), member]),
        "pinned leaf and its expired CA": Chain(True, [member], [expired, member]),
        "pinned self-signed leaves": Chain(True, [alone], [leaf(), alone, leaf()]),
        "self-signed": Chain(False, [alone], [root]),
        "self-signed with a pinned key": Chain(False, [leaf(key=alone.key)], [alone]),
        "issued by a leaf": Chain(False, [leaf(member), member], [root]),
        "issued by a pinned leaf": Chain(False, [leaf(member)], [member]),
    }


def _limits() -> dict[str, Chain]:
    """What a path must satisfy if OpenSSL has not found it. It finds the issuer of a certificate whose key is of
    another type than its signature, so each chain has keys of one type."""
    leaf = functools.partial(GUIDE.issue, "member")
    ca = functools.partial(GUIDE.issue, "ca", ca=True)

    def direct(accepted: bool, root: Identity, *critical: x509.ExtensionType, **fields: Any) -> Chain:
        return Chain(accepted, [leaf(root, *critical, **fields)], [root])

    def indirect(accepted: bool, root: Identity, *critical: x509.ExtensionType, **fields: Any) -> Chain:
        middle = ca(root, *critical, **fields)
        return Chain(accepted, [leaf(middle), middle], [root])

    def unknown(oid: str) -> x509.ExtensionType:
        return x509.UnrecognizedExtension(x509.ObjectIdentifier(oid), b"\x03\x02\x06\xc0")

    def uri(text: str) -> x509.ExtensionType:
        return x509.SubjectAlternativeName([x509.UniformResourceIdentifier(text)])

    def policies(*oids: str) -> x509.ExtensionType:
        return x509.CertificatePolicies(x509.PolicyInformation(x509.ObjectIdentifier(oid), None) for oid in oids)

    root, rsa_root, named = ca(), ca(key=rsa.generate_private_key(65537, 1024)), ca(hosts=["a"])
    rsa_key = rsa.generate_private_key(65537, 1024)
    rsa_middle = ca(rsa_root, key=rsa.generate_private_key(65537, 1024))
    edwards_key = ed25519.Ed25519PrivateKey.generate
    stale = leaf(root, days=PAST)
    permitting = ca(None, x509.NameConstraints([x509.DNSName("example")], None))
    excluding = ca(None, x509.NameConstraints(None, [x509.DNSName("a.example")]))
    by_address = ca(None, x509.NameConstraints([x509.IPAddress(IPv4Network("10.0.0.0/8"))], None))
    by_subject = ca(None, x509.NameConstraints([x509.DirectoryName(root.certificate.subject)], None))
    for_mail = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.EMAIL_PROTECTION])
    return {
        "RSA": direct(True, rsa_root, key=rsa_key),
        "RSA intermediate": Chain(True, [leaf(rsa_middle, key=rsa_key), rsa_middle], [rsa_root]),
        "Ed25519": direct(True, ca(key=edwards_key()), key=edwards_key()),
        "P-521 and SHA-512": direct(True, ca(key=ec.generate_private_key(ec.SECP521R1())), digest=hashes.SHA512),
        "secp256k1": indirect(False, root, key=ec.generate_private_key(ec.SECP256K1())),
        "needless secp256k1": Chain(False, [leaf(root), ca(key=ec.generate_private_key(ec.SECP256K1()))], [root]),
        "SHA-1": Chain(False, [with_sha1(leaf(rsa_root, key=rsa_key), rsa_root)], [rsa_root]),
        "SHA-1 anchor": direct(True, with_sha1(rsa_root, rsa_root), key=rsa_key),
        "SHA-224": indirect(False, root, digest=hashes.SHA224),
        "expired pinned leaf": Chain(False, [stale], [stale]),
        "issuer in capitals": Chain(False, [leaf(root)], [_patched(root, b"store", b"STORE")]),
        "the CA's key": direct(True, root, key=root.key),
        "the CA's key and names": direct(False, named, key=named.key, hosts=["a"]),
        "path length 0": indirect(False, ca(path_length=0)),
        "path length 1": indirect(True, ca(path_length=1), path_length=0),
        "permitted name": direct(True, permitting, hosts=["a.example", "*.example"]),
        "other name": direct(False, permitting, hosts=["a.test"]),
        "other name of an intermediate": indirect(False, permitting, hosts=["a.test"]),
        "empty label": direct(False, permitting, hosts=["a..example"]),
        "excluded name": direct(False, excluding, hosts=["a.example"]),
        "wildcard for an excluded name": direct(False, excluding, hosts=["*.example"]),
        "other address": direct(False, by_address),
        "constrained subject": direct(False, by_subject),
        "required policy": indirect(False, root, x509.PolicyConstraints(0, None)),
        "two policies": direct(True, root, policies("1.2.3", "1.2.4")),
        "repeated policy": direct(False, root, policies("1.2.3", "1.2.3")),
        "URI": indirect(True, root, uri("spiffe://a.example:1/b%20c")),
        "URI with IPv6": indirect(True, root, uri("https://[::1]:2379")),
        "URI without a host": indirect(True, root, uri("urn:a:b")),
        "URI without a scheme": indirect(False, root, uri("10.0.0.1:2379")),
        "URI with a wrong port": indirect(False, root, uri("https://a:b/")),
        "URI with an empty label": indirect(False, root, uri("https://a..b/")),
        "URI with a wrong escape": indirect(False, root, uri("https://a/%")),
        "unknown critical extension": direct(False, root, unknown("1.2.3.4")),
        "critical Netscape type": direct(False, root, unknown("2.16.840.1.113730.1.1")),
        "leaf for mail": direct(False, root, for_mail),
        "CA for mail": direct(False, ca(None, for_mail)),
        "CA that may not sign certificates": direct(False, ca(None, x509.KeyUsage(True, *[False] * 8))),
        "many namesakes": Chain(
            False, [leaf(root), *(ca(key=root.key, hosts=[one]) for one in "abcdefghijkl")], [named]
        ),
    }


@functools.cache
def situations() -> dict[str, dict[Style, Chain]]:
    """No two styles share a subject, so one CA file can serve all chains of a situation."""
    found: dict[str, dict[Style, Chain]] = defaultdict(dict)
    for style in (Style(tool, has_one_subject) for tool in TOOLS for has_one_subject in (False, True)):
        for name, chain in _life(style).items():
            found[name][style] = chain
    return {**found, **{name: {GUIDE: chain} for name, chain in _limits().items()}}
