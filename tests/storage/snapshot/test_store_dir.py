"""A store that is a link or a mount point is copied, replaced and set aside without leaving its directory."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from storage import failpoint
from storage.snapshot import damage, replacement, store_dir
from storage.snapshot.replacement import Incoming
from tests.support.checkpoints import Owner, applied, receive, stream


def linked(directory: Path) -> Path:
    (directory / "disk/volume/lost+found").mkdir(parents=True)
    (directory / "store").symlink_to("disk/volume")
    return directory / "store"


@pytest.fixture
def store(tmp_path: Path) -> Path:
    """It has entry 1, and a snapshot of entry 2 from another linked store is ready for it."""
    old, source = Owner(linked(tmp_path / "receiver")), Owner(linked(tmp_path / "source"))
    for owner in (old, source, source):
        owner.flush()
    old.engine.close()
    incoming = Incoming(old.path)
    receive(incoming, stream(source, incoming))
    source.engine.close()
    return old.path


def interrupted(store: Path, change: Callable[[Path], None]) -> Iterator[Path]:
    """Copies of the store in which `change` has failed at each of its steps, and last one in which it has not."""
    for step in range(1, 100):
        copy = shutil.copytree(store.parent, store.parent.with_name(f"step{step}"), symlinks=True) / "store"
        failpoint.arm(f"store_dir.replace:{step}*error")
        is_complete = False
        try:
            with suppress(OSError):
                change(copy)
                is_complete = True
        finally:
            failpoint.arm("")
        yield copy
        if is_complete:
            assert step > 3
            return
    pytest.fail("it fails without a failpoint")


def assert_in_place(store: Path) -> None:
    assert store.is_symlink()
    assert (store / "lost+found").is_dir()
    assert (sorted(os.listdir(store.parent)), os.listdir(store.parent / "disk")) == (["disk", "store"], ["volume"])


def test_an_interrupted_installation_shows_no_mix_and_is_finished(store: Path) -> None:
    assert applied(store) == 1
    for copy in interrupted(store, replacement.install):
        assert not (copy / "CURRENT").exists() or applied(copy) == 2
        replacement.recover(copy)
        assert (applied(copy), replacement.ready(copy)) == (2, None)
        assert [path.name for path in copy.iterdir() if path.is_dir()] == ["lost+found"]
        assert_in_place(copy)


def test_a_damaged_store_is_set_aside_inside(store: Path) -> None:
    for copy in interrupted(store, damage.set_aside):
        replacement.recover(copy)
        assert (store_dir.files(copy), applied(damage.aside(copy))) == ([], 1)
        damage.remove_aside(copy)
        assert not damage.aside(copy).exists()
        assert_in_place(copy)


def test_an_interrupted_return_of_a_damaged_store_is_finished(store: Path) -> None:
    damage.set_aside(store)
    for copy in interrupted(store, damage.put_back):
        replacement.recover(copy)
        assert (applied(copy), damage.aside(copy).exists()) == (1, False)
        assert damage.reported(copy)
        assert_in_place(copy)


def test_a_snapshot_that_an_older_release_has_put_beside_a_link_is_installed(store: Path) -> None:
    (store / "store.ready").rename(store.with_name("store.ready"))
    replacement.install(store)
    assert applied(store) == 2
