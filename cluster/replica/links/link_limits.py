"""How the raft process divides the sources of its Poller: sockets and file descriptors.

A Poller has a fixed number of them (native/src/zmtp/poller.h). One too many would end the raft process at every start,
on every member. tests/test_related_limits.py checks that SOURCES_NEEDED fit. Pure.
"""

from __future__ import annotations

from typing import Final

from storage.log.configuration import MEMBERS_MAX

LINKS_MAX: Final = MEMBERS_MAX + 8
"""The limit on members that the raft process connects to. They include all members of the newest membership."""
EXPRESS_PEERS_MAX: Final = LINKS_MAX // 2
"""The largest number of peers at which each gets a second, express connection for heartbeats (peer_connections.py).
A scout (peer_scout.py) takes its place. With more peers, none gets either: the Poller would run out of slots."""
REMOVED_LINKS_MAX: Final = 8
"""The limit on connections to removed members, which are opened to notify them of their removal."""
FETCHERS_MAX: Final = 4
"""The limit on members whose snapshot requests are relayed at one time. It exceeds MEMBER_SNAPSHOTS_MAX
(cluster/apply/snapshots/sender.py). A further fetcher evicts the one that has been idle longest."""
OWN_SOURCES: Final = 3
"""The sources that the raft process always polls: the peer listener, the listener for apply, and the WAL."""

SOURCES_NEEDED: Final = LINKS_MAX + REMOVED_LINKS_MAX + FETCHERS_MAX + OWN_SOURCES

assert LINKS_MAX >= MEMBERS_MAX
assert 2 * EXPRESS_PEERS_MAX <= LINKS_MAX
