"""Decides from the members' metrics whether the values of a Helm release take effect, and if not, says what to do.

The Helm chart runs this check as a hook, through `member can-scale` (statefulset.py).

A printed command names its namespace and its members, so that it means the same later and on another machine. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from kvorum._shared import metrics_page
from kvorum._shared.overview.quorum import Answer, Verdict

_AFTER_ROLLBACK = (
    "If this was a rollback, Helm accepts no upgrade yet: first roll back to the revision that `helm history` shows "
    "as deployed."
)


class Release(NamedTuple):
    name: str
    """The name of the StatefulSet."""
    kubectl: str
    """The start of a printed kubectl command, with the namespace if that is known."""
    replicas: int
    restore: str = ""
    """A hash of the chart's values `restore.from` and `restore.point`, or "" if they request no restore."""
    forced: str = ""
    """The pod that the chart's value `forceNewCluster` tells to continue as the only member, or ""."""
    is_applied: bool = False
    """Whether Helm has already changed the StatefulSet."""


class Report(NamedTuple):
    """What a pod's metrics say. `applied` is how many Raft entries it has applied, which shows the newest report."""

    applied: float
    members: list[tuple[str, str]]
    """The name and the ID of each member that the pod knows."""
    has_leader: bool
    restored: str
    """The hash of the restore from which the pod's data comes, as in Release.restore, or "" if it was not restored."""
    has_wrong_password: bool


def parse(page: bytes) -> Report | None:
    """Read a pod's /metrics page. None if the pod knows no members. Raises ValueError if it is no such page."""
    samples = metrics_page.samples(page)
    members = [(one.labels["name"], one.labels["server_id"]) for one in samples if one.name == "kvorum_cluster_member"]
    if not members:
        return None
    origins = [one.labels["restored"] for one in samples if one.name == "kvorum_initial_backup_info"]
    values = {one.name: one.value for one in samples}
    return Report(
        applied=values.get("etcd_server_proposals_applied_total", 0),
        members=members,
        has_leader=values.get("etcd_server_has_leader") == 1,
        restored=origins[0] if origins else "",
        has_wrong_password=values.get("kvorum_root_password_file_mismatch") == 1,
    )


def is_settled(release: Release, pods: int, reports: Sequence[Report]) -> bool:
    """Whether the reports suffice for a decision, so that the hook can stop waiting for the pods.

    Without pods, the hook waits only if a restore is requested. With pods, it waits for one that reports and has the
    right root password. Early reports can mislead: DNS can still have the addresses of deleted pods. Without `--wait`,
    Helm runs the hook before any pod has the new values, and a pod may wait for a Secret that the operator creates
    afterwards.
    """
    if not pods:
        return not release.restore
    return any(not report.has_wrong_password for report in reports)


def decide(release: Release, pods: int, reports: Sequence[Report]) -> Verdict:
    """Whether the Helm release may proceed, with a text for the operator. `pods` is the number of existing pods.

    It may not if a requested restore is ignored, a member loses its pod, `forceNewCluster` is new although there is a
    leader, or the root password is wrong. The answer is unknown if pods would be deleted and none has reported.
    """
    name = release.name
    replicas = release.replicas
    if not reports and pods <= replicas:
        return Verdict(Answer.YES, f"No member responds, and {name} has no pod that would be deleted.")
    if not reports:
        return Verdict(
            Answer.UNKNOWN,
            f"It is unknown whether {name} can have {replicas} replicas: no pod reports the members. Keep the number "
            "of replicas until the cluster runs, and allow this pod to reach the members' metrics ports.",
        )
    checks = (_ignored_restore, _members_without_pods, _needless_force, _wrong_password)
    refusals = [text for check in checks if (text := check(release, reports))]
    if refusals:
        return Verdict(Answer.NO, "\n\n".join(refusals))
    return Verdict(Answer.YES, f"All members keep their pods with {replicas} replicas.")


def _ignored_restore(release: Release, reports: Sequence[Report]) -> str:
    """The text of the refusal if a restore is requested but a pod has other data, and otherwise ""."""
    if not release.restore or all(report.restored == release.restore for report in reports):
        return ""
    return (
        f"restore.from restores nothing: the volumes of {release.name} already have data, which stays as it is.\n"
        "- To restore, install a second release with these values under another name, and move the clients to it.\n"
        "  See docs/install/kubernetes.md#restore.\n"
        "- To keep this data, run `helm upgrade` without the values of `restore`. With --reuse-values, add:\n"
        "    --set restore.from=,restore.point=,restore.claim=,restore.envSecret=,restore.keySecret="
    )


def _members_without_pods(release: Release, reports: Sequence[Report]) -> str:
    """The text of the refusal if the number of replicas leaves a member without a pod, and otherwise ""."""
    name = release.name
    kubectl = release.kubectl
    replicas = release.replicas
    # Pods are named NAME-ORDINAL, and a StatefulSet keeps only the ordinals below `replicas`.
    newest = max(reports, key=lambda report: report.applied)
    dropped = []
    for member, member_id in newest.members:
        ordinal = re.fullmatch(rf"{re.escape(name)}-([0-9]+)", member)
        if ordinal and int(ordinal[1]) >= replicas:
            dropped.append((int(ordinal[1]), member, member_id))
    if not dropped:
        return ""
    dropped.sort(reverse=True)
    if release.is_applied:
        return (
            f"With {replicas} replicas, these members have no pod but count toward the quorum: "
            f"{', '.join(member for _, member, _ in dropped)}.\n"
            f"Run `helm upgrade` with --set replicas={dropped[0][0] + 1}. Then you can shrink the cluster: "
            f"see docs/install/kubernetes.md#shrink.\n{_AFTER_ROLLBACK}"
        )
    lines = [
        f"With {replicas} replicas, members would lose their pods but still count toward the quorum. To shrink:",
        "1. Remove these members, one at a time:",
        *(f"     {kubectl} exec {name}-0 -- kvorumctl member remove {id}  # {member}" for _, member, id in dropped),
        "2. Repeat the upgrade or the rollback.",
        "3. Delete their volumes, which cannot be used again:",
        f"     {kubectl} delete pvc {' '.join(f'data-{member}' for _, member, _ in dropped)}",
    ]
    return "\n".join(lines)


def _needless_force(release: Release, reports: Sequence[Report]) -> str:
    if not release.forced or not any(report.has_leader for report in reports):
        return ""
    return (
        f"{release.name} has a leader, so {release.forced} must not continue alone: forceNewCluster is for a lost "
        f"majority.\nRun `helm upgrade` with --set forceNewCluster=.\n{_AFTER_ROLLBACK}"
    )


def _wrong_password(release: Release, reports: Sequence[Report]) -> str:
    """The text of the refusal if every pod reports a wrong root password, and otherwise "".

    Before Helm has changed the StatefulSet, a mismatch is no reason to refuse: the change may be its repair.
    """
    if not release.is_applied or not all(report.has_wrong_password for report in reports):
        return ""
    return (
        "rootPassword.secret does not have root's password, so the backup agent and kvorumctl in the pods cannot log "
        "in.\nPut root's password into the Secret, or give root the Secret's password:\n"
        f"    {release.kubectl} exec {release.name}-0 -- kvorum reset-root-password\n"
        f"Then run `helm upgrade` with the same values.\n{_AFTER_ROLLBACK}"
    )
