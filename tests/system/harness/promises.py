"""The times that docs/reference/guarantees.md promises."""

FAILOVER_ELECTIONS = 3
"""D5: election timeouts from the loss of a leader until writes are acknowledged again."""
SPLIT_VOTE_ELECTIONS = 2
"""D5: what each split vote adds (Raft paper 5.2)."""
STUCK_SECONDS = 10
"""D5: from the moment when peer connections stop forwarding until every member serves again."""
LEASE_LATE_SECONDS = 3
"""L2: how long after its TTL a lease may still exist under one leader."""
COMPLETE_SECONDS = 80.0
"""W7: in a healthy cluster every watch reaches the newest revision within this time, also on a busy machine."""
