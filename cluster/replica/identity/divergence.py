"""Detects that a peer's membership and this member's log come from different histories.

Two histories have the same cluster id if a founding member has lost its disk and bootstrapped again before any other
member could reach it. Members exchange their newest committed membership, with the index of its entry (peers.py). A
peer's membership is foreign if one of these holds:

  - this member's store has reached that index, but the membership lists a member that the store has never known. Ids
    are never reused, and a membership lists all removed members;
  - this member has committed that index, and has no change of the membership there;
  - this member is the only voter, so nothing is committed without it, and its log has no later change.

A foreign membership is never adopted. If it has members that this one has never known, then their cluster relies on a
log that this member does not have, and the member must stop. The exception is the survivor of --force-new-cluster,
which has left that cluster on purpose. It is recognized by having removed one of that cluster's members. Pure.
"""

from __future__ import annotations

from cluster.raft.core import Raft
from cluster.raft.membership import NEVER
from cluster.replica.peers import KnownMembership


def is_foreign(core: Raft, store: KnownMembership, received: KnownMembership) -> bool:
    """Whether the peer's membership `received` can't be part of this member's history, by the three rules in the module
    docstring. `store` is the membership in this member's store, and the core's log must have all later changes.

    A membership's `base` is the index of its entry, and its `ids` include the removed members.
    """
    configurations = core.log.configurations
    if received.base <= store.base:
        # The store has reached that index, so it must know all of the members. A first membership is not judged.
        return received.base > 0 and bool(received.ids - store.ids)
    # The log has a committed change at or after that index, which the store has yet to apply.
    if received.base <= configurations.since:
        return False
    is_only_voter = [*core.voters] == [core.id] and configurations.next == NEVER  # and no change is pending
    return received.base <= core.commit or is_only_voter


def proves_lost_log(core: Raft, store: KnownMembership, received: KnownMembership) -> bool:
    """Whether the foreign membership `received` shows that this member had a log which it has lost."""
    knows_its_removals = store.base >= core.log.configurations.since
    # Having removed one of that cluster's members marks the survivor of --force-new-cluster. While the store lacks the
    # newest committed change, such a removal cannot be ruled out.
    was_forced = not knows_its_removals or not received.ids.isdisjoint(store.removed)
    return core.id in received.urls and bool(received.ids - store.ids) and not was_forced
