"""The sizes of a member's caches, queues and budgets, derived from the memory that it may use.

    the limit
    ├── FIXED_BYTES   the processes themselves, and a health check beside them
    └── spare
        ├── caches    about a third. They fill up and stay full
        └── room      for peaks: requests, responses, events and snapshots

Each size is a fraction of the spare memory or of the room, between a floor at which the member still works and a
ceiling beyond which it gains nothing. From LARGE_BYTES on, all are at their ceilings.

The caches and any one kind of peak fit together. All kinds at their limits at once do not: they would have to be so
small that ordinary clients were refused. Watchers, leases, sessions and connections are not budgeted.

A size decides how fast a member is, and which of its own clients wait or are refused. It never decides the result of a
log entry, because members differ in memory. The limits that do are constants (storage/mvcc/limits.py).

A member consists of several processes. The *gateways* hold the clients' connections, and pass requests on to the
*apply* process, which owns the store, and to the *watch* process.

SIZES has the values of this process. Its main() calls cluster.runtime.memory_limit.fit before anything is built, so
read an attribute when it is needed, and not at import. Pure.
"""

from __future__ import annotations

from dataclasses import dataclass

KIB = 1 << 10
MIB = 1 << 20
GIB = 1 << 30

FIXED_BYTES = 144 * MIB
"""The memory that a member needs besides its caches and peaks: six interpreters, their code, which the kernel would
otherwise read again and again, and one `etcdctl`."""
GATEWAY_BYTES = 12 * MIB
"""The memory of each gateway process beyond the first."""
EXPORT_BYTES = 40 * MIB
"""The memory of a process that exports a snapshot."""
MINIMUM_BYTES = 192 * MIB
"""The lowest memory limit that is enough for a member. With the sizes at their floors, a backup beside a health check
takes about 150 MiB. The rest is for the code."""
LARGE_BYTES = 5 * GIB
WRITE_RESPONSE_BYTES = 64 * MIB
"""The most stored data that the response to a write may contain. It is the same on every member
(storage.mvcc.limits.RETURNED_BYTES_MAX)."""


@dataclass
class Sizes:
    """The sizes of a member's caches, queues and budgets. All are in bytes,
    except for the counts `streams` and `exports`."""

    limit: int

    # ---- caches

    value_cache: int
    """The size of the cache for values of 1 KB or more. The kernel caches their files too, so this cache is the first
    to shrink when memory is short."""
    block_cache: int
    """The size of RocksDB's cache for indexes, filters and small values."""
    memtable: int
    """The size of each of RocksDB's two memtables. Smaller ones make more files, and so more compactions."""
    key_cache: int
    """The size of the cache for the metadata of recently written keys. Its entries take up to twice as much memory."""
    log_tail: int
    """The memory for the newest entries of the Raft log. Older ones are read from the WAL."""
    event_ring: int
    """The memory for the newest events. A watcher that is further behind reads the history."""
    heap_kept: int
    """The most freed memory that a process keeps for a few seconds (cluster/runtime/heap.py)."""

    # ---- clients (cluster/serving/budget.py)

    unread: int
    """The budget for finished responses that clients have not read yet. Beyond it, large responses wait."""
    building: int
    """The budget for responses that are still being built. Beyond it, they are completed one at a time."""
    response: int
    """The size limit of the response to a read. The apply process and a gateway hold a response at the same time, so it
    takes twice as much memory."""
    unread_max: int
    """The hard limit on responses that clients have not read yet, beyond which clients are disconnected. It leaves
    space for one more large response when the budget `unread` is nearly used up."""
    requests: int
    """The budget for requests that wait to be served. Beyond it, requests are refused, so it has a high floor."""
    passed: int
    """The budget for large requests that the gateways have passed on to the apply process. Beyond it, gRPC clients must
    wait to send more. It is far below `requests`, so they wait before any request is refused."""
    unsent: int
    """The budget for requests that wait in a gateway to be sent to the apply or watch process."""
    arriving: int
    """The budget for partly received requests in a gateway, for each protocol. From half of it on,
    gRPC clients wait."""
    arriving_max: int
    """How far a gateway raises the budget `arriving` if the settings allow many streams or large requests. It goes
    further only if a single connection needs that (cluster/gateway/limits.py)."""
    streams: int
    """The number of calls per connection whose incomplete requests are budgeted, regardless of
    --max-concurrent-streams."""
    connection_window: int
    """The HTTP/2 flow control window of a connection: what it may send before it can be slowed down."""
    streamed: int
    """The budget for stream messages that wait in a gateway. Beyond it, watchers pause, and later read the history."""
    revision_events: int
    """The size limit for the events of one revision. They are copied twice on their way to a watcher."""

    # ---- writes

    proposals: int
    """The budget for writes that are proposed and not yet applied or committed."""
    entry_window: int
    """The limit on log entries in flight to one follower, or to the apply process."""
    change_window: int
    """The limit on changes in flight to the watch process. Beyond it, that process reads the history."""
    transaction_cache: int
    """The size of each cache that lives for one transaction or scan: that of its lookups, and that of the keys that
    survive a range tombstone (storage.mvcc.survivors)."""
    previous_values: int
    """The limit on the previous values that a transaction keeps for watchers. Beyond it, watchers read the history."""

    # ---- snapshots

    exports: int
    """The number of snapshots that clients can fetch concurrently. Each is exported by a process of its own, whose
    socket takes one of the 64 slots of the apply process's poller."""
    transfer_window: int
    """The limit on the pieces of a snapshot that are in flight from another member."""
    import_memtable: int
    """The size of each of the two memtables of an import or a restore, during which the node does not run."""

    def check(self) -> None:
        assert self.unread_max >= 2 * self.unread, "short responses have as much room again as large ones"
        assert self.unread_max >= self.response >= self.unread >= self.building
        assert self.unread_max > WRITE_RESPONSE_BYTES, "a write has been applied, so its response must be delivered"
        assert self.requests >= 16 * self.passed, "a connection's share of the requests is a sixth, or less"
        assert min(self.unsent, self.proposals) > self.passed, "gRPC clients wait before a queue is full"
        assert self.change_window > self.entry_window, "the changes of a window of entries fit"
        assert self.unread >= self.streamed, "the watch process pauses a stream before it is charged too much"
        assert self.unread_max > self.revision_events, "the events of one revision do not disconnect their watcher"

    def describe(self) -> str:
        """A one-line summary of the main sizes, for a log message."""
        caches = _cache_bytes(
            self.value_cache, self.block_cache, self.memtable, self.key_cache, self.log_tail, self.event_ring
        )
        return (
            f"caches {caches // MIB} MiB, unread responses {self.unread // MIB} MiB, "
            f"largest response {self.response // MIB} MiB, concurrent snapshots {self.exports}"
        )


def _cache_bytes(values: int, blocks: int, memtable: int, keys: int, log_tail: int, events: int) -> int:
    return values + blocks + 2 * memtable + 2 * keys + log_tail + events


def _between(floor: int, size: int, ceiling: int) -> int:
    return max(floor, min(size // (256 * KIB) * (256 * KIB), ceiling))


def derive(
    limit: int,
    *,
    block_cache: int | None = None,
    value_cache: int | None = None,
    request_bytes: int = 0,
    gateways: int = 1,
) -> Sizes:
    """The sizes for a member that may use `limit` bytes of memory. The other arguments are the member's settings, which
    take precedence. A given `block_cache` or `value_cache` is used as it is, which changes the room for peaks.
    `request_bytes` is the largest allowed request: a value of that size can always be read and watched. `gateways` is
    the number of gateway processes."""
    spare = max(limit - FIXED_BYTES - GATEWAY_BYTES * max(gateways - 1, 0), 0)
    if value_cache is None:
        value_cache = _between(2 * MIB, spare // 8, 128 * MIB)
    if block_cache is None:
        block_cache = _between(2 * MIB, spare // 24, 16 * MIB)
    memtable = _between(2 * MIB, spare // 24, 16 * MIB)
    key_cache = _between(1 * MIB, spare // 48, 8 * MIB)
    log_tail = _between(2 * MIB, spare // 32, 16 * MIB)
    event_ring = _between(1 * MIB, spare // 48, 8 * MIB)
    room = max(spare - _cache_bytes(value_cache, block_cache, memtable, key_cache, log_tail, event_ring), 0)
    one_value = 3 * request_bytes  # as JSON, or as an event with its previous value
    unread = _between(8 * MIB, room // 4, 1 * GIB)
    response = _between(max(16 * MIB, one_value), room // 2, 2 * GIB)
    requests = _between(16 * MIB, room * 3 // 4, 256 * MIB)
    sizes = Sizes(
        limit=limit,
        value_cache=value_cache,
        block_cache=block_cache,
        memtable=memtable,
        key_cache=key_cache,
        log_tail=log_tail,
        event_ring=event_ring,
        heap_kept=_between(1 * MIB, spare // 32, 64 * MIB),
        unread=unread,
        building=unread // 4,
        response=response,
        unread_max=min(unread + max(response, WRITE_RESPONSE_BYTES + request_bytes), 2 * GIB),
        requests=requests,
        passed=requests // 16,
        unsent=requests // 8,
        arriving=_between(16 * MIB, room // 3, 256 * MIB),
        arriving_max=_between(16 * MIB, room // 3, 1 * GIB),
        streams=max(5000, min(room // (16 * KIB), 100_000)),
        connection_window=_between(256 * KIB, room // 128, 4 * MIB),
        streamed=_between(2 * MIB, room // 16, 32 * MIB),
        revision_events=min(max(one_value, _between(8 * MIB, room // 3, 128 * MIB)), 128 * MIB),
        proposals=_between(16 * MIB, room // 4, 64 * MIB),
        entry_window=_between(2 * MIB, room // 32, 16 * MIB),
        change_window=_between(4 * MIB, room // 16, 32 * MIB),
        transaction_cache=_between(2 * MIB, room // 16, 16 * MIB),
        previous_values=_between(4 * MIB, room // 8, 32 * MIB),
        exports=max(1, min(room // EXPORT_BYTES, 16)),
        transfer_window=_between(2 * MIB, room // 16, 32 * MIB),
        import_memtable=_between(4 * MIB, spare // 8, 64 * MIB),
    )
    sizes.check()
    return sizes


SIZES = derive(LARGE_BYTES)


def adopt(sizes: Sizes) -> None:
    """Make these the SIZES of this process."""
    vars(SIZES).update(vars(sizes))
