"""Encodes the body of the message Priorities: | u64 member | u32 priority | for each member.

A priority is a member's --leader-priority. Apply sends all of them to the raft process, where a leader yields to a
healthy voter with a higher one (cluster/raft/succession.py). Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping

_PAIR = struct.Struct("<QI")


def pack_priorities(priorities: Mapping[int, int]) -> bytes:
    """Encode each member's --leader-priority, given by member id. Priorities of 0 are omitted."""
    return b"".join(_PAIR.pack(member, priority) for member, priority in sorted(priorities.items()) if priority)


def unpack_priorities(data: bytes) -> dict[int, int]:
    return dict(_PAIR.iter_unpack(data))
