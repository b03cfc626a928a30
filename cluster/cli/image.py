"""The image's commands that run or check a node (ops/release/programs/). They follow Bitnami's conventions
(cluster/config/bitnami.py), and this module adds those that concern data: the volume and the initial snapshot."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from cluster.cli import main
from cluster.config import data_names, sources
from cluster.config.bitnami import Bitnami
from cluster.config.settings import ConfigError
from cluster.config.values import Warn
from cluster.datadir import access, places
from cluster.datadir.decision import Action, decide
from cluster.datadir.observation import observe_node
from cluster.startup import configuration
from kvorum._shared.filesystem import is_dir

VOLUME = Path("/bitnami")
"""The root of Bitnami's data volume. Users mount this directory, its folder etcd, or etcd/data."""
HOMES = (Path("/var/lib/kvorum"), Path("/"))
"""The working directories of kvorum's image and of etcd's, in which a relative data directory is looked for."""


def standalone() -> int:
    """Run a node as the image's default command, or as Bitnami's run.sh. Returns the exit code."""
    return _node(is_standalone=True)


def etcd() -> int:
    """Run a node as the image's command `etcd`. Returns the exit code."""
    return _node(is_standalone=False)


def _node(*, is_standalone: bool) -> int:
    given = dict(os.environ)
    os.environ.pop("ETCD_ROOT_PASSWORD", None)  # the node's processes inherit the rest
    return main.main(["node", *sys.argv[1:]], partial(_settings, given, is_standalone), as_etcd=True)


def _settings(
    given: Mapping[str, str], is_standalone: bool, flags: Mapping[str, str], environment: Mapping[str, str], warn: Warn
) -> dict[str, str]:
    """The node's settings under Bitnami's conventions, with its data directory and its initial snapshot.

    `given` is the container's environment, and `environment` that of the node's processes.
    """
    bitnami = Bitnami(given, is_standalone=is_standalone)
    values = bitnami.settings(flags, warn)
    # Release 0.4.0 read the settings without Bitnami's conventions. Read that way, they show where an existing member
    # has its data.
    plain = sources.gather(flags, {name: text for name, text in given.items() if text}, lambda repeated: None)
    if is_standalone and is_dir(VOLUME / "etcd") and not sources.named_file(flags, given):
        plain["data-dir"] = plain.get("data-dir") or str(VOLUME / "etcd/data")
    if directory := _data_dir(values, plain, given.get("ETCD_DATA_DIR", ""), warn):
        values["data-dir"] = directory
    if (snapshot := bitnami.snapshot()) and not values.get("initial-backup"):
        values = {"initial-backup-bump-revision": "0", **values, "initial-backup": snapshot}  # Bitnami has no bump
        if not os.path.isfile(snapshot) and _restores(values):
            raise ConfigError(
                f"ETCD_START_FROM_SNAPSHOT: {snapshot} is not a file. Mount the snapshot in that directory, and set "
                "ETCD_INIT_SNAPSHOT_FILENAME to its name"
            )
    return values


def _restores(values: Mapping[str, str]) -> bool:
    config = configuration.configuration(values)
    return decide(observe_node(config), config).action is Action.RESTORE


def _data_dir(values: Mapping[str, str], plain: Mapping[str, str], variable: str, warn: Warn) -> str:
    """Choose the data directory; "" means the node's default.

    It is the one that the settings `values` name. If they name none, it is Bitnami's volume, provided that is mounted.
    But if the settings `plain` lead to another directory that has data, the member keeps that one. Raises ConfigError
    if the node would leave data unused.

    Args:
      plain: the settings without Bitnami's conventions. The image of release 0.4.0 chose its data directory by them.
      variable: ETCD_DATA_DIR. Bitnami's image overrides it, so the data can be on the volume nevertheless.
    """
    volume = str(VOLUME / "etcd/data")
    name = plain.get("name", "default")
    wanted = values.get("data-dir") or (volume if is_dir(VOLUME) else "")
    if variable and wanted == variable and not _has_data(wanted) and _has_data(volume):
        raise ConfigError(f"{volume} has data, but ETCD_DATA_DIR={wanted} has none. Remove that variable")
    # If the conventions change neither the directory nor the name, there is no other place to look for data.
    if (wanted, values.get("name")) == (plain.get("data-dir", ""), plain.get("name")):
        return wanted
    given = plain.get("data-dir", "")
    paths = (str(path) for home in (Path.cwd(), *HOMES) for path in places.candidates(given, name, home))
    earlier = next(filter(_has_data, paths), "")
    if not earlier or (wanted and os.path.realpath(wanted) == os.path.realpath(earlier)):
        return wanted
    if wanted and _has_data(wanted):
        raise ConfigError(
            f"both {earlier} and {wanted} have data. Move away all files of the one that this member must not serve"
            f"{access.where_to_act(earlier, wanted)}"
        )
    if wanted:
        where = access.where_to_act(earlier, wanted)
        warn(f"this member keeps its data in {earlier}. To use {wanted}, stop it and move the files there{where}")
    return earlier


def _has_data(directory: str) -> bool:
    """Whether `directory` has data of kvorum or etcd. An interrupted restore does not count: it can be repeated."""
    return data_names.names_its_members(directory) or os.path.isdir(os.path.join(directory, "member"))
