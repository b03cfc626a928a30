"""Reads and writes the small JSON files in which a member records what it has learnt."""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Callable
from typing import Any

from cluster.datadir.data_dir import replace_file
from cluster.datadir.unusable import UnusableDataDir
from cluster.runtime import log
from cluster.runtime.exits import Exit


def read[Record](directory: str, name: str, decode: Callable[[Any], Record]) -> Record | None:
    """The JSON content of the file `name`, passed through `decode`; None if the file is missing. Raises UnusableDataDir
    if it cannot be read or decoded."""
    path = os.path.join(directory, name)
    try:
        with open(path, encoding="ascii") as file:
            return decode(json.load(file))
    except FileNotFoundError:
        return None
    except (ValueError, KeyError, TypeError, AttributeError, OSError) as error:
        raise UnusableDataDir(Exit.DAMAGED, f"cannot read {path}: {error!r}") from error


def write(directory: str, name: str, content: object, *, is_required: bool = False) -> None:
    """Replace the file durably. Raises UnusableDataDir. Unless `is_required`, a full disk is only logged, because a
    member must be able to start on one."""
    try:
        replace_file(directory, name, json.dumps(content) + "\n")
    except OSError as error:
        problem = f"cannot write {os.path.join(directory, name)}: {error.strerror}"
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise UnusableDataDir(Exit.DISK_FAILED, problem) from error
        if is_required:
            raise UnusableDataDir(Exit.NO_SPACE, problem) from error
        log.warn(problem)
