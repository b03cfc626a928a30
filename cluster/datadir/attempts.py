"""DATA-DIR/attempts.json: the log IDs that discarded provisional members have exchanged with their peers.

A member is provisional until its peers have admitted it and its cluster has begun. Until then, a change of its settings
can discard it (provisional.py). An *attempt* is what it then leaves behind: its own log ID, and those of its peers.

Each Raft log has a random *log ID*, so a peer notices when a member has lost its log and begun another.

A founding member that waits for admission and its peers have recorded the IDs of each other's logs
(cluster/replica/identity/decision.py). If its settings change and then change back, a new log would look like a lost
one, and the founder would have forgotten what it has promised. So it resumes its attempt: the new log gets the ID of
the discarded one, and peers.json its former content.

That is safe because the discarded log was never used. An attempt is deleted durably before its log can be used, so a
log that is lost afterwards never gets its ID again. A crash before that deletion only repeats the steps.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from cluster.datadir import records
from cluster.datadir.files import ATTEMPTS
from cluster.datadir.member_file import Identity


class Attempt(NamedTuple):
    log_id: int
    peer_logs: dict[int, int]


def find(directory: str, identity: Identity) -> Attempt | None:
    """The recorded attempt of the member with this identity, or None. Raises UnusableDataDir."""
    return _read(directory).get(_key(identity))


def keep(directory: str, identity: Identity, attempt: Attempt) -> None:
    """Record the attempt of a member that is being discarded. If an earlier attempt of the same member is still
    recorded, it was not resumed completely, so the peers' log IDs of both are merged. Raises UnusableDataDir."""
    attempts = _read(directory)
    if earlier := attempts.get(_key(identity)):
        attempt = attempt._replace(peer_logs=attempt.peer_logs | earlier.peer_logs)
    _write(directory, {**attempts, _key(identity): attempt})


def forget(directory: str, identity: Identity) -> None:
    """Delete the recorded attempt of the member with this identity. Raises UnusableDataDir."""
    attempts = _read(directory)
    del attempts[_key(identity)]
    _write(directory, attempts)


def _key(identity: Identity) -> str:
    return f"{identity.history_id:x}/{identity.member_id:x}"


def _read(directory: str) -> dict[str, Attempt]:
    return records.read(directory, ATTEMPTS, _decode) or {}


def _decode(items: dict[str, Any]) -> dict[str, Attempt]:
    return {
        key: Attempt(int(log_id), {int(peer): int(id) for peer, id in peer_logs.items()})
        for key, (log_id, peer_logs) in items.items()
    }


def _write(directory: str, attempts: dict[str, Attempt]) -> None:
    records.write(directory, ATTEMPTS, attempts, is_required=True)
