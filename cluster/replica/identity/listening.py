"""How long a founding member with an empty log listens for an existing cluster before it bootstraps a new one.

A cluster may have grown since it was founded. A founding member that has lost its disk then knows none of the members
that could refuse it, but they know its address. They redial it every half second (cluster/ipc/sockets.py), and send it
a message at least every DURABLE_INDEX_TICKS ticks (cluster/replica/loop/raftd.py), also without a leader. So the wait
has two lengths:

    nobody has connected           until every such member has redialled once: a first start stays quick
    an unexplained connection      until it has sent something, but at most `ticks_max`

The upper limit keeps a port scanner or a load balancer's probe from delaying a new cluster forever. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

LISTEN_SECONDS: Final = 0.7
"""A peer's longest reconnect interval, plus the time to connect."""


class Listening:
    """`connections` returns the number of connections at the peer port."""

    def __init__(self, ticks_min: int, ticks_max: int, connections: Callable[[], int]) -> None:
        self._ticks_min, self._ticks_max, self._connections = ticks_min, max(ticks_min, ticks_max), connections

    def is_over(self, ticks: int, peers: int) -> bool:
        """Whether the member has listened long enough after `ticks`. `peers` is the number of peers that have
        responded, each of which explains one connection."""
        return ticks >= self._ticks_max or (ticks >= self._ticks_min and self._connections() <= peers)
