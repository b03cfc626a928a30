"""The value that Keyspace.commit returns: everything that the rest of the member needs to know about a WriteTxn.

Pure.
"""

from __future__ import annotations

from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc.history import Change
from storage.mvcc.range_tombstones import RangeTombstone
from storage.state.auth import Auth
from storage.state.leases import Changes as LeaseChanges
from storage.state.operations import Operations, RequestCounts
from storage.state.results import Check, Token
from storage.state.write_txn import WriteTxn
from storage.store_state import State


class Commit:
    """The effects of a committed WriteTxn. `before` and `auth_before` are the keyspace's state before it."""

    def __init__(self, txn: WriteTxn, state: State, before: State, auth_before: Auth) -> None:
        self.state = state
        self.changes: list[Change] = txn.changes
        """The changes of keys, in order."""
        self.prev_dropped: bool = txn.prev_dropped
        """Whether the keys' previous values, which are kept for watchers, grew too large, so that some of `changes`
        lack them."""
        self.damage: StoreDamaged | None = txn.damage
        """The error for a damaged stored value that the transaction met but could do without, or None."""
        self.keys_changed = bool(txn.overlay.recent.created.keys or txn.overlay.recent.deleted.keys)
        """Whether keys were created or deleted, other than by a range tombstone."""
        self.range_tombstones: list[RangeTombstone] = txn.tombstones
        self.compacted: bool = state.compacted != before.compacted
        """Whether the compaction revision has advanced."""
        self.upgraded: bool = state.format != before.format
        """Whether the store's format has changed."""
        self.leases: LeaseChanges = txn.leases
        self.auth_changed: bool = txn.auth is not auth_before
        self.tokens: list[Token] = txn.tokens
        self.checks: list[Check] = txn.checks
        self.memberships: list[tuple[int, bytes]] = txn.memberships
        """Index and data of each configuration entry."""
        self.full: bool = txn.full
        """Whether the transaction reached the cost in memory and time at which it should take no more entries
        (WriteTxn.full)."""
        self.operations: Operations = txn.operations
        self.counts: RequestCounts = txn.counts
