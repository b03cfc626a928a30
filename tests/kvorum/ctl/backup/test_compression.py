"""A segment is valid gzip, whether or not compressing it pays."""

import gzip
import random

import pytest

from kvorum.ctl.backup.writer import SAMPLE_BYTES, gzipped

NOISE = random.Random(1).randbytes(4 * SAMPLE_BYTES)
TEXT = b"0123456789abcdef" * (SAMPLE_BYTES // 4)


@pytest.mark.parametrize("size", [0, 1, SAMPLE_BYTES, SAMPLE_BYTES + 1, 8 * SAMPLE_BYTES])
@pytest.mark.parametrize("data", [NOISE + TEXT, TEXT + NOISE], ids=["noise first", "text first"])
def test_the_data_comes_back(data: bytes, size: int) -> None:
    assert gzip.decompress(gzipped(data[:size])) == data[:size]


def test_the_sample_decides() -> None:
    assert len(gzipped(TEXT + NOISE)) < len(TEXT + NOISE) < len(gzipped(NOISE + TEXT))
