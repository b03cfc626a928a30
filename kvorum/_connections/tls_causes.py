"""Explains why Python's ssl has refused a server's certificate.

OpenSSL chooses an issuer by names and key identifiers, and Go by signatures. The ssl module has no way to change that,
so it refuses some chains that etcdctl and the server accept, with errors that suggest a missing CA. Nor can it verify a
single signature: where a CA has the issuer's name, the explanation names both possible causes.
"""

from __future__ import annotations

import ssl

# OpenSSL's X509_V_ERR_*
_WRONG_SIGNATURE = 7
_SELF_SIGNED = 18
_WRONG_NAME = (62, 64)
_WRONG_TIME = (9, 10)
NO_ISSUER = (2, _WRONG_SIGNATURE, _SELF_SIGNED, 19, 20, 21)

_VERSION_TAG = 0xA0
# The positions of a certificate's fields after its version (RFC 5280, section 4.1)
_ISSUER = 2
_SUBJECT = 4


def explain(error: ssl.SSLCertVerificationError, ca_file: str, context: ssl.SSLContext, server: bytes = b"") -> str:
    """The cause and the remedy of a failed verification. `server` is the refused certificate in DER, if it is known."""
    code = error.verify_code
    if code in _WRONG_NAME:
        return "use a name or address that it lists as a subject alternative name"
    if code in _WRONG_TIME:
        return "renew it, or correct this machine's clock; the dates of its CAs count too, so remove outdated ones"
    if code not in NO_ISSUER:
        return "issue it, or the CA that has this defect, again"
    if not ca_file:
        return "name its CA with --cacert"
    file = f"{ca_file} (--cacert)"
    if code == _WRONG_SIGNATURE:
        return (
            "a CA has its issuer's name, but another key. Unlike etcdctl, Python's ssl tries only one CA of a name: "
            f"put only the one that has signed it into {file}"
        )
    subjects = [_field(authority, _SUBJECT) for authority in context.get_ca_certs(binary_form=True)]
    if server and _field(server, _ISSUER) not in subjects:
        if code == _SELF_SIGNED:
            return f"its CA is not in {file}"
        return (
            f"its CA is not in {file}: add it, also if it is an intermediate CA below a renewed or cross-signed one, "
            "which Python's ssl may not follow"
        )
    if code == _SELF_SIGNED:
        return (
            "it has the same subject as its issuer. Unlike etcdctl, Python's ssl then takes it for self-signed, even "
            f"if a trusted CA has signed it: add the certificate itself to {file}, or issue it with another subject"
        )
    missing = f"{file} has only another CA of the same name" if server else f"its CA is not in {file}"
    return (
        f"either {missing}, or its CA was renewed or cross-signed. Unlike etcdctl, Python's ssl needs the key "
        "identifier and serial number that the certificate gives for its CA: add that CA, or issue it again"
    )


def _field(certificate: bytes, position: int) -> bytes:
    """A field of the signed part of a certificate. Empty if the encoding is not DER."""
    try:
        # The signed part is the first element of the outer sequence. It begins with the version, which is optional.
        signed = _split(_split(certificate)[0])[0]
        for _ in range(position + (signed[0] == _VERSION_TAG)):
            signed = _split(signed)[1]
        return _split(signed)[0]
    except IndexError:
        return b""


def _split(der: bytes) -> tuple[bytes, bytes]:
    """The content of the first DER element, and the bytes that follow it."""
    start = 2
    size = der[1]
    if size & 0x80:  # the long form: the low bits say how many bytes of length follow
        start += size & 0x7F
        size = int.from_bytes(der[2:start], "big")
    return der[start : start + size], der[start + size :]
