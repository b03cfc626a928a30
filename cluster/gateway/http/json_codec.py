"""etcd's JSON: converts protobuf messages to text and back, as etcd's gateway does.

    to text     names and order as in the .proto; zero fields are left out; 64-bit numbers are strings, bytes base64
    from text   those names or lowerCamelCase; numbers as numbers or strings; unknown names and null are ignored

protobuf's own json_format isn't used: it skips characters that are not base64 instead of refusing them, so a mistyped
key would become another key; and it takes five times as long for a large response. The error texts are those of etcd
3.5's gateway (Go), for the mistakes that have a fixed text there.

Pure. The cost is linear in the number of bytes, even if they arrive one by one.
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Iterator
from typing import Any, NoReturn

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from kvorum.etcd_pb2 import KeyValue

DEPTH_MAX = 100
"""The maximum nesting depth of messages in a request."""
VALUES_MAX = 200_000
"""The maximum number of JSON values in a request, including unknown fields. Parsing that many takes about 0.1 s."""


class BadJson(ValueError):
    """The text is not JSON, or does not match the message type. The error's text is etcd's."""


# ---- encoding


def text_of(message: Message) -> str:
    if type(message) is KeyValue:
        return _key_value(message)
    parts = []
    for field, value in message.ListFields():
        write = _WRITERS[field.type]
        if is_repeated(field):
            text = "[" + ",".join([write(field, item) for item in value]) + "]"
        else:
            text = write(field, value)
        parts.append(f'"{field.name}":{text}')
    return "{" + ",".join(parts) + "}"


def _key_value(kv: KeyValue) -> str:
    """The JSON text of a KeyValue, three times as fast as the general path. Large responses consist of these."""
    key = kv.key
    created = kv.create_revision
    changed = kv.mod_revision
    version = kv.version
    value = kv.value
    lease = kv.lease
    text = f',"key":"{binascii.b2a_base64(key, newline=False).decode()}"' if key else ""
    if created:
        text += f',"create_revision":"{created}"'
    if changed:
        text += f',"mod_revision":"{changed}"'
    if version:
        text += f',"version":"{version}"'
    if value:
        text += f',"value":"{binascii.b2a_base64(value, newline=False).decode()}"'
    if lease:
        text += f',"lease":"{lease}"'
    return f"{{{text[1:]}}}"


Field = Any
"""An alias for protobuf's FieldDescriptor. It is Any, because the type stubs match no version of protobuf."""


def is_repeated(field: Field) -> bool:
    found = _repeats.get(field.full_name)
    if found is None:  # protobuf 5 has only `label`, and 7 only `is_repeated`
        found = field.is_repeated if hasattr(field, "is_repeated") else field.label == 3
        _repeats[field.full_name] = found
    return found


_repeats: dict[str, bool] = {}


def quoted(text: str) -> str:
    """Quote a string for JSON as Go does, which also escapes the characters with a meaning in HTML."""
    return _HTML.sub(lambda found: f"\\u{ord(found[0]):04x}", json.dumps(text, ensure_ascii=False))


_HTML = re.compile("[<>&\u2028\u2029]")


def _enum(field: Field, value: int) -> str:
    known = field.enum_type.values_by_number.get(value)
    return f'"{known.name}"' if known else str(value)


_WRITERS: dict[int, Any] = {
    FieldDescriptor.TYPE_MESSAGE: lambda field, value: text_of(value),
    FieldDescriptor.TYPE_BYTES: lambda field, value: f'"{binascii.b2a_base64(value, newline=False).decode()}"',
    FieldDescriptor.TYPE_STRING: lambda field, value: quoted(value),
    FieldDescriptor.TYPE_ENUM: _enum,
    FieldDescriptor.TYPE_BOOL: lambda field, value: "true" if value else "false",
    FieldDescriptor.TYPE_INT64: lambda field, value: f'"{value}"',
    FieldDescriptor.TYPE_UINT64: lambda field, value: f'"{value}"',
    FieldDescriptor.TYPE_FIXED64: lambda field, value: f'"{value}"',
    FieldDescriptor.TYPE_INT32: lambda field, value: str(value),
    FieldDescriptor.TYPE_DOUBLE: lambda field, value: repr(value),
    FieldDescriptor.TYPE_UINT32: lambda field, value: str(value),
}

# ---- decoding


def message_of(text: bytes, kind: type[Message]) -> Message:
    """The first JSON value in the text as a message; what follows is ignored. An empty text is an empty message.

    Raises BadJson.
    """
    message = kind()
    for _ in filling(message, text):
        pass
    return message


def filling(message: Message, text: bytes) -> Iterator[None]:
    """Fill an empty message from JSON text, as `message_of` does, but in steps between which the caller can pause.

    The generator yields before each value is converted. Its first step parses the whole text.
    """
    # Estimate the number of values before parsing, which cannot be paused.
    if len(text) > VALUES_MAX and text.count(b",") + text.count(b"[") + text.count(b"{") > VALUES_MAX:
        raise BadJson("json: too many values")
    decoded = text.decode("utf-8", "replace").lstrip(" \t\r\n")
    if decoded:
        try:
            value, _ = _DECODER.raw_decode(decoded)
        except BadJson:
            raise
        except json.JSONDecodeError as error:
            raise BadJson(_syntax(error)) from None
        except (RecursionError, ValueError) as error:  # nested too deeply, or a number with thousands of digits
            raise BadJson(f"json: {error}") from None
        if value is not None:
            yield from _fill(message, value, DEPTH_MAX)


def _constant(name: str) -> NoReturn:
    raise BadJson(f"invalid character '{name[0]}' looking for beginning of value")


_DECODER = json.JSONDecoder(parse_constant=_constant)

_WHERE = {
    "Expecting property name": "looking for beginning of object key string",
    "Illegal trailing comma before end of object": "looking for beginning of object key string",
    "Expecting ':' delimiter": "after object key",
    "Expecting ',' delimiter": "after object key:value pair",
    "Invalid control character": "in string literal",
    "Invalid \\": "in string escape code",
}


def _syntax(error: json.JSONDecodeError) -> str:
    if error.pos >= len(error.doc.rstrip()) or error.msg.startswith("Unterminated string"):
        return "unexpected EOF"
    where = next((said for begin, said in _WHERE.items() if error.msg.startswith(begin)), None)
    return f"invalid character '{error.doc[error.pos]}' {where or 'looking for beginning of value'}"


def _fill(message: Message, value: Any, depth: int) -> Iterator[None]:
    """Set the fields of `message` from the decoded JSON object `value`, and yield before each field and list item.

    `depth` is the number of nesting levels that are still allowed. Raises BadJson.
    """
    if not isinstance(value, dict):
        _mismatch(value, "map[string]json.RawMessage")
    if not depth:
        raise BadJson("json: exceeded max depth")
    fields = _fields(message)
    for name, given in value.items():
        yield
        field = fields.get(name)
        if field is None or given is None:
            continue
        if not is_repeated(field):
            if field.type == FieldDescriptor.TYPE_MESSAGE:
                inner = getattr(message, field.name)
                inner.SetInParent()
                yield from _fill(inner, given, depth - 1)
            else:
                setattr(message, field.name, _scalar(field, given))
            continue
        if not isinstance(given, list):
            _mismatch(given, "[]json.RawMessage")
        items = getattr(message, field.name)
        for item in given:
            yield
            if field.type == FieldDescriptor.TYPE_MESSAGE:
                yield from _fill(items.add(), {} if item is None else item, depth - 1)
            else:
                items.append(_scalar(field, item))


_known: dict[str, dict[str, Field]] = {}


def _fields(message: Message) -> dict[str, Field]:
    """The fields of a message, by their names in the .proto and in lowerCamelCase."""
    by_name = _known.get(message.DESCRIPTOR.full_name)
    if by_name is None:
        by_name = {}
        for field in message.DESCRIPTOR.fields:
            by_name[field.camelcase_name] = field
            by_name[field.json_name] = field
            by_name[field.name] = field
        _known[message.DESCRIPTOR.full_name] = by_name
    return by_name


def _scalar(field: Field, value: Any) -> Any:
    """Convert a decoded JSON value for a field that is not a message. Raises BadJson if its type does not fit."""
    if field.type == FieldDescriptor.TYPE_BYTES:
        return _bytes(value)
    if field.type == FieldDescriptor.TYPE_STRING:
        if not isinstance(value, str):
            _mismatch(value, "string")
        # Replace unpaired surrogates, which JSON's escapes can express but UTF-8 cannot.
        return value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    if field.type == FieldDescriptor.TYPE_BOOL:
        if not isinstance(value, bool):
            _mismatch(value, "bool")
        return value
    if field.type == FieldDescriptor.TYPE_ENUM and isinstance(value, str):
        known = field.enum_type.values_by_name.get(value)
        if known is None:
            name = field.enum_type.full_name.replace("kvorum.etcd.", "etcdserverpb.")
            raise BadJson(f"unknown value {json.dumps(json.dumps(value))} for enum {name}")
        return known.number
    return _integer(value, *_RANGES[field.type])


_RANGES = {
    FieldDescriptor.TYPE_INT64: ("int64", -(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_UINT64: ("uint64", 0, (1 << 64) - 1),
    FieldDescriptor.TYPE_INT32: ("int32", -(1 << 31), (1 << 31) - 1),
    FieldDescriptor.TYPE_UINT32: ("uint32", 0, (1 << 32) - 1),
    FieldDescriptor.TYPE_ENUM: ("int32", -(1 << 31), (1 << 31) - 1),
}
_INTEGER = re.compile(r"-?[0-9]{1,20}")


def _integer(value: Any, name: str, least: int, most: int) -> int:
    """Convert a JSON number or a string of digits to an integer from `least` to `most`. A float must be whole, and
    small enough to be exact. `name` is Go's name of the type, for the text of BadJson."""
    number = value
    if isinstance(value, str):
        if not _INTEGER.fullmatch(value):
            if value and value[0] not in "-0123456789":
                raise BadJson(f"invalid character '{value[0]}' looking for beginning of value")
            _mismatch(value, name)
        number = int(value)
    elif isinstance(value, float) and value.is_integer() and abs(value) <= 1 << 53:
        number = int(value)
    if isinstance(number, bool) or not isinstance(number, int):
        _mismatch(value, name)
    if not least <= number <= most:
        raise BadJson(f"json: cannot unmarshal number {number} into Go value of type {name}")
    return number


_NOT_BASE64 = re.compile(r"[^A-Za-z0-9+/_-]")
_STANDARD = str.maketrans("-_", "+/")


def _bytes(value: Any) -> bytes:
    """Decode standard or URL-safe base64, padded or not, as etcd does from 3.6 on. Anything else is refused."""
    if not isinstance(value, str):
        _mismatch(value, "[]uint8")
    value = value.replace("\n", "").replace("\r", "")  # as in Go: many tools break the lines
    # Padding is valid only if it is one or two characters that complete a group of four.
    bare = value.rstrip("=") if len(value) % 4 == 0 else value
    wrong = _NOT_BASE64.search(bare)
    if wrong or len(bare) % 4 == 1 or len(value) - len(bare) > 2:
        raise BadJson(f"illegal base64 data at input byte {wrong.start() if wrong else len(bare) // 4 * 4}")
    return binascii.a2b_base64(bare.translate(_STANDARD) + "=" * (-len(bare) % 4))


_KINDS = {str: "string", bool: "bool", int: "number", float: "number", list: "array", dict: "object"}


def _mismatch(value: Any, wanted: str) -> NoReturn:
    what = f"number {value}" if isinstance(value, float) else _KINDS.get(type(value), "null")
    raise BadJson(f"json: cannot unmarshal {what} into Go value of type {wanted}")


# ---- streams of objects


class JsonSplitter:
    """Splits a stream of bytes into the JSON objects that follow each other in it. Reads each byte once.

    It only counts brackets; message_of() checks that an object is JSON.
    """

    def __init__(self) -> None:
        self._bytes = bytearray()
        self._at = 0
        self._depth = 0
        self._quoted = False

    def __len__(self) -> int:
        """The number of buffered bytes of the incomplete object."""
        return len(self._bytes)

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Add data and yield the objects that it completes. Raises BadJson for a value that is not an object or array;
        the splitter is then unusable."""
        self._bytes += data
        buffer = self._bytes
        begin = 0
        while self._at < len(buffer):
            if not self._depth:
                begin = self._at = _SPACE.match(buffer, self._at).end()  # type: ignore[union-attr]  # always matches
                if begin < len(buffer) and buffer[begin] not in b"{[":
                    raise BadJson(f"invalid character '{chr(buffer[begin])}' looking for beginning of value")
            # Jump to the next quote or bracket or, within a string, to the next quote or backslash.
            mark = (_IN_STRING if self._quoted else _MARKS).search(buffer, self._at)
            if mark is None:
                self._at = len(buffer)
                break
            self._at = mark.end()
            char = buffer[mark.start()]
            if char == ord("\\"):
                self._at += 1  # skip the escaped character, even if it has not arrived yet
            elif char == ord('"'):
                self._quoted = not self._quoted
            elif char in b"{[":
                self._depth += 1
            else:
                self._depth -= 1
                if not self._depth:
                    yield bytes(buffer[begin : self._at])
                    begin = self._at
        del buffer[:begin]
        self._at -= begin


_SPACE = re.compile(rb"[ \t\r\n]*")
_MARKS = re.compile(rb'["{}\[\]]')
_IN_STRING = re.compile(rb'["\\]')
