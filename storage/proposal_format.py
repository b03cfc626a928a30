"""The data of a normal Raft log entry, which is one proposal of one member:

    origin member u64 | origin epoch u64 | number u64 | batch (kvorum.wire)         little-endian

The *epoch* identifies one start of the proposing process. The batch is a sequence of *records*, each a request with a
header. A *feature level* is a version of the replicated behaviour, which is used only once all members support it.

From feature level 3 on, the batch begins with two special records: one that enables the cost limits
(storage.mvcc.limits.MARK), and a TIME record. The ID field in the TIME record's header is the proposer's wall-clock
time in Unix milliseconds. From level 4 on, its status field is the level, which selects the rules for the entry. Pure.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final

from kvorum import wire
from kvorum.wire import Kind, Method

_PROPOSAL: Final = struct.Struct("<QQQ")
PROPOSAL_HEAD: Final = _PROPOSAL.size
TIME_BYTES: Final = wire.HEADER.size
_TIME_ID: Final = struct.Struct("<Q")
_TIME_ID_AT: Final = TIME_BYTES - _TIME_ID.size
_LEVEL_AT: Final = _TIME_ID_AT - 2
_TIME_START: Final = wire.encode(Method.TIME, Kind.CALL, 0, 0, b"")[:_LEVEL_AT]
RESULT_COSTS: Final = 4
"""The feature level from which a range in a transaction is charged less for the keys that it only counts than for those
that it returns (storage.state.costs). From this level on, the store's references to large values also include the
key's metadata (formats.STORE_DESCRIBED)."""
COMPRESSION: Final = 5
"""The feature level from which the store compresses large values (formats.STORE_COMPRESSED)."""


@dataclass(init=False, slots=True, unsafe_hash=True)
class Proposal:
    origin: int
    epoch: int
    number: int
    batch: bytes

    def __init__(self, origin: int, epoch: int, number: int, batch: bytes) -> None:
        self.origin = origin
        self.epoch = epoch
        self.number = number
        self.batch = batch


def pack_proposal(origin: int, epoch: int, number: int, *batches: bytes) -> bytes:
    """Encode the batches as the data of one log entry. `number` increases with every entry that `origin` proposes in
    this epoch."""
    return b"".join((_PROPOSAL.pack(origin, epoch, number), *batches))


def time_record(time_ms: int, level: int = 0) -> bytes:
    return wire.encode(Method.TIME, Kind.CALL, level if level >= RESULT_COSTS else 0, time_ms, b"")


def level_in(data: bytes, at: int) -> int:
    """The feature level of the TIME record at this offset, or 0 if it is below 4."""
    return data[at + _LEVEL_AT]


def time_in(data: bytes, at: int) -> int:
    """The time of the TIME record at this offset, or 0 if there is none."""
    record = data[at : at + TIME_BYTES]
    if len(record) < TIME_BYTES or not record.startswith(_TIME_START) or record[-1] > 127:
        return 0
    time_ms: int = _TIME_ID.unpack_from(record, _TIME_ID_AT)[0]
    return time_ms


def origin_of(data: bytes) -> tuple[int, int, int]:
    """Return an entry's (origin, epoch, number), or (0, 0, 0) if it is not a proposal."""
    return _PROPOSAL.unpack_from(data) if len(data) >= PROPOSAL_HEAD else (0, 0, 0)


def unpack_proposal(data: bytes) -> Proposal:
    """Decode the data of a normal log entry. Raises ValueError if `data` is shorter than the header.
    The batch is not validated."""
    if len(data) < PROPOSAL_HEAD:
        raise ValueError(f"{len(data)} bytes are too short for a proposal")
    origin, epoch, number = _PROPOSAL.unpack_from(data)
    return Proposal(origin, epoch, number, data[PROPOSAL_HEAD:])


def proposer_of(data: bytes) -> int:
    """The id of the member that proposed a normal entry. `data` is the entry's data, and must not be empty."""
    return int.from_bytes(data[:8], "little")
