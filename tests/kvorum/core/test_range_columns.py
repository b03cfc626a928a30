"""Decoding a range by columns gives the same pairs as decoding it key by key."""

from __future__ import annotations

import random

import pytest
from google.protobuf.message import DecodeError

from kvorum import errors, results
from kvorum import etcd_pb2 as pb
from kvorum.core import api, range_columns
from kvorum.core.namespace import Namespace


def random_response(rng: random.Random) -> pb.RangeResponse:
    """A response in which each field but mod_revision is set for all keys, for none, or for some."""
    shares = {name: rng.choice([0, 0.5, 1]) for name in ("key", "value", "create_revision", "version", "lease")}
    response = pb.RangeResponse(count=rng.randrange(3), more=rng.random() < 0.5)
    if rng.random() < 0.9:
        response.header.revision = rng.randrange(1000)
    for _ in range(rng.choice([0, 1, 2, 3, 40])):
        kv = response.kvs.add(mod_revision=rng.randrange(1, 1 << 63))
        for name, share in shares.items():
            if rng.random() >= share:
                continue
            if name in ("key", "value"):
                setattr(kv, name, rng.randbytes(rng.choice([1, 5, 200])))
            else:
                setattr(kv, name, rng.choice([1, 300, (1 << 63) - 1, -(1 << 63)]))
    return response


def test_columns_give_the_pairs_of_the_key_values() -> None:
    for seed in range(500):
        response = random_response(random.Random(seed))
        found = range_columns.pairs(response.SerializeToString())
        assert found == [results.pair(kv, response.header) for kv in response.kvs], seed
        assert all(type(meta) is results.KVMetadata for _, meta in found), seed


def test_the_key_that_equals_a_namespace_is_empty() -> None:
    kvs = [pb.KeyValue(key=key, value=b"v", mod_revision=2) for key in (b"app/", b"app/a")]
    request = Namespace(b"app/").request(api.get_all())
    found = api.read(request, pb.RangeResponse(kvs=kvs).SerializeToString())
    assert [meta.key for _, meta in found] == [b"", b"a"]


@pytest.mark.parametrize("reply", [b"\x12\x05\x0a", b"\x12\x02\x0a\x05", b"\x0a\x01\x08"], ids=["kvs", "key", "header"])
def test_a_malformed_response_is_ambiguous(reply: bytes) -> None:
    with pytest.raises(DecodeError):
        pb.RangeResponse.FromString(reply)
    with pytest.raises(errors.Ambiguous, match="not a valid RangeResponse"):
        api.read(api.get_all(), reply)
