"""The JSON of KeyValues in C against protobuf's own, also for damaged records and with little room."""

from __future__ import annotations

import json
import random

from google.protobuf import json_format

from kvorum import etcd_pb2 as pb
from native import edge

NUMBERS = [0, 1, 9, 10, 127, 128, -1, (1 << 63) - 1, -(1 << 63)]


def expected(records: bytes) -> bytes:
    response = json_format.MessageToDict(pb.RangeResponse.FromString(records), preserving_proto_field_name=True)
    return json.dumps(response.get("kvs", []), separators=(",", ":")).encode()[1:-1]


def test_whatever_is_converted_has_the_text_of_protobuf() -> None:
    draw, complete, stopped = random.Random(0), 0, 0
    for _ in range(1500):
        response = pb.RangeResponse(count=1)
        for _ in range(3):
            numbers = {name: draw.choice(NUMBERS) for name in ("create_revision", "mod_revision", "version", "lease")}
            key, value = (draw.randbytes(draw.choice([0, 1, 2, 3, 130])) for _ in range(2))
            response.kvs.add(key=key, value=value, **numbers)
        data, room = bytearray(response.SerializeToString()), draw.choice([2000, draw.randrange(700)])
        is_intact = draw.random() < 0.5
        if not is_intact:
            data[draw.randrange(1, len(data))] = draw.randrange(256)
        text, at = edge.json_key_values(bytes(data), 0, len(data), room)
        assert len(text) <= room
        assert text == expected(bytes(data[:at]))
        assert at == len(data) - 2 or room < 2000 or not is_intact
        complete, stopped = complete + (at == len(data) - 2), stopped + (at < len(data) - 2)
    assert min(complete, stopped) > 300


def test_the_longest_text_fits_into_the_room_that_is_demanded_for_it() -> None:
    low = -(1 << 63)
    kv = pb.KeyValue(key=b"k", create_revision=low, mod_revision=low, version=low, value=b"v", lease=low)
    data = pb.RangeResponse(kvs=[kv] * 2).SerializeToString()
    found = [edge.json_key_values(data, 0, len(data), room) for room in range(500)]
    assert all(len(text) <= room for room, (text, _) in enumerate(found))
    assert found[-1] == (expected(data), len(data))
