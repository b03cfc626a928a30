"""The process that migrates a data directory (storage/migrations/driver.py): its log lines and exit codes.

The supervisor runs it before the processes of the node start. It is a separate process because it opens the store.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.datadir import access
from cluster.ipc.job_entry import enter
from cluster.runtime import log
from cluster.runtime.exits import Exit
from cluster.runtime.process import Process, exit_for
from cluster.startup import data_formats
from storage import formats
from storage.engine.rocks_errors import StoreDamaged
from storage.migrations import detection, driver
from storage.migrations.old_log import OldLogDamaged

REPORT_SECONDS = 5.0


class Stopped(Exception):
    """Raised to abort the migration when the node is asked to stop."""


class Reporter:
    def __init__(self, process: Process, data_dir: str) -> None:
        self._process = process
        self._data_dir = data_dir
        self.began = self._reported = time.monotonic()

    def begun(self, outdated: driver.Outdated) -> None:
        parts = (("WAL", outdated.wal, formats.WAL), ("store", outdated.store, formats.STORE))
        what = ", ".join(f"the {name} from format {old} to {new}" for name, old, new in parts if old is not None)
        log.info(f"migrating {self._data_dir}: {what}. The member starts when this is done")

    def progress(self, what: str, done: float) -> None:
        if self._process.stopping:
            raise Stopped
        if time.monotonic() >= self._reported + REPORT_SECONDS:
            self._reported = time.monotonic()
            log.info(f"migrating the {what}: {done:.0%}")


def explain(error: Exception, config: NodeConfig) -> tuple[Exit, str]:
    """The exit code for an error of the migration, and a message with its cause and the remedy."""
    if isinstance(error, OldLogDamaged):
        return Exit.DAMAGED, (
            f"the WAL is damaged: {error}. Check --wal-dir. If a majority of the members is intact, upgrade those, "
            "remove this member and add it again with an empty directory. Otherwise restore a snapshot"
        )
    if isinstance(error, StoreDamaged):
        return Exit.DAMAGED, (
            f"the store is damaged: {error}. If another member is intact, move {access.away(config.store_dir)}"
            f"{access.where_to_act(config.store_dir)}. At its next start, this member then gets a new store from its "
            "peers. Otherwise restore a snapshot"
        )
    if isinstance(error, BlockingIOError):
        return Exit.UNAVAILABLE, f"{error.strerror}. Stop it first"
    if isinstance(error, PermissionError):
        return Exit.USAGE, f"{error}{access.explain(error)}"
    if isinstance(error, OSError):
        code = exit_for(error)
        return code, f"the disk is full: {error}. Free some space" if code == Exit.NO_SPACE else str(error)
    return Exit.DAMAGED, str(error)


def main(argv: list[str]) -> int:
    """Migrate the data directory. `argv` is (NODE_JSON). Returns the exit code."""
    process = Process("migration")
    config = enter(argv, "migration")
    data_dir = Path(config.data_dir)
    reporter = Reporter(process, config.data_dir)
    if detection.is_interrupted(data_dir):
        log.info(f"finishing the interrupted migration of {data_dir}")
    try:
        if config.compatible_with:
            data_formats.verify(config)
        if driver.migrate(data_formats.member(config), reporter.begun, reporter.progress):
            seconds = time.monotonic() - reporter.began
            log.info(f"migrated {data_dir} in {seconds:.1f} s. The release that wrote it cannot open it any more")
    except ConfigError as conflict:
        return process.fatal(Exit.USAGE, str(conflict))
    except Stopped:
        log.info(f"the migration was stopped, and the data in {data_dir} is unchanged")
    except (driver.CannotMigrate, OldLogDamaged, OSError) as error:
        code, cause = explain(error, config)
        if detection.is_interrupted(data_dir):
            return process.fatal(code, f"cannot finish the migration of {data_dir}: {cause}. The next start continues")
        return process.fatal(code, f"cannot migrate {data_dir}: {cause}. The data is unchanged")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
