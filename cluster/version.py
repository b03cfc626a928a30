"""The versions that kvorum reports to users and to etcd's clients."""

from __future__ import annotations

import json

from kvorum import __version__

KVORUM = __version__
"""The version of this release of kvorum."""

ETCD = "3.7.0"
"""The etcd version whose API kvorum implements. Clients query it to decide which features to use.

Each member reports its own. The cluster version and the storage version in Status and /version are the lowest of all
members, as in etcd, so they rise when the last member is upgraded."""

ETCD_FIRST = "3.6.0"
"""The etcd version assumed for members of the early releases, which did not publish one."""

FEATURE_LEVEL = 5
"""The highest feature level that this version supports.

A cluster's feature level selects the rules by which all its members apply log entries
(cluster/apply/proposer/features.py). The early releases 03e358d and 89e0005 support only level 0.
"""


def page(cluster: str) -> bytes:
    """The body of GET /version. `cluster` is the cluster version, or "" while it is unknown."""
    versions = {"etcdserver": ETCD, "etcdcluster": cluster or "not_decided", "storage": cluster or "unknown"}
    return json.dumps(versions | {"kvorum": KVORUM}, separators=(",", ":")).encode()
