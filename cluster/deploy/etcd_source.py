"""Reads etcd's data for a move to kvorum (etcd_move.py): a snapshot for a trial restore while etcd still serves, and
its final state after it has stopped."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import replace

from cluster.deploy import sources
from cluster.deploy.inventory import Backup
from cluster.deploy.keyring import Source
from cluster.deploy.steps import Refusal
from kvorum._shared.backup import snapshot_file
from kvorum._shared.bbolt import Damaged


def trial(endpoints: Sequence[str], path: str) -> Source:
    """Save a snapshot of etcd as `path`, and describe it. Raises Refusal.

    This runs etcdctl, which supports every way to log in, and takes the credentials from the operator's variables.
    """
    if not shutil.which("etcdctl"):
        raise Refusal("a move from etcd needs etcdctl on this machine, and its ETCDCTL_ variables for etcd's root user")
    failures = []
    for endpoint in endpoints:
        # `snapshot save` would wait for an unreachable member without a limit.
        failure = _etcdctl(endpoint, "endpoint", "status") or _etcdctl(endpoint, "snapshot", "save", path)
        if not failure:
            source = sources.of_snapshot(Backup(endpoint), path)
            if not source.etcd_members:
                raise Refusal(f"{endpoint} is not served by etcd")
            return source
        failures.append(f"{endpoint}: {failure}")
    raise Refusal("\n".join(["cannot save a snapshot of etcd; check FROM_ETCD and the ETCDCTL_ variables:", *failures]))


def _etcdctl(endpoint: str, *arguments: str) -> str:
    """Run etcdctl against one endpoint. Returns its error text, or "" if it succeeds."""
    environment = os.environ | {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": endpoint}
    command = ["etcdctl", *arguments]
    done = subprocess.run(command, env=environment, input="", capture_output=True, text=True, check=False)
    if done.returncode == 0:
        return ""
    return done.stderr.strip()[-500:] or f"exit code {done.returncode}"


def final(databases: Mapping[str, str]) -> Source:
    """Describe etcd's final state: the database with the highest applied index among those of the stopped members.
    `databases` has their paths by host. Raises Refusal."""
    newest = max(sorted(databases), key=lambda alias: _applied_index(alias, databases[alias]))
    source = sources.of_snapshot(Backup("etcd's database", newest), databases[newest], counts_keys=False)
    return replace(source, is_final=True)


def _applied_index(alias: str, path: str) -> int:
    with open(path, "rb") as file:
        try:
            meta = dict(snapshot_file.database(file.fileno()).entries(b"meta"))
        except Damaged as damage:
            raise Refusal(f"etcd's database on {alias} is damaged: {damage}") from damage
    return int.from_bytes(meta.get(b"consistent_index", b""), "big")
