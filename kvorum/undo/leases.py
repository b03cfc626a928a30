"""Finds out whether the lease that a key had is still the same lease, and which keys belong to a live lease's owner.

A `Row` says what an undo does with one key; `attached` is the lease that its write gives the key. A function that
returns `Steps` is a generator that yields requests and is sent their responses (kvorum._client.steps).
"""

from __future__ import annotations

import re

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum.core import api, changes
from kvorum.undo.plan_file import Row


def granted_ttl(lease: int) -> Steps[int | None]:
    """The TTL with which a lease was granted, or None if the lease has ended."""
    info: pb.LeaseTimeToLiveResponse = yield api.get_lease_info(lease, keys=False)
    return info.grantedTTL if info.TTL >= 0 or info.grantedTTL > 0 else None


class Ends:
    """Collects in `found` those of `leases` that have ended after `revision`, even if their IDs were granted again.

    Only the change feed (the cluster's stream of all changes) records the end of a lease. It is read from after
    revision `start`. Nothing is found if the feed is not available: the user is not root, a member is too old, or the
    revision is compacted.
    """

    def __init__(self, leases: set[int], revision: int, start: int) -> None:
        self.found: set[int] = set()
        self._leases = leases
        self._revision = revision
        self._start = start
        self._position: pb.ChangePosition | None = None
        self._available = True

    def update(self) -> Steps[None]:
        """Read the change feed up to the present, and add the leases that have ended to `found`."""
        if not self._available:
            return
        try:
            now: pb.ChangePosition = (yield changes.changes()).position
            position = self._position or pb.ChangePosition(history=now.history, revision=self._start)
            more = True
            while more and position.revision <= now.revision:
                response: pb.ChangesResponse = yield changes.changes(position)
                for change in pb.ChangeList.FromString(response.changes).changes:
                    # The end of a lease with keys makes a new revision. An end at `revision` itself therefore
                    # belongs to an earlier lease with the same ID.
                    if change.lease_ended in self._leases and change.revision > self._revision:
                        self.found.add(change.lease_ended)
                position = response.position
                more = response.more
            self._position = position
        except errors.ChangesDropped:  # the ends up to now cannot be read any more, but later ones can
            self._position = now
        except errors.PermissionDenied, errors.ChangesUnsupported:
            self._available = False
        except errors.Refused as error:
            if error.code != errors.Code.UNIMPLEMENTED:
                raise
            self._available = False


def ended_since(revision: int) -> Steps[dict[int, bool]]:
    """Map the ID of each existing lease to whether a lease with that ID has ended after `revision`.

    True means that the ID was granted again, as far as the change feed shows. Empty if the user may not list the
    leases.
    """
    try:
        existing = set((yield api.leases()))
    except errors.PermissionDenied:
        return {}
    ends = Ends(existing, revision, revision)
    yield from ends.update()
    return {lease: lease in ends.found for lease in existing}


def without_lease(row: Row, detach: bool) -> Row:
    """`row`, changed for a key whose lease has ended: with `detach` it is written without one, or else skipped."""
    return row._replace(lease_ended=True, action=row.action if detach else "lease-ended")


def sparing_owner(row: Row, present: pb.KeyValue | None) -> Row:
    """`row`, with the action "lease-live" (skip the key) if writing it would interfere with a live lease's owner.

    There are two cases. If the `present` key has a lease, it may be a held lock, which a second client would get once
    the key is gone. If the write would put back a key that is named after its lease, that key is an entry in the queue
    of a lock or an election, ranked by its create revision. A write cannot restore that rank: entries of one
    transaction would all be first, and an entry that its owner has released would block the queue.

    The decision holds until the write, because attaching a lease changes the mod revision, which the write compares.
    """
    if present is not None and present.lease:
        return row._replace(action="lease-live", lease=present.lease, lease_ended=False)
    if row.attached and is_named_after(row.key, row.attached):
        return row._replace(action="lease-live")
    return row


def is_named_after(key: bytes, lease: int) -> bool:
    """Whether the key is named after this lease, as in the queue of a lock or an election (kvorum.recipes.queue).

    Clients write a negative ID with or without a sign.
    """
    # The key's last segment is the ID in hexadecimal, perhaps with leading zeros, and with a suffix after a separator.
    return re.search(rb"(?:^|/)0*(?:%x|%x)(?:[^0-9a-z/][^/]*)?\Z" % (lease, lease % 2**64), key) is not None
