"""The connections of the raft process. The entry point is `RaftLink` in raft_link.py, and the other packages know only
its interface, `Link` in interface.py.

    raft_link.py ── the peer port, the socket to apply, and the ticks. peer_codec.py encodes the messages
       ├─▶ member_link.py, one for each peer: which connection takes a message
       │      ├─▶ peer_connections.py      those that this member dials, confirmed by peer_probe.py
       │      ├─▶ return_path.py           the one that the peer has dialled
       │      ├─▶ forwarded_proposals.py   what the connection in use has taken, so that it gets no copies
       │      ├─▶ peer_scout.py            whether a new peer URL answers, while the old one is still in use
       │      └─▶ peer_route.py            the peer URL to dial. peer_failures.py logs why that fails
       ├─▶ snapshot_relay.py   requests for snapshots, passed on to apply
       ├─▶ cluster_clock.py    the members' clocks, read by pings
       ├─▶ peer_releases.py    peers whose release is too old for a rolling upgrade
       └─▶ peer_versions.py    peers of another protocol version. version_page.py serves GET /version

link_limits.py divides the sockets among them.
"""
