"""The change feed and the times of revisions on real processes."""

from __future__ import annotations

import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from tests.system.harness.cluster import Cluster


@pytest.mark.soak
def test_positions_and_times_hold_at_every_member_until_the_cluster_is_forced_anew(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster, ExitStack() as stack:
        clients = [stack.enter_context(kvorum.client([each], discover=False)) for each in cluster.endpoints]
        position, before = clients[0].changes().position, time.time()
        lease = clients[0].lease(600)
        revisions = [client.put("k", "v" * 50, lease=lease).header.revision for client in clients]
        lease.revoke()
        times = clients[0].revision_times(revisions)
        assert all(each is not None and before - 0.3 <= each <= time.time() for each in times)
        cluster.destroy(1)
        cluster.start(1)
        assert [client.revision_times(revisions) for client in clients] == [times] * 3
        assert clients[2].revision_at(time.time()) == revisions[-1] + 1

        changes, more, calls = b"", True, 0
        while more:
            response = clients[calls % 3].changes(position, max_bytes=1)
            changes, position, more, calls = changes + response.changes, response.position, response.more, calls + 1
        kinds = [change.WhichOneof("kind") or "event" for change in pb.ChangeList.FromString(changes).changes]
        assert [kind for kind in kinds if kind != "time_ms"] == ["lease", *["event"] * 4, "lease_ended"]

        clients[0].add_user("root", "secret")
        clients[0].add_role("root")
        clients[0].grant_role("root", "root")
        clients[0].add_user("other", "secret")
        clients[0].enable_auth()
        with kvorum.client(cluster.endpoints, user="other", password="secret") as other:
            assert other.revision_times(revisions) == times
            with pytest.raises(errors.PermissionDenied):
                other.changes(position)
        with kvorum.client([cluster.endpoint(0)], discover=False, user="root", password="secret") as root:
            assert root.changes(position).changes
            root.disable_auth()

        cluster.destroy(1)
        cluster.destroy(2)
        with pytest.raises((errors.Unavailable, errors.Ambiguous)):
            clients[0].changes(position, timeout=1)
        cluster.destroy(0)
        cluster.start(0, settings={"force-new-cluster": "true"})
        with pytest.raises(errors.HistoryChanged):
            clients[0].changes(position)
        assert clients[0].changes().position.history != position.history
