"""Checks that the log continues the store. Otherwise one of the two was lost or replaced.

The log *continues* the store if it reaches the store's last applied entry, and no entry is missing between the two. A
store *attaches* when the apply process, which owns it, connects to the raft process. Pure.
"""

from __future__ import annotations

from typing import NamedTuple

from cluster.raft.core import Raft
from cluster.replica.identity.decision import has_listened
from cluster.replica.identity.evidence import Settings
from cluster.replica.identity.refusals import REMEDY, LogLost
from cluster.replica.links.interface import Link
from cluster.replica.peers import Peers


class MembersFound(Exception):
    """Raised to restart the raft process, so that it loads the current membership, which the store now has."""


def check_log(first: int, last: int, applied: int, snapshot: int, *, alone: bool) -> None:
    """Check that the log, which holds entries `first` to `last`, continues the store. Raises LogLost.

    A gap between the store and the log is accepted if a snapshot can close it (cluster/replica/loop/snapshots.py):
    either the local one that ends at entry `snapshot` or, unless this member is `alone`, another member's.
    """
    if applied > last or (alone and max(applied, snapshot) < first - 1):
        raise LogLost(
            f"the store has applied up to entry {applied}, the log holds {first} to {last}: "
            f"one of the two was lost or replaced. {REMEDY}"
        )


class StoreAtStart(NamedTuple):
    """The state of the store when the raft process started.

    Attributes:
      has_gap: it lacks entries that precede the log, so its membership may be outdated. The member must not lead.
    """

    has_gap: bool = False
    is_damaged: bool = False


class LogCheck:
    """Checks that the log continues each store that attaches. While a store ends before the log begins, it keeps
    checking that some member could provide a snapshot to close that gap."""

    def __init__(self, core: Raft, link: Link, peers: Peers, settings: Settings, store: StoreAtStart) -> None:
        self._core = core
        self._link = link
        self._peers = peers
        self._settings = settings
        self._store = store
        self._is_attached = False
        self._applied = 0
        self._snapshot = 0

    def on_attach(self, applied: int, snapshot: int, ticks: int) -> None:
        """Check a store that has applied the entries up to `applied`. `snapshot` is the last index of a snapshot that
        is ready to replace it, or 0. Raises LogLost if the log does not continue it, or MembersFound if it closes the
        gap that the store had when this process started."""
        self._is_attached = True
        self._applied = applied
        self._snapshot = snapshot
        self._check(ticks)
        if self._store.has_gap and applied >= self._core.log.first_index - 1:
            raise MembersFound(
                "the store has caught up with the log: restarting raft to read the members from the store"
            )

    def tick(self, ticks: int) -> None:
        """Check whether some member can still close the store's gap. Raises LogLost."""
        if self._store.has_gap and self._is_attached and self._peers.up_to_date:
            self._check(ticks)

    def _check(self, ticks: int) -> None:
        log = self._core.log
        alone = self._peers.newest.voters == {self._core.id} and not self._awaits_others(ticks)
        check_log(log.first_index, log.last_index, self._applied, self._snapshot, alone=alone)

    def _awaits_others(self, ticks: int) -> bool:
        """Whether members that the store does not list may yet appear, and provide a snapshot.

        A store that was lost and created again has only the initial membership, and the cluster may have grown since.
        So the member listens for such members before it gives up. If the store was damaged, the member waits
        indefinitely, because apply itself exits if the damaged store listed no other members.
        """
        if not self._store.has_gap:
            return False
        return self._store.is_damaged or not has_listened(self._settings, ticks, self._link.connections())
