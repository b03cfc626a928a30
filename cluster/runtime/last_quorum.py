"""What a member records to recognize a second cluster with its ID (cluster/replica/identity/second_cluster.py).

A *second cluster* arises if --force-new-cluster is used on one member while the others still run.

    DATA-DIR/quorum.json       when this member last had a leader, and its peers at that time
    RUN-DIR/second-cluster     the members of a second cluster that it hears now, for `kvorumctl check health`

New peers are written to a new file, which is synced and renamed. A new time only overwrites its digits in the first
sector, without a sync. So a crash leaves a valid file, whose time can be half a minute early after a power loss. A
member without a readable file starts without the check for a second cluster.
"""

from __future__ import annotations

import json
import threading
import time
from pathlib import Path
from typing import NamedTuple

from cluster.runtime import atomic_file, log, roster
from kvorum._shared.filesystem import sync_dir

_QUORUM = "quorum.json"
_SECOND_CLUSTER = "second-cluster"
WRITE_SECONDS = 0.5


class LastQuorum(NamedTuple):
    """When this member last had a leader, and who the voters and its peers were at that time."""

    time_ms: int
    """When this member last had a leader, by this machine's clock; 0 if that is unknown."""
    voters: frozenset[int]
    urls: dict[int, str]
    """The peer URLs of each other member, separated by commas."""


UNKNOWN = LastQuorum(0, frozenset(), {})


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def read(data_dir: str) -> LastQuorum:
    path = Path(data_dir, _QUORUM)
    try:
        time_ms, voters, urls = json.loads(path.read_bytes())
        return LastQuorum(int(time_ms), frozenset(voters), {int(id): str(text) for id, text in urls})
    except FileNotFoundError:
        return UNKNOWN
    except (OSError, ValueError, TypeError) as error:
        log.warn(f"ignored {path}: {error}")
        return UNKNOWN


def write(data_dir: str, quorum: LastQuorum, before: LastQuorum = UNKNOWN) -> None:
    """Record `quorum` in the data directory. Raises OSError.

    `before` is what the file holds, if that is known. If only the time differs from it, the time is overwritten in
    place, without a sync.
    """
    path = Path(data_dir, _QUORUM)
    head = f"[{quorum.time_ms:20}"  # a fixed width, so that the time can be overwritten in place
    if quorum[1:] != before[1:]:
        text = f"{head}, {sorted(quorum.voters)}, {json.dumps([*quorum.urls.items()])}]\n"
        atomic_file.replace(str(path), text.encode(), mode=0o600, sync=True)
        sync_dir(data_dir)
    elif quorum.urls:  # a single member has nobody to compare the time with
        with open(path, "r+") as file:
            file.write(head)


def second_cluster(run_dir: str) -> list[str]:
    """A description of each member of a second cluster from which this member currently receives messages."""
    try:
        return Path(run_dir, _SECOND_CLUSTER).read_text().splitlines()
    except FileNotFoundError:
        return []


class Recorder:
    """Writes quorum.json, second-cluster and roster.json in a thread, because the raft process must not wait for a
    disk."""

    def __init__(self, data_dir: str, run_dir: str) -> None:
        self._data_dir = data_dir
        self._run_dir = run_dir
        self._newest: tuple[LastQuorum, list[str]] = UNKNOWN, []
        self._members: dict[int, str] = {}
        self._is_urgent = threading.Event()
        threading.Thread(target=self._run, daemon=True).start()

    def record(self, quorum: LastQuorum, heard: list[str]) -> None:
        """Pass the thread the newest `quorum`, and the descriptions `heard` of a second cluster's members.

        A change of the voters or URLs is written at once, and anything else within WRITE_SECONDS.
        """
        before = self._newest[0]
        self._newest = (quorum, heard)
        if quorum[1:] != before[1:]:
            self._is_urgent.set()

    def record_members(self, urls: dict[int, str]) -> None:
        """Pass the thread the peer URLs of all members, by ID. They are written at once."""
        self._members = urls
        self._is_urgent.set()

    def _run(self) -> None:
        written = UNKNOWN
        listed = roster.read(self._data_dir)
        shown = second_cluster(self._run_dir)
        failures = log.RateLimited(3600.0, 1)
        while True:
            self._is_urgent.wait(WRITE_SECONDS)
            self._is_urgent.clear()
            quorum, heard = self._newest
            try:
                if heard != shown:
                    new = Path(self._run_dir, f"{_SECOND_CLUSTER}.new")
                    new.write_text("\n".join(heard))
                    new.replace(new.with_suffix(""))
                    shown = heard
                if quorum != written:
                    write(self._data_dir, quorum, written)
                    written = quorum
            except OSError as error:
                failures.warn(f"cannot record when this member last had a leader: {error}")
                written = UNKNOWN
                self._forget()
            members = self._members
            try:
                if members and members != listed:
                    roster.write(self._data_dir, members)
                    listed = members
            except OSError as error:
                failures.warn(f"cannot record the member list: {error}")

    def _forget(self) -> None:
        """Delete quorum.json after a failed write, because an outdated time could make a healthy member look lost."""
        try:
            Path(self._data_dir, _QUORUM).unlink(missing_ok=True)
        except OSError as error:
            log.debug(f"cannot remove {_QUORUM}: {error}")
