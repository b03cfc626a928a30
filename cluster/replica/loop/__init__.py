"""The loop that drives the consensus core, the WAL and apply. The entry point is `Raftd` in raftd.py.

links ──inputs──▶ raftd.py ──▶ the core ──▶ peers, WAL
                     ├─▶ apply_session.py   which apply process may send, and the responses to it (request_ids.py)
                     ├─▶ apply_feed.py      committed entries for apply
                     ├─▶ call_relay.py      apply's calls to the leader's apply process
                     ├─▶ log_retention.py   which entries the log can release
                     └─▶ snapshots.py       a new store for a member that needs released entries
"""
