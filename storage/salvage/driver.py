"""Builds an intact store from what is readable in a damaged store and its WAL. It only reads them.

    a base ──storage.salvage.latest──▶ new store ──storage.salvage.entries──▶ compacted, without the lost keys

The first *base* is the store as it is. If that loses anything, the oldest base that the WAL continues is tried too: the
empty store, or the store without its newest tables. The WAL then takes the place of the files that are left out. The
result that gets further in the log is used, and otherwise the one with more keys.

The result is compacted at a revision of its own, so no client can watch across the loss. All files are temporary, so a
crash at any point is harmless.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from kvorum import etcd_pb2 as pb
from kvorum._shared.filesystem import is_dir
from storage import protobuf, row_keys, store_state
from storage.engine.base import Batch, Engine, step_rows
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_damaged import DamagedStore
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.log.readable import ReadableLog, Stretch
from storage.salvage import latest
from storage.salvage.entries import EntryReplay
from storage.salvage.losses import KeySet, Losses, only
from storage.snapshot import damage
from storage.state.auth import ROOT

_STEP_ROWS = 100


@dataclass
class Salvaged:
    store: Path
    """The directory of the new store, which is only fit to be exported.

    The lost keys are removed from its table of changes (the `r` rows), which an export reads, but not from its other
    tables of keys.
    """
    losses: Losses
    keys: int
    index: int
    """The index of the last log entry whose effects are either in the new store or recorded in `losses`."""


class Salvage:
    """One salvage of a member's store and WAL, which `run` performs. Raises OSError, or UnknownFormat.

    Args:
      scratch: an empty directory, which the caller removes.
      applied: the index of an entry that the member is known to have applied.
    """

    def __init__(self, store: Path, wal: Path, scratch: Path, applied: int) -> None:
        self._scratch = scratch
        self._log = ReadableLog(wal)
        # A member that has found its store damaged may have set it aside, and may have left a note about it.
        self._stores = [path for path in (store, damage.aside(store)) if is_dir(path)]
        notes = [note for note in map(damage.read_note, self._stores) if note]
        # The newest entry that is known to have existed. A result that ends before it has lost entries.
        self._last = max(applied, self._log.last, *(note.flushed for note in notes))
        self._is_only_voter = bool(notes) and not any(others for _, others in notes)
        self.reasons: list[str] = []
        """Descriptions of the damage that was found."""

    def run(self) -> Salvaged:
        """Salvage from each base in turn, and return the first result without losses, or else the best one.

        Raises StoreDamaged if no store can be opened and the WAL does not begin with the first entry.
        """
        results = []
        for result in self._attempts():
            results.append(result)
            if not result.losses:
                return result
        if not results:
            raise StoreDamaged("; ".join([*self.reasons, "the WAL does not begin with the first entry"]))
        return max(results, key=lambda result: (result.index, result.keys, -len(result.losses.tables)))

    def _attempts(self) -> Iterator[Salvaged]:
        """Yield the result of each base: each damaged store as it is, then without its newest tables if the WAL
        continues it from there, and finally the empty store if the WAL is complete."""
        has_whole_log = any(stretch.continues(0, 0) for stretch in self._log.stretches)
        for path in self._stores:
            try:
                source = DamagedStore(path, self._scratch)
            except StoreDamaged as error:
                self.reasons.append(str(error))
                continue
            with closing(source):
                newest = source.newest_tables()
                yield self._attempt(source, damage.read_note(path))
            # Find the oldest state that the WAL continues, by leaving out as many of the newest tables as possible.
            for count in range(len(newest), 0, -1):
                with suppress(StoreDamaged), closing(DamagedStore(path, self._scratch, newest[:count])) as earlier:
                    state = latest.state_of(earlier)
                    if state and state.applied and (stretch := self._continuing(state)):
                        # A stretch from the first entry on is replayed on the empty store below instead.
                        if not stretch.continues(0, 0):
                            yield self._attempt(earlier, None)
                        break
        if has_whole_log:
            yield self._attempt(None, None)

    def _continuing(self, state: store_state.State) -> Stretch | None:
        return next(
            (stretch for stretch in reversed(self._log.stretches) if stretch.continues(state.applied, state.term)), None
        )

    def _attempt(self, source: DamagedStore | None, note: damage.Note | None) -> Salvaged:
        """Copy what is readable in `source` into a new store, replay the WAL on it, compact, and drop lost keys.

        A `source` of None stands for the empty store. `note` has the index that `source` is known to have flushed, from
        which the replay begins if the store's own applied index is unreadable.
        """
        path = Path(tempfile.mkdtemp(dir=self._scratch))
        losses = Losses()
        with closing(RocksEngine(path)) as engine:
            if source is not None:
                latest.copy(source, engine, losses)
                self.reasons += [reason for reason in source.reasons if reason not in self.reasons]
            keyspace = Keyspace(engine)
            if source is None or latest.state_of(source):
                index = keyspace.state.applied
                stretch = self._continuing(keyspace.state)
            else:  # the applied index is lost, so entries only mark their keys as lost, and an early start is safe
                index = note.flushed if note else 0
                stretch = next(
                    (candidate for candidate in reversed(self._log.stretches) if candidate.prev <= index), None
                )
                losses.ends_early = source.has_later_files()
            replay = EntryReplay(keyspace, losses)
            if stretch is not None:
                # With other members, the entries above the known commit index may have been discarded by the cluster.
                if not self._is_only_voter:
                    losses.uncommitted = range(max(index, stretch.commit) + 1, stretch.last + 1)
                for entry in self._log.entries(stretch, index):
                    replay.apply(entry)
                index = max(index, stretch.last)
            losses.ends_early |= index < self._last or not self._log.has_end
            # Compact above every revision that the entries so far can have made in the original store, so that no watch
            # continues across the loss.
            _compact(engine, replace(keyspace.state, revision=keyspace.revision + replay.revisions_in_doubt + 1))
            keys = _remove_lost_keys(engine, losses)
            engine.flush()
        return Salvaged(path, losses, keys, index)


def _compact(engine: Engine, state: store_state.State) -> None:
    """Write `state` as compacted at its own revision, and delete the history, which leaves one change per key."""
    batch = Batch()
    batch.put(row_keys.STATE, store_state.pack_state(replace(state, compacted=state.revision)))
    engine.write(batch)
    keyspace = Keyspace(engine)
    while keyspace.sweeping:
        keyspace.sweep()


def _remove_lost_keys(engine: Engine, losses: Losses) -> int:
    """Delete the changes (`r` rows) of the keys whose existence or value is lost, and return how many keys are left.

    Keys that no longer exist are dropped from `losses.valueless` and `losses.inexact`.
    """
    count = 0
    valueless = set()
    inexact = KeySet()
    rows = engine.scan(row_keys.REVISIONS, row_keys.REVISIONS_END)
    while step := step_rows(rows, _STEP_ROWS):
        batch = Batch()
        for row, event in step:
            key = protobuf.event_key(event)
            if key in losses.unknown:
                batch.delete(row)
            elif key in losses.valueless:
                batch.delete(row)
                valueless.add(key)
            else:
                count += 1
                if key in losses.inexact:
                    inexact.add(only(key))
        engine.write(batch)
    losses.valueless = valueless
    losses.inexact = inexact
    return count


def lacks_root(keyspace: Keyspace) -> bool:
    """Whether auth is enabled, and nobody could manage the cluster."""
    users = keyspace.auth.users
    return keyspace.auth.on and not (ROOT in users and ROOT in users[ROOT].roles)


def add_root(keyspace: Keyspace, password_hash: bytes) -> None:
    """Write the user `root` with this password, and the role `root`, directly to the engine."""
    batch = Batch()
    name = ROOT.encode()
    user = pb.User(name=name, password=password_hash, roles=[ROOT])
    batch.put(row_keys.AUTH[b"authUsers"][0] + name, user.SerializeToString())
    batch.put(row_keys.AUTH[b"authRoles"][0] + name, pb.Role(name=name).SerializeToString())
    batch.put(latest.AUTH_REVISION, (keyspace.auth.revision + 1).to_bytes(8, "big"))
    keyspace.engine.write(batch)
