"""Restores a single member without a bump, so that its revision goes back under running clients."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import kvorum
from cluster.cli import local
from tests.conftest import environment
from tests.system.harness.cluster import ROOT, Cluster
from tests.timing import HANG_SECONDS

_SETTINGS = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")


def backup_of(cluster: Cluster) -> Path:
    """Save a snapshot, and return its path."""
    path = cluster.directory / "backup.db"
    with kvorum.client(cluster.endpoint(0), timeout=HANG_SECONDS) as client, path.open("wb") as file:
        client.snapshot(file)
    return path


def restore(cluster: Cluster, backup: Path) -> None:
    """Replace the member's data by the backup, and start it again."""
    cluster.destroy(0)
    shutil.rmtree(cluster.data_dir(0))
    flags = [flag for flag in local.arguments(cluster.places, cluster.places[0], {}) if flag.startswith(_SETTINGS)]
    command = cluster.command(0, ["snapshot", "restore", str(backup), *flags])
    subprocess.run(command, cwd=ROOT, env=environment(), check=True)
    cluster.start(0)
