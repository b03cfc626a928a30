"""Chains under name constraints, each with etcd's verdict (native/src/tls/tls_constraints.h).

tests/native/test_tls_trust.py runs the table against kvorum, and tests/system/security/test_tls_like_etcd.py
against etcd. The extensions are encoded here, because the library refuses to make the malformed ones.
"""

from __future__ import annotations

import functools
import ipaddress
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtensionOID

from tests.native.tls_cases import DAY, Identity
from tests.native.tls_chains import Chain

_TAGS = {"email": 0x81, "DNS": 0x82, "URI": 0x86}
_MAIL = "1.2.840.113549.1.9.1"


def _der(tag: int, content: bytes) -> bytes:
    size = len(content).to_bytes(1 if len(content) < 256 else 2)
    return bytes([tag]) + (size if len(content) < 128 else bytes([0x80 + len(size)]) + size) + content


def _name(text: str) -> bytes:
    """A GeneralName in the syntax of openssl.cnf. "hex:" gives its bytes."""
    kind, _, value = text.partition(":")
    if kind == "hex":
        return bytes.fromhex(value)
    if kind == "dirName":
        return _der(0xA4, x509.Name.from_rfc4514_string(value).public_bytes())
    if kind == "UPN":
        return _der(0xA0, bytes.fromhex("060a2b060104018237140203") + _der(0xA0, _der(0x0C, value.encode())))
    if kind == "IP":
        return _der(0x87, b"".join(ipaddress.ip_address(part).packed for part in value.split("/")))
    return _der(_TAGS[kind], value.encode())


def _constraints(permitted: Sequence[str], excluded: Sequence[str]) -> x509.ExtensionType:
    lists = {0xA0: permitted, 0xA1: excluded}
    parts = [_der(tag, b"".join(_der(0x30, _name(one)) for one in names)) for tag, names in lists.items() if names]
    return x509.UnrecognizedExtension(ExtensionOID.NAME_CONSTRAINTS, _der(0x30, b"".join(parts)))


def _alternative_names(names: Sequence[str]) -> x509.ExtensionType:
    value = _der(0x30, b"".join(map(_name, names)))
    return x509.UnrecognizedExtension(ExtensionOID.SUBJECT_ALTERNATIVE_NAME, value)


def _issue(subject: str, issuer: Identity | None, extensions: Sequence[tuple[x509.ExtensionType, bool]]) -> Identity:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string(subject)
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(issuer.certificate.subject if issuer else name, name, key.public_key())
    builder = builder.serial_number(x509.random_serial_number()).not_valid_before(now - DAY).not_valid_after(now + DAY)
    for extension, is_critical in extensions:
        builder = builder.add_extension(extension, is_critical)
    return Identity(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


class Constrained(NamedTuple):
    """A root, an intermediate CA and a leaf for 127.0.0.1."""

    accepted: bool
    permitted: Sequence[str] = ()
    excluded: Sequence[str] = ()
    names: Sequence[str] = ()  # of the leaf
    subject: str = "CN=ada"
    is_critical: bool = True
    holder: str = "root"  # who has the constraints: "root", "middle" or "leaf"
    middle_names: Sequence[str] = ()
    openssl_accepts: bool = False  # although etcd does not: such a chain stays accepted, as in earlier releases

    def chain(self, label: str, *, needs_search: bool = False) -> Chain:
        """`label` names the CAs. With `needs_search`, OpenSSL finds no path, so only Go's rules decide."""
        ca: x509.ExtensionType = x509.BasicConstraints(True, None)
        extensions = {"root": [(ca, True)], "middle": [(ca, True)], "leaf": []}
        extensions[self.holder].append((_constraints(self.permitted, self.excluded), self.is_critical))
        extensions["leaf"].append((_alternative_names(["IP:127.0.0.1", *self.names]), False))
        if self.middle_names:
            extensions["middle"].append((_alternative_names(self.middle_names), False))
        if needs_search:
            extensions["root"].append((x509.SubjectKeyIdentifier(b"new"), False))
            extensions["middle"].append((x509.AuthorityKeyIdentifier(b"old", None, None), False))
        root = _issue(f"CN=root,O={label}", None, extensions["root"])
        middle = _issue(f"CN=middle,O={label}", root, extensions["middle"])
        return Chain(self.accepted, [_issue(self.subject, middle, extensions["leaf"]), middle], [root])


def _table() -> dict[str, Constrained]:
    yes = functools.partial(Constrained, True)
    no = functools.partial(Constrained, False)
    legacy = functools.partial(Constrained, False, openssl_accepts=True)
    dns = ["DNS:a.example"]
    mail = ["email:a.example"]
    uri = ["URI:a.example"]
    loopback = "IP:127.0.0.0/255.0.0.0"
    return {
        "common name like a host": yes(dns, subject="CN=ada.lovelace"),
        "common name under an intermediate": yes(dns, subject="CN=ada.lovelace", holder="middle"),
        "excluded common name": yes([], dns, subject="CN=b.a.example"),
        "mail address in the subject": yes(mail, subject=f"CN=ada,{_MAIL}=ada@b.example"),
        "malformed mail address in the subject": yes(mail, subject=f"CN=ada,{_MAIL}=ada"),
        "other subject": yes(["dirName:O=a"], is_critical=False),
        "excluded subject": yes([], ["dirName:CN=ada"], is_critical=False),
        "other subject and other name": no(["dirName:O=a", *dns], names=["DNS:b.example"], is_critical=False),
        "critical constraint on subjects": no(["dirName:O=a"]),
        "critical exclusion of other subjects": legacy([], ["dirName:O=a"]),
        "critical constraint on subjects in the leaf": legacy(["dirName:O=a"], holder="leaf"),
        "constraint on principal names": yes(["UPN:a.example"], names=["UPN:ada@b.example"], is_critical=False),
        "critical constraint on principal names": no(["UPN:a.example"], names=["UPN:ada@a.example"]),
        "unconstrained principal name": yes(dns, names=["UPN:ada@b.example"], subject="CN=ada.lovelace"),
        "maximum": yes(["hex:820161810101"], names=["DNS:b.c.a"]),
        "no subtree": legacy(),
        "constraint in BER": legacy(["hex:a203040161"], names=["DNS:a"]),
        "name in BER": legacy(["DNS:a"], names=["hex:82810161"]),
        "the leaf's own constraints": yes(dns, names=["DNS:b.example"], holder="leaf"),
        "an intermediate's own constraints": yes(dns, middle_names=["DNS:b.example"], holder="middle"),
        "other name of an intermediate": no(dns, middle_names=["DNS:b.example"]),
        "domain and subdomains": yes(dns, names=["DNS:A.example", "DNS:c.b.a.example", "DNS:*.a.example"]),
        "one name of two": no(dns, names=["DNS:a.example", "DNS:b.example"]),
        "part of a label": no(dns, names=["DNS:ba.example"]),
        "leading dot and subdomain": yes(["DNS:.a.example"], names=["DNS:b.a.example"]),
        "leading dot and domain": no(["DNS:.a.example"], names=dns),
        "trailing dot in a constraint": legacy(["DNS:a.example."]),
        "trailing dot in an unconstrained name": legacy(mail, names=["DNS:a.example."]),
        "NUL in a name": no(dns, names=["DNS:a.example\0.b"]),
        "empty permitted domain": yes(["DNS:"], names=dns),
        "empty excluded domain": no([], ["DNS:"], names=dns),
        "permitted and excluded": no(["DNS:example"], dns, names=["DNS:b.a.example"]),
        "wildcard for an excluded name": legacy([], dns, names=["DNS:*.example"]),
        "wildcard beside an excluded name": yes([], ["DNS:c.b.a.example"], names=["DNS:*.a.example"]),
        "wildcard above a permitted name": no(dns, names=["DNS:*.example"]),
        "permitted address": yes([loopback, "IP:fd00::/ff00::"], names=["IP:fd00::1"]),
        "excluded address": no([], [loopback]),
        "address of the other family": no([loopback], names=["IP:::1"]),
        "other family excluded": yes([], ["IP:::/::"]),
        "mapped address": legacy([loopback, "IP:::/::"], names=["IP:::ffff:7f00:1"]),
        "range with host bits": yes(["IP:127.0.0.9/255.0.0.0"]),
        "range with host bits after another": yes(["IP:10.0.0.0/255.0.0.0", "IP:127.0.0.9/255.0.0.0"]),
        "excluded range with host bits after another": no([], ["IP:10.0.0.0/255.0.0.0", "IP:127.0.0.9/255.0.0.0"]),
        "range within another": yes(["IP:126.1.0.0/255.255.0.0", "IP:126.0.0.0/254.0.0.0"]),
        "mask with a gap": legacy(["IP:127.0.0.0/255.0.255.0"]),
        "mail in a subdomain": yes(mail, names=["email:ada@b.a.example"]),
        "mail in an excluded subdomain": legacy([], mail, names=["email:ada@b.a.example"]),
        "mail in another domain": no(mail, names=["email:ada@b.example"]),
        "mailbox": yes(["email:ada@a.example"], names=["email:ada@A.example", 'email:"a\\da"@a.example']),
        "mailbox in capitals": no(["email:ada@a.example"], names=["email:Ada@a.example"]),
        "malformed unconstrained mail address": legacy(dns, names=["email:ada"]),
        "URI in a subdomain": yes(uri, names=["URI:spiffe://b.a.example/ada"]),
        "URI with a user and a port": yes(uri, names=["URI:https://ada:x@A.example:1/b c?d#e"]),
        "URI whose user is the permitted host": no(uri, names=["URI:https://a.example@b.example/"]),
        "URI in an excluded subdomain": legacy([], uri, names=["URI:spiffe://b.a.example/ada"]),
        "unconstrained URI": yes(dns, names=["URI:spiffe://b.example/ada"], subject="CN=ada.lovelace"),
        "URI without a host": legacy(dns, names=["URI:urn:a:b"]),
        "URI with an address": legacy(dns, names=["URI:https://10.0.0.1/"]),
        "URI with an IPv6 address": legacy(dns, names=["URI:https://[::1]:1/"]),
        "address as a constraint on URIs": legacy(["URI:10.0.0.1"]),
    }


TABLE = _table()
