"""The raft process: connects the consensus core (cluster/raft/) to the WAL, the peers and apply.

    main.py ── builds the parts, and runs ──▶ loop/       drives the core, the WAL and apply
                                               ├─▶ health/     can this member lead and serve? Does the leader live?
                                               ├─▶ identity/   may this member take part, and in which cluster?
                                               ├─▶ peers.py    who are the members, and which of them are reachable?
                                               └─▶ links/      the connections to them and to apply

Each imports only from those below it. Start with loop/raftd.py.
"""
