"""Whether a member's data comes from the --initial-backup that it has now. The Helm chart's hook asks for that.

    DATA-DIR/origin.json    the digest of the settings that the member has had at every start, or "" if they changed

The settings are --initial-backup and its *point*, the state of the backup to restore. A setting that is removed and
given again counts as a new request, also for the same archive. Only a member of a restored cluster, which has a
`snapshot_id`, has the file. Without it, the present settings count: the member has just restored or joined, or an
earlier release wrote its directory. So a crash before the file is written changes nothing.
"""

from __future__ import annotations

import json
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.datadir import files
from cluster.runtime import atomic_file, log
from kvorum._shared.backup.targets import request_digest
from kvorum._shared.filesystem import sync_dir


def restored_request(config: NodeConfig) -> str:
    """The digest of --initial-backup and its point if the member's data comes from them, and otherwise ""."""
    if not config.snapshot_id or not config.initial_backup or not matches(config):
        return ""
    return _requested(config)


def matches(config: NodeConfig) -> bool:
    """Whether every recorded start of the member had the same --initial-backup and point as these settings."""
    return _read(config) in (None, _encode(_requested(config)))


def record(config: NodeConfig) -> None:
    """Update origin.json of a restored member. Call this at each start, with the directory locked. A failed write is
    only logged, because a full disk must not keep the member from starting."""
    if not config.snapshot_id:
        return
    text = _encode(restored_request(config))
    if _read(config) == text:
        return
    try:
        atomic_file.replace(f"{config.data_dir}/{files.ORIGIN}", text.encode(), mode=0o600, sync=True)
        sync_dir(config.data_dir)
    except OSError as error:
        log.warn(f"cannot write {files.ORIGIN}: {error}")


def _requested(config: NodeConfig) -> str:
    return request_digest(config.initial_backup, config.initial_backup_point)


def _encode(digest: str) -> str:
    return json.dumps(digest) + "\n"


def _read(config: NodeConfig) -> str | None:
    """The text of origin.json; None if it is missing. An unreadable file gives "", which matches no settings."""
    try:
        return Path(config.data_dir, files.ORIGIN).read_text(errors="replace")
    except FileNotFoundError:
        return None
    except OSError:
        return ""
