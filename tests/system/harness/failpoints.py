"""Finds the failpoints in the code, and runs a cluster in which a test can arm them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from cluster.datadir import files
from tests.system.harness.cluster import ROOT, Cluster

RUN_BY = {
    "cluster/replica/loop/raftd.py": "raft",
    "storage/log/wal.py": "raft",
    "cluster/apply/applyd.py": "apply",
    "cluster/apply/space/sweeper.py": "apply",
    "cluster/watch/delivery.py": "watch",
    "cluster/supervisor/supervisor.py": "supervisor",
    "cluster/datadir/data_dir.py": "supervisor",
    "cluster/datadir/epochs.py": "supervisor",
}
"""The process that runs the code of a file."""
TESTED_ELSEWHERE = {
    "cluster/apply/snapshots/exporter.py": "test_snapshot.py",
    "cluster/datadir/restore/target_dirs.py": "test_restore_refusals.py",
    "cluster/datadir/revision_bump.py": "test_revision_bump.py",
    "cluster/datadir/provisional.py": "tests/system/members/test_auto_join.py",
    "cluster/replica/identity/auto_join/applicant.py": "tests/simulation/test_auto_join.py",
    "cluster/replica/identity/auto_join/sponsor.py": "tests/simulation/test_auto_join.py",
    "cluster/apply/snapshots/fetcher.py": "test_catch_up.py",
    "storage/engine/rocks_compactions.py": "tests/storage/engine/test_blob_crash.py",
    "storage/snapshot/checkpoint.py": "test_catch_up.py",
    "storage/snapshot/replacement.py": "test_catch_up.py",
    "storage/snapshot/store_dir.py": "tests/storage/snapshot/test_store_dir.py",
    "storage/migrations/driver.py": "test_old_data.py",
}


def calls() -> Iterator[tuple[str, str, str]]:
    """Every call of `hit` outside its own module: the file, its text, and the argument."""
    for room in ("cluster", "storage", "native", "kvorum"):
        for path in sorted((ROOT / room).rglob("*.py")):
            name, text = str(path.relative_to(ROOT)), path.read_text()
            if name not in ("storage/failpoint.py", *TESTED_ELSEWHERE):
                for argument in re.findall(r"\bhit\(([^)]*)\)", text):
                    yield name, text, argument


def points() -> dict[str, str]:
    """Every failpoint in the code, with the process that reaches it."""
    return {
        point: RUN_BY[file]
        for file, text, argument in calls()
        for point in _spelled_out(argument.removeprefix("f").strip('"'), text)
    }


def _spelled_out(point: str, text: str) -> list[str]:
    """`datadir.{name}.before_rename` is one point for each name that a DataDir gives to `replace_file`."""
    if "{name}" not in point:
        return [point]
    literal = re.findall(r'replace_file\([^,()]+, "([^"]+)"', text)
    listed = [getattr(files, name) for name in re.findall(r"replace_file\(self\.path, files\.(\w+)", text)]
    names = dict.fromkeys([*literal, *listed])
    return [point.replace("{name}", name) for name in names]


POINTS = points()
RELEASE = {"journalBeforeRelease", "journalAfterRelease"}
NEW_NODE = {"datadir.member.json.before_rename", "datadir.member.json.after_rename"}
RESTORE = {"journalBeforeRestore", "journalAfterRestore"}
"""Reached by a snapshot from another member: test_catch_up.py."""
STRUCK = sorted(set(POINTS) - RELEASE - RESTORE - NEW_NODE)


class FailpointCluster(Cluster):
    """A cluster whose nodes read their failpoints from a file each."""

    def start(self, node: int, **options: object) -> None:  # type: ignore[override]
        super().start(node, KVORUM_FAILPOINT=f"@{self.points(node)}", **options)  # type: ignore[arg-type]

    def points(self, node: int) -> Path:
        return self.directory / f"points.{node}"

    def arm(self, node: int, text: str) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        new = self.points(node).with_suffix(".new")
        new.write_text(text)
        new.rename(self.points(node))

    def disarm(self, node: int) -> None:
        self.points(node).unlink()
