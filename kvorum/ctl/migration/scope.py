"""Chooses the ranges that a migration copies, and finds the keys that --overwrite would destroy in them.

    etcd    billing/ ──finished──▶ kvorum    a key under kvorum/migration/ records that
            shop/
            billing/ ◀──way back──           only this range, because etcd's other keys are still in use

Each migration leaves its position (copier.py) in its target. So the positions in the *source* tell which ranges it has
received, and from which cluster. A source without any has no such limit. Both directions follow the same rules.
But a rollback leaves such positions in etcd too, so a copy from etcd is never narrowed in silence (refuse_omissions).

Nothing here writes. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum._shared.cli import progress
from kvorum._shared.printable import printable
from kvorum.ctl.migration.copier import Position, Stop
from kvorum.ctl.migration.pages import Pages, same
from kvorum.ctl.migration.prefixes import count_keys, named, overlap, read_positions
from kvorum.ctl.migration.stores import Store


class Range(NamedTuple):
    """The keys with a prefix. If they were migrated from the target, `left_at` is its revision at the end of that
    migration. Otherwise it is 0."""

    prefix: bytes
    left_at: int = 0


class Loss(NamedTuple):
    """A key of the target that a copy would "delete" or "update", with the revision of its last change."""

    action: str
    key: bytes
    mod_revision: int


def choose_ranges(source: Store, target: Store, prefix: bytes, *, overwrite: bool) -> list[Range]:
    """The disjoint ranges to copy, all within `prefix`.

    Raises:
      Stop: `overwrite` would change keys of the target outside the ranges that were migrated.
    """
    _, received = read_positions(source)
    target_id, sent = read_positions(target)
    if not received or (prefix in sent and not overwrite):
        return [Range(prefix)]
    ranges = _ways_back(source, target_id, prefix, received, sent)
    if ranges and (overwrite or any(one.prefix in sent for one in ranges)):
        return ranges
    if overwrite and prefix not in sent and count_keys(target, prefix):
        raise Stop(
            f"nothing was changed: --overwrite stays within the ranges that were migrated, and {source.name} has "
            f"finished no migration of {named(prefix)} from {target.name}. Check the URL and the prefix, and end that "
            "migration with --finish. To copy other keys, delete those of the target first"
        )
    return [Range(prefix)]


def refuse_omissions(source: Store, prefix: bytes, ranges: list[Range]) -> None:
    """Raise Stop if `ranges` leave out keys of the source that `prefix` selects."""
    if ranges[0].prefix == prefix:
        return
    if count_keys(source, prefix) > sum(count_keys(source, one.prefix) for one in ranges):
        selected = " and ".join(named(one.prefix) for one in ranges)
        raise Stop(
            f"nothing was changed: the copy stays within what was migrated, but {source.name} has keys outside "
            f"{selected}. To copy only such a range, name it with --prefix. To copy {named(prefix)}, delete the "
            "target's keys in it, and omit --overwrite"
        )


def _ways_back(
    source: Store, target_id: int, prefix: bytes, received: dict[bytes, pb.KeyValue], sent: dict[bytes, pb.KeyValue]
) -> list[Range]:
    """The parts of `prefix` whose migration from the target is finished.

    `received` are the positions in the source, and `sent` those in the target. Ranges that have been copied back and
    finished since are left out, unless all have: the copier then reports that.
    """
    ranges: list[Range] = []
    returned = set[bytes]()
    for migrated, record in sorted(received.items()):
        common = overlap(migrated, prefix)
        if common is None or any(common.startswith(one.prefix) for one in ranges):
            continue
        position = _position(source, record)
        if not position.finished or position.cluster != target_id:
            continue
        ranges.append(Range(common, position.revision))
        if common in sent:
            back = Position.decode(sent[common].value)
            if back.finished and back.revision >= record.mod_revision:
                returned.add(common)
    return [one for one in ranges if one.prefix not in returned] or ranges


def _position(source: Store, record: pb.KeyValue) -> Position:
    try:
        return Position.decode(record.value)
    except Stop:
        raise Stop(
            f"the record of a migration in {source.name} is damaged. Delete its key {printable(record.key)} there, and "
            "name the range with --prefix"
        ) from None


def losses(source: Store, target: Store, keys: Range) -> Iterator[Loss]:
    """The target's keys that a copy of this range would delete, and those whose value it would replace although the
    source has never had it."""
    start: bytes | None
    start, end = txn.prefix_range(keys.prefix)
    pages = Pages(source, target, end)
    while start is not None:
        piece = pages.read(start, source_revision=0)
        for key, kv in piece.target.items():
            if key not in piece.source:
                yield Loss("delete", key, kv.mod_revision)
            elif kv.mod_revision > keys.left_at and not same(kv, piece.source[key]):
                yield Loss("update", key, kv.mod_revision)
        progress.count(len(piece.target), "keys compared")
        start = piece.next
