"""The members of an etcd, from its newest Raft snapshot and the membership changes in its WAL.

    etcd 3.4, 3.5   list the members of the v2 store, which a file TERM-INDEX.snap has. They write the database's bucket
                    `members` too, but never read it, and it can be wrong: the restore of 3.4 leaves the former members
                    in it, and early releases of 3.5 do not update a member's name or URLs.
    etcd 3.6        lists that bucket, former members included, and copies it into the v2 store of each such file. As
                    before, only the IDs in Raft's configuration take part, which that file has too.
    etcd 3.7        also rebuilds Raft's configuration from the bucket when it starts. A former member then counts
                    for the quorum, and is in the next such file.

So the changes are applied to those members of the v2 store that are in Raft's configuration. If the WAL is read from
its beginning, they are applied to an empty cluster instead. The bucket is the starting point only if both are missing.

etcd logs a change first, and validates it when it applies it (RaftCluster.ValidateConfigurationChange). So the WAL also
has the changes that etcd has refused, and the same rules must be applied here:

    any change    the ID is not that of a removed member
    add           the ID and the peer URLs are new; a learner does not exceed --max-learners
    promote       the member exists
    update        the member exists, and no other has one of the peer URLs
    remove        the member exists

No file records --max-learners, so the database shows whether a further learner was accepted. In doubt a member counts,
because a member of a larger cluster must never pass for a single one. Pure.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from cluster.datadir.etcd.etcd_wal import Entry, fields
from kvorum._shared.bbolt import Database

ADD, REMOVE, UPDATE, ADD_LEARNER = range(4)

Members = dict[int, tuple[str, list[str]]]
"""The name and the peer URLs for each id, learners included. A member that has never started has no name."""


class Member(NamedTuple):
    name: str
    urls: list[str]
    is_learner: bool


class Base(NamedTuple):
    """The members, and the IDs of the removed ones, as they were at the Raft index `position`."""

    position: int
    members: dict[int, Member]
    removed: set[int]


BEGINNING = Base(0, {}, set())


class _Change(NamedTuple):
    position: int
    kind: int
    id: int
    member: Member
    is_promotion: bool


def replay(database: Database, entries: Sequence[Entry], base: Base | None, *, applied: int, committed: int) -> Members:
    """The members after `entries`. Raises Damaged, and the errors of protobuf and JSON for malformed records.

    Args:
      base: a state after which `entries` have all membership changes; None to start from the database's members.
      applied: the database's `consistent_index`.
      committed: a removal after this index does not count.
    """
    stored = {int(id, 16): _member(record) for id, record in database.entries(b"members")}
    stored_removed = {int(id, 16) for id, _ in database.entries(b"members_removed")}
    changes = [_change(entry) for entry in entries]
    applied = max(applied, _last_stored_removal(changes, stored_removed))
    base = base or Base(applied, stored, stored_removed)
    members = dict(base.members)
    removed = set(base.removed)
    for change in changes:
        id = change.id
        is_applied = change.position <= applied
        # Skip a change that etcd has cancelled (ID 0) or must refuse, and one that `base` reflects already.
        if not id or id in removed or change.position <= base.position:
            continue
        if change.kind == REMOVE:
            if id in members and change.position <= max(applied, committed):
                del members[id]
                removed.add(id)
        elif change.is_promotion:
            if id in members:
                members[id] = members[id]._replace(is_learner=False)
        elif _takes_a_used_url(change, members):
            continue
        elif change.kind == UPDATE:
            if id in members:
                members[id] = members[id]._replace(urls=change.member.urls)
        elif id not in members:
            # A second learner may have exceeded --max-learners. It did if the database has applied the change, and yet
            # has no trace of the member.
            is_further_learner = change.kind == ADD_LEARNER and any(other.is_learner for other in members.values())
            is_refused = is_further_learner and is_applied and id not in stored and id not in stored_removed
            if not is_refused:
                members[id] = change.member
    names = {id: member.name for id, member in stored.items()}
    return {id: (names.get(id) or member.name, member.urls) for id, member in members.items()}


def _last_stored_removal(changes: Sequence[_Change], stored_removed: set[int]) -> int:
    """The Raft index of the last removal of a member that the database reflects, or 0. etcd 3.4 stores a removal
    without advancing `consistent_index`, so this index can be higher."""
    first: dict[int, int] = {}  # a repeated removal is refused, so the database does not show it
    for change in changes:
        if change.kind == REMOVE and change.id in stored_removed:
            first.setdefault(change.id, change.position)
    return max(first.values(), default=0)


def _takes_a_used_url(change: _Change, members: dict[int, Member]) -> bool:
    used = {url for id, member in members.items() if id != change.id for url in member.urls}
    return not used.isdisjoint(change.member.urls)


def _change(entry: Entry) -> _Change:
    # raftpb.ConfChange: field 2 is the type, 3 the member's ID, and 4 the member as JSON.
    message = fields(entry.data)
    context = message.get(4) or b"{}"
    is_promotion = bool(json.loads(context).get("isPromote"))
    return _Change(entry.position, message.get(2, ADD), message.get(3, 0), _member(context), is_promotion)


def _member(record: bytes) -> Member:
    attributes = json.loads(record)
    urls = [str(url) for url in attributes.get("peerURLs") or ()]
    return Member(str(attributes.get("name", "")), urls, bool(attributes.get("isLearner")))
