"""--force-new-cluster-bump-revision in a real WAL and store, interrupted at each step."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from cluster.datadir import revision_bump
from storage.engine.rocks import RocksEngine
from storage.log import wal
from storage.snapshot import replacement, store_dir
from tests.datadir.survivor import Survivor
from tests.support.stores import Store

UNCOMMITTED = ("bump.applied", "bump.prepared", "journalBeforeRestore")
COMMITTED = ("journalAfterRestore", "bump.committed")
INSTALLING = ("replacement.install", "replacement.removed")


class Crash(Exception):
    pass


@pytest.fixture(params=["plain", "linked"])
def member(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Survivor:
    member = Survivor(tmp_path / "data", monkeypatch)
    member.config = member.config._replace(force_new_cluster_bump_revision=1000)
    member.write_keys(applied=2)
    if request.param == "linked":
        store = Path(member.config.store_dir)
        store.symlink_to(store.rename(tmp_path / "store"))
    return member


def check_bumped_once(member: Survivor) -> None:
    log, found = member.open_log()
    with closing(log), closing(RocksEngine(Path(member.config.store_dir))) as engine:
        store = Store(engine)
        keyspace = store.keyspace
        assert (keyspace.revision, keyspace.compacted, [*keyspace.membership.members]) == (1004, 1004, [1])
        assert found.prev == keyspace.applied == (found.last_index, found.hard_state.term)
        store.sweep()
        assert store.keys() == [b"a", b"b", b"lock"]
        assert [*keyspace.leases.granted] == [store.range(b"lock").kvs[0].lease] != [5]


def test_the_settings_may_stay(member: Survivor) -> None:
    for _ in range(2):
        assert member.force() == 0
        check_bumped_once(member)


@pytest.mark.integration(except_every=5)
@pytest.mark.parametrize("point", [*UNCOMMITTED, *COMMITTED, *INSTALLING])
def test_the_member_is_never_alone_without_the_bump(member: Survivor, point: str) -> None:
    def hit(name: str) -> None:
        if name == point:
            raise Crash

    with pytest.MonkeyPatch.context() as patch:
        for module in (revision_bump, replacement, wal):
            patch.setattr(module, "hit", hit)
        with pytest.raises(Crash):
            member.force()
    assert member.force(has_flag=False) == 0
    assert not store_dir.forced(Path(member.config.store_dir)).exists()
    if point in UNCOMMITTED:
        entries, commit = member.log()
        assert (len(entries), commit) == (4, 2)
    if point in COMMITTED:
        check_bumped_once(member)
    assert member.force() == 0
    check_bumped_once(member)
