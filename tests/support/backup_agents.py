"""Runs a real backup agent, and waits for its archive."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvorum._shared.backup.archive import Archive, ArchiveError
from kvorum._shared.backup.store import open_store
from tests.conftest import environment
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.commands import kvorumctl_command


def command(endpoint: str, archive: Path, *flags: str) -> list[str]:
    return kvorumctl_command(endpoint, "backup", "run", str(archive), *flags)


@contextmanager
def agent(endpoint: str, archive: Path, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
    """An agent that is killed at the end of the block."""
    archive.mkdir(exist_ok=True)
    with Child(command(endpoint, archive, *flags), cwd=ROOT, env=environment()) as process:
        try:
            yield process
        finally:
            process.kill()


def await_backup(archive: Path, revision: int, generation: int = 1) -> None:
    def reached() -> bool | None:
        try:
            chains = Archive(open_store(str(archive))).catalogue().chains
        except ArchiveError:
            return None
        return bool(chains and (chains[-1].generation, chains[-1].end.revision) == (generation, revision)) or None

    eventually(reached, what=f"the backup of revision {revision}")
