"""LeaseKeepAlive streams at the gateway.

    direct     the edge turns each message into a call and each response into a message, and ends the stream. Messages
               that it could not add to its batch arrive here and are forwarded as the same kind of call
    handled    streams with metadata, and JSON streams. Each message becomes an internal call, whose response is sent on
               the stream. The stream ends at the first error or, as in etcd, once the client has half-closed it and all
               calls have completed

The *edge* is the gateway's gRPC server in C, which sends calls to the apply process in batches. An *internal call* is
one that the gateway's Python code makes to that process.

Pure.
"""

from __future__ import annotations

from cluster.gateway.certificate_users import CertificateUsers
from cluster.gateway.has_leader import HasLeader
from cluster.gateway.internal_calls import InternalCalls
from cluster.gateway.outgoing import Outgoing
from cluster.gateway.responses import INTERNAL, Responses
from kvorum import errors, wire
from kvorum.wire import Kind, Method


class KeepAliveStreams:
    """The open LeaseKeepAlive streams. Methods ignore unknown stream ids."""

    def __init__(
        self,
        outgoing: Outgoing,
        internal: InternalCalls,
        responses: Responses,
        certificates: CertificateUsers,
        leader: HasLeader,
    ) -> None:
        self._outgoing = outgoing
        self._internal = internal
        self._responses = responses
        self._certificates = certificates
        self._leader = leader
        self._direct: dict[int, None] = {}
        self._handled: dict[int, int] = {}  # number of pending calls, by stream
        self._tokens: dict[int, bytes] = {}  # token of each handled stream
        self._half_closed: set[int] = set()  # handled streams that the client has half-closed

    def __len__(self) -> int:
        return len(self._direct) + len(self._handled)

    def ids(self) -> list[int]:
        return [*self._direct, *self._handled]

    def idle_json_ids(self) -> list[int]:
        """The JSON streams without a renewal in flight."""
        return [id for id, pending in self._handled.items() if id & INTERNAL and not pending]

    def begin(self, id: int, token: bytes, *, direct: bool) -> None:
        if direct:
            self._direct[id] = None
        else:
            self._handled[id] = 0
            self._tokens[id] = token

    def message(self, id: int, payload: bytes) -> None:
        if id in self._direct:
            slot = self._internal.tokens["apply"].slot(self._certificates.token(id))
            self._outgoing.to_apply.append(wire.encode(Method.LEASE_KEEP_ALIVE, Kind.CALL, slot, id, payload))
        elif id in self._handled:
            self._handled[id] += 1
            self._internal.call(
                Method.LEASE_KEEP_ALIVE,
                payload,
                lambda status, body: self._on_response(id, status, body),
                self._tokens[id],
                id,
            )

    def _on_response(self, id: int, status: int, body: bytes) -> None:
        if id not in self._handled:
            return
        self._handled[id] -= 1
        if status:
            text = body.decode("utf-8", "replace")
            if text == errors.NoLeader.text and self._leader.awaits_leader(id):
                text = errors.TimedOut.text  # it has the same code, and clients open a new stream after it
            self.forget(id)
            self._responses.end(id, status, text)
            return
        self._responses.send(id, body)
        self._end_if_done(id)

    def half_closed(self, id: int) -> None:
        if id in self._handled:
            self._half_closed.add(id)
            self._end_if_done(id)

    def _end_if_done(self, id: int) -> None:
        if id in self._half_closed and not self._handled[id]:
            self.forget(id)
            self._responses.end(id)

    def forget(self, id: int) -> None:
        self._direct.pop(id, None)
        self._handled.pop(id, None)
        self._tokens.pop(id, None)
        self._half_closed.discard(id)
