"""The plan of a deletion: it deletes the keys that it lists, also those of live leases, and no others.

One transaction deletes the whole range, if no key in it is newer than the plan. Where that is not possible, because
conflicts are skipped or the range is too large to compare, it is applied like any other plan. The plan is temporary,
and every transaction has its comparisons, so neither a crash nor a repetition deletes another key.

The methods that return `Steps` are generators: they yield each request, and are sent its response.
"""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import Steps, run
from kvorum.core import api
from kvorum.undo import Plan, batches
from kvorum.undo.applying import Applier, Guarded, Progress
from kvorum.undo.plan_file import Head, Row
from kvorum.undo.reading import Stream, newest
from kvorum.undo.results import Conflict, UndoError
from kvorum.undo.selection import Selection
from kvorum.wire import Method


class DeletionPlan(Plan):
    """The plan that deletes the selected keys. It has no target revision, so its `revision` is 0.

    If the keys are too much data for one transaction, the first apply() raises UndoError and deletes nothing. A second
    call then deletes them in several.
    """

    def __init__(self, client: SyncClient, keys: Selection) -> None:
        super().__init__(client, None)
        self._guarded = Guarded(*keys.range)
        self._is_too_large = False
        self.accepts_rewrites = False
        """Whether listed keys are deleted even if they were updated after the plan was made, as heartbeats are.

        A key that was created since is still a conflict. This applies only to the deletion in one transaction.
        """
        try:
            run(client, self._make(keys))
        except BaseException:
            self.close()
            raise

    def _make(self, keys: Selection) -> Steps[None]:
        """Save a row that deletes each selected key of the newest revision, and find the cluster's limits."""
        hello: pb.HelloResponse = yield api.hello()
        header = yield from newest(keys.start)
        # Only kvorum is known to report a key's lease without its value. Its Hello has `request_bytes_max`.
        stream = Stream(*keys.range, header.revision, keys_only=bool(hello.request_bytes_max))
        count = 0
        while (kvs := (yield from stream.page())) is not None:
            rows = [_row(id, kv) for id, kv in enumerate(kvs, count + 1)]
            self._file.add(rows, [])
            count += len(rows)
        self._file.save(
            Head(header.cluster_id, keys.encode(), 0, header.revision, detach=False, source="", verified=True)
        )
        yield from self._find_limits(keys.start, (yield from self._request_bytes()))
        # One range deletion suffices, unless apply() finds otherwise.
        self.transactions = min(count, 1)

    def _fits_cluster(self) -> Steps[bool]:
        """Whether the plan can belong to this cluster, and lists exactly the keys of its base revision.

        All names are compared, because the deletion of the range would include a key that the plan lacks.
        """
        if not (yield from super()._fits_cluster()):
            return False
        listed = (row.key for row in self._file.rows())
        stream = Stream(*self._keys.range, self.base_revision, keys_only=True)
        while (kvs := (yield from stream.page())) is not None:
            if any(kv.key != next(listed, None) for kv in kvs):
                return False
        return next(listed, None) is None

    def _apply(self, skip_conflicts: bool, progress: Progress | None) -> Steps[None]:
        """Try to delete the whole range in one transaction, and then apply what remains like any other plan."""
        # A single key needs no range deletion, unless rewrites are accepted. Nor is it tried once the plan has begun to
        # write.
        needs_range = self.remaining > 1 or self.accepts_rewrites
        if needs_range and not (skip_conflicts or self._is_too_large or self.last_revision or self.in_doubt):
            if not self.accepts_rewrites:
                yield from Applier(self._file, self._limits, False, self._guarded).check()
            try:
                yield from self._delete_range()
            except errors.ExaminesTooMuch as error:
                self._is_too_large = True
                raise UndoError(
                    "this is too much data for one transaction. "
                    "If you continue, it takes several, and clients see the states in between"
                ) from error
        yield from super()._apply(skip_conflicts, progress)

    def _delete_range(self) -> Steps[None]:
        """Delete the whole range in one transaction, and mark all rows as written.

        If a key in the range is newer than the plan, nothing is deleted. With `accepts_rewrites`, only a key that was
        created since counts as newer, and it raises Conflict.
        """
        start, end = self._keys.range
        after_plan = self.base_revision + 1
        unchanged = pb.Compare(key=start, range_end=end, result=pb.Compare.LESS)
        if self.accepts_rewrites:
            unchanged.target = pb.Compare.CREATE
            unchanged.create_revision = after_plan
        else:
            unchanged.target = pb.Compare.MOD
            unchanged.mod_revision = after_plan
        deletion = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=start, range_end=end))
        request = pb.TxnRequest(compare=[unchanged], success=[deletion]).SerializeToString()
        response: pb.TxnResponse = yield api.Request(Method.TXN, request, pb.TxnResponse.FromString, False, None)
        if response.succeeded:
            has_written = bool(response.responses[0].response_delete_range.deleted)
            self._file.record(1, self._file.last_unwritten(), response.header.revision, is_own=has_written)
        elif self.accepts_rewrites:
            created = yield api.get_range_response(start, end, min_create_revision=after_plan, limit=1, keys_only=True)
            if created.kvs:
                raise Conflict(created.kvs[0].key, 0, created.kvs[0].mod_revision)


def _row(id: int, kv: pb.KeyValue) -> Row:
    size = batches.request_bytes(kv.key, None, kv.mod_revision, kv.lease)
    return Row(id, kv.key, "delete", kv.mod_revision, kv.lease, False, size, kv.ByteSize())
