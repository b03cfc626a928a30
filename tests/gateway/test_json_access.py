"""Whether a plain --listen-client-http-urls serves the JSON API beside a port that requires certificates."""

import pytest

from cluster.config import node
from cluster.gateway import json_access
from tests.native.tls_chains import GUIDE, OPENSSL, situations


@pytest.mark.parametrize(
    ("name", "style", "is_served", "warning"),
    [
        ("one CA", OPENSSL, True, "WITHOUT A CERTIFICATE"),
        ("new key", OPENSSL, False, "off, as in etcd"),
        ("one CA", GUIDE, False, "issue --cert-file again"),
        ("renewed CA", OPENSSL, False, "issue --cert-file again"),
    ],
)
def test_the_search_for_an_issuer_opens_no_plain_address(name, style, is_served, warning, tmp_path, monkeypatch):
    files = situations()[name][style].write(tmp_path)
    settings = {
        "data-dir": str(tmp_path),
        "listen-client-urls": "https://127.0.0.1:2379",
        "advertise-client-urls": "https://127.0.0.1:2379",
        "listen-client-http-urls": "http://127.0.0.1:8080",
        "cert-file": files["certificate"],
        "key-file": files["key"],
        "trusted-ca-file": files["ca"],
    }
    config = node.resolve(settings)
    warnings = []
    monkeypatch.setattr(json_access.log, "warn", warnings.append)
    assert json_access.is_served(config) == is_served
    (logged,) = warnings
    assert warning in logged
