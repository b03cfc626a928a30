"""The Helm chart's value `forceNewCluster`: a request that one member start with --force-new-cluster, once.

    HELM_FORCE_REQUEST="NAME TIME"   the member, and the Unix time at which the value was set, or 0 if unknown
    DATA-DIR/forced.json             the TIME of the request that the member has answered

Every pod gets the variable at each start, for as long as the value stays in the release. Forcing again would drop the
writes that only the other members have. So the member ignores a request that it has answered, and one since which it
has had a leader: that outage is over, even if this member has not restarted. A new request has another TIME. One
without a time is new only after a start without a request, which deletes forced.json.

The file is durable before the node's processes start, and so before another member can join. After a crash before that,
the member is forced again, which changes nothing if it is already alone (cluster/datadir/force_new_cluster.py).

Two more answers are recorded, because the request would otherwise wait for a later start: a refusal because another
member runs, and that of a member whose volume is new, and which therefore has survived nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.datadir import files, records
from cluster.datadir.unusable import UnusableDataDir
from cluster.runtime import last_quorum, log
from cluster.runtime.exits import exit_for_write
from kvorum._shared.filesystem import exists, sync_dir

VARIABLE = "HELM_FORCE_REQUEST"


def apply(config: NodeConfig, environment: Mapping[str, str]) -> NodeConfig:
    """The settings, with --force-new-cluster if this member has a new request. Raises UnusableDataDir."""
    requested = _requested_time(config, environment)
    if requested is None:
        return config
    if reason := _reason_to_ignore(config, requested):
        log.warn(
            f"forceNewCluster is ignored, because {reason}. For another recovery, see "
            "docs/install/kubernetes.md#recover-from-a-lost-majority"
        )
        return config
    return config._replace(force_new_cluster=True)


def record(config: NodeConfig, environment: Mapping[str, str]) -> None:
    """Record durably that the member's request is answered, or that it has none. The data directory must be locked.

    Raises UnusableDataDir.
    """
    requested = _requested_time(config, environment)
    path = Path(config.data_dir, files.FORCED)
    if requested is None and exists(path):
        try:
            path.unlink()
            sync_dir(config.data_dir)
        except OSError as error:
            raise UnusableDataDir(exit_for_write(error), f"cannot delete {path}: {error.strerror}") from error
    elif requested is not None and (config.force_new_cluster or _is_new_member(config)):
        records.write(config.data_dir, files.FORCED, requested, is_required=True)


def _requested_time(config: NodeConfig, environment: Mapping[str, str]) -> int | None:
    """The TIME of the request, or None if there is none for this member."""
    name, _, time = environment.get(VARIABLE, "").partition(" ")
    return int(time) if name == config.name else None


def _reason_to_ignore(config: NodeConfig, requested: int) -> str:
    """Why the request with the TIME `requested` must not force this start, or "". Raises UnusableDataDir."""
    answered = records.read(config.data_dir, files.FORCED, int)
    if answered is not None and requested in (0, answered):
        return "this member has answered it"
    if _is_new_member(config):
        return "this member has never participated in a cluster"
    if 0 < requested * 1000 <= last_quorum.read(config.data_dir).time_ms:
        when = datetime.fromtimestamp(requested, UTC)
        return f"this member has had a leader since it was set, at {when:%FT%TZ} by the clock of Helm's machine"
    return ""


def _is_new_member(config: NodeConfig) -> bool:
    """Whether the member has yet to be admitted to its cluster, as on an empty or a newly restored volume."""
    return not exists(Path(config.data_dir, files.ADMITTED))
