"""The times that docs/reference/guarantees.md promises, and how much more a test may allow on a busy machine."""

from __future__ import annotations

from tests.conftest import slowness
from tests.timing import upper_bound

FAILOVER_ELECTIONS = 3
"""D5: election timeouts from the loss of a leader until writes are acknowledged again."""
SPLIT_VOTE_ELECTIONS = 2
"""D5: what each split vote adds (Raft paper 5.2)."""
STUCK_SECONDS = 10
"""D5: from the moment when peer connections stop forwarding until every member serves again."""
LEASE_LATE_SECONDS = 3
"""L2: how long after its TTL a lease may still exist under one leader."""
COMPLETE_SECONDS = 20.0
"""W7: in a healthy cluster every watch reaches the newest revision within this time."""
BUSY_FACTOR_MAX = 2


def allowed(seconds: float) -> float:
    """A promised time, for a check on this machine as busy as it is. See tests/timing.py."""
    return upper_bound(seconds * min(slowness(), BUSY_FACTOR_MAX))
