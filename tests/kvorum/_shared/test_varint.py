"""Decoding varints."""

import pytest

from kvorum import etcd_pb2 as pb
from kvorum._shared import varint


@pytest.mark.parametrize("number", [1, 127, 128, 300, 2**14, 2**63 - 1, 2**63, 2**64 - 1])
def test_a_number_is_read_as_protobuf_writes_it(number):
    field = pb.ResponseHeader(cluster_id=number).SerializeToString()
    assert varint.read(field + b"\xff", 1) == (number, len(field))


@pytest.mark.parametrize("data", [b"", b"\x80", b"\xff" * 9])
def test_a_truncated_varint_is_refused(data):
    with pytest.raises(ValueError, match="truncated"):
        varint.read(data, 0)


@pytest.mark.parametrize("data", [b"\xff" * 9 + b"\x02", b"\x80" * 10 + b"\x00"])
def test_more_than_64_bits_are_refused(data):
    with pytest.raises(ValueError, match="64 bits"):
        varint.read(data, 0)
