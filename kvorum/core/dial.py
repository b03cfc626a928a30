"""The time limit of a connection that is not ready yet.

    resolve a name ──▶ look up the native port ──▶ handshake ──▶ Hello

Each step that a dial needs has a limit of its own, which starts when the client begins the step. So the number of
steps does not matter, nor does the time between two calls, in which a synchronous client takes no step.
Endpoints.step_seconds() and hello_seconds() give the limits. Pure.
"""

from __future__ import annotations

from kvorum.core.client_urls import ClientUrl


class Dial:
    """An endpoint and the time limit for connecting to it: the base class of the connections for calls and watches."""

    __slots__ = ("_is_grpc", "dialed_at", "endpoint", "give_up_at", "is_key_refused", "limit_seconds", "timed_out")

    def __init__(self, endpoint: str, now: float, limit_seconds: float) -> None:
        self.endpoint = endpoint
        self.timed_out = False  # it has ended because the other end was silent
        self.is_key_refused = False  # it has ended because the node does not allow the client's CURVE key
        self.begin_step(endpoint, now, limit_seconds)

    def begin_step(self, address: str, now: float, limit_seconds: float) -> None:
        """Start the time limit of a step at `address`: name resolution, the native port's lookup, or the handshake."""
        self._is_grpc = isinstance(address, ClientUrl)
        self.dialed_at = now
        self._allow(now, limit_seconds)

    def await_hello(self, now: float, limit_seconds: float) -> None:
        """Start the time limit of Hello, after the handshake.

        A gRPC socket accepts Hello before its handshake is complete, so it keeps its current limit.
        """
        if not self._is_grpc:
            self._allow(now, limit_seconds)

    def _allow(self, now: float, limit_seconds: float) -> None:
        self.limit_seconds = limit_seconds
        self.give_up_at = now + limit_seconds
