"""What a member says that it holds, in a form that is recorded from a release and compared after an upgrade."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import METHODS, Method
from tests.system.harness.cluster import Cluster

ALL = {"key": b"\0", "range_end": b"\0"}


def call(cluster: Cluster, node: int, method: Method, **fields: Any) -> Any:
    return cluster.request(node, method, METHODS[method].request(**fields))


def serves(cluster: Cluster, node: int) -> bool:
    """Whether a linearizable read succeeds. /health also fails during an alarm."""
    try:
        cluster.request(node, Method.RANGE, pb.RangeRequest(key=b"x"), timeout=1)
    except kvorum.KvorumError, TimeoutError:
        return False
    return True


def digest(items: Iterable[bytes]) -> str:
    """The number of items, and a checksum."""
    listed = list(items)
    return f"{len(listed)} {hashlib.sha256(repr(listed).encode()).hexdigest()[:16]}"


def data(cluster: Cluster, node: int) -> dict[str, Any]:
    """What a snapshot holds, too."""
    revision = call(cluster, node, Method.RANGE, key=b"x").header.revision
    hashed = call(cluster, node, Method.HASH_KV, revision=revision, ordered=True)
    compacted = hashed.compact_revision
    found = {"revision": revision, "compacted": compacted, "hash": hashed.hash}
    for at in (compacted, (compacted + revision) // 2, revision):
        keys = call(cluster, node, Method.RANGE, **ALL, revision=at).kvs
        found[f"keys at {at}"] = digest(kv.SerializeToString() for kv in keys)
    found["events"] = digest(_events(cluster, node, compacted + 1, revision))
    found["leases"] = {}
    for lease in call(cluster, node, Method.LEASE_LEASES).leases:
        about = call(cluster, node, Method.LEASE_TIME_TO_LIVE, ID=lease.ID, keys=True)
        found["leases"][str(lease.ID)] = [about.grantedTTL, digest(sorted(about.keys))]
    found["alarms"] = [[alarm.memberID, alarm.alarm] for alarm in call(cluster, node, Method.ALARM).alarms]
    found["users"] = users(cluster, node) or []
    return found


def users(cluster: Cluster, node: int) -> list[str] | None:
    """None: this release has no users."""
    try:
        return list(call(cluster, node, Method.USER_LIST).users)
    except errors.Refused as refused:
        if "unknown method" in str(refused):
            return None
        raise


def identity(cluster: Cluster, node: int) -> dict[str, Any]:
    listed = call(cluster, node, Method.MEMBER_LIST)
    return {"cluster": listed.header.cluster_id, "members": {member.name: member.ID for member in listed.members}}


def _events(cluster: Cluster, node: int, first: int, last: int) -> list[bytes]:
    """Those of the prefix k/, with their previous values. The last revision must change such a key."""
    found = []
    with kvorum.client(cluster.endpoint(node), timeout=30, discover=False) as client:
        events, cancel = client.watch_prefix("k/", start_revision=first, prev_kv=True)
        for event in events:
            found.append(repr((type(event).__name__, event.key, event.value, event.prev_value)).encode())
            if event.mod_revision == last:
                cancel()
    return found
