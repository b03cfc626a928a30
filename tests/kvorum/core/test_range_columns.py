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
    for _ in range(rng.choice([0, 1, 2, 3, 80])):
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
        reply = response.SerializeToString()
        found = range_columns._by_columns(reply)
        assert found == range_columns.pairs(reply) == results.pairs(response), seed
        assert all(type(meta) is results.KVMetadata for _, meta in found), seed


@pytest.mark.parametrize(
    ("keys", "value_bytes", "expected"),
    [(0, 0, False), (1, 500, False), (20, 0, False), (100, 0, True), (100, 500, True), (100, 4000, False)],
)
def test_only_many_small_keys_are_decoded_by_columns(keys: int, value_bytes: int, expected: bool) -> None:
    header = pb.ResponseHeader(cluster_id=1 << 63, member_id=1 << 63, revision=1 << 40, raft_term=300)
    kvs = [pb.KeyValue(key=b"key", value=bytes(value_bytes), mod_revision=2)] * keys
    reply = pb.RangeResponse(header=header, kvs=kvs, count=keys).SerializeToString()
    assert range_columns._has_many_small_keys(reply) == expected


def test_the_key_that_equals_a_namespace_is_empty() -> None:
    kvs = [pb.KeyValue(key=key, value=b"v", mod_revision=2) for key in [b"app/", *[b"app/a"] * 100]]
    request = Namespace(b"app/").request(api.get_all())
    found = api.read(request, pb.RangeResponse(header={"revision": 2}, kvs=kvs).SerializeToString())
    assert [meta.key for _, meta in found] == [b"", *[b"a"] * 100]


@pytest.mark.parametrize("keys", [0, 100])
@pytest.mark.parametrize(
    "damage",
    [b"\x12\x05\x0a", b"\x12\x02\x0a\x05", b"\x0a\x01\x08", b"\xff" * 200],
    ids=["kvs", "key", "header", "varint"],
)
def test_a_malformed_response_is_ambiguous(keys: int, damage: bytes) -> None:
    kvs = [pb.KeyValue(key=b"key", mod_revision=2)] * keys
    reply = pb.RangeResponse(header={"revision": 2}, kvs=kvs).SerializeToString() + damage
    with pytest.raises(DecodeError):
        pb.RangeResponse.FromString(reply)
    with pytest.raises(errors.Ambiguous, match="not a valid RangeResponse"):
        api.read(api.get_all(), reply)
