"""Graceful shutdown of the apply process: clients move to other nodes, and none of their requests fails.

    begin() ──▶ raft transfers the leadership
            └─▶ each client that sends a request is served, and notified that this node is stopping (LEAVING)
    finished ◀─ no request is pending and none has arrived for QUIET_TICKS, or an election timeout has passed

A notified client sends its next requests to another node. A client that sends nothing meanwhile has no request to lose.
Without this procedure, a client would not know whether its writes in flight were applied.

Correctness does not depend on it: if the process is killed instead, every acknowledged write is in the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from cluster.apply.proposer.raft_client import RaftClient
from cluster.ipc.message_types import Stopping
from cluster.serving.outbox import Outbox
from kvorum import wire
from kvorum.wire import Kind
from storage.keyspace import Keyspace

LEAVING = wire.encode(0, Kind.REPLY, 0, 0, b"")
"""The record that announces the shutdown (docs/internals/protocol.md)."""
QUIET_TICKS = 2


class Shutdown:
    def __init__(self, keyspace: Keyspace, raft: RaftClient, has_requests: Callable[[], bool], outbox: Outbox) -> None:
        self._keyspace = keyspace
        self._raft = raft
        self._has_requests = has_requests
        self._outbox = outbox
        self.begun = False
        self._began = 0  # the tick at which the shutdown began
        self._last_request = 0  # the tick of the last request

    def begin(self) -> None:
        raft = self._raft
        self.begun = True
        self._began = raft.ticks
        self._last_request = raft.ticks
        if raft.session:
            raft.send(Stopping(raft.session))

    def notify(self, clients: Iterable[bytes]) -> None:
        """Send LEAVING to these clients, whose requests have just arrived."""
        self._last_request = self._raft.ticks
        for identity in set(clients):
            self._outbox.put_to(identity, LEAVING)

    @property
    def finished(self) -> bool:
        """Whether the shutdown has begun and the process may now exit.

        It may when no request is pending, none has arrived for QUIET_TICKS, and leadership need not be handed over.
        After an election timeout it may in any case.
        """
        raft = self._raft
        if not self.begun or raft.ticks - self._began >= raft.election_ticks:
            return self.begun
        pending = self._has_requests() or len(raft.proposals) or self._outbox.has_unsent
        return not pending and raft.ticks - self._last_request >= QUIET_TICKS and not self._must_transfer_leadership()

    def _must_transfer_leadership(self) -> bool:
        voters = self._keyspace.membership.configuration.voters
        return self._raft.status.leader == self._raft.member_id and len(voters) > 1
