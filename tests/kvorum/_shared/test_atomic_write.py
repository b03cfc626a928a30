"""An output file is complete or unchanged, whatever happens to its writers."""

import errno
import fcntl
import os
import runpy
import stat
import sys
from unittest.mock import Mock

import pytest

from kvorum._shared import filesystem
from kvorum._shared.filesystem import atomic_write, remove_abandoned


def content(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_two_writers_leave_the_whole_output_of_one(tmp_path):
    others = {"out.part": b"a download", "out.tmp": b"an editor's", ".kvorum-notes.part": b"notes"}
    for name, data in others.items():
        (tmp_path / name).write_bytes(data)
    with atomic_write(tmp_path / "out") as first:
        first.write(b"the first")
        first.flush()
        with atomic_write(tmp_path / "out") as second:
            second.write(b"second")
        assert (tmp_path / "out").read_bytes() == b"second"
        first.write(b" writer")
    assert content(tmp_path) == {"out": b"the first writer", **others}
    assert stat.S_IMODE((tmp_path / "out").stat().st_mode) == 0o600


def test_an_interrupted_writer_changes_nothing(tmp_path):
    (tmp_path / "out").write_bytes(b"old")

    def write():
        with atomic_write(tmp_path / "out") as file:
            file.write(b"new")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write()
    assert content(tmp_path) == {"out": b"old"}


@pytest.mark.parametrize("has_links", [True, False])
def test_only_one_writer_gets_a_name_that_must_be_new(tmp_path, monkeypatch, has_links):
    if not has_links:
        monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "no hard links")))

    def write_both():
        with atomic_write(tmp_path / "out", replace=False) as first:
            first.write(b"first")
            with atomic_write(tmp_path / "out", replace=False) as second:
                second.write(b"second")

    with pytest.raises(FileExistsError) as raised:
        write_both()
    assert raised.value.filename == str(tmp_path / "out")
    assert content(tmp_path) == {"out": b"second"}


def test_the_next_writer_removes_what_a_killed_one_has_left(tmp_path):
    (tmp_path / ".kvorum-0123456789abcdef.part").write_bytes(b"half")
    with atomic_write(tmp_path / "out") as file:
        file.write(b"whole")
    assert content(tmp_path) == {"out": b"whole"}


def test_a_writer_survives_a_removal_before_it_has_its_lock(tmp_path, monkeypatch):
    def late_lock(file, operation):
        monkeypatch.undo()
        assert len(remove_abandoned(tmp_path)) == 1
        fcntl.flock(file, operation)

    monkeypatch.setattr(fcntl, "flock", late_lock)
    with atomic_write(tmp_path / "out") as file:
        file.write(b"whole")
    assert content(tmp_path) == {"out": b"whole"}


@pytest.mark.parametrize("create", [os.mkfifo, os.mkdir])
def test_only_a_regular_file_is_replaced(tmp_path, create):
    create(tmp_path / "out")
    with pytest.raises(FileExistsError, match="Not a regular file"), atomic_write(tmp_path / "out"):
        pytest.fail("nothing is written")


def test_a_link_to_the_redirected_output_is_not_replaced(tmp_path, capfd):
    link = tmp_path / "stdout"
    link.symlink_to("/proc/self/fd/1")
    assert link.is_file()  # capfd has redirected it
    with pytest.raises(FileExistsError, match="Not a regular file"), atomic_write(link):
        pytest.fail("nothing is written")
    assert link.is_symlink()


def test_an_error_names_the_target(tmp_path):
    with pytest.raises(FileNotFoundError, match="missing/out'"), atomic_write(tmp_path / "missing/out"):
        pytest.fail("nothing is written")


def test_it_needs_nothing_that_windows_lacks(tmp_path, monkeypatch):
    with monkeypatch.context() as windows:
        windows.setitem(sys.modules, "fcntl", None)
        windows.delattr(os, "O_DIRECTORY")
        windows.setattr(sys, "platform", "win32")
        with runpy.run_path(filesystem.__file__)["atomic_write"](tmp_path / "out") as file:
            file.write(b"new")
    assert content(tmp_path) == {"out": b"new"}
