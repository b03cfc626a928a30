"""The keys of a view: one thread changes them, and any thread reads them without a lock.

A change must not cost a copy of all keys, and no reader may see half of one. So the keys are in one dict, and each
change is first published as a *step*, which hides the dict's entries for its keys. Only then is it merged.

    lookup:    the latest step's changes ──(not among them)──▶ the dict
    snapshot:  a copy of the dict ──▶ the changes of each step that may have been merged during the copy

A lock would be simpler, but a signal handler or a forked child could find it taken. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from kvorum import etcd_pb2 as pb
from kvorum.txn import Key, to_bytes

Pairs = dict[bytes, pb.KeyValue]
PairChanges = Mapping[bytes, pb.KeyValue | None]
"""The new pair of each changed key, or None for a deleted one."""


class Snapshot(Mapping[bytes, bytes]):
    """An immutable mapping of the keys at one revision to their values."""

    def __init__(self, pairs: Pairs) -> None:
        self._pairs = pairs

    def __getitem__(self, key: Key) -> bytes:
        return self._pairs[to_bytes(key)].value

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._pairs)

    def __len__(self) -> int:
        return len(self._pairs)


@dataclass(slots=True)
class _Step:
    """The state at one revision. `pairs` is shared with the other steps, and may still lack `changes`."""

    pairs: Pairs
    changes: PairChanges
    revision: int
    size: int
    next: _Step | None = None
    snapshot: Snapshot | None = None


def _merge(pairs: Pairs, changes: PairChanges) -> None:
    for key, pair in changes.items():
        if pair is None:
            pairs.pop(key, None)
        else:
            pairs[key] = pair


class Contents:
    """The keys of a view. Only one thread may call replace() and apply()."""

    def __init__(self) -> None:
        self._step = _Step({}, {}, revision=0, size=0)

    @property
    def revision(self) -> int:
        return self._step.revision

    def __len__(self) -> int:
        return self._step.size

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.snapshot())

    def pair(self, key: bytes) -> pb.KeyValue | None:
        step = self._step
        return step.changes[key] if key in step.changes else step.pairs.get(key)

    def snapshot(self) -> Snapshot:
        """All keys at one revision. The first call after a change copies them."""
        step = self._step
        if step.snapshot is not None:
            return step.snapshot
        pairs = step.pairs.copy()
        _merge(pairs, step.changes)
        while step.next is not None:
            step = step.next
            _merge(pairs, step.changes)
        step.snapshot = Snapshot(pairs)
        return step.snapshot

    def replace(self, pairs: Pairs, revision: int) -> PairChanges:
        """Make `pairs` the contents, and return how they differ from the previous ones."""
        before = self._step.pairs
        deleted: PairChanges = dict.fromkeys(before.keys() - pairs.keys())
        written = {key: pair for key, pair in pairs.items() if before.get(key) != pair}
        self._step = _Step(pairs, {}, revision, len(pairs))
        return {**deleted, **written}

    def apply(self, changes: PairChanges, revision: int) -> None:
        """Apply the changes, which readers see all at once."""
        before = self._step
        pairs = before.pairs
        growth = sum((pair is not None) - (key in pairs) for key, pair in changes.items())
        self._step = _Step(pairs, changes, revision, before.size + growth)
        before.next = self._step
        _merge(pairs, changes)
