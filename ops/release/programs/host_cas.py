"""The tree's sitecustomize: makes its OpenSSL, boto3 and gRPC trust the host's CAs instead of none, or their own."""

import os

_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)

os.environ.setdefault("SSL_CERT_DIR", "/etc/ssl/certs")
if _bundle := next(filter(os.path.isfile, (os.environ.get("SSL_CERT_FILE", ""), *_BUNDLES)), None):
    for _name in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"):
        os.environ.setdefault(_name, _bundle)
