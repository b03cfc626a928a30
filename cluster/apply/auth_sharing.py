"""Gives the node's other processes what they need for authentication: the users of tokens, and the cluster's secret."""

from __future__ import annotations

import os
from collections.abc import Callable

from cluster.apply.auth.logins import Logins
from cluster.apply.proposer.raft_client import RaftClient
from cluster.apply.writes.reception import DEFER_SECONDS
from cluster.ipc.message_types import Identified, Identify, Message
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Keyspace


class AuthSharing:
    """Resolves tokens for the watch process, and shares the cluster's secret within the node.

    `publish_secret` passes the secret to the processes that serve the health pages.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        raft: RaftClient,
        logins: Logins,
        to_watch: Callable[[Message], None],
        publish_secret: Callable[[bytes], None],
        clock: Callable[[], float],
    ) -> None:
        self._keyspace = keyspace
        self._raft = raft
        self._logins = logins
        self._to_watch = to_watch
        self._publish_secret = publish_secret
        self._clock = clock
        self._published = b""
        self._identifying: list[tuple[Identify, float]] = []  # with their deadlines

    def identify(self, request: Identify) -> None:
        """Queue the watch process's request for the user of a token. `turn` responds."""
        self._identifying.append((request, self._clock() + DEFER_SECONDS))

    def turn(self) -> None:
        """Respond to the watch process's queued requests with the user of each token.

        A token waits if the entry that creates it is not applied here yet, or if the turn has reached its limit of
        signature checks. A token that is still unresolved after DEFER_SECONDS is treated as invalid.
        """
        if self._identifying:
            now = self._clock()
            queued = self._identifying
            self._identifying = []
            for item, until in queued:
                if now < until and (self._logins.exhausted or self._logins.pending_index(item.token)):
                    self._identifying.append((item, until))
                else:
                    user = "" if self._logins.exhausted else self._logins.user_of(item.token)
                    self._to_watch(Identified(item.session, item.number, user.encode()))

    def tick(self) -> None:
        """Publish the cluster's secret within this node. If auth is on and there is none, the leader proposes one."""
        raft = self._raft
        secret = self._keyspace.auth.secret
        if secret != self._published:
            self._publish_secret(secret)
            self._published = secret
        leads = raft.status.leader == raft.member_id
        if not secret and leads and self._logins.on and raft.ticks % raft.election_ticks == 0:
            raft.propose(Method.CLUSTER_SECRET, pb.ClusterSecret(secret=os.urandom(32).hex().encode()))
