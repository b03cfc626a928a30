"""The dates of a certificate."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
import trustme
from cryptography import x509

from cluster.config.validity import validity


@pytest.mark.parametrize("year", [2030, 2060])
def test_the_dates_are_those_that_the_certificate_has(year: int) -> None:
    """From 2050 on, they have another format."""
    pem = trustme.CA().issue_cert("kvorum.example", not_after=datetime(year, 5, 6, 7, 8, 9)).cert_chain_pems[0].bytes()
    expected = x509.load_pem_x509_certificate(pem).not_valid_before_utc
    text = b"Subject: something before it\n" + pem + pem
    assert validity(text) == (expected.timestamp(), datetime(year, 5, 6, 7, 8, 9, tzinfo=UTC).timestamp())


@pytest.mark.parametrize(
    "text", [b"", b"-----BEGIN CERTIFICATE-----\nMAA=\n", b"-----BEGIN CERTIFICATE-----\n!\n", b"0\x83"]
)
def test_another_file_is_refused(text: bytes) -> None:
    with pytest.raises(ValueError, match="not a certificate"):
        validity(text)


def test_a_certificate_that_is_cut_off_is_refused() -> None:
    pem = trustme.CA().cert_pem.bytes()
    for end in range(30, len(pem) - 30, 40):
        with pytest.raises(ValueError, match="not a certificate"):
            validity(pem[:end])
