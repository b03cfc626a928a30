"""Certificates for tests."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


class TlsFiles:
    """A CA, and what it signed, as files."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.ca, self.directory = trustme.CA(), directory
        self.ca_file = self._write("ca.pem", self.ca.cert_pem)
        self.certificate, self.key = self.issue("127.0.0.1", name="server")

    def _write(self, name: str, *blobs: trustme.Blob) -> str:
        path = self.directory / name
        path.write_bytes(b"".join(blob.bytes() for blob in blobs))
        return str(path)

    def issue(self, *identities: str, name: str) -> tuple[str, str]:
        """Files of a certificate chain and its key."""
        leaf = self.ca.issue_cert(*identities, common_name=name)
        return self._write(f"{name}.pem", *leaf.cert_chain_pems), self._write(f"{name}.key", leaf.private_key_pem)

    def issue_named(self, *names: str, usage: x509.ObjectIdentifier | None = None) -> tuple[str, str]:
        """The same for a client, with any number of common names, which may be invalid. With `usage`, it is for
        127.0.0.1 and only for that purpose."""
        signer, signing_key = self._signer()
        key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
        subject = [x509.NameAttribute(x509.NameOID.COMMON_NAME, name, _validate=False) for name in names]
        builder = x509.CertificateBuilder(signer.subject, x509.Name(subject), key.public_key())
        builder = builder.serial_number(x509.random_serial_number())
        builder = builder.not_valid_before(now - timedelta(1)).not_valid_after(now + timedelta(1))
        if usage is not None:
            builder = builder.add_extension(x509.ExtendedKeyUsage([usage]), False)
            builder = builder.add_extension(
                x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), False
            )
            builder = builder.add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()), False
            )
        leaf = builder.sign(signing_key, hashes.SHA256())
        pem, place = serialization.Encoding.PEM, self.directory / f"{leaf.serial_number}"
        place.with_suffix(".pem").write_bytes(leaf.public_bytes(pem))
        form, secret = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        place.with_suffix(".key").write_bytes(key.private_bytes(pem, form, secret))
        return f"{place}.pem", f"{place}.key"

    def _signer(self) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
        key = serialization.load_pem_private_key(self.ca.private_key_pem.bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        return x509.load_pem_x509_certificate(Path(self.ca_file).read_bytes()), key

    def revoke(self, certificate: str, days_ago: int = 0) -> str:
        """A file of a CRL that names it. The CRL is valid from a day before that time until a day after it."""
        signer, key = self._signer()
        now = datetime.now(UTC) - timedelta(days_ago)
        serial = x509.load_pem_x509_certificate(Path(certificate).read_bytes()).serial_number
        revoked = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now).build()
        builder = x509.CertificateRevocationListBuilder().issuer_name(signer.subject)
        builder = builder.last_update(now - timedelta(1)).next_update(now + timedelta(1))
        crl = builder.add_revoked_certificate(revoked).sign(key, hashes.SHA256())
        path = self.directory / "crl.pem"
        path.write_bytes(crl.public_bytes(serialization.Encoding.PEM))
        return str(path)
