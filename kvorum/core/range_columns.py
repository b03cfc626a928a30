"""Decodes a RangeResponse into (value, KVMetadata) pairs, a field at a time instead of a key at a time.

Most of the time of a large range would go into a Python object for each KeyValue, and into reading its six fields.
Protobuf merges the occurrences of a message field that is not repeated, and appends to the repeated fields inside. So
the same bytes, parsed with this schema, give one list for each field:

    message Range   { bytes header = 1; Columns kvs = 2; }
    message Columns { repeated bytes key = 1; repeated int64 create_revision = 2; ... }

A field with its default value is not encoded. A column is therefore complete, or empty, or has gaps in unknown places,
as when only some keys have a lease. A column with gaps is read from the KeyValues. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from itertools import repeat
from operator import attrgetter
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from kvorum import etcd_pb2 as pb
from kvorum import results
from kvorum._shared import varint
from kvorum.results import KVMetadata

_FIELDS = ("value", "key", "create_revision", "mod_revision", "version", "lease")
"""The value, and then the fields of KeyValue in the order of KVMetadata."""
_KEYS_MIN = 64
"""With fewer keys, setting up the columns can cost more than they save."""
_KEY_VALUE_BYTES_MAX = 1024
"""With larger KeyValues, the second parse for a column with gaps copies more than the columns save."""


def pairs(reply: bytes) -> list[tuple[bytes, KVMetadata]]:
    """(value, KVMetadata) for each key of an encoded RangeResponse. Raises DecodeError if it is malformed."""
    if _has_many_small_keys(reply):
        return _by_columns(reply)
    return results.pairs(pb.RangeResponse.FromString(reply))


def _has_many_small_keys(reply: bytes) -> bool:
    """A guess from the size of the first KeyValue, which follows the header. A wrong guess only costs time."""
    if len(reply) < _KEYS_MIN:
        return False
    header_bytes = 2 + reply[1]  # its tag, its length in one byte, and its fields
    try:
        size, _ = varint.read(reply, header_bytes + 1)
    except ValueError:  # there is no KeyValue, or the parser will refuse the reply
        return False
    return size <= _KEY_VALUE_BYTES_MAX and size * _KEYS_MIN <= len(reply)


def _by_columns(reply: bytes) -> list[tuple[bytes, KVMetadata]]:
    message = _range_class().FromString(reply)
    header = pb.ResponseHeader.FromString(message.header)
    values, *metadata = _columns(message.kvs, reply)
    rows = zip(*metadata, repeat(header))
    return list(zip(values, map(tuple.__new__, repeat(KVMetadata), rows), strict=True))  # skips a Python call per key


def _columns(merged: Any, reply: bytes) -> list[Iterable[Any]]:
    """One column for each of _FIELDS, with an item for each key."""
    encoded = [getattr(merged, name)[:] for name in _FIELDS]
    count = max(map(len, encoded))  # every key has a mod_revision
    kvs = None
    columns: list[Iterable[Any]] = []
    for name, column in zip(_FIELDS, encoded, strict=True):
        if len(column) == count:
            columns.append(column)
        elif not column:
            columns.append(repeat(pb.KeyValue.DESCRIPTOR.fields_by_name[name].default_value, count))
        else:
            kvs = kvs or pb.RangeResponse.FromString(reply).kvs[:]
            columns.append(map(attrgetter(name), kvs))
    return columns


@cache
def _range_class() -> Any:
    """The message class `Range`. It is not in etcd.proto, which is public and shared with other languages."""
    field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="columns.proto", syntax="proto3")
    columns = file.message_type.add(name="Columns")
    for each in pb.KeyValue.DESCRIPTOR.fields:
        columns.field.add(name=each.name, number=each.number, type=each.type, label=field.LABEL_REPEATED)
    whole = file.message_type.add(name="Range")
    whole.field.add(name="header", number=pb.RangeResponse.HEADER_FIELD_NUMBER, type=field.TYPE_BYTES)
    whole.field.add(name="kvs", number=pb.RangeResponse.KVS_FIELD_NUMBER, type=field.TYPE_MESSAGE, type_name=".Columns")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Range"))
