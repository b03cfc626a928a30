"""Finishes a migration: catches up, compares both clusters, and marks the migration as finished.

    the source is quiet ──▶ in sync at revision R ──▶ equal at R ──▶ no key has changed, no lease is lost ──▶ finished
             ▲                                                                │
             └──────────────── the writers still write ───────────────────────┴──▶ after PATIENCE_SECONDS: Stop

The *source* is the cluster that is copied, and the *target* the one that receives the copy. The *copier* (copier.py)
applies the source's changes to the target.

The quiet period exposes a program that writes only now and then, which a short comparison would miss.

A crash before the end changes nothing: the next run compares again. Pure.
"""

from __future__ import annotations

import hashlib
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.plural import count_of
from kvorum.ctl.migration.copier import Copier, Stop
from kvorum.ctl.migration.pages import Keys, Pages, same
from kvorum.results import Event, PutEvent

STEP_SECONDS = 0.2
NAMED_MAX = 5
"""The maximum number of keys or differences that a message lists."""
PATIENCE_SECONDS = 30.0
"""How long puts can continue at the source before finish() fails. Deletions have no limit, because leases expire
without any writer."""
COUNTED_MAX = 1000
"""The maximum number of distinct keys whose changes are counted, to name the busiest in the message that the source is
still being written."""
_SIZES = struct.Struct("<QQq")


class Report(NamedTuple):
    """A summary of the source. The hash covers all keys with their values and leases."""

    revision: int
    keys: int
    leases: int
    hash: str
    differences: list[str]
    """A description of each difference in the target."""


class _Writes:
    """Tracks the source's changes since the target first caught up, to report which keys are still written."""

    def __init__(self, copier: Copier, warn: Callable[[str], None]) -> None:
        self._name = copier.source.name
        self._clock = copier.clock
        self._warn = warn
        self._counts = Counter[bytes]()
        self._first_put_at: float | None = None
        self._warned = False
        self._overdue = False
        self.last_at = self._clock()

    def note(self, event: Event) -> None:
        """Count a change of the source. `_overdue` is set by a put that comes more than PATIENCE_SECONDS after the
        first put."""
        self.last_at = self._clock()
        if event.key in self._counts or len(self._counts) < COUNTED_MAX:
            self._counts[event.key] += 1
        if isinstance(event, PutEvent):
            if self._first_put_at is None:
                self._first_put_at = self.last_at
            self._overdue = self.last_at - self._first_put_at > PATIENCE_SECONDS

    def check(self) -> str:
        """Return a status line, and warn once if the source has changed. Raises Stop if puts have continued for more
        than PATIENCE_SECONDS."""
        if not self._counts:
            return f"Checking that no program uses {self._name}"
        named = ", ".join(f"{key[:200]!r} ({count}x)" for key, count in self._counts.most_common(NAMED_MAX))
        text = f"{self._name} is still being written: {named}" + (", ..." if len(self._counts) > NAMED_MAX else "")
        if self._overdue:
            raise Stop(f"cannot finish: {text}. Stop the programs that write these keys, and run the command again")
        if not self._warned:
            self._warned = True
            self._warn(f"{text}. Stop the programs that write these keys")
        return f"Waiting: {text}"


def finish(
    copier: Copier, show: Callable[[str], None], quiet: float = 0.0, warn: Callable[[str], None] | None = None
) -> Report:
    """Copy until the source has stopped changing and the target equals it, and then mark the migration as finished.

    Args:
      show: called repeatedly with a status line.
      quiet: the seconds for which the source must be unchanged before the comparison.
      warn: called once if the source is still being written. The default is `show`.
    Raises:
      Stop: the clusters differ, or the writers do not stop.
      Unavailable, Ambiguous: call copier.begin(), and then finish() again.
    """
    _follow(copier, show)
    writes = _Writes(copier, warn or show)
    copier.on_event = writes.note
    while True:
        while copier.clock() < writes.last_at + quiet:
            copier.step(STEP_SECONDS)
            show(writes.check())
        _follow(copier, show)
        # The comparison counts only if catching up after it writes nothing, and the source has stayed quiet.
        changed = copier.changed
        report = _compare(copier, show)
        _follow(copier, show)
        if not copier.renew_leases():
            show("A lease has ended at the target. Copying its keys again")
            continue
        if report is None or copier.changed != changed or copier.clock() < writes.last_at + quiet:
            writes.check()
            show("The source has changed or was compacted while it was compared. Comparing again")
            continue
        if report.differences:
            named = ", ".join(report.differences[:NAMED_MAX]) + (", ..." if report.differences[NAMED_MAX:] else "")
            count = count_of(len(report.differences), "difference")
            raise Stop(f"the clusters have {count}: {named}. --overwrite removes them")
        copier.finish()
        return report


def _follow(copier: Copier, show: Callable[[str], None]) -> None:
    newest = copier.newest()
    while copier.behind(newest):
        copier.step(STEP_SECONDS)
        show(copier.progress())


def _compare(copier: Copier, show: Callable[[str], None]) -> Report | None:
    """Compare all keys and leases of source and target, and return the report. Returns None if a compaction or a lost
    lease has interrupted the comparison.

    If the source changes meanwhile, the report can list differences that later changes remove, such as a key whose
    lease has just ended. The caller must then compare again.
    """
    position = copier.position
    hashes = (hashlib.blake2b(digest_size=16), hashlib.blake2b(digest_size=16))
    pages = Pages(copier.source, copier.target, copier.end)
    keys = 0
    start: bytes | None = copier.start
    target_revision = copier.count(copier.target).header.revision
    differences: list[str] = []
    while start is not None:
        try:
            piece = pages.read(start, position.revision, target_revision)
        except errors.Compacted:
            return None
        for half, digest in zip((piece.source, piece.target), hashes, strict=True):
            digest.update(b"".join(_record(kv) for kv in half.values()))
        differences += _differences(piece.source, piece.target)
        keys = keys + len(piece.source)
        start = piece.next
        copier.keep_leases()
        if copier.position != position:  # a lease was lost, so keys are being copied again
            return None
        show(f"Comparing: {keys} of {keys + piece.left - len(piece.source)} keys")
    leases = copier.leases.listed()
    copier.leases.grant(leases)  # including any that were granted just now
    differences += _leases(copier, leases)
    if hashes[0].digest() != hashes[1].digest():
        differences = differences or ["the hashes"]
    return Report(position.revision, keys, len(leases), hashes[0].hexdigest(), differences)


def _record(kv: pb.KeyValue) -> bytes:
    return _SIZES.pack(len(kv.key), len(kv.value), kv.lease) + kv.key + kv.value


def _differences(source: Keys, target: Keys) -> Iterator[str]:
    for key in sorted(source.keys() | target.keys()):
        in_source = source.get(key)
        in_target = target.get(key)
        if same(in_source, in_target):
            continue
        if in_source is None:
            yield f"{key!r} only in the target"
        elif in_target is None:
            yield f"{key!r} only in the source"
        else:
            yield f"{key!r} differs"


def _leases(copier: Copier, ids: set[int]) -> Iterator[str]:
    """Yield a description of each of these leases whose granted TTL is shorter in the target than in the source."""
    stores = copier.source, copier.target
    source, target = ({lease.ID: lease for lease in copier.leases.times(store, ids)} for store in stores)
    for id in sorted(ids):
        if source[id].grantedTTL > target[id].grantedTTL:
            yield f"lease {id:x} of {source[id].grantedTTL} s has {target[id].grantedTTL} s in the target"
