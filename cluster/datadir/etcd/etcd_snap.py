"""Reads etcd's newest Raft snapshot, the file TERM-INDEX.snap, and the requests to its v2 store since.

snappb.Snapshot    2: raftpb.Snapshot
raftpb.Snapshot    1: the v2 store as JSON    2: metadata, whose field 1 is the configuration
configuration      1: a voter's ID    2: a learner's ID    both are repeated

the v2 store       /0/members/ID/raftAttributes   peer URLs       /0/removed_members/ID
                   /0/members/ID/attributes       name            /1/...   the keys of clients
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, NamedTuple

from cluster.datadir.etcd import etcd_replay
from cluster.datadir.etcd.etcd_members import Base, Member
from cluster.datadir.etcd.etcd_wal import all_fields, fields

_ATTRIBUTES = re.compile(rb"/0/members/([0-9a-f]+)/attributes")


class Snap(NamedTuple):
    """A Raft snapshot. `base` is None if there is no file, or if its v2 store lacks a member."""

    position: int = 0
    base: Base | None = None
    has_v2_keys: bool = False


def newest(directory: Path) -> Snap:
    """The newest snapshot in etcd's folder `snap`. Raises OSError, and the errors of protobuf and JSON."""
    path = max(directory.glob(f"{'[0-9a-f]' * 16}-{'[0-9a-f]' * 16}.snap"), default=None)
    if path is None:
        return Snap()
    position = int(path.name[17:33], 16)
    snapshot = fields(fields(path.read_bytes())[2])
    root = json.loads(snapshot.get(1) or b"{}").get("Root", {})
    configuration = fields(snapshot.get(2, b"")).get(1, b"")
    ids = {id for number, id in all_fields(configuration) if number in (1, 2)}
    listed = {int(id, 16): _member(node) for id, node in _children(root, "0", "members").items()}
    removed = {int(id, 16) for id in _children(root, "0", "removed_members")}
    base = Base(position, {id: listed[id] for id in sorted(ids)}, removed) if ids and ids <= listed.keys() else None
    return Snap(position, base, bool(_children(root, "1")))


def _children(node: dict[str, Any], *path: str) -> dict[str, Any]:
    """The entries of the v2 store's directory at `path` below `node`; empty if there is no such directory."""
    children: dict[str, Any] = node.get("Children") or {}
    return _children(children.get(path[0], {}), *path[1:]) if path else children


def _member(node: dict[str, Any]) -> Member:
    records = {name: json.loads(child["Value"]) for name, child in _children(node).items()}
    raft = records["raftAttributes"]
    name = records.get("attributes", {}).get("name", "")
    return Member(str(name), [str(url) for url in raft.get("peerURLs") or ()], bool(raft.get("isLearner")))


class Requests:
    """Collects what requests to the v2 store change: whether clients write keys, and the names that members publish
    when they start, by ID."""

    def __init__(self) -> None:
        self.writes_keys = False
        self.names: dict[int, str] = {}

    def add(self, entry: bytes) -> None:
        """Take note of a normal Raft entry. Raises the errors of protobuf and JSON."""
        # Field 2 of a v2 request is its method, field 3 its path, and field 4 the value.
        request = etcd_replay.v2_request(entry) or {}
        if request.get(2) not in (b"PUT", b"POST"):
            return
        path = request.get(3, b"")
        if path.startswith(b"/1"):
            self.writes_keys = True
        elif published := _ATTRIBUTES.fullmatch(path):
            self.names[int(published[1], 16)] = str(json.loads(request[4]).get("name", ""))
