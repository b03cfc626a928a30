"""What the data directory records about this member's own log, outside the WAL.

    DATA-DIR/log.json       the id of the log with which the member has participated in Raft
    DATA-DIR/refused.json   the id of a log that the peers have refused, and why

log.json detects a lost WAL without any peer, also when the store has nothing on disk yet. It is written when the member
has been admitted, never before, so a start with a wrong --wal-dir does not lock the right one out. A crash before the
file is durable leaves only the other checks, and the next start writes it.

refused.json keeps a refused member stopped, although the peers that refused it may be down at its next start. It
applies to the refused log and to any new log. After a crash before the file is durable, the next start asks the peers
again. With --auto-join, it only keeps a provisional member from being admitted (cluster/datadir/provisional.py), and
names the cluster that the member has asked to replace it. If the log is *intact*, it is the peers that have lost
entries. The member may then still continue alone, and --force-new-cluster deletes the file.

A member is *admitted* once it is decided that it has not lost an earlier log on which others rely. Only then does it
participate in Raft. A *provisional* member has never participated, and can be discarded.
"""

from __future__ import annotations

import os
from typing import Any, NamedTuple

from cluster.config.node import NodeConfig
from cluster.datadir import provisional, records
from cluster.datadir.data_dir import UnusableDataDir, record_successor
from cluster.datadir.files import ADMITTED, REFUSED
from cluster.datadir.unusable import cannot_write
from cluster.runtime.exits import Exit
from kvorum._shared.filesystem import sync_dir


class TargetCluster(NamedTuple):
    """The cluster that a member with --auto-join has asked to replace it, and the peer URLs of its members then."""

    history_id: int
    peer_urls: tuple[str, ...]


class _Record(NamedTuple):
    log_id: int | None = None
    reason: str = ""
    target: TargetCluster | None = None
    is_intact: bool = False


class OwnLog:
    """Reads and writes log.json and refused.json for the member in `directory`, whose Raft log has the ID `log_id`.

    `is_new` says that the log has never been written. `may_apply` says that the node can ask the cluster to add it as a
    new member (--auto-join), so that a refusal need not stop it. `is_forced` says that the member is about to
    continue alone, so that the refusal of an intact log need not stop it.

    Raises UnusableDataDir if an earlier refusal stops the member, or a file can't be read.
    """

    def __init__(
        self, directory: str, log_id: int, *, is_new: bool, may_apply: bool = False, is_forced: bool = False
    ) -> None:
        self._directory = directory
        self._log_id = log_id
        self._is_new = is_new
        refusal = self._read(REFUSED)
        self._reason = refusal.reason
        self.is_refused = refusal.log_id is not None and (is_new or refusal.log_id == log_id)
        self.target = refusal.target if self.is_refused else None
        """What an earlier start has given to `record_target`."""
        may_survive = is_forced and refusal.is_intact and not is_new
        if self.is_refused and not (may_apply or may_survive):
            path = os.path.join(directory, REFUSED)
            raise UnusableDataDir(Exit.DAMAGED, f"an earlier start was refused ({path}): {refusal.reason}")
        self._admitted_id = self._read(ADMITTED).log_id

    @property
    def replaces_another(self) -> bool:
        """Whether the log is new, and the member has previously participated with another one."""
        return self._is_new and self._admitted_id not in (None, self._log_id)

    def record_admission(self) -> None:
        """Record that the member participates with this log. Raises UnusableDataDir if the disk fails."""
        if self._admitted_id != self._log_id:
            self._write(ADMITTED, {})
        try:
            provisional.admit(self._directory)
        except OSError as error:
            raise cannot_write(self._directory, error) from error

    def record_successor(self, successor: NodeConfig) -> None:
        """Write successor.json, from which the supervisor replaces the member by one with the identity in `successor`.
        Raises UnusableDataDir."""
        record_successor(self._directory, successor)

    def record_refusal(self, reason: str, *, is_intact: bool = False) -> None:
        """Record that the peers have refused this log. Raises UnusableDataDir if the disk fails."""
        self._reason = reason
        self._write(REFUSED, {"reason": reason, "intact": True} if is_intact else {"reason": reason})

    def forget_refusal(self) -> None:
        """Delete the refusal of this log, if there is one. Raises OSError."""
        if self.is_refused:
            os.unlink(os.path.join(self._directory, REFUSED))
            sync_dir(self._directory)

    def record_target(self, target: TargetCluster) -> None:
        """Add the cluster to the recorded refusal. Raises UnusableDataDir if the disk fails."""
        fields = {"history_id": f"{target.history_id:x}", "peer_urls": target.peer_urls}
        self._write(REFUSED, {"reason": self._reason, "target": fields})

    def _read(self, name: str) -> _Record:
        return records.read(self._directory, name, _decode) or _Record()

    def _write(self, name: str, fields: dict[str, Any]) -> None:
        records.write(self._directory, name, {"log_id": f"{self._log_id:x}", **fields})


def _decode(fields: dict[str, Any]) -> _Record:
    log_id = int(fields["log_id"], 16)
    target = None
    if stored := fields.get("target"):
        target = TargetCluster(int(stored["history_id"], 16), tuple(map(str, stored["peer_urls"])))
    return _Record(log_id, str(fields.get("reason", "")), target, bool(fields.get("intact")))
