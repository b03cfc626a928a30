"""How long a node and its processes may take to stop. Each period must end before the one around it does:

    watch ends its streams  <  a gateway ends the remaining streams  <  a gateway finishes its calls
      <  SIGTERM to SIGKILL for one process  <  the whole node  <  the service manager's timeout

The last one is in ops/systemd/kvorum.service and in the Helm chart. tests/test_related_limits.py checks it.
"""

from __future__ import annotations

from typing import Final

GATEWAYS_MAX: Final = 64
"""The most gateway processes of a node."""
DISMISSAL_SECONDS: Final = 1.0
"""How long a stopping watch process may take to end its streams so that their clients can resume elsewhere."""
STREAMS_SECONDS: Final = 1.5
"""How long a stopping gateway waits before it ends the streams that are still open.

The rest of DRAIN_SECONDS is for sending their errors.
"""
DRAIN_SECONDS: Final = 2.0
"""How long a stopping gateway lets the calls in flight finish."""
GRACE_SECONDS: Final = 5.0
"""The time between the supervisor's SIGTERM and its SIGKILL."""

assert DISMISSAL_SECONDS < STREAMS_SECONDS < DRAIN_SECONDS < GRACE_SECONDS


def gateways_grace_seconds(gateways: int) -> float:
    """The time between SIGTERM and SIGKILL for this many gateways.

    They stop together, and many of them may share few cores, so they get up to twice GRACE_SECONDS.
    """
    return GRACE_SECONDS * (1 + max(gateways - 1, 0) / GATEWAYS_MAX)


def node_stop_seconds(gateways: int) -> float:
    """The longest time that the supervisor needs to stop a node with this many gateways.

    It is reached if every process ignores SIGTERM and must be killed: first the gateways, then watch, apply and raft in
    turn.
    """
    return gateways_grace_seconds(gateways) + 3 * GRACE_SECONDS
