"""Begins the connections of a channel for calls, limits their time, and records in the endpoints how they end.

A channel also dials without calls, for its connection state (kvorum.core.health) and its list of members
(kvorum.core.discovery), at another endpoint each time. Such an *idle dial* must not delay a later call: its failure is
not recorded in the endpoints, and it is given up if a call needs a connection. So it can have the whole dial timeout.

Pure. Each connection has a Route, which finds the way from its endpoint to the node (kvorum.core.route).
"""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.connection import Connection, Phase
from kvorum.core.endpoints import Endpoints
from kvorum.core.hello import KeyRefused
from kvorum.core.route import Route
from kvorum.errors import KvorumError


class Dialer:
    """Dials one connection at a time. `dial_seconds` is the longest time limit of a step."""

    def __init__(self, endpoints: Endpoints, dial_seconds: float) -> None:
        self._endpoints = endpoints
        self._dial_seconds = dial_seconds
        self.is_idle = False
        """Whether the last connection is an idle dial that is not ready yet."""
        self._idle_failures = 0  # the idle dials that have failed in a row

    def dial(self, now: float, *, has_calls: bool) -> Connection | None:
        """Begin a connection to the next endpoint. None if calls wait and all endpoints are backing off."""
        endpoint = self._endpoints.choose(now) if has_calls else self._endpoints.next(self._idle_failures)
        if endpoint is None:
            return None
        self.is_idle = not has_calls
        limit_seconds = self._step_seconds(endpoint)
        return Connection(Route(endpoint, self._endpoints, limit_seconds), now, limit_seconds)

    def begin_step(self, connection: Connection, address: str, now: float) -> None:
        """Start the time limit for a step: finding the node's address, or the handshake at `address`."""
        if connection.phase < Phase.READY:
            connection.phase = Phase.DIALING
        connection.begin_step(address, now, self._step_seconds(address))

    def _step_seconds(self, address: str) -> float:
        return self._dial_seconds if self.is_idle else self._endpoints.step_seconds(address, self._dial_seconds)

    def connected(self, connection: Connection, now: float) -> None:
        """Record that the handshake is done, and start the time limit of Hello."""
        if connection.phase is Phase.DIALING:
            connection.phase = Phase.CONNECTED
            seconds = self._endpoints.hello_seconds(connection.endpoint, self._dial_seconds)
            connection.await_hello(now, self._dial_seconds if self.is_idle else seconds)

    def give_up_if_due(self, connection: Connection, now: float, *, has_calls: bool) -> str:
        """Give up a dial that has run out of time, or an idle one that is in the way. Returns the reason, or ""."""
        if self.is_idle and has_calls:
            return "no answer yet"
        if connection.phase < Phase.READY and now >= connection.give_up_at:
            if not self.is_idle:
                self._endpoints.ran_out(connection.limit_seconds)
            return f"no answer within {connection.limit_seconds:.3g} s"
        return ""

    def succeeded(self, connection: Connection, hello: pb.HelloResponse, now: float) -> None:
        """Make the connection ready, because Hello has succeeded."""
        self.is_idle = False
        self._idle_failures = 0
        connection.become_ready(hello, now)
        self._endpoints.succeeded(connection.endpoint, now - connection.dialed_at)

    def dropped(self, connection: Connection, now: float, reason: str, refusal: KvorumError | None) -> None:
        """Record the end of the channel's current connection."""
        if self.is_idle:
            self.is_idle = False
            self._idle_failures += 1
            return
        if connection.phase is Phase.READY:  # it has worked, so the reconnect starts with short time limits
            self._endpoints.recovered()
        # An endpoint that is not direct may be a load balancer, which can lead to another member at once.
        self.failed(connection, now, reason, refusal, again=not connection.direct)

    def failed(
        self, connection: Connection, now: float, reason: str, refusal: KvorumError | None = None, again: bool = False
    ) -> None:
        """Record a failure of the connection's endpoint, and of the address that the same member advertises.

        So the next dial avoids that member under both addresses. For the arguments, see Endpoints.failed().
        """
        for address in connection.advertised:
            if address != connection.endpoint and address in self._endpoints:
                self._endpoints.failed(address, now, reason)
        self._endpoints.failed(connection.endpoint, now, reason, refusal, again=again, timed_out=connection.timed_out)

    def final_refusal(self) -> KvorumError | None:
        """The error for the waiting calls if every endpoint has refused this client, so that retrying would not help.

        After the refusal of a CURVE key they wait until their deadlines, because the key may be about to be installed.
        """
        refusal = self._endpoints.refusal()
        return None if isinstance(refusal, KeyRefused) else refusal

    def unreachable(self) -> KvorumError:
        """The error of a call whose deadline has passed before it was sent."""
        refusal = self._endpoints.refusal()
        if isinstance(refusal, KeyRefused):
            return refusal
        reasons = self._endpoints.reasons()
        return errors.Unreachable(f"{errors.Unreachable.text}: {reasons}" if reasons else None)
