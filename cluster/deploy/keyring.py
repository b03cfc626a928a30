"""The secrets directory on the controller, as a mapping from relative paths to texts. Pure.

    cluster.json                          this directory's ID, the cluster's once it serves, and what is retired
    peer-ca.pem, .key; peer-ca.2.pem ...  the generations of a CA. One that was taken over may lack its key
    clients-ca.pem, .key ...
    cluster.key_secret; cluster.2.key_secret ...   the generations of the cluster's CURVE key
    recovery.json                         the last recovery that has begun to switch (recovery.py)
    prepared.json                         the last recovery that was asked for
    packages.json                         where the packages of the last runs are (previous_package.py)
    versions                              tells an outdated copy from a current one (copies.py)
    backup.key                            the operator's private key for an encrypted archive
    clients/NAME/                         the credentials of a client (clients.py)

It says what should be, never how far the hosts have come. Each rotation adds a *generation* of a CA or key, which is
never overwritten or removed. A *recovery* is a restore, a move from etcd, or one member continuing alone. Its *switch*
is the part that replaces the cluster's data.
"""

from __future__ import annotations

import dataclasses
import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field

from cluster.deploy import codec
from cluster.deploy.steps import Refusal

RECORD = "cluster.json"
RECOVERY = "recovery.json"
BACKUP_KEY = "backup.key"
PREPARATION = "prepared.json"
CURVE = "cluster"


@dataclass(frozen=True)
class Record:
    """The content of cluster.json.

    Attributes:
      id: the secrets directory's own random ID.
      cluster: the cluster's ID, once it serves.
      retired: by the name of a CA or of the CURVE key, the highest generation that is no longer wanted.
    """

    id: str = ""
    cluster: str = ""
    retired: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Source:
    """The description of a backup that has been read: a snapshot file, or one point of an archive.

    Attributes:
      revision: the revision of the state to restore.
      highest: the highest revision anywhere in the backup.
      point, cluster: the exact point, and the ID of the cluster. Only an archive has them.
      checksum: the SHA-256 of a snapshot file.
      has_checksum: the snapshot ends with a checksum of its own, which etcd's member/snap/db does not.
      etcd_members: for a snapshot of etcd, the names of its members by ID.
      is_final: this is etcd's database, taken after all its members had stopped.
    """

    path: str
    size: int
    revision: int
    highest: int
    point: str = ""
    time: str = ""
    checksum: str = ""
    has_checksum: bool = True
    cluster: str = ""
    keys: int | None = None
    etcd_members: dict[str, str] = field(default_factory=dict)
    is_final: bool = False
    footprint: int | None = field(default=None, compare=False)
    """The most bytes that the backup's copies and its restored store take on a host. Only the run that has read the
    backup knows it: it is not recorded, because release 0.6.0 refuses unknown fields."""

    @property
    def identity(self) -> str:
        return self.point or self.checksum


def request_of(options: Mapping[str, str]) -> str:
    """The options that have a value, as an operator types them."""
    return " ".join(f"{name}={shlex.quote(value)}" for name, value in options.items() if value)


def options_of(request: str) -> dict[str, str]:
    return dict(word.split("=", 1) for word in shlex.split(request))


def _state_at(point: str) -> list[str]:
    """The parts of an archive's point (a string with colons) that identify the data at that point.

    The last part is left out: it is the highest revision in the whole archive, which rises with later writes.
    """
    return point.strip().split(":")[:3]


@dataclass(frozen=True)
class Recovery:
    """The record of a recovery (the option RESTORE, SURVIVOR or FROM_ETCD), as in recovery.json or prepared.json.

    Attributes:
      request: the options, as the operator gives them.
      previous: the ID of the recovery before this one.
      source: the backup. Only a restore has one.
      founders, token, cluster: the new cluster's initial members, token and ID. Only a restore has them.
      revision: the highest that is known to be used; after a restore, the new cluster's first one.
      time: when the recovery was asked for, and later when the switch began. Release 0.4.0 did not record it.
      stamp: the time of the switch, as part of a file name. Release 0.4.0 did not record it.
      guarded_archives: the archives to which no backup agent may write, because the data is another cluster's.
    """

    id: str = ""
    request: str = ""
    previous: str = ""
    source: Source | None = None
    founders: str = ""
    token: str = ""
    cluster: str = ""
    revision: int = 0
    done: bool = False
    time: float = 0.0
    stamp: str = ""
    guarded_archives: tuple[str, ...] = ()

    @property
    def backup(self) -> str:
        """The backup that the option RESTORE names, or ""."""
        return options_of(self.request).get("RESTORE", "")

    def is_asked_for_by(self, request: str) -> bool:
        """Whether the options `request` ask for this recovery: they equal its own, or name the same archive and exactly
        the point that it restores."""
        if request == self.request:
            return True
        options = options_of(request)
        kind, _, point = options.get("AT", "").partition(" ")
        if kind != "point" or self.source is None or options["RESTORE"] != self.backup:
            return False
        return _state_at(point) == _state_at(self.source.point)

    def has_data_of(self, other: Recovery) -> bool:
        """Whether both recoveries restore the same state. Points are comparable only within one archive."""
        ours = self.source
        theirs = other.source
        if ours is None or theirs is None:
            return False
        if not ours.point:
            return ours.checksum == theirs.checksum
        is_same_archive = self.backup == other.backup and ours.cluster == theirs.cluster
        return is_same_archive and _state_at(ours.point) == _state_at(theirs.point)


class Keyring:
    def __init__(self, directory: str, files: Mapping[str, str]) -> None:
        """Decode the directory's records. Raises Refusal if one is damaged, or if a password is empty."""
        self.directory = directory
        self.files = files
        for name in files:
            if name.endswith("/password") and not self.password(name.split("/")[1]):
                raise Refusal(f"{self.path(name)} is empty: write the password into it, or delete it")
        self.record = self._decoded(Record, RECORD)
        self.recovery = self._decoded(Recovery, RECOVERY)
        asked_for = self._decoded(Recovery, PREPARATION)
        self.prepared = asked_for if asked_for.id != self.recovery.id else Recovery()
        """The recovery in prepared.json, which was requested but has not begun to replace the cluster's data. It is an
        empty Recovery, without an ID, if there is none."""

    @property
    def name(self) -> str:
        """The name by which the operator confirms a recovery: that of the secrets directory, without ".secrets". By
        default, the directory is named after the inventory."""
        stem = self.directory.rpartition("/")[2].removesuffix(".secrets")
        return re.sub(r"[^A-Za-z0-9._-]", "", stem).lstrip("._-")[:64] or "cluster"

    def _decoded[T](self, kind: type[T], name: str) -> T:
        try:
            return codec.decode(kind, json.loads(self.files.get(name, "{}")))
        except ValueError as error:
            raise Refusal(f"{self.path(name)} is damaged ({error}): restore it from your copy") from error

    def path(self, name: str) -> str:
        return f"{self.directory}/{name}"

    def get(self, name: str) -> str:
        return self.files.get(name, "")

    def recorded(self, record: Record) -> dict[str, str]:
        """The file that stores `record`, as {name: text}."""
        return {RECORD: json.dumps(dataclasses.asdict(record), indent=2) + "\n"}

    def with_recovery(self, recovery: Recovery, name: str = RECOVERY) -> dict[str, str]:
        """The file that stores `recovery`, as {name: text}."""
        recorded = dataclasses.asdict(recovery)
        if recovery.source:
            del recorded["source"]["footprint"]
        return {name: json.dumps(recorded, indent=2) + "\n"}

    @property
    def has_unfinished_restore(self) -> bool:
        """Whether recovery.json records a restore or a move from etcd that is not marked as done."""
        return self.recovery.source is not None and not self.recovery.done

    def generations(self, secret: str) -> list[int]:
        """The numbers of the generations of `secret` (a CA or the CURVE key) in the directory, in ascending order. Each
        rotation adds a generation."""
        form = re.compile(rf"{secret}(?:\.([0-9]+))?\.{'key_secret' if secret == CURVE else 'pem'}")
        return sorted(int(found[1] or 1) for found in map(form.fullmatch, self.files) if found)

    def active(self, secret: str) -> list[int]:
        return [number for number in self.generations(secret) if number > self.record.retired.get(secret, 0)]

    def password(self, user: str) -> str:
        return self.get(f"clients/{user}/password").removeprefix("\ufeff").rstrip("\r\n")

    @property
    def clients(self) -> set[str]:
        return {name.split("/")[1] for name in self.files if name.startswith("clients/") and name.count("/") == 2}


def stem(secret: str, generation: int) -> str:
    """The name of the files of one generation of a CA or of the CURVE key, without the extension."""
    return secret if generation == 1 else f"{secret}.{generation}"
