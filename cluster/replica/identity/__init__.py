"""Decides whether this member may take part in Raft, and in which cluster. The entry point is `IdentityGuard` in
guard.py; opening.py prepares its inputs. docs/internals/lost-data.md explains the mechanism and its terms.

Before a member participates, evidence accumulates, and one pure function decides:

    participation.py   the peers' verdicts    ──▶ ┐                                   ┌─▶ continue, join or found
    lookout.py         sightings of clusters  ──▶ ┼─ evidence.py ──▶ decision.py ──▶  ├─▶ wait
    auto_join/         responses to applying  ──▶ ┘  with the settings                ├─▶ apply for a new ID: auto_join/
                                                                                      └─▶ refuse: refusals.py

The lookout stores its sightings with known_clusters.py, and asks over peer_calls.py.

A member that has data can still turn out to have lost some, or to have been removed. These checks stop it:

    log_check.py             its log does not continue its store
    lost_entries.py          its log lacks entries that it has acknowledged
    overwritten_entries.py   the leader contradicts entries that it has committed
    divergence.py            a peer's membership comes from another history
    member_changes.py        it was removed. This module also proposes changes
    second_cluster.py        a survivor has continued without it

member_exchange.py sends the peers the membership, with the cluster's tokens (cluster_tokens.py).

Other processes need two parts as well, so they are elsewhere: cluster/ipc/sighting.py tells whose cluster a sighting
shows, and cluster/datadir/ reads and writes the records.
"""
