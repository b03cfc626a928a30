"""A mapped file on a full disk gives an error, and no signal."""

from __future__ import annotations

import errno
import mmap
import os

import pytest

from cluster.apply.proposer.high_water import open_high_water
from cluster.runtime import mapped_file


def refuse_pages(monkeypatch, number):
    """Let the kernel refuse with this errno to make mapped pages writable."""

    class Refusing(mmap.mmap):
        def madvise(self, *_):
            raise OSError(number, os.strerror(number))

    monkeypatch.setattr(mmap, "mmap", Refusing)


def mapped(path, size):
    with open(path, "a+b") as file:
        return mapped_file.map_file(file.fileno(), size)


def test_a_short_file_is_extended_and_keeps_its_content(tmp_path):
    (tmp_path / "file").write_bytes(b"ab")
    mapped(tmp_path / "file", 4)[3:] = b"d"
    assert (tmp_path / "file").read_bytes() == b"ab\0d"


def test_a_page_that_cannot_be_written_means_no_space(tmp_path, monkeypatch):
    refuse_pages(monkeypatch, errno.EFAULT)
    with pytest.raises(OSError, match="No space left"):
        mapped(tmp_path / "file", 4)


def test_a_kernel_that_cannot_check_the_pages_still_maps_them(tmp_path, monkeypatch):
    refuse_pages(monkeypatch, errno.EINVAL)
    assert mapped(tmp_path / "file", 4)[:] == bytes(4)


def test_an_existing_high_water_mark_is_not_replaced_by_one_in_memory(tmp_path, monkeypatch):
    """The file would fall behind the responses, and still count as exact."""
    open_high_water(str(tmp_path)).settle(9, 2, 7)
    refuse_pages(monkeypatch, errno.EFAULT)
    with pytest.raises(OSError, match="No space left"):
        open_high_water(str(tmp_path))
