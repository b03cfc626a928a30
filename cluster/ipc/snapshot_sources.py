"""The members from which a snapshot can be fetched, as they are listed in SnapshotNeeded and Fetch. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class Source(NamedTuple):
    """A member that might have the snapshot, and its peer address."""

    member: int
    url: str


def encode_sources(sources: Sequence[Source]) -> bytes:
    return "\n".join(f"{source.member:x} {source.url}" for source in sources).encode()


def decode_sources(text: bytes) -> list[Source]:
    """Decode a list of sources. Malformed lines are skipped, because a peer sent the text."""
    sources = []
    for line in text.decode("ascii", "replace").splitlines():
        member, _, url = line.partition(" ")
        if url.startswith(("tcp://", "tls://")) and member and not set(member) - set("0123456789abcdef"):
            sources.append(Source(int(member, 16), url))
    return sources
