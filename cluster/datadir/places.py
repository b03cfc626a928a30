"""The directories that a relative or missing --data-dir can mean.

On a host, that is the path in the working directory; without the setting, kvorum's NAME.kvorum or etcd's NAME.etcd.

The image has two working directories: etcd's image resolves paths in /, and kvorum's in its volume /var/lib/kvorum.
Existing data is looked for in both. New data goes to etcd's place if a volume is mounted there, and otherwise into
kvorum's volume, so that it never lands in the container's own layer.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from cluster.config import data_names
from cluster.config.settings import ConfigError
from cluster.datadir import access, container, files


def _homes() -> tuple[Path, ...]:
    here = Path.cwd()
    both = (container.KVORUM_HOME, container.ETCD_HOME)
    return both if here in both and container.in_image() else (here,)


def candidates(given: str, name: str, home: Path | None = None) -> list[Path]:
    """The directories that the value `given` of --data-dir or --wal-dir can mean for the member `name`; "" means the
    default. `home` is the member's working directory, if it is not this process's."""
    if os.path.isabs(given):
        return [Path(os.path.abspath(given))]
    names = [given] if given else data_names.default_names(name)
    homes = _homes() if home is None else (home,)
    return list(dict.fromkeys(Path(os.path.abspath(base / relative)) for base in homes for relative in names))


def existing(given: str, name: str, home: Path | None = None) -> Path | None:
    """The directory among the `candidates` that has a member. If none has, the one with data of etcd, or None. Raises
    ConfigError if there are several."""
    directories = candidates(given, name, home)
    members = [directory for directory in directories if files.has_member(directory)]
    return only(members or [directory for directory in directories if has_etcd(directory)], "data-dir")


def has_etcd(directory: Path) -> bool:
    return os.path.isdir(directory / "member/wal") or files.database_may_exist(directory / files.ETCD_DATABASE)


def only(used: list[Path], setting: str) -> Path | None:
    """The one directory with data that `setting` can mean, if any. Raises ConfigError if there are several."""
    if len(used) > 1:
        raise ConfigError(
            f"there is data in {' and in '.join(map(str, used))}. Name the directory to use by an absolute "
            f"--{setting}, or move the other away{access.where_to_act(*used)}"
        )
    return used[0] if used else None


def alternatives(directory: Path, name: str) -> list[Path]:
    """The other directories that the node's --data-dir could have meant, given that it led to `directory`: the same
    relative path in the other working directory, and the other default name."""
    try:
        settings = ["", *(str(directory.relative_to(home)) for home in _homes() if directory.is_relative_to(home))]
    except FileNotFoundError:  # the working directory was removed
        return []
    groups = (candidates(given, name) for given in settings)
    return list(dict.fromkeys(place for group in groups if directory in group for place in group if place != directory))


def for_new_data(given: str, name: str) -> Path:
    """The directory among the `candidates` in which new data is created."""
    directories = candidates(given, name)
    return (
        directories[-1]
        if len(directories) > 1 and len(_homes()) > 1 and container.is_on_volume(directories[-1])
        else directories[0]
    )


def for_restore(values: Mapping[str, str]) -> dict[str, str]:
    """The settings `values`, with data-dir and wal-dir made absolute, so that a restore writes where a node with the
    same settings will look."""
    name = values.get("name", "default")
    wal = {"wal-dir": str(for_new_data(values["wal-dir"], name))} if values.get("wal-dir") else {}
    return {**values, **wal, "data-dir": str(for_new_data(values.get("data-dir", ""), name))}


def is_lost_with_container(directory: Path) -> bool:
    """Whether the directory would be lost with the container, although etcd's `member` in it is on a volume."""
    if not container.in_image():
        return False
    return container.is_on_volume(directory / "member") and not container.is_on_volume(directory)
