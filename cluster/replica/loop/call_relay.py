"""Carries the calls of this node's apply process to the leader's, such as lease renewals, and their responses.

    apply ──ForwardRequest, RelayRequest──▶ raft ──PeerRequest──▶ raft ──ForwardedRequest──▶ apply
    apply ◀──────ForwardedResponse───────── raft ◀──PeerResponse── raft ◀──ForwardResponse─── apply

Any of these messages can get lost, and the caller repeats it. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cluster.ipc.message_types import ForwardedRequest, ForwardedResponse, ForwardRequest, ForwardResponse, RelayRequest
from cluster.ipc.peer_messages import PeerRequest, PeerResponse
from cluster.raft.core import Raft
from cluster.replica.links.interface import Link
from cluster.replica.loop.apply_session import ApplySession
from cluster.replica.peers import Peers

RELAYS: Final = 2
"""How many other members are asked to pass a RelayRequest on to the leader. One would not do, because it could be the
former leader, which this member can no longer reach."""


class CallRelay:
    def __init__(self, core: Raft, link: Link, peers: Peers, session: ApplySession) -> None:
        self._core = core
        self._link = link
        self._peers = peers
        self._session = session

    def to_leader(self, request: ForwardRequest) -> None:
        leader = self._core.leader
        if leader not in (0, self._core.id):
            self._link.send_request(leader, request.number, request.body)

    def to_followers(self, request: RelayRequest, active: Sequence[int]) -> None:
        """Send the request to the first RELAYS of the `active` members that do not lead."""
        followers = [member for member in active if member != self._core.leader]
        for follower in followers[:RELAYS]:
            self._link.send_request(follower, request.number, request.body)

    def to_caller(self, response: ForwardResponse) -> None:
        if response.member in self._peers.urls:
            self._link.send_response(response.member, response.number, response.body)

    def on_request(self, request: PeerRequest) -> None:
        if self._session.is_attached:
            self._link.to_apply(ForwardedRequest(self._session.number, request.sender, request.number, request.body))

    def on_response(self, response: PeerResponse) -> None:
        if self._session.is_attached:
            self._link.to_apply(ForwardedResponse(self._session.number, response.number, response.body))
