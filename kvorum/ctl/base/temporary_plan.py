"""What the plans of import, copy and move share: each run makes a new one, from the present keys.

A *plan* has a *row* for each key. A function that returns `Steps` is a generator that yields requests and receives
their responses (kvorum._client.steps).
"""

from __future__ import annotations

import sys
from itertools import islice

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import Steps, run
from kvorum.core import api
from kvorum.undo import Plan, batches, planning
from kvorum.undo.plan_file import WRITES, Row
from kvorum.undo.reading import look_up

_PAGE_KEYS = 1000


class TemporaryPlan(Plan):
    """A plan without a state file. Its `source` is a checksum of what was asked for, and its target `revision` is 0."""

    def __init__(self, client: SyncClient) -> None:
        super().__init__(client, None)

    @property
    def cluster_id(self) -> int:
        return self._head.cluster_id

    def skip_changes_after(self, revision: int, known_key: bytes) -> None:
        """Make the plan skip, as conflicts, the keys that were written or deleted after `revision`.

        `known_key` is a key that is known to have changed. It is skipped even if the history no longer shows that.
        """
        run(self._client, self._skip_changes_after(revision, known_key))

    def _skip_changes_after(self, revision: int, known_key: bytes) -> Steps[None]:
        changed = [row for row in self._file.unwritten() if row.mod_revision > revision or row.key == known_key]
        # A key that is missing now has been deleted since if it existed at `revision`.
        absent = self._file.rows("action = 'create'")
        try:
            while rows := list(islice(absent, _PAGE_KEYS)):
                earlier = yield from look_up([row.key for row in rows], revision, keys_only=True)
                changed += [row for row, kv in zip(rows, earlier, strict=True) if kv is not None]
        except errors.Compacted, errors.FutureRevision:
            planning.warn(f"the cluster no longer has revision {revision}, so keys deleted since can be created again")
        self._file.update(row._replace(action="conflict") for row in changed)
        yield from self._check_transactions(check_writes=False)

    def _find_request_limits(self, readable_key: bytes) -> Steps[int]:
        """Find the cluster's limits. Returns the --max-request-bytes that it reports, which is 0 for etcd."""
        yield from self._find_limits(readable_key, (yield from self._request_bytes()))
        hello: pb.HelloResponse = yield api.hello()
        if not hello.request_bytes_max:
            yield from self._find_raised_limit()
        return hello.request_bytes_max

    def _largest_oversized(self) -> Row | None:
        rows = self._file.rows(f"action IN {WRITES} AND request_bytes > {self._limits.request_bytes}")
        return max(rows, key=lambda row: row.request_bytes, default=None)

    def _find_raised_limit(self) -> Steps[None]:
        """Find out whether etcd accepts larger requests than by default, and raise the plan's limit.

        Tries the size of the largest write, and then doubles the size for as long as that saves transactions.
        """
        unlimited = batches.pack(self._file.unwritten(), self._limits._replace(request_bytes=sys.maxsize))
        # The size of the largest transaction if only the other limits applied. A higher limit would save nothing.
        useful_bytes = max((sum(row.request_bytes for row in batch) for batch in unlimited), default=0)
        while self._limits.request_bytes < useful_bytes:
            largest = self._largest_oversized()
            size = largest.request_bytes if largest else min(2 * self._limits.request_bytes, useful_bytes)
            if not (yield from batches.accepts(next(self._file.unwritten()).key, size)):
                return
            self._limits = self._limits._replace(request_bytes=size)
