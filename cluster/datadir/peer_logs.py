"""DATA-DIR/peers.json: the id of the log that each peer has introduced itself with
(cluster/replica/identity/decision.py).

Each log gets a random id when it is created. So a peer that returns with another id has lost its log.

Written once for each peer in the life of the data directory. A peer gets a response only after the file with its id has
been synced and renamed over the old one, and the directory synced. A crash before that leaves the old file, and the
peer, which has no response, introduces itself again.

The member's own log is listed once a member with data has contacted it before its admission
(cluster/replica/identity/lookout.py).
"""

from __future__ import annotations

import errno
import json
import os

from cluster.datadir.data_dir import UnusableDataDir, replace_file
from cluster.datadir.files import PEERS
from cluster.runtime import log
from cluster.runtime.exits import Exit

NAME = PEERS


class PeerLogs:
    """The peers' log ids that peers.json in `directory` records. Raises UnusableDataDir if the file can't be read."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._ids: dict[int, int] = {}
        self._no_space = False
        path = os.path.join(directory, NAME)
        try:
            with open(path, encoding="ascii") as file:
                self._ids = {int(peer, 16): int(id, 16) for peer, id in json.load(file).items()}
        except FileNotFoundError:
            pass  # no peer has introduced itself yet
        except (ValueError, AttributeError, TypeError, OSError) as error:
            raise UnusableDataDir(Exit.DAMAGED, f"cannot read {path}: {error}") from error

    def __len__(self) -> int:
        return len(self._ids)

    def __contains__(self, member: int) -> bool:
        return member in self._ids

    def as_dict(self) -> dict[int, int]:
        return dict(self._ids)

    def record(self, peer: int, log_id: int) -> int | None:
        """The log id recorded for `peer`. If there is none, `log_id` is recorded durably.

        Returns None if the disk is full and nothing was recorded. Raises UnusableDataDir if the disk fails.
        """
        if peer in self._ids:
            return self._ids[peer]
        ids = {**self._ids, peer: log_id}
        try:
            replace_file(self._directory, NAME, json.dumps({f"{peer:x}": f"{id:x}" for peer, id in ids.items()}) + "\n")
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise UnusableDataDir(
                    Exit.DISK_FAILED, f"cannot write {self._directory}/{NAME}: {error.strerror}"
                ) from error
            if not self._no_space:
                path = f"{self._directory}/{NAME}"
                log.warn(f"member {peer:x} must wait: the disk is too full to record the id of its log in {path}")
            self._no_space = True
            return None
        self._ids = ids
        self._no_space = False
        return log_id
