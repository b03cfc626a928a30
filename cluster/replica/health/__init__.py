"""Judges whether this member can lead and serve, and whether its leader lives. The entry point is `Health` in
monitor.py.

    Vitals, peer messages,  ──▶ monitor.py ──▶ Status, by which the node's other processes serve or turn clients away
    lost connections               ├─▶ handover.py         whether it can lead, and when a leader hands over
                                   ├─▶ crash_detector.py   an early election after the leader's crash
                                   ├─▶ distances.py        the round trips by which the core chooses among members
                                   ├─▶ leader_contact.py   for how long it has been out of touch
                                   └─▶ reporter.py         metrics (commit_times.py), and log lines (cluster_log.py)

Raft's safety depends on none of this.
"""
