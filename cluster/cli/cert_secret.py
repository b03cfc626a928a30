"""`kvorum cert secret` and `renew-secret`: a Kubernetes Secret with a certificate and its own CA, as JSON.

The keys are those of cert-manager's Secrets, and `ca.key`. With the CA's key in the Secret, a renewal needs no file. It
keeps the CA and the certificate's key, so pods can load the new Secret in any order.
"""

from __future__ import annotations

import argparse
import base64
import json
import secrets
import sys
import time
from typing import Any

from cluster.certificates import issuing, reading
from cluster.certificates.issuing import Pair
from cluster.certificates.reading import CertificateError

CA_DAYS = 30 * 365


def create(given: argparse.Namespace) -> None:
    now = time.time()
    hosts = [host for text in given.host for host in text.split(",")]
    ca = issuing.make_ca(f"kvorum {secrets.token_hex(4)}", now, max(CA_DAYS, given.days))
    pair = issuing.issue(ca, "kvorum", hosts, now=now, days=given.days)
    files = {"tls.crt": pair.certificate, "tls.key": pair.key, "ca.crt": ca.certificate, "ca.key": ca.key}
    _print({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": given.name}, "type": "kubernetes.io/tls"}, files)


def renew(given: argparse.Namespace) -> None:
    try:
        secret = json.load(sys.stdin.buffer)
        files = {name: base64.b64decode(text) for name, text in secret["data"].items()}
    except ValueError, KeyError, TypeError, AttributeError:
        raise CertificateError("standard input must be one Secret, from `kubectl get secret NAME -o json`") from None
    if missing := [name for name in ("tls.crt", "ca.crt", "ca.key") if name not in files]:
        raise CertificateError(f"the Secret has no {missing[0]}, so `kvorum cert secret` has not created it")
    ca = Pair(files["ca.crt"], files["ca.key"])
    if not issuing.signers(ca)[0].signed(reading.certificates(files["tls.crt"])[0]):
        raise CertificateError("another CA than that of ca.key has signed tls.crt")
    _print(secret, files | {"tls.crt": issuing.extend(ca, files["tls.crt"], now=time.time(), days=given.days)})


def _print(secret: dict[str, Any], files: dict[str, bytes]) -> None:
    data = {name: base64.b64encode(content).decode() for name, content in files.items()}
    print(json.dumps(secret | {"data": data}, indent=2))
