"""A terminal shows the steps of `backup verify` that have no progress bar."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from cluster.datadir.restore import verify_archive
from kvorum._shared.backup.archive import Archive
from kvorum._shared.cli import progress
from tests.kvorum._shared.backup.archived import Archived
from tests.support.terminal_text import Terminal
from tests.timing import eventually


@pytest.mark.parametrize(("step", "label"), [("catalogue", "Listing"), ("body", "Reading the changes")])
def test_a_slow_store_is_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str, label: str) -> None:
    archived = Archived(tmp_path / "archive")
    archived.snapshot()
    archived.put(b"key", b"value")
    archived.segments()
    read = getattr(Archive, step)

    def read_when_shown(*arguments: object) -> object:
        eventually(lambda: f"Verifying the archive; {label} ... " in terminal.getvalue())
        return read(*arguments)

    monkeypatch.setattr(Archive, step, read_when_shown)
    monkeypatch.setattr(progress, "_CLOCK_SECONDS", 0.01)
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    assert verify_archive.main(str(archived.directory), [], str(tmp_path)) == 0
