"""Encodes the body of the message Priorities: | u64 member | u32 priority | for each member. Pure."""

from __future__ import annotations

import struct
from collections.abc import Mapping

_PAIR = struct.Struct("<QI")


def pack_priorities(priorities: Mapping[int, int]) -> bytes:
    """Encode the priorities, by member id. Priorities of 0 are omitted."""
    return b"".join(_PAIR.pack(member, priority) for member, priority in sorted(priorities.items()) if priority)


def unpack_priorities(data: bytes) -> dict[int, int]:
    return dict(_PAIR.iter_unpack(data))
