"""Finds out whether the lease that a key had is still the same lease.

Private (docs/python.md).
"""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import api, changes
from kvorum.recipes.steps import Steps
from kvorum.undo.plan_file import Row

__all__: list[str] = []


def granted_ttl(lease: int) -> Steps[int | None]:
    """None if the lease has ended."""
    info: pb.LeaseTimeToLiveResponse = yield api.get_lease_info(lease, keys=False)
    return info.grantedTTL if info.TTL >= 0 or info.grantedTTL > 0 else None


def regranted(revision: int) -> Steps[set[int]]:
    """The IDs of the leases that have ended since `revision` and exist again.

    Only the change feed records the end of a lease. The result is empty if the feed is not available: the user is not
    root, a member is too old, or the revision is compacted.
    """
    found: set[int] = set()
    try:
        existing = set((yield api.leases()))
        now: pb.ChangesResponse = yield changes.changes()
        position, more = pb.ChangePosition(history=now.position.history, revision=revision), True
        while more and position.revision <= now.position.revision:
            response: pb.ChangesResponse = yield changes.changes(position)
            for change in pb.ChangeList.FromString(response.changes).changes:
                # A lease that has keys makes a revision when it ends. One that ends "after" `revision` had none.
                if change.lease_ended in existing and change.revision > revision:
                    found.add(change.lease_ended)
            position, more = response.position, response.more
    except (errors.PermissionDenied, errors.Unimplemented, errors.ChangesUnsupported, errors.ChangesDropped):
        pass
    return found


def without_lease(row: Row, detach: bool) -> Row:
    """The row of a key whose lease has ended."""
    return row._replace(lease_ended=True, action=row.action if detach else "lease-ended")
