"""Encodes a message in unusual ways that keep its meaning for etcd, and counts the ways."""

from __future__ import annotations

import random
from collections import Counter

from storage.protobuf import varint

WAYS = (
    *("padded tag", "padded length", "padded number", "wide number", "explicit default", "repeated scalar"),
    *("split message", "replaced oneof", "unknown field", "unknown group", "wrong wire type", "reordered", "unpacked"),
)
UNKNOWN_NUMBERS = (15, 63, 2047, 2**29 - 1)


def is_repeated(field) -> bool:
    return field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED


def is_delimited(field) -> bool:
    return field.type in (field.TYPE_BYTES, field.TYPE_STRING, field.TYPE_MESSAGE)


def padded(number: int, size: int) -> bytes:
    """A varint of at least `size` bytes."""
    size = max(size, len(varint(number)))
    return bytes(number >> 7 * at & 127 | (128 if at < size - 1 else 0) for at in range(size))


class Encoder:
    def __init__(self, rng: random.Random) -> None:
        self.rng, self.used = rng, Counter[str]()
        self._ways: list[str] = []

    def encode(self, message, ways=None) -> bytes:
        """Use a few of the ways, so that the parsers that accept only some of them are reached too."""
        self._ways = ways or self.rng.sample(WAYS, self.rng.choice([1, 1, 2, 4, len(WAYS)]))
        return b"".join(self._fields(message))

    def _use(self, way: str) -> bool:
        chosen = way in self._ways and self.rng.random() < 0.5
        self.used[way] += chosen
        return chosen

    def _varint(self, number: int, way: str) -> bytes:
        return padded(number % 2**64, self.rng.randint(2, 10) if self._use(way) else 1)

    def _field(self, number: int, value: int | bytes) -> bytes:
        if isinstance(value, int):
            return self._varint(number << 3, "padded tag") + self._varint(value, "padded number")
        return self._varint(number << 3 | 2, "padded tag") + self._varint(len(value), "padded length") + value

    def _fields(self, message) -> list[bytes]:
        """The encoded fields. Those whose order matters keep it."""
        present = dict(message.ListFields())
        runs = []
        for field in sorted(message.DESCRIPTOR.fields, key=lambda field: field.number):
            if field in present:
                runs.append(self._decoys(field) + self._occurrences(field, present[field]))
            elif not (field.has_presence or is_repeated(field)) and self._use("explicit default"):
                runs.append([*self._decoys(field), self._field(field.number, b"" if is_delimited(field) else 0)])
            if self._use("wrong wire type"):
                runs.append([varint(field.number << 3 | 5) + b"four"])
        if self._use("unknown field"):
            runs.append([self._unknown()])
        if self._use("unknown group"):
            inner = self._unknown() + b"\x0b\x0a\x01x\x0c"
            runs.append([varint(15 << 3 | 3) + inner + self._varint(15 << 3 | 4, "padded tag")])
        order = [run for run in runs for _ in run]
        if len(runs) > 1 and self._use("reordered"):
            self.rng.shuffle(order)
        return [run.pop(0) for run in order]

    def _unknown(self) -> bytes:
        number = self.rng.choice(UNKNOWN_NUMBERS)
        fixed = [varint(number << 3 | 1) + b"8 bytes.", varint(number << 3 | 5) + b"four"]
        return self.rng.choice([self._field(number, -5), self._field(number, b"\x0a\xff"), *fixed])

    def _decoys(self, field) -> list[bytes]:
        """Fields that a later occurrence of `field` overrides."""
        decoys = []
        if field.containing_oneof and self._use("replaced oneof"):
            other = self.rng.choice([each for each in field.containing_oneof.fields if each is not field])
            if field.message_type:
                decoys.append(self._field(field.number, b"\x1a\x00\x18\x01"))
            decoys.append(self._field(other.number, b"" if is_delimited(other) else 9))
        if not (field.message_type or is_repeated(field)) and self._use("repeated scalar"):
            decoys.append(self._field(field.number, b"decoy" if is_delimited(field) else 1))
        return decoys

    def _occurrences(self, field, value) -> list[bytes]:
        if not is_repeated(field):
            if field.message_type and self._use("split message"):
                parts = self._fields(value)
                at = self.rng.randint(0, len(parts))
                return [self._field(field.number, b"".join(half)) for half in (parts[:at], parts[at:])]
            return [self._field(field.number, self._value(field, value))]
        if is_delimited(field) or self._use("unpacked"):
            return [self._field(field.number, self._value(field, each)) for each in value]
        return [self._field(field.number, b"".join(self._varint(each, "padded number") for each in value))]

    def _value(self, field, value) -> int | bytes:
        if field.message_type:
            return b"".join(self._fields(value))
        if field.type in (field.TYPE_BOOL, field.TYPE_ENUM, field.TYPE_UINT32) and self._use("wide number"):
            return value << 32 if field.type == field.TYPE_BOOL else value % 2**32 + 2**40
        return value.encode() if isinstance(value, str) else value
