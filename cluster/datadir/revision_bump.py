"""--force-new-cluster-bump-revision: the survivor continues above the revisions that the lost members have given out.

The *survivor* is the member that --force-new-cluster continues alone, and the *forced entry* is the membership change
that removes all others.

The bump is not a log entry, which an earlier release would apply differently. The member builds a snapshot of itself,
and restarts its log after it, as if a peer had sent it. Every member that joins therefore begins with that store.

  1. store.forced/ becomes a copy of the store with the whole log and the forced entry applied, new lease IDs, and the
     bumped and compacted revision. It is synced.
  2. The WAL gets the forced entry's term, and then the record that restarts the log after that entry. This commits.
  3. store.forced/ becomes store.ready/, and is installed (storage/snapshot/replacement.py).

The forced entry is never in the log, so the only store in which this member is alone has the bump too. After a crash
before the commit, the member still belongs to the old cluster, and has at most voted for itself in a new term. After
the commit, the log does not continue the old store. Every start that finds store.forced/ calls `finish`, which deletes
the directory in the first case, and installs it in the second.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from itertools import chain
from pathlib import Path

from cluster.datadir import whole_log
from kvorum._shared.filesystem import exists, sync_dir
from storage import row_keys, store_state
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.failpoint import hit
from storage.keyspace import Keyspace
from storage.log.entry import Entry, HardState
from storage.log.wal import WriteAheadLog
from storage.snapshot import damage, lease_ids, replacement, store_dir
from storage.state import membership

REVISION_MAX = (1 << 63) - 1


class TooLarge(Exception):
    """The error for a bumped revision that does not fit into etcd's API."""


def prepare(store: Path, unapplied: Iterable[Entry], forced: Entry, bump: int) -> int:
    """Build the bumped copy of the store, which must be closed (step 1). Returns the new revision. Raises TooLarge,
    StoreDamaged, or OSError."""
    copy = store_dir.forced(store)
    whole_log.copy_store(store, copy, os.link)
    with closing(RocksEngine(copy)) as engine:
        keyspace = Keyspace(engine)
        whole_log.apply(keyspace, chain(unapplied, [forced]))  # the forced entry ends the change feed's history
        revision = keyspace.revision + bump
        members = membership.pack(keyspace.membership)
        if revision > REVISION_MAX:
            raise TooLarge(f"revision {revision} exceeds the range of etcd's API")
        hit("bump.applied")
        lease_ids.replace_all(engine, os.urandom(16))
        state = replace(Keyspace(engine).state, revision=revision, compacted=revision)
        batch = Batch()
        batch.put(row_keys.STATE, store_state.pack_state(state))
        engine.write(batch)
        engine.flush()
    # Give the copy the two files that a snapshot from a peer has, so that it can be installed like one.
    damage.write_note(copy, damage.Note(forced.index, 0))
    (copy / "CONTENTS").write_text(json.dumps([forced.index, forced.term, members.hex()]))
    for path in (*store_dir.files(copy), copy, copy.parent):
        store_dir.sync(path)
    hit("bump.prepared")
    return revision


def commit(wal: WriteAheadLog, before: HardState, after: HardState) -> None:
    """Commit the bump by restarting the log after the forced entry (step 2). `after` has the term and the index of that
    entry. Raises OSError."""
    # The term comes first. The commit index may rise only once the log has been restarted at that index.
    wal.append(after._replace(commit=before.commit), [])
    wal.restore(after.commit, after.term)
    wal.append(after, [])
    wal.wait_idle()
    hit("bump.committed")


def finish(store: Path, prev: tuple[int, int]) -> None:
    """Install the bumped copy if the bump was committed (step 3), or else delete it. The durable log begins after the
    entry `prev` (index, term). Raises OSError."""
    copy = store_dir.forced(store)
    if not exists(copy):
        return
    try:
        is_committed = tuple(json.loads((copy / "CONTENTS").read_bytes())[:2]) == prev
    except FileNotFoundError, ValueError:  # step 1 was interrupted
        is_committed = False
    if not is_committed:
        shutil.rmtree(copy)
        sync_dir(copy.parent)
        return
    ready = store_dir.auxiliary(store, "ready")
    if exists(ready):  # a snapshot from the old cluster
        replacement.discard(store)
    copy.rename(ready)
    sync_dir(ready.parent)
    replacement.install(store)
