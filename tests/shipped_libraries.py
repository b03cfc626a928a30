"""Runs processes on the tarball's own libraries, and checks that they use no other copy.

The libraries are preloaded, because the search path inside a Python binary takes precedence over LD_LIBRARY_PATH.
As a plugin of pytest (`-p`), this module fails a run whose own process has used another copy.
"""

from __future__ import annotations

import os
import re
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

LIBRARIES = ("libcrypto.so.3", "libssl.so.3", "libnghttp2.so.14", "libz.so.1")
"""What the C code of a node links, apart from the C library."""
FOLDER = "TEST_KVORUM_SHIPPED_LIBRARIES"
"""The variable that tells the plugin where the libraries are."""


def unpack(tarball: Path, folder: Path) -> dict[str, str]:
    """Put the tarball's LIBRARIES into `folder`. Returns the variables that make a process load them."""
    with tarfile.open(tarball) as archive:
        for member in archive:
            inner = member.name.partition("/")[2]
            if inner in [f"lib/{name}" for name in LIBRARIES]:
                archive.extract(member.replace(name=Path(inner).name), folder, filter="data")
    return {FOLDER: str(folder), "LD_PRELOAD": " ".join(str(folder / name) for name in LIBRARIES)}


def assert_loaded(pid: int, folder: Path) -> None:
    """Check that a process has mapped each of LIBRARIES from `folder`, and from nowhere else."""
    names = "|".join(name.partition(".")[0] for name in LIBRARIES)
    mapped = re.findall(rf" (/.*/(?:{names})\.so[.\d]*)$", Path(f"/proc/{pid}/maps").read_text(), re.M)
    assert set(mapped) == {str(folder.resolve() / name) for name in LIBRARIES}


@pytest.fixture(scope="session", autouse=True)
def only_shipped_libraries() -> Iterator[None]:
    """Check after the last test, when all modules have been imported."""
    yield
    assert_loaded(os.getpid(), Path(os.environ[FOLDER]))
