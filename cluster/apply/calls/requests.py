"""Parses requests that the keyspace does not handle."""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import Message

from storage.requests.normalizer import normalize

M = TypeVar("M", bound=Message)


def parsed(kind: type[M], payload: bytes) -> M:
    """The message in `payload`. Raises Malformed."""
    return kind.FromString(normalize(kind, payload))
