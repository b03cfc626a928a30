"""Parses requests that the keyspace does not handle."""

from __future__ import annotations

from google.protobuf.message import Message

from storage.requests.normalizer import normalize


def parsed[M: Message](kind: type[M], payload: bytes) -> M:
    """The message in `payload`. Raises Malformed."""
    return kind.FromString(normalize(kind, payload))
