"""Recognises unrelated files ("bystanders") in a data directory, which do not prevent a new member from starting.

etcd keeps its data in a subdirectory and ignores the rest, and deployers put their own files there. Any other entry
suggests a wrong --data-dir, and is refused (cluster/datadir/data_dir.py). kvorum never changes a bystander's content.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path

_DEPLOYERS = frozenset(
    (
        *("config", "name", "reset-flag"),  # k3s and RKE2
        *("member_id", "new_member_envs"),  # Bitnami
        "fixtures",  # etcd's certificates for --auto-tls
        "nohup.out",
    )
)
_SUFFIXES = (".conf", ".env", ".json", ".toml", ".yaml", ".yml", ".crt", ".key", ".pem", ".pub", ".log", ".pid")
_DATA = re.compile(r"(LOCK|epoch|log\.json|member|peers\.json|pids\.json|refused\.json|store|wal)(\..*)?", re.DOTALL)
"""The names that kvorum and etcd use. These are never bystanders."""


def referenced_entries(values: Mapping[str, str], data_dir: str) -> tuple[str, ...]:
    """The entries of `data_dir` that the settings `values` refer to, such as a log or a directory of certificates."""
    found: set[str] = set()
    for setting, text in values.items():
        if setting.endswith(("-file", "-urls", "-log", "-outputs", "-backup")):
            for part in filter(None, map(str.strip, text.split(","))):
                path = Path(os.path.abspath(re.sub("^(file|unixs?):(//)?", "", part)))
                if path.is_relative_to(data_dir):
                    found.update(path.relative_to(data_dir).parts[:1])
    return tuple(sorted(found))


def select(names: Iterable[str], in_settings: Iterable[str]) -> set[str]:
    """The bystanders among `names`. `in_settings` is the result of `referenced_entries`.

    Hidden files are included, because the data directory can be a user's home directory.
    """
    known = _DEPLOYERS.union(in_settings)
    return {
        name
        for name in names
        if (name in known or name.startswith(".") or name.endswith(_SUFFIXES)) and not _DATA.fullmatch(name)
    }
