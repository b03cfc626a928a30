"""The parts of `make soak`. A test file belongs to the part that lists its longest prefix, so none is left out."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple


class Part(NamedTuple):
    name: str
    prefixes: tuple[str, ...]
    """Paths below tests/."""
    builds: tuple[str, ...] = ()
    """Functions, as "module:name", that run before the tests and keep their results in build/. A test would call them
    too, but their minutes would count against its timeout."""
    idle: tuple[str, ...] = ()
    """Prefixes of its files whose timed cases hardly use the CPU. One of those runs for each core."""
    also_runs: tuple[str, ...] = ()
    """Prefixes of the test files of other parts that its tests run or read."""
    reads_manual: bool = True
    """Whether its tests execute, read or package a page."""
    reads_records: bool = False
    """Whether its tests check the changelog, the recorded benchmarks or a picture, in the clone or in a package."""


ETCD = "tests.etcd_build:programs"
PACKAGES = ("tests.system.harness.machines:debians", "tests.system.harness.packages:all_packages")
MODELS = ("deploy/", "raft/", "storage/", "kvorum/undo/", "kvorum/ctl/files/", "kvorum/ctl/history/", "watch/")

PARTS = (
    Part(
        "units",
        ("", "kvorum/_shared/backup/", "kvorum/ctl/backup/", "kvorum/ctl/migration/"),
        ("tests.kvorum._shared.backup.seaweed:program",),
        also_runs=(*MODELS, "kvorum/test_wire"),
        reads_records=True,
    ),
    Part("models", MODELS, reads_manual=False),
    Part("simulation", ("simulation/",), reads_manual=False),
    Part(
        "clients",
        ("bindings/", "kvorum/", "system/client/", "system/console/"),
        (ETCD,),
        idle=("bindings/test_stalls", "system/client/test_slow_links", "system/client/test_stalled_connections"),
        reads_records=True,
    ),
    Part(
        "releases",
        ("releases/test_old_clients",),
        ("tests.releases.test_old_clients:release",),
        also_runs=("bindings/",),
    ),
    Part("api", ("system/api/", "system/security/"), (ETCD,), reads_manual=False),
    Part("faults", ("system/faults/",)),
    Part(
        "member-states",
        ("system/member_states/",),
        (ETCD, "tests.system.member_states.libraries:commands"),
        reads_manual=False,
    ),
    Part("sharing", ("system/sharing/",), reads_manual=False),
    Part("members", ("system/members/",)),
    Part("operations", ("system/", "slips/"), (ETCD, "tests.kvorum._shared.backup.seaweed:program")),
    Part("alerts", ("monitoring/", "system/operations/test_drills", "system/operations/test_dashboards")),
    Part("etcd-clients", ("system/realclients/",), (ETCD, "tests.system.realclients.kubernetes:program")),
    Part("etcd-suite", ("system/etcd_suite/",), (ETCD, "tests.etcd_build:common_tests"), reads_manual=False),
    Part(
        "pip",
        ("system/operations/test_installation", "system/operations/test_newest_python"),
        also_runs=("",),
        reads_records=True,
    ),
    Part(
        "packages",
        ("test_bundled", *(f"system/operations/test_{name}" for name in ("archive", "image", "shipped_libraries"))),
        (ETCD, PACKAGES[1]),
        also_runs=(
            *("native/", "gateway/", "config/", "supervisor/", "kvorum/"),
            *("system/operations/test_tls_chains", "system/realclients/", "system/security/"),
        ),
        reads_records=True,
    ),
    Part(
        "kubernetes",
        ("system/kubernetes/", "helm/", "slips/test_chart"),
        (
            "tests.system.kubernetes.programs:installed",
            "tests.system.kubernetes.programs:image",
            "tests.system.harness.packages:previous_image",
        ),
    ),
    Part(
        "hosts",
        tuple(f"system/operations/test_{name}" for name in ("deploy", "package_upgrade", "secured_by_hand", "servers")),
        PACKAGES,
        reads_records=True,
    ),
    Part(
        "recoveries",
        ("system/operations/test_recoveries", "system/operations/test_etcd_move"),
        (ETCD, *PACKAGES),
    ),
)


def files_of(part: Part, parts: Sequence[Part], root: Path) -> list[str]:
    """Its test files, relative to `root`."""
    owners = {f"tests/{prefix}": one for one in parts for prefix in one.prefixes}
    files = sorted(path.relative_to(root).as_posix() for path in root.glob("tests/**/test_*.py"))
    return [file for file in files if owners[max(filter(file.startswith, owners), key=len)] == part]
