"""The supervisor's side of a migration, an import or a restore: runs its process, with no timeout."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.runtime import log, systemd
from cluster.runtime.exits import Exit, describe
from cluster.runtime.run_dir import RunDir
from cluster.runtime.spawning import spawn
from cluster.startup.data_dir import DataDir, is_import_due
from storage.migrations import detection

NOTIFY_SECONDS = 1.0
EXTENSION_SECONDS = 60
"""How far each notification moves systemd's start timeout, if the unit has one."""


def run(data: DataDir, node_json: str, environment: dict[str, str]) -> int | None:
    """Migrate the data if it has an old format. Returns None if the node can start, and otherwise its exit code."""
    config = data.config
    if detection.is_current(Path(config.data_dir), Path(config.store_dir), Path(config.wal_dir)):
        return None
    try:
        lock = data.lock_for("migration")
        try:
            process = spawn(["cluster.startup.migration_main", node_json], inherit=lock, environment=environment)
        finally:
            os.close(lock)
    except OSError as error:
        log.error(f"cannot start the process that checks the format of {config.data_dir}: {error}")
        return 1  # retryable: the lock or the resource may become free
    return _outcome(process, f"the migration of {config.data_dir}")


def import_restored(config: NodeConfig, environment: Mapping[str, str]) -> int | None:
    """Import etcd's data, if the directory has no member yet. It must not be locked. Returns like `run`."""
    if not is_import_due(config):
        return None
    return run_unlocked("cluster.cli.restore.from_etcd", f"the import into {config.data_dir}", config, environment)


def run_unlocked(module: str, what: str, config: NodeConfig, environment: Mapping[str, str]) -> int | None:
    """Run a module that locks the data directory itself. `what` names its work in errors. Returns like `run`."""
    logging = log.settings(config.log_level, config.log_format, config.log_outputs)
    try:
        run_dir = RunDir.create(environment, config.data_dir if os.path.isdir(config.data_dir) else "")
        try:
            node_json = os.path.join(run_dir.path, "node.json")
            own = os.path.basename(run_dir.location)  # it can be in the data directory, which still counts as empty
            config._replace(named_entries=(*config.named_entries, own)).save(node_json)
            process = spawn([module, node_json], environment={**environment, **logging})
            return _outcome(process, what)
        finally:
            run_dir.remove()
    except OSError as error:
        log.error(f"cannot start {what}: {error}")
        return 1


def _outcome(process: subprocess.Popen[bytes], what: str) -> int | None:
    if _wait(process):
        return 0
    if process.returncode and process.returncode not in list(Exit):
        log.error(f"{what} {describe(process.returncode)}. The next start tries again")
        return 1
    return process.returncode or None


def _wait(process: subprocess.Popen[bytes]) -> bool:
    """Wait for the process to exit, forwarding any stop signal. Returns whether a stop signal arrived."""
    stopped = False

    def stop(number: int, frame: object) -> None:
        nonlocal stopped
        stopped = True
        process.terminate()

    handlers = {number: signal.signal(number, stop) for number in (signal.SIGTERM, signal.SIGINT)}
    while process.returncode is None:
        try:
            process.wait(NOTIFY_SECONDS)
        except subprocess.TimeoutExpired:
            systemd.notify(f"EXTEND_TIMEOUT_USEC={EXTENSION_SECONDS * 1_000_000}")
    for number, handler in handlers.items():
        signal.signal(number, handler)
    return stopped
