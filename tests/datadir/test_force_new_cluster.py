"""--force-new-cluster after a crash. tests/system/members/test_members.py has it with real nodes."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.datadir.force_new_cluster import open_store
from storage import failpoint
from storage.engine.rocks_errors import StoreDamaged
from storage.snapshot import damage, replacement
from storage.snapshot.replacement import Incoming
from tests.support.checkpoints import Crash, Owner, applied, crash_at, owner, receive, store, stream

__all__ = ["owner", "store"]


@pytest.mark.parametrize("point", ["install", "removed", "installed"])
def test_the_store_that_the_log_continues_is_opened(
    owner: Owner, store: Path, monkeypatch: pytest.MonkeyPatch, point: str
) -> None:
    """The log begins behind a snapshot, and a crash came before that had taken the store's place. A new store was
    opened instead, and the snapshot lost."""
    incoming = Incoming(store)
    receive(incoming, stream(owner, incoming))
    crash_at(monkeypatch, point, nth=1)
    with pytest.raises(Crash):
        replacement.install(store)
    monkeypatch.setattr(replacement, "hit", failpoint.hit)
    with closing(open_store(store, log(owner.index, owner.index))):
        pass
    assert applied(store) == owner.index


def test_a_snapshot_that_the_log_does_not_begin_with_changes_nothing(owner: Owner, store: Path) -> None:
    incoming = Incoming(store)
    receive(incoming, stream(owner, incoming))
    with closing(open_store(store, log(0, owner.index))):
        pass
    assert applied(store) == 1


def log(prev: int, last: int) -> SimpleNamespace:
    """A recovered log whose entries all have the term of the snapshots."""
    return SimpleNamespace(prev=(prev, 3 if prev else 0), terms=[(prev + 1, 3)] if last > prev else [], last_index=last)


@pytest.mark.parametrize("is_continued", [True, False])
def test_a_damaged_store_is_replaced_only_by_a_snapshot_that_the_log_continues(
    owner: Owner, store: Path, is_continued: bool
) -> None:
    damage.report(store, StoreDamaged("000008.sst"))
    incoming = Incoming(store)
    receive(incoming, stream(owner, incoming))
    with closing(open_store(store, log(1, owner.index - (not is_continued)))):
        pass
    assert (applied(store), bool(damage.reported(store))) == ((owner.index, False) if is_continued else (1, True))


def test_a_store_that_was_set_aside_without_a_replacement_is_used(store: Path) -> None:
    store.rename(damage.aside(store))
    with closing(open_store(store, log(1, 5))):
        pass
    assert applied(store) == 1
