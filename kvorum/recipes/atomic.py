"""An atomic update of several keys: a client's update(), which is like the STM of etcd's Go client.

    run the function ──▶ commit, if no key that it has read has changed ──▶ its result
          ▲                    │
          └────── backoff ◀────┘  after a conflict, or a compaction of the run's revision

A *run* reads at one revision and buffers its writes. The commit compares the mod revision of each key that was read,
which is 0 for a missing key. If all are equal, the run has read exactly the state at its commit, so a key that was
created and deleted in between does not matter. A run without writes needs no commit: it takes effect at its revision.

After a conflict, the next run begins by fetching the keys of the last one in one request. Otherwise a run would take a
round trip for each key, and a run with many keys would always lose against a frequent writer of one of them.

The function runs again only if it is certain that nothing was written. Any error of a commit ends the update.
"""

from __future__ import annotations

import inspect
import random
import threading
from collections.abc import Callable
from time import monotonic

from kvorum import etcd_pb2 as pb
from kvorum import results, txn
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import Pause, Steps, run
from kvorum.core import api
from kvorum.core.call import positive
from kvorum.errors import Ambiguous, Code, Compacted, TooManyOps, Unavailable
from kvorum.results import KVMetadata
from kvorum.txn import AnyLease, Key, to_bytes

__all__ = ["Update"]

Pair = tuple[bytes | None, KVMetadata | None]

BACKOFF_SECONDS_MAX = 1.0
BACKOFF_RUNS_MAX = 16
"""The delay may exceed BACKOFF_SECONDS_MAX up to this many times a run's duration, so that an overload eases."""
LAST_RUN_SHARE = 0.9
"""No run begins after this share of the timeout, because a commit that the deadline cuts short is ambiguous."""


class Budget:
    """The time that an update has for all its runs."""

    def __init__(self, timeout: float) -> None:
        self._timeout = positive(timeout)
        self._began = self._run_began = monotonic()
        self._conflicts = 0

    def left(self) -> float:
        """The seconds until the deadline. Raises Unavailable if it has passed."""
        left = self._began + self._timeout - monotonic()
        if left <= 0:
            raise self.exceeded()
        return left

    def exceeded(self) -> Unavailable:
        text = f"kvorum: the update has timed out and written nothing (conflicts: {self._conflicts})"
        return Unavailable(text, Code.DEADLINE_EXCEEDED)

    def back_off(self) -> Steps[None]:
        """Wait before the next run. The delay grows with the last run's duration, in which contenders collide."""
        self._conflicts += 1
        now = monotonic()
        until_last_run = self._began + self._timeout * LAST_RUN_SHARE - now
        if until_last_run <= 0:
            raise self.exceeded()
        duration = now - self._run_began
        longest = max(BACKOFF_SECONDS_MAX, BACKOFF_RUNS_MAX * duration)
        yield Pause(random.random() * min(duration * 2 ** min(self._conflicts, 30), longest, until_last_run))
        self._run_began = monotonic()


class BaseUpdate:
    """One run of an update's function, shared by the synchronous and the asyncio version."""

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        self._lock = threading.Lock()
        self._revision = 0
        self._prefetched: dict[bytes, Pair] = {}
        self._reads: dict[bytes, Pair] = {}
        self._writes: dict[bytes, pb.RequestOp] = {}
        self._reads_in_flight = 0
        self._failure: Exception | None = None
        self._has_ended = False

    def put(self, key: Key, value: Key, lease: AnyLease | None = None) -> None:
        """Set a key when the update commits. Without a `lease`, the key is detached from its lease."""
        self._write(to_bytes(key), txn.put(key, value, lease))

    def delete(self, key: Key) -> None:
        """Delete a key when the update commits."""
        self._write(to_bytes(key), txn.delete(key))

    def _write(self, key: bytes, operation: pb.RequestOp) -> None:
        with self._lock:
            self._check_running()
            self._writes[key] = operation

    def _check_running(self) -> None:
        if self._has_ended:
            raise RuntimeError("this run of the update's function has ended")

    def _get(self, key: bytes) -> Steps[Pair]:
        with self._lock:
            self._check_running()
            if key in self._writes:
                return _written(self._writes[key])
            if key in self._prefetched:
                self._reads[key] = self._prefetched[key]
            if key in self._reads:
                return self._reads[key]
            self._reads_in_flight += 1
        try:
            pair = _found((yield from self._fetch(key)))
            with self._lock:
                self._check_running()
                self._reads[key] = pair
        except Exception as error:
            with self._lock:
                if not self._has_ended:
                    self._failure = self._failure or error
            raise
        finally:
            with self._lock:
                self._reads_in_flight -= 1
        return pair

    def _prefetch(self, keys: list[bytes]) -> Steps[None]:
        """Fetch keys that the function is likely to read. The commit compares only those that it does read."""
        if len(keys) > 1:
            _, responses = yield from _ask(api.transaction((), map(txn.get, keys), timeout=self._budget.left()))
            self._revision = responses.revision
            for key, pairs in zip(keys, responses, strict=True):
                self._prefetched[key] = pairs[0] if pairs else (None, None)

    def _fetch(self, key: bytes) -> Steps[pb.RangeResponse]:
        """Read a key at the run's revision. The first response sets that, so a concurrent read may be repeated."""
        if not self._revision:
            response = yield from self._read(key, 0)
            with self._lock:
                self._revision = self._revision or response.header.revision
            if response.header.revision == self._revision:
                return response
        return (yield from self._read(key, self._revision))

    def _read(self, key: bytes, revision: int) -> Steps[pb.RangeResponse]:
        return _ask(api.get_response(key, revision=revision, timeout=self._budget.left()))

    @property
    def _is_compacted(self) -> bool:
        """Whether a compaction has voided the run. The function then runs again, whatever it has raised."""
        return isinstance(self._failure, Compacted)

    @property
    def _compared_keys(self) -> list[bytes]:
        """The keys that a failed commit has compared. They fit into one transaction."""
        return [] if self._is_compacted else list(self._reads)

    def _end(self) -> None:
        with self._lock:
            self._has_ended = True
            if self._reads_in_flight and self._failure is None:
                self._failure = RuntimeError("the update's function has returned without waiting for a get()")

    def _finish(self) -> Steps[bool]:
        """Commit the ended run and return True, or return False when the function is to run again."""
        if self._failure is not None and not self._is_compacted:
            raise self._failure
        if self._failure is None and (yield from self._commit()):
            return True
        yield from self._budget.back_off()
        return False

    def _commit(self) -> Steps[bool]:
        if not self._writes:
            return True
        unchanged = [txn.mod(key) == (meta.mod_revision if meta else 0) for key, (_, meta) in self._reads.items()]
        try:
            succeeded, _ = yield api.transaction(unchanged, self._writes.values(), timeout=self._budget.left())
        except TooManyOps as error:
            sizes = f"the update reads {len(self._reads)} keys and writes {len(self._writes)}"
            raise TooManyOps(f"{error.text}: {sizes}, and the cluster's max-txn-ops limits each number") from None
        return bool(succeeded)


def _ask[T](request: api.Request[T]) -> Steps[T]:
    """Make a call that only reads. Its error must not tell the caller that the update may have been applied."""
    try:
        response: T = yield request
    except Ambiguous as error:
        raise Unavailable(error.text, error.code) from error
    return response


def _found(response: pb.RangeResponse) -> Pair:
    return results.pair(response.kvs[0], response.header) if response.kvs else (None, None)


def _written(operation: pb.RequestOp) -> Pair:
    if not operation.HasField("request_put"):
        return None, None
    put = operation.request_put
    return results.pair(pb.KeyValue(key=put.key, value=put.value, lease=put.lease), pb.ResponseHeader())


class Update(BaseUpdate):
    """The keys as the function of Client.update() sees them. It is thread-safe.

    Once the function has ended, the methods raise RuntimeError.
    """

    def __init__(self, client: SyncClient, budget: Budget) -> None:
        super().__init__(budget)
        self._client = client

    def get(self, key: Key) -> Pair:
        """(value, KVMetadata) of a key, or (None, None). A key that this run has put has version and revisions 0.

        After a failed read, the run writes nothing, even if the function catches the error.
        """
        return run(self._client, self._get(to_bytes(key)))


def run_update[T](client: SyncClient, function: Callable[[Update], T], timeout: float | None) -> T:
    """Client.update()."""
    budget = Budget(client.timeout if timeout is None else timeout)
    keys: list[bytes] = []
    while True:
        update = Update(client, budget)
        run(client, update._prefetch(keys))
        try:
            result = function(update)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("an async function needs update() of kvorum.aio.Client")
        except Exception:
            if not update._is_compacted:
                raise
        finally:
            update._end()
        if run(client, update._finish()):
            return result
        keys = update._compared_keys
