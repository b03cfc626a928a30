"""The fixtures of the tests of `kvorum`'s commands."""

from __future__ import annotations

import os
import tempfile

import pytest

from native import compile
from tests.slips import kvorum_world


@pytest.fixture(name="built", scope="session")
def built_fixture(tmp_path_factory):
    directory = tmp_path_factory.mktemp("built")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(compile, "prefer", lambda: None)
        kvorum_world.build(directory)
    return directory


@pytest.fixture(name="world")
def world_fixture(built, tmp_path, monkeypatch):
    """A new world, which is the current directory and has the temporary one."""
    monkeypatch.setattr(compile, "prefer", lambda: None)  # other tests in this process need the sources
    for variable in [name for name in os.environ if name.startswith(("KVORUM_", "ETCD_"))]:
        monkeypatch.delenv(variable)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))
    monkeypatch.setattr(tempfile, "tempdir", None)
    return kvorum_world.World(built, tmp_path)
