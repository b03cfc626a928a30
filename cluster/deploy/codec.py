"""Converts between dataclasses and JSON values, and checks the types. Pure."""

from __future__ import annotations

import dataclasses
import types
import typing
from typing import Any


def decode[T](kind: type[T], value: object) -> T:
    """Convert a JSON value to the type `kind`.
    Raises ValueError, with the path of the value that has the wrong type."""
    decoded: T = _decode(kind, value, kind.__name__)
    return decoded


def _decode(kind: Any, value: object, where: str) -> Any:
    origin = typing.get_origin(kind)
    parts = typing.get_args(kind)
    if kind is Any:
        return value
    if origin is types.UnionType:  # only X | None
        return None if value is None else _decode(parts[0], value, where)
    if origin is tuple and isinstance(value, list):
        return tuple(_decode(parts[0], item, where) for item in value)
    if origin is dict and isinstance(value, dict):
        return {key: _decode(parts[1], item, f"{where}.{key}") for key, item in value.items()}
    if isinstance(kind, type) and dataclasses.is_dataclass(kind) and isinstance(value, dict):
        hints = typing.get_type_hints(kind)
        try:
            return kind(**{key: _decode(hints[key], item, f"{where}.{key}") for key, item in value.items()})
        except (KeyError, TypeError) as error:
            raise ValueError(f"{where} has an unknown or a missing field: {error}") from error
    if type(value) is kind or (kind is float and type(value) is int):
        return value
    raise ValueError(f"{where} has the wrong type: {type(value).__name__}")


def as_bytes(text: str) -> bytes:
    """The bytes of a file that the playbook passes around as text, in which bytes that are not UTF-8 are escaped."""
    return text.encode(errors="surrogateescape")


def as_text(content: bytes) -> str:
    return content.decode(errors="surrogateescape")
