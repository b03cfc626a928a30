"""Conversion in slices against conversion at once, with slices of a few bytes."""

from __future__ import annotations

import json
import random
from collections import Counter
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from cluster.gateway.http import json_text
from cluster.gateway.http.json_codec import is_repeated, text_of
from kvorum import etcd_pb2 as pb
from kvorum import wire
from native import edge

KINDS = sorted({shape.response for shape in wire.METHODS.values()}, key=lambda kind: kind.__name__)


def scalar(field: Any, draw: random.Random) -> Any:
    if field.type == FieldDescriptor.TYPE_BYTES:
        return draw.randbytes(draw.choice([0, 1, 5, 200]))
    if field.type == FieldDescriptor.TYPE_STRING:
        return draw.choice(["", ":", 'a"<\n', "ä€" * 40])
    if field.type in (FieldDescriptor.TYPE_BOOL, FieldDescriptor.TYPE_ENUM):
        return draw.choice([False, True]) if field.type == FieldDescriptor.TYPE_BOOL else draw.randrange(2)
    if field.type == FieldDescriptor.TYPE_FIXED64:
        return 0  # only in a message that has no JSON path
    return draw.choice([0, 1, 300, *([-1, 1 << 62] if field.type == FieldDescriptor.TYPE_INT64 else [])])


def fill(message: Message, draw: random.Random, depth: int) -> Message:
    for field in message.DESCRIPTOR.fields:
        count, into = draw.choice([0, 1, 1, 4]), getattr(message, field.name)
        if field.message_type is None and is_repeated(field):
            into.extend([scalar(field, draw) for _ in range(count)])
        elif field.message_type is None:
            setattr(message, field.name, scalar(field, draw))
        elif depth and is_repeated(field):
            for _ in range(count):
                fill(into.add(), draw, depth - 1)
        elif depth and count:
            into.SetInParent()
            fill(into, draw, depth - 1)
    return message


def sliced(data: bytes, kind: type[Message]) -> list[bytes]:
    return list(json_text.slices(data, kind, 0, len(data)))


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.soak) for n in range(1, 50))])
def test_the_text_is_that_of_a_conversion_at_once(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    draw, reached = random.Random(seed), Counter[str]()
    in_c = edge.json_key_values

    def counted(*arguments: Any) -> tuple[bytes, int]:
        found = in_c(*arguments)
        reached["in C" if found[0] else "left by C"] += 1
        return found

    monkeypatch.setattr(edge, "json_key_values", counted)
    for kind in [*KINDS, *[pb.TxnResponse, pb.WatchResponse, pb.RangeResponse] * 20]:
        data = fill(kind(), draw, 4).SerializeToString()
        if draw.random() < 0.3:  # fields out of order and repeated, as when parts are joined; and an unknown one
            data += fill(kind(), draw, 2).SerializeToString() + b"\xf8\x7f\x01"
        whole = kind.FromString(data)
        for size in (1, 30, 400):
            monkeypatch.setattr(json_text, "SLICE_BYTES", size)
            monkeypatch.setattr(json_text, "KEY_VALUES_BYTES", 25 * size)
            assert b"".join(sliced(data, kind)) == text_of(whole).encode(), (kind, size)
            reached["sliced"] += len(data) > size
        if kind in (pb.TxnResponse, pb.WatchResponse, pb.RangeResponse):
            wanted = json_format.MessageToDict(whole, preserving_proto_field_name=True)
            assert json.loads(b"".join(sliced(data, kind))) == wanted
        if isinstance(whole, pb.TxnResponse):
            reached["nested"] += any(one.ByteSize() > 30 for one in whole.responses)
    assert reached["sliced"] > 100
    assert min(reached["nested"], reached["in C"], reached["left by C"]) > 0


def test_no_step_converts_or_skips_more_than_a_slice() -> None:
    listed = pb.RangeResponse(kvs=[pb.KeyValue(key=b"%06d" % i, value=bytes(100)) for i in range(1000)], count=1000)
    data = pb.TxnResponse(responses=[pb.ResponseOp(response_range=listed)]).SerializeToString()
    steps = sliced(data, pb.TxnResponse)
    assert max(map(len, steps)) <= json_text.KEY_VALUES_BYTES + 10
    assert steps.count(b"") >= len(data) // json_text.KEY_VALUES_BYTES
    data = pb.WatchResponse(events=[pb.Event(kv=kv) for kv in listed.kvs]).SerializeToString()
    steps = sliced(data, pb.WatchResponse)
    assert max(map(len, steps)) < 2 * json_text.SLICE_BYTES
    assert steps.count(b"") >= len(data) // json_text.SLICE_BYTES
