"""Finds the node that runs on this machine, and calls it with its own credentials.

    DATA-DIR/pids.json ──▶ the run directory ──▶ node.json ──▶ the node's token, for its local socket

Only root and the node's user can read these directories. The running node may be of an earlier release, and may have
started with other settings than its file has now. So only the data directory is taken from the settings.
"""

from __future__ import annotations

import fcntl
import glob
import json
import os
from pathlib import Path
from typing import Any

from cluster.config import node
from cluster.config.curve import Curve
from cluster.config.sources import gather
from cluster.datadir import files, places, wrong_path
from cluster.datadir.decision import decide
from cluster.datadir.observation import observe
from cluster.runtime.secret_file import SecretFile
from cluster.supervisor.monitoring.node_caller import NodeCaller

UNIT_CONFIG = "/etc/kvorum/kvorum.toml"
"""The configuration file of the systemd unit, ops/systemd/kvorum.service."""
UNIT_DIRECTORY = "/var/lib/kvorum"
"""The working directory of the systemd unit."""
UNIT_NODES = "/run/kvorum/kvorum-*/node.json"
"""The glob pattern for node.json in the run directory of the systemd unit's node."""


def has_unit() -> bool:
    """Whether this machine has a node of the systemd unit, running or not."""
    return os.path.exists(UNIT_CONFIG) or bool(glob.glob(UNIT_NODES))


def find_data_dir(config_file: str) -> str:
    """The data directory of the node that `config_file` configures; with "", of the systemd unit's node."""
    if not config_file and (running := glob.glob(UNIT_NODES)):
        return str(saved_settings(os.path.dirname(running[0]))["data_dir"])
    values = gather({"config-file": config_file or UNIT_CONFIG}, os.environ, lambda _: None)
    given = values.get("data-dir", "")
    name = values.get("name") or "default"
    # A relative path is tried in this process's working directory, and then in the unit's.
    for home in (None, Path(UNIT_DIRECTORY)):
        directory = places.existing(given, name, home)
        if directory is not None and files.has_member(directory):
            return str(directory)
    return str(places.candidates(given, name, Path(UNIT_DIRECTORY))[0])


def runs(data_dir: str) -> bool:
    """Whether the raft process of the member in `data_dir` runs, which shows in its lock file being locked.

    The test holds the lock for a moment, and a node that starts just then waits for it. Raises ValueError if `data_dir`
    is not a member's data directory.
    """
    try:
        with open(os.path.join(data_dir, "LOCK.raft"), "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        if not files.has_member(data_dir):
            if mistake := wrong_path.explain(data_dir):
                raise ValueError(mistake) from None
            reason = decide(observe(data_dir, os.path.join(data_dir, "wal")), None).reason
            raise ValueError(f"{data_dir} is not the data directory of a member: {reason}") from None
    return False


def saved_settings(run_dir: str) -> dict[str, Any]:
    """The fields of the NodeConfig that the node saved in `run_dir`. A node of an earlier release lacks some."""
    with open(os.path.join(run_dir, "node.json"), encoding="utf-8") as file:
        return dict(json.load(file))


class RunningNode:
    """The node that runs in `data_dir`. Raises OSError, ValueError or KeyError if its files are unusable."""

    def __init__(self, data_dir: str) -> None:
        with open(os.path.join(data_dir, "pids.json"), encoding="utf-8") as file:
            self.run_dir: str = json.load(file)["run_dir"]
        self.settings = saved = saved_settings(self.run_dir)
        self.curve = Curve(*saved["curve"]) if saved["curve"] else None
        config = node.resolve({}, self.run_dir)._replace(
            listen_native=saved["listen_native"], node_token=saved["node_token"], curve=self.curve
        )
        self.caller = NodeCaller(config, SecretFile(self.run_dir).read)
