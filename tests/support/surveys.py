"""Members as a survey of the cluster reports them, made by hand."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.survey import Seen

GB = 10**9
DISK = 'kvorum_disk_free_bytes{directory="data"}'
METRICS = {"kvorum_time_seconds": 1e9, DISK: 100.0 * GB}


def seen(
    id: int, *, learner: bool = False, error: str = "", metrics: dict[str, float] | None = None, **status: object
) -> Seen:
    """A healthy member n1, n2 ..., led by n1, but for what is said."""
    one = Seen(pb.Member(ID=id, name=f"n{id}", isLearner=learner), f"tcp://n{id}:2381")
    one.error = error
    if not error:
        told = {"leader": 1, "raftTerm": 2, "raftIndex": 100_000, "raftAppliedIndex": 100_000, "dbSize": 1000} | status
        shown = [pb.Metric(name=name, value=value) for name, value in (METRICS | (metrics or {})).items()]
        one.status = pb.StatusResponse(isLearner=learner, metrics=shown, **told)  # type: ignore[arg-type]
        one.clock_seconds = 0.0, 0.001
    return one


def links(
    peers: Iterable[int], unreachable: Collection[int] = (), silent_urls: Collection[int] = ()
) -> dict[str, float]:
    """The metrics with which a member reports its links to `peers`."""
    metrics = {}
    for id in peers:
        metrics[f'etcd_network_active_peers{{Remote="{id:x}"}}'] = float(id not in unreachable)
        metrics[f'kvorum_raft_peer_url_answers{{server_id="{id:x}"}}'] = float(id not in {*unreachable, *silent_urls})
    return metrics
