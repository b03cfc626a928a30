"""Makes the tree's OpenSSL and gRPC trust the host's CAs, instead of none or their own.

The variables are set only for the C libraries, not in os.environ, so a command that kvorumctl runs does not get them.
"""

import os

_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)
BUNDLE = next(filter(os.path.isfile, (os.environ.get("SSL_CERT_FILE", ""), *_BUNDLES)), "")

_DEFAULTS = {"SSL_CERT_DIR": "/etc/ssl/certs", "SSL_CERT_FILE": BUNDLE, "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": BUNDLE}
for _name, _value in _DEFAULTS.items():
    if _value and _name not in os.environ:
        os.putenv(_name, _value)
