"""TLS for connections to a client URL: accepts the certificates that etcdctl accepts, on every version of Python.

The chain, the validity period and the host name are always verified. Python's defaults differ from Go's crypto/x509 in
three ways, and the first two changed in Python 3.13:

- Go does not enforce the profile of RFC 5280, such as an Authority Key Identifier or a CA's key usage extension.
- Go trusts every certificate of the CA file, also an intermediate CA whose root is not in the file.
- Go accepts RSA keys from 1024 bits. That is OpenSSL's security level 1, at which OpenSSL 3 refuses SHA-1 as Go does.
"""

from __future__ import annotations

import ssl
import threading
from pathlib import Path
from typing import NoReturn

from kvorum._shared.key_paths import check_key_path

_CIPHERS = "@SECLEVEL=1:ECDHE+AESGCM:ECDHE+CHACHA20:ECDHE+AES"
"""The cipher suites for TLS 1.2. All have forward secrecy, like those that Go offers."""
_piped: dict[str, str] = {}
_reading_pipe = threading.Lock()


def client_context(ca_file: str | None = None) -> ssl.SSLContext:
    """A context that trusts the certificates in `ca_file`, or else the system's. Raises OSError for a bad file."""
    if ca_file and Path(ca_file).is_fifo():
        context = ssl.create_default_context(cadata=_read_pipe(ca_file))
    else:
        context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    context.set_ciphers(_CIPHERS)
    return context


def from_files(ca_file: str = "", cert_file: str = "", key_file: str = "", verify: bool = True) -> ssl.SSLContext:
    """The context for etcdctl's --cacert, --cert and --key. Raises ValueError, which names the unusable file."""
    try:
        for flag, path in (("--cacert", ca_file), ("--cert", cert_file), ("--key", key_file)):
            if not path:
                continue
            check_key_path(flag, path)
            if not Path(path).is_fifo():  # closing a named pipe would discard its content
                open(path, "rb").close()  # the errors of the ssl module do not name the file
    except OSError as error:
        raise ValueError(f"--cacert, --cert and --key: {error}" if error.filename else error.strerror) from None
    context = _trusting(ca_file, "--cacert")
    if cert_file:
        _trusting(cert_file, "--cert")  # only a check, so that a damaged certificate is not blamed on the key
        _identify(context, cert_file, key_file or cert_file)
    elif key_file:
        raise ValueError("--key needs --cert")
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _read_pipe(path: str) -> str:
    """The content of a pipe, as in `--cacert <(command)`. It can be read only once, so it is kept for later calls."""
    with _reading_pipe:
        if path not in _piped:
            _piped[path] = Path(path).read_text("ascii", errors="ignore")  # text between PEM blocks has no meaning
    if not _piped[path]:  # with empty data, the ssl module would trust the system's CAs
        raise OSError("the pipe is empty")
    return _piped[path]


def _trusting(path: str, flag: str) -> ssl.SSLContext:
    try:
        return client_context(path or None)
    except OSError as error:
        raise ValueError(f"{flag}: {path} is damaged, or has no certificate in PEM form: {error}") from None


def _identify(context: ssl.SSLContext, cert: str, key: str) -> None:
    """Load the client's certificate and key into `context`. Raises ValueError, which names the cause."""

    def refuse_passphrase() -> NoReturn:  # OpenSSL would prompt for each connection
        raise ValueError(f"--key: {key} is encrypted: decrypt it with `openssl pkey`")

    try:
        context.load_cert_chain(cert, key, refuse_passphrase)
    except OSError as error:
        if getattr(error, "reason", "") in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise ValueError(f"--key: {key} is damaged, or is not the key of {cert}") from None
        raise ValueError(f"--key: {key} is damaged, or has no private key in PEM form: {error}") from None
