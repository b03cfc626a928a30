"""Certificates as older tools write them, which strict verification refuses."""

from __future__ import annotations

import ipaddress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


class Certificate:
    """As `openssl x509 -req` of OpenSSL 1 writes it: without key identifiers and without key usage."""

    def __init__(self, path, issuer=None, *, ca=False, address="127.0.0.1", days=1, key=None):
        self.key = key or ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, path.name)])
        issuer, now = issuer or self, datetime.now(UTC)
        builder = x509.CertificateBuilder(issuer.name, self.name, self.key.public_key(), x509.random_serial_number())
        builder = builder.not_valid_before(now - timedelta(2)).not_valid_after(now + timedelta(days))
        builder = builder.add_extension(x509.BasicConstraints(ca, None), critical=False)
        if address:
            names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))])
            builder = builder.add_extension(names, critical=False)
        signed = builder.sign(issuer.key, hashes.SHA256())
        pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
        self.file, self.key_file = f"{path}.pem", f"{path}.key"
        Path(self.file).write_bytes(signed.public_bytes(pem))
        Path(self.key_file).write_bytes(self.key.private_bytes(pem, form, serialization.NoEncryption()))
