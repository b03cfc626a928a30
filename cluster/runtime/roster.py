"""The copy of the member list in the data directory, which a node can read before it opens its store.

    DATA-DIR/roster.json    [[ID, peer URLs], ...]

The raft process writes it when the members have changed (cluster/runtime/last_quorum.py). Only warnings and remedies
depend on it, so it may be missing or outdated.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from cluster.runtime import atomic_file, log

FILE = "roster.json"


def read(data_dir: str) -> dict[int, str]:
    """The peer URLs of each member, separated by commas. Empty if the file is missing or unreadable."""
    path = Path(data_dir, FILE)
    try:
        return {int(id): str(urls) for id, urls in json.loads(path.read_bytes())}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError) as error:
        log.warn(f"ignored {path}: {error}")
        return {}


def write(data_dir: str, urls: Mapping[int, str]) -> None:
    """Replace the file. A crash leaves the old or the new one. Raises OSError."""
    text = json.dumps([*urls.items()]) + "\n"
    atomic_file.replace(str(Path(data_dir, FILE)), text.encode(), mode=0o600, sync=True)
