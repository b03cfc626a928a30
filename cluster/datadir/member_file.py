"""Reads and encodes member.json, also under the names that it has during a restore and a migration."""

from __future__ import annotations

import json
import os
import re
from typing import Any, NamedTuple

from cluster.config.initial_cluster import Member
from cluster.config.node import NodeConfig
from cluster.datadir import access
from cluster.datadir.unusable import UnusableDataDir
from cluster.runtime.exits import Exit
from storage import formats


class Identity(NamedTuple):
    """The fields of member.json (docs/internals/formats.md). A field that the file lacks, as it may if an earlier
    release wrote it, has its default.

    Attributes:
      joined: the member got its identity from a running cluster.
      members: the members at its first start.
      snapshot_id: identifies the backup from which the cluster was restored; 0 if there was none.
      adopted: whether the restore was an automatic import of etcd's data.
      restored_wal_dir: where the restore put the WAL. It is dropped when a start rewrites the file for another reason.
    """

    cluster_id: int
    member_id: int
    name: str
    token: str | None = None
    joined: bool = False
    members: tuple[Member, ...] | None = None
    snapshot_id: int = 0
    adopted: bool | None = None
    restored_wal_dir: str | None = None

    @classmethod
    def of(cls, config: NodeConfig) -> Identity:
        token = config.initial_cluster_token
        return cls(
            config.cluster_id, config.member_id, config.name, token, config.joined, config.members, config.snapshot_id
        )

    @property
    def history_id(self) -> int:
        """The cluster's ID combined with that of the backup from which it was restored, if any. It tells apart clusters
        that have the same ID but began with different data (NodeConfig.history_id)."""
        return self.cluster_id ^ self.snapshot_id

    @property
    def may_lack_receipt(self) -> bool:
        """Whether an earlier release has restored this member. Such a release did not record which data of etcd in the
        same directory the restore replaced (etcd/etcd_receipt.py)."""
        return bool(self.snapshot_id) and not self.joined and self.adopted is None

    def encode(self) -> str:
        fields: dict[str, object] = {
            "format": formats.DIRECTORY,
            "cluster_id": f"{self.cluster_id:x}",
            "member_id": f"{self.member_id:x}",
            "name": self.name,
            "token": self.token,
            "joined": self.joined,
            "members": [[f"{id:x}", name, address, *more] for id, name, address, more in self.members or ()],
            "snapshot_id": f"{self.snapshot_id:x}",
        }
        if self.restored_wal_dir is not None:
            fields["restored_wal_dir"] = self.restored_wal_dir
        if self.adopted is not None:
            fields["adopted"] = self.adopted
        return json.dumps(fields, indent=1) + "\n"


def read(data_dir: str, name: str) -> Identity | None:
    """The identity in the file `name`; None if the file is missing. Raises UnusableDataDir if it is unreadable, damaged
    or of another format."""
    path = os.path.join(data_dir, name)
    try:
        with open(path, encoding="utf-8") as file:
            fields = json.load(file)
    except FileNotFoundError:
        return None
    except (ValueError, OSError) as error:
        raise UnusableDataDir(Exit.DAMAGED, f"cannot read {path}: {error}{access.explain(error)}") from error
    if not isinstance(fields, dict) or {"format", "cluster_id", "member_id", "name"} - fields.keys():
        raise UnusableDataDir(Exit.DAMAGED, f"{path} is damaged: a required field is missing")
    if fields["format"] != formats.DIRECTORY:
        raise UnusableDataDir(
            Exit.USAGE, f"{path} has format {fields['format']}; this version reads format {formats.DIRECTORY}"
        )
    try:
        return _decode(fields)
    except (ValueError, TypeError, AttributeError) as error:
        raise UnusableDataDir(Exit.DAMAGED, f"{path} is damaged: {error}") from error


def _decode(fields: dict[str, Any]) -> Identity:
    snapshot_id = str(fields.get("snapshot_id", 0))
    if not re.fullmatch("[0-9a-f]{1,16}", snapshot_id):
        raise ValueError(f"{fields['snapshot_id']!r} is not a valid snapshot_id")
    member_id = int(fields["member_id"], 16)
    members = None
    if "members" in fields:
        members = tuple(
            Member(int(id, 16), name, address, tuple(more)) for id, name, address, *more in fields["members"]
        )
        if member_id not in {member.id for member in members}:
            raise ValueError(f"member {member_id:x} is not among its members")
    return Identity(
        cluster_id=int(fields["cluster_id"], 16),
        member_id=member_id,
        name=fields["name"],
        token=fields.get("token"),
        joined=bool(fields.get("joined")),
        members=members,
        snapshot_id=int(snapshot_id, 16),
        adopted=fields.get("adopted"),
        restored_wal_dir=fields.get("restored_wal_dir"),
    )
