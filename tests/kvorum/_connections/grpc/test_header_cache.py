"""The coders that reuse their results, against hpack's own."""

from __future__ import annotations

import logging
import random

import pytest
from hpack import Decoder, Encoder, NeverIndexedHeaderTuple

from kvorum._connections.grpc.header_cache import CachingDecoder, CachingEncoder

LIST_BYTES_MAX = 1 << 16
TABLE_SIZES = (0, 40, 100, 200, 4096)
HEADERS = [(b":method", b"POST"), (b":path", b"/etcdserverpb.KV/Range"), (b"token", b"t")]


def header_lists(rng):
    """Yields runs of a few lists, which share fields. Some have fields that overflow the table, or stay out of it."""
    while True:
        token = (b"token", b"%d" % rng.randrange(4) * rng.choice((1, 1, 1, 60, 300)))
        timeout = NeverIndexedHeaderTuple(b"grpc-timeout", b"%dm" % rng.randrange(3))
        many = [(b"x", b"%d" % rng.randrange(100)) for _ in range(30)]
        paths = [(b":path", b"/%d" % rng.randrange(5)) for _ in range(2)]
        extra = rng.choice(([], [token], [token], [token, timeout], many))
        for _ in range(rng.randrange(1, 8)):
            yield [(b":method", b"POST"), rng.choice(paths), *extra]


@pytest.mark.parametrize("seed", range(5))
def test_the_results_are_those_of_hpack(seed):
    rng = random.Random(seed)
    model, encoder, decoder = Encoder(), CachingEncoder(), CachingDecoder(LIST_BYTES_MAX)
    lists = header_lists(rng)
    for _ in range(300):
        if rng.random() < 0.05:
            model.header_table_size = encoder.header_table_size = rng.choice(TABLE_SIZES)
        headers = next(lists)
        block = model.encode(headers)
        assert encoder.encode(headers) == block
        assert list(decoder.decode(block, raw=True)) == headers


def test_repeated_headers_are_not_coded_again(monkeypatch):
    encoder, decoder = CachingEncoder(), CachingDecoder(LIST_BYTES_MAX)
    for _ in range(2):
        decoder.decode(encoder.encode(HEADERS), raw=True)
    monkeypatch.delattr(Encoder, "encode")
    monkeypatch.delattr(Decoder, "decode")
    assert list(decoder.decode(encoder.encode(HEADERS), raw=True)) == HEADERS


def test_a_size_that_is_set_twice_is_announced():
    encoder, decoder = CachingEncoder(), Decoder()
    encoder.header_table_size = 0
    encoder.header_table_size = 0
    decoder.max_allowed_table_size = 0
    assert decoder.decode(encoder.encode(HEADERS), raw=True) == HEADERS


def test_the_encoder_logs_no_token_and_leaves_other_logs_alone(caplog):
    caplog.set_level(logging.DEBUG)
    encoder = CachingEncoder()
    for number in range(10):  # these evict each other
        encoder.encode([(b"token", b"%d" % number * 1000)])
    encoder.header_table_size = 0
    assert not caplog.records
    Encoder().encode(HEADERS)
    assert caplog.records
