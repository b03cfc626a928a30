"""What the apply process knows about damage in its store.

    intact ──a read, a hash, the sweep or an export fails──▶ damaged ──an entry cannot be applied──▶ stalled

A *damaged* store keeps applying entries and serving requests. Only the work that needs the damaged bytes fails, which
can include the *sweep* that deletes compacted history. A *stalled* store applies nothing more, so the member cannot
lead and serves only serializable reads. Raft learns both states from the message Damaged, and has the store replaced
when a better copy exists (cluster/replica/loop/snapshots.py). Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from kvorum import errors
from storage.engine.rocks_errors import StoreDamaged

DAMAGED = "kvorum: this member's store is damaged"


class StoreHealth:
    """Records whether the store is damaged, and whether it has stalled.

    `record` logs and stores a finding, and returns its description (cluster/apply/snapshots/store_repair.py). It is
    called for the first finding only.
    """

    def __init__(self, record: Callable[[StoreDamaged], str]) -> None:
        self._record = record
        self.damage = ""
        """The description of the damage; "" if none is known."""
        self.stalled = False

    def found(self, damage: StoreDamaged) -> errors.KvorumError:
        """Record that the store is damaged. Returns Unavailable, so that a failed read is tried on another member."""
        if not self.damage:
            self.damage = self._record(damage)
        return errors.Unavailable(DAMAGED)
