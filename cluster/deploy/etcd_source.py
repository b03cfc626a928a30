"""Reads etcd's data for a move to kvorum (etcd_move.py): a snapshot for a trial restore while etcd still serves, and
its final state after it has stopped.

A restore can have left former members in etcd's database (cluster/datadir/etcd/etcd_members.py). They do not count, so
the members are those that etcd lists.
"""

from __future__ import annotations

import json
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
        try:
            _etcdctl(endpoint, "endpoint", "status")  # `snapshot save` waits for an unreachable member without a limit
            _etcdctl(endpoint, "snapshot", "save", path)
            listed = json.loads(_etcdctl(endpoint, "member", "list", "--write-out=json"))["members"]
        except subprocess.CalledProcessError as error:
            failures.append(f"{endpoint}: {error.stderr.strip()[-500:] or f'exit code {error.returncode}'}")
            continue
        source = sources.of_snapshot(Backup(endpoint), path)
        if not source.etcd_members:
            raise Refusal(f"{endpoint} is not served by etcd")
        names = {f"{member['ID']:x}": member.get("name") for member in listed}
        return replace(source, etcd_members={id: name or id for id, name in names.items()})
    raise Refusal("\n".join(["cannot save a snapshot of etcd; check FROM_ETCD and the ETCDCTL_ variables:", *failures]))


def _etcdctl(endpoint: str, *arguments: str) -> str:
    """Run etcdctl against one endpoint, and return its output. Raises CalledProcessError."""
    environment = os.environ | {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": endpoint}
    environment.pop("ETCDCTL_WRITE_OUT", None)  # etcdctl refuses a variable together with its flag
    command = ["etcdctl", *arguments]
    return subprocess.run(command, env=environment, input="", capture_output=True, text=True, check=True).stdout


def final(databases: Mapping[str, str], tried: Source | None = None) -> Source:
    """Describe etcd's final state: the database with the highest applied index among those of the stopped members.
    `databases` has their paths by host, and `tried` is this run's result of `trial`. Raises Refusal."""
    newest = max(sorted(databases), key=lambda alias: _applied_index(alias, databases[alias]))
    source = sources.of_snapshot(Backup("etcd's database", newest), databases[newest], counts_keys=False)
    former = _former_members(tried) if tried else set()
    members = {id: name for id, name in source.etcd_members.items() if id not in former}
    return replace(source, etcd_members=members, is_final=True)


def _former_members(tried: Source) -> set[str]:
    """The IDs that are in the trial's snapshot, although etcd did not list them."""
    with open(tried.path, "rb") as file:
        stored = {id.decode() for id, _ in snapshot_file.database(file.fileno()).entries(b"members")}
    return stored - tried.etcd_members.keys()


def _applied_index(alias: str, path: str) -> int:
    with open(path, "rb") as file:
        try:
            meta = dict(snapshot_file.database(file.fileno()).entries(b"meta"))
        except Damaged as damage:
            raise Refusal(f"etcd's database on {alias} is damaged: {damage}") from damage
    return int.from_bytes(meta.get(b"consistent_index", b""), "big")
