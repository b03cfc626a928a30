"""A watch channel's connection to a node, and its topics (kvorum.core.watch_channel).

A node *broadcasts* the events of a watched range once for all clients, on a *topic*. A *probe* is a progress request
that tests whether the node still responds. Pure.
"""

from __future__ import annotations

from collections import deque

from kvorum.core.connection import Phase
from kvorum.core.dial import Dial
from kvorum.core.login import NEVER
from kvorum.core.watch import Watch


class Topic:
    """A topic and the watches that are subscribed to it."""

    __slots__ = ("published_at", "watches")

    def __init__(self, now: float) -> None:
        self.watches: dict[Watch, None] = {}
        self.published_at = now


class Connection(Dial):
    """The state of a client's connection for watches to one node.

    It stands for two sockets: one for the watches' streams, and one for the node's broadcasts. `give_up_at` is first
    the deadline of the dial, and later that of the response to a probe.
    """

    __slots__ = (
        "answered",
        "broadcast",
        "phase",
        "probe_at",
        "probe_stream",
        "probes",
        "progress_at",
    )

    def __init__(self, endpoint: str, now: float, limit_seconds: float) -> None:
        super().__init__(endpoint, now, limit_seconds)
        self.phase = Phase.DIALING
        self.probe_at = NEVER
        self.progress_at = NEVER
        self.probe_stream = 0  # the stream without a watch; 0 if it is not open
        self.probes: deque[list[int]] = deque()  # for each of its unanswered requests, the streams that were live
        self.answered = False  # whether a message of the node has made its endpoint count as working
        self.broadcast = ""  # the address of its broadcasts, once it is known
