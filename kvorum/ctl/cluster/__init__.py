"""The cluster's members, health and maintenance: the commands member, endpoint, check, top, alarm, defrag, move-leader
and downgrade.

The survey and its diagnosis are in kvorum._shared.overview, because a node's status page shows them too.
"""
