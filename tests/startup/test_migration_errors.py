"""How a failed migration is reported, by its own process and by the supervisor."""

from __future__ import annotations

import errno
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from cluster.config.node import NodeConfig, resolve
from cluster.datadir.data_dir import DataDir
from cluster.runtime import log
from cluster.runtime.exits import Exit
from cluster.runtime.process import Process
from cluster.startup import launcher, migration_main
from storage.engine.rocks_errors import StoreDamaged
from storage.migrations import detection, driver
from storage.migrations.old_log import OldLogDamaged
from tests.support.os_errors import failing


class StoppingProcess(Process):
    """It installs no signal handlers."""

    def __init__(self, name: str) -> None:
        self.stopping = True


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    return resolve({"data-dir": str(tmp_path)})


def run_main(config: NodeConfig, monkeypatch, migrate) -> int:
    monkeypatch.setattr(migration_main, "Process", StoppingProcess)
    monkeypatch.setattr(log, "inherit", lambda name: None)
    monkeypatch.setattr(driver, "migrate", migrate)
    config.save(path := f"{config.data_dir}/node.json")
    return migration_main.main([path])


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (OldLogDamaged("cause"), Exit.DAMAGED, "the WAL is damaged: cause"),
        (StoreDamaged("cause"), Exit.DAMAGED, "the store is damaged: cause"),
        (BlockingIOError(errno.EAGAIN, "cause"), Exit.UNAVAILABLE, "cause. Stop it first"),
        (PermissionError("cause"), Exit.USAGE, "cause"),
        (OSError(errno.ENOSPC, "cause"), Exit.NO_SPACE, "cause. Free some space"),
        (OSError(errno.EIO, "cause"), Exit.DISK_FAILED, "cause"),
        (driver.CannotMigrate("cause"), Exit.DAMAGED, "cause"),
    ],
)
def test_a_failure_has_its_exit_code_and_says_what_is_left(config, monkeypatch, capfd, error, code, text) -> None:
    def migrate(*args: object) -> None:
        raise error

    for state in ("The data is unchanged", "The next start continues"):
        assert run_main(config, monkeypatch, migrate) == code
        last = capfd.readouterr().err.splitlines()[-1].rpartition(f"{config.data_dir}: ")[2]
        assert text in last
        assert last.endswith(state)
        Path(config.data_dir, detection.MEMBER_MIGRATING).touch()


def test_a_stop_is_not_a_failure(config: NodeConfig, monkeypatch, capfd) -> None:
    assert run_main(config, monkeypatch, lambda member, begun, progress: progress("WAL", 0.5)) == 0
    assert "the migration was stopped" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("spawn", "text"),
    [
        (failing(errno.EAGAIN), "cannot start the migration"),
        (lambda *args, **options: subprocess.Popen(["sh", "-c", "kill -9 $$"]), "The next start tries again"),
    ],
    ids=["not started", "killed"],
)
def test_the_node_does_not_start_without_the_outcome(config: NodeConfig, monkeypatch, capfd, spawn, text) -> None:
    monkeypatch.setattr(launcher, "spawn", spawn)
    with closing(DataDir.open(config)), pytest.raises(launcher.NodeEnds) as ended:
        launcher.run(launcher.MIGRATION, config._replace(run_dir=config.data_dir), {})
    assert ended.value.code == 1
    assert text in capfd.readouterr().err
