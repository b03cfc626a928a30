"""The commands about the cluster: member, endpoint, check, top, alarm, defrag, move-leader and downgrade.

The survey and its diagnosis are in kvorum._shared.overview, because a node's status page shows them too.
"""
