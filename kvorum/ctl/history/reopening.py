"""Records in an unfinished plan that its user has taken back some of its writes, so that resuming it repeats them.

The cluster does not show who has put a key back, and a resumed plan must leave another client's change alone. So the
undo that takes the writes back says so itself, after it has made them. A crash before that is harmless: the keys then
count as changed by somebody else.

Every release assumes that no unwritten row precedes a pending transaction. So if that transaction has not taken effect,
it is forgotten. Should it still arrive, its keys also count as changed by somebody else.

A plan has a *row* for each key. Its *pending* transaction is one that was sent, but whose outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvorum._client.steps import Steps
from kvorum.undo import batches
from kvorum.undo.applying import Applier, Guarded
from kvorum.undo.plan_file import WRITTEN, PlanFile, Row
from kvorum.undo.revisions import Revisions


def reopen(unfinished: PlanFile, revert: PlanFile, reverted: Revisions) -> Steps[int]:
    """Mark as unwritten the rows of `unfinished` whose writes the plan `revert` has taken back. Returns their number.

    `reverted` are the revisions that `revert` takes back. If a pending transaction of `unfinished` can be affected, the
    cluster is first asked whether it took effect.
    """
    head = unfinished.head
    assert head is not None
    # The pending transaction is affected if it can be among the reverted revisions: `pending[2]`, a revision before it,
    # is below the last of them. It is also affected if earlier rows will become unwritten (see the header).
    if head.pending is not None and (head.pending[2] < reverted.last or _has_written(unfinished, reverted)):
        readable = Guarded(next(unfinished.rows()).key, b"")
        yield from Applier(unfinished, batches.Limits(1, 0), False, readable).settle()
    rows = []
    for row, put_back in _common_keys(unfinished.rows_by_key(WRITTEN), revert.rows_by_key(WRITTEN)):
        # A row is written again if its revision was reverted. The exceptions are a key that now has a lease, if the
        # plan spares live leases, and a deleted key that the revert has deleted too.
        is_taken_back = max(row.done, row.mod_revision) in reverted
        is_owned = put_back.attached and not head.overwrite_live
        is_still_deleted = row.action == "delete" == put_back.action
        if is_taken_back and not (is_owned or is_still_deleted):
            rows.append(_unwritten(row, unfinished.value(row), put_back.mod_revision))
    if rows:
        unfinished.update(rows, pending=None)
    return len(rows)


def _has_written(plan: PlanFile, revisions: Revisions) -> bool:
    return any(revision in revisions for revision in plan.written_revisions())


def _unwritten(row: Row, value: bytes, mod_revision: int) -> Row:
    """`row`, marked as not written, for a key that has `mod_revision` now."""
    if row.action == "delete":
        size = batches.request_bytes(row.key, None, mod_revision, 0)
        return row._replace(done=0, mod_revision=mod_revision, request_bytes=size)
    size = batches.request_bytes(row.key, value, mod_revision, row.attached)
    action = "update" if mod_revision else "create"
    return row._replace(done=0, mod_revision=mod_revision, request_bytes=size, action=action)


def _common_keys(left: Iterator[Row], right: Iterator[Row]) -> Iterator[tuple[Row, Row]]:
    """The pairs of rows with the same key. Both sides are in key order."""
    other = next(right, None)
    for row in left:
        while other is not None and other.key < row.key:
            other = next(right, None)
        if other is not None and other.key == row.key:
            yield row, other
