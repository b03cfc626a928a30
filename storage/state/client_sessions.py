"""Client sessions as replicated state: which writes each has applied, and their results (Ongaro's thesis, section 6.3).

    t                           -> the current period u64; present once a session has been opened
    t | session                 -> forgotten u64 | last used: entry index u64, period u64 | owner's size u32 | owner |
                                   the last block of results, if it is small
    t | session | first ID u64  -> any other block (storage.state.result_blocks); the ID is big-endian

A client numbers the writes of its session with *IDs*. A *block* holds the IDs and results of several writes.
`forgotten` is the ID up to which they are no longer kept.

A write is applied only if its session exists, its ID is above `forgotten`, and no block has the ID. An ID leaves the
blocks only when `forgotten` has reached it, `forgotten` never falls, and the name of an ended session is never used
again. So no write is applied twice, whatever the limits below remove.

Time is counted in *periods*, which log entries advance (cluster/apply/writes/client_sessions.py). No clock is read
here.

Why a crash is harmless: the rows are in the same batch as the writes that they describe and the applied index. Every
decision depends only on the log and on what the rows hold, so a replay or another member arrives at the same rows.

The whole table is also in memory, and an open WriteTxn changes it in place. Keyspace loads it again if the transaction
is discarded. The limits are part of the log format. Pure.
"""

from __future__ import annotations

import heapq
import struct
from bisect import bisect_left
from collections.abc import Callable
from operator import attrgetter
from typing import Final

from storage import row_keys
from storage.engine.base import Batch, Engine
from storage.state import result_blocks
from storage.state.result_blocks import Block
from storage.state.results import Result

NAME_BYTES: Final = 16
IDLE_PERIODS = 10
"""The number of whole periods without a write after which a session ends."""
SESSIONS_MAX = 65_536
RESULT_BYTES_MAX = 2 << 20
SESSION_BYTES_MAX = 8 << 20
TOTAL_BYTES_MAX = 64 << 20
INLINE_BYTES_MAX = 4 << 10
"""The size up to which a session's last block is stored in the session's own row. A client that waits for each write
therefore costs one row per write."""

_HEAD: Final = struct.Struct("<QQQI")
_PERIOD: Final = struct.Struct("<Q")
_FIRST_ID: Final = struct.Struct(">Q")
_SESSION_KEY_BYTES: Final = 1 + NAME_BYTES
_HIGH: Final = attrgetter("high")


class ClientSession:
    """One client's record of which write IDs were applied, and of their results.

    `owner` is the user's name, and empty while auth is disabled. `blocks` are sorted, and their ranges of IDs do not
    overlap. `size` is the sum of their sizes.
    """

    __slots__ = ("blocks", "forgotten", "name", "owner", "size", "unstored", "used_index", "used_period")

    def __init__(self, name: bytes, owner: str, forgotten: int, used_index: int, used_period: int) -> None:
        self.name = name
        self.owner = owner
        self.forgotten = forgotten
        self.used_index = used_index
        self.used_period = used_period
        self.blocks: list[Block] = []
        self.unstored: list[Block] = []
        """The blocks that have no row of their own in the store: the new ones, and a last block that is stored in the
        session's row. The list can also hold blocks that have been removed from `blocks` since the last write."""
        self.size = 0

    @property
    def highest(self) -> int:
        """The highest write ID that is recorded or forgotten. Every ID above it is new."""
        return max(self.forgotten, self.blocks[-1].high) if self.blocks else self.forgotten

    def find(self, id: int) -> Result | None:
        """The stored result of write `id`, or None if that write has not been applied.
        A forgotten write has the status NOT_KEPT."""
        if id <= self.forgotten:
            return Result(result_blocks.NOT_KEPT, 0, b"")
        at = bisect_left(self.blocks, id, key=_HIGH)
        return self.blocks[at].find(id) if at < len(self.blocks) else None


class ClientSessions:
    """The in-memory table of all client sessions. `write` adds the changes since its last call to a batch."""

    def __init__(self, engine: Engine) -> None:
        self.by_name: dict[bytes, ClientSession] = {}
        self.period = 0
        """The number of the current period; 0 until the first session is opened."""
        self.size = 0
        self._changed: dict[bytes, ClientSession] = {}
        self._deleted_rows: list[bytes] = []
        self._load(engine)
        self._stored_period = self.period

    # ---- rows

    def _load(self, engine: Engine) -> None:
        for key, value in engine.scan(row_keys.SESSIONS, row_keys.SESSIONS_END):
            name = key[1:_SESSION_KEY_BYTES]
            # The key's length tells the three kinds of row apart: the period, a session, and a block of a session.
            if not name:
                self.period = _PERIOD.unpack(value)[0]
            elif len(key) == _SESSION_KEY_BYTES:
                forgotten, index, period, owner_bytes = _HEAD.unpack_from(value)
                end = _HEAD.size + owner_bytes
                session = ClientSession(name, value[_HEAD.size : end].decode(), forgotten, index, period)
                self.by_name[name] = session
                if len(value) > end:
                    self._insert(session, 0, [result_blocks.decode(value[end:])])
            else:
                session = self.by_name[name]
                block = result_blocks.decode(value)
                block.stored = True
                # The block from the session's own row, if any, was loaded first but must stay last.
                session.blocks.insert(len(session.blocks) - len(session.unstored), block)
                session.size += block.size
                self.size += block.size

    def write(self, batch: Batch) -> None:
        if self._deleted_rows:
            for key in self._deleted_rows:
                batch.delete(key)
            self._deleted_rows = []
        if self._changed:
            for session in self._changed.values():
                _write_session(session, batch)
            self._changed = {}
        if self.period != self._stored_period:
            self._stored_period = self.period
            batch.put(row_keys.SESSIONS, _PERIOD.pack(self.period))

    # ---- the life of a session

    def open(self, name: bytes, owner: str, index: int) -> None:
        if len(self.by_name) >= SESSIONS_MAX:
            self._evict_sessions()
        self.period = max(self.period, 1)
        self.by_name[name] = self._changed[name] = ClientSession(name, owner, 0, index, self.period)

    def use(self, session: ClientSession, acknowledged: int, index: int) -> None:
        """Record that entry `index` has writes of this session, and forget the results below ID `acknowledged`, which
        the client no longer needs."""
        session.used_index = index
        session.used_period = self.period
        self._changed[session.name] = session
        if acknowledged - 1 > session.forgotten:
            self._forget(session, acknowledged - 1)

    def close(self, session: ClientSession) -> None:
        self._remove(session, 0, len(session.blocks))
        del self.by_name[session.name]
        self._changed.pop(session.name, None)
        self._deleted_rows.append(row_keys.SESSIONS + session.name)

    def close_if(self, condition: Callable[[ClientSession], bool]) -> None:
        for session in [each for each in self.by_name.values() if condition(each)]:
            self.close(session)

    def end_period(self, period: int) -> None:
        """Begin the next period and close the idle sessions, unless `period` has already ended."""
        if period == self.period:
            self.period += 1
            self.close_if(lambda session: period - session.used_period >= IDLE_PERIODS)

    # ---- results

    def record(self, session: ClientSession, ids: list[int], results: list[Result]) -> None:
        """Store the results of new writes, and discard older results if the session or the whole table then exceeds its
        size limit. Call `use` first. The IDs must ascend, and if there are several, all must be above
        `session.highest`."""
        blocks = session.blocks
        first = ids[0]
        at = len(blocks)
        # If the write arrives out of order, split the block whose range contains its ID: blocks must not overlap.
        if at and first < blocks[-1].high:
            at = bisect_left(blocks, first, key=_HIGH)
            if blocks[at].low < first:
                self._replace(session, at, blocks[at].split(first))
                at += 1
        self._insert(session, at, result_blocks.encode(ids, results))
        if session.size > SESSION_BYTES_MAX:
            self._shrink(session, SESSION_BYTES_MAX * 3 // 4)
        if self.size > TOTAL_BYTES_MAX:
            self._evict_results()

    def drop_data(self, session: ClientSession, size: int = 0) -> None:
        """Drop the session's responses that contain stored data, oldest first, until it has at most `size` bytes or
        none is left. The IDs stay, so a retry of such a write gets an error and is not applied again."""
        for at in range(len(session.blocks)):
            if session.size <= size:
                break
            if session.blocks[at].has_data:
                self._replace(session, at, [session.blocks[at].without_data()])

    def _shrink(self, session: ClientSession, size: int) -> None:
        """Reduce a session to at most `size` bytes. Responses are dropped first, and IDs only if that is not enough,
        because forgetting an ID also rejects every lower one that is still in flight."""
        self.drop_data(session, size)
        excess = session.size - size
        last = 0
        for block in session.blocks:
            if excess <= 0:
                break
            excess = excess - block.size
            last = block.high
        if last:
            self._forget(session, last)

    def _forget(self, session: ClientSession, id: int) -> None:
        """Forget the writes up to `id`, and remove the blocks that have no later ones."""
        session.forgotten = max(session.forgotten, id)
        count = 0
        for block in session.blocks:
            if block.high > id:
                break
            count += 1
        self._remove(session, 0, count)

    def _replace(self, session: ClientSession, at: int, blocks: list[Block]) -> None:
        self._remove(session, at, at + 1)
        self._insert(session, at, blocks)

    def _insert(self, session: ClientSession, at: int, blocks: list[Block]) -> None:
        session.blocks[at:at] = blocks
        for block in blocks:
            session.unstored.append(block)
            session.size += block.size
            self.size += block.size

    def _remove(self, session: ClientSession, start: int, end: int) -> None:
        self._changed[session.name] = session
        for at in range(start, end):
            block = session.blocks[at]
            block.removed = True
            session.size -= block.size
            self.size -= block.size
            if block.stored:
                self._deleted_rows.append(_block_key(session, block))
        del session.blocks[start:end]

    # ---- eviction
    # Both kinds take from the user who has the most, and free a fixed share at once, because they visit every session.

    def _by_owner(self) -> dict[str, list[ClientSession]]:
        by_owner: dict[str, list[ClientSession]] = {}
        for session in self.by_name.values():
            by_owner.setdefault(session.owner, []).append(session)
        return by_owner

    def _evict_sessions(self) -> None:
        """Make space for new sessions by closing SESSIONS_MAX / 16 of them. Each time, the user who has the most loses
        the least recently used one. A user's sessions that never wrote go first while they are at least half, so a
        flood of opens does not displace those that have results."""
        # For each user: the sessions that never wrote and the others, each with the least recently used one last.
        # `owners` is a heap by the negated number of sessions.
        queues: dict[str, tuple[list[ClientSession], list[ClientSession]]] = {}
        owners: list[tuple[int, str]] = []
        for owner, sessions in self._by_owner().items():
            sessions.sort(key=attrgetter("used_index", "name"), reverse=True)
            queues[owner] = (
                [session for session in sessions if not session.highest],
                [session for session in sessions if session.highest],
            )
            heapq.heappush(owners, (-len(sessions), owner))
        for _ in range(max(SESSIONS_MAX // 16, 1)):
            count, owner = owners[0]
            unused, used = queues[owner]
            self.close(unused.pop() if len(unused) >= len(used) else used.pop())
            heapq.heapreplace(owners, (count + 1, owner))

    def _evict_results(self) -> None:
        """Discard results until all sessions together take at most 7/8 of TOTAL_BYTES_MAX. Each round halves the
        largest session of the user who keeps the most bytes."""
        # Heaps by negated size, so that the largest comes first: of each user's sessions, and of the users.
        queues: dict[str, list[tuple[int, int, bytes]]] = {}
        owners: list[tuple[int, str]] = []
        for owner, sessions in self._by_owner().items():
            queues[owner] = sorted([(-owned.size, owned.used_index, owned.name) for owned in sessions])
            heapq.heappush(owners, (-sum([owned.size for owned in sessions]), owner))
        while self.size > TOTAL_BYTES_MAX * 7 // 8:
            size, owner = owners[0]
            session = self.by_name[queues[owner][0][2]]
            before = session.size
            self._shrink(session, before // 2)
            heapq.heapreplace(queues[owner], (-session.size, session.used_index, session.name))
            heapq.heapreplace(owners, (size + before - session.size, owner))


def _block_key(session: ClientSession, block: Block) -> bytes:
    return row_keys.SESSIONS + session.name + _FIRST_ID.pack(block.low)


def _write_session(session: ClientSession, batch: Batch) -> None:
    """Add the session's row and the rows of its new blocks to `batch`.

    A small last block is stored in the session's row. It never has a row of its own, because blocks are removed only
    from the front.
    """
    inline: Block | None = None
    if session.blocks and len(session.blocks[-1].data) <= INLINE_BYTES_MAX:
        inline = session.blocks[-1]
    for block in session.unstored:
        if block is not inline and not block.removed:
            block.stored = True
            batch.put(_block_key(session, block), block.data)
    session.unstored = [] if inline is None else [inline]
    owner = session.owner.encode()
    head = _HEAD.pack(session.forgotten, session.used_index, session.used_period, len(owner)) + owner
    batch.put(row_keys.SESSIONS + session.name, head if inline is None else head + inline.data)
