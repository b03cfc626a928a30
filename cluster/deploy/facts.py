"""What the playbook observes on a host (ops/ansible/plugins/module_utils/facts.py). IDs are hexadecimal. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

ETC = "/etc/kvorum"
HOME = "/var/lib/kvorum"
CONFIG = f"{ETC}/kvorum.toml"
MARK = f"{ETC}/deployment"
"""The file that holds the ID of the secrets directory that manages this host."""
RECOVERED = f"{ETC}/recovery"
"""The file that holds the ID of the recovery (a restore, a move from etcd, or one member continuing alone) that created
the cluster to which this host belongs. recovery.py explains its use."""
PREPARED = f"{HOME}/.restore/prepared"
"""The file which shows that a restored backup is waiting beside this host's data directory, to replace it. It names the
recovery and the backup."""
BACKUPS = f"{HOME}/backups"
MOUNTS = "/etc/systemd/system/kvorum.service.d/mounts.conf"
MEMBER_UNIT = "kvorum.service"
BACKUP_TIMER = "kvorum-backup.timer"
AGENT_UNIT = "kvorum-continuous-backup.service"


@dataclass(frozen=True)
class System:
    """A host's operating system, network and disks.

    Attributes:
      lacks: the requirements that the host does not meet, such as "systemd".
      addresses: the host's own, without loopback. That of the default route is first.
      resolved: the addresses of the names that the inventory gives the host.
      clock: the host's clock is between `clock[0]` and `clock[1]` seconds ahead of the controller's, the machine that
        runs the playbook.
      fsync_seconds: the 99th percentile of an fsync's duration, measured only before the installation.
      program_bytes: the free space in /opt.
      programs: of the programs that the controller has asked about, those that the host has.
      reachable: of the addresses that the controller has asked about, those that the host can connect to.
    """

    lacks: tuple[str, ...] = ()
    architecture: str = ""
    addresses: tuple[str, ...] = ()
    resolved: dict[str, tuple[str, ...]] = field(default_factory=dict)
    clock: tuple[float, ...] = (0.0, 0.0)
    busy_ports: tuple[int, ...] = ()
    free_bytes: int = 0
    fsync_seconds: float = 0.0
    glibc: str = ""
    program_bytes: int | None = None
    programs: tuple[str, ...] = ()
    reachable: tuple[str, ...] = ()


@dataclass(frozen=True)
class Unit:
    """A systemd unit. `stale`: its files have changed since it started. `restarting`: it has exited, and systemd is
    about to start it again. `release`: the version of kvorum that the member's process runs, or "" if there is none."""

    running: bool = False
    enabled: bool = False
    stale: bool = False
    exit_code: int = 0
    restarting: bool = False
    release: str = ""


@dataclass(frozen=True)
class Data:
    """A data directory that is not empty. If `cluster` and `member` are "", its content is not a member's.

    Attributes:
      refused: the other members have refused this member, and it may not continue alone either.
      position: the term and the index of the last log entry, if the member does not serve.
      formats: the versions of its stored formats, observed only if the package may be too old for them.
      lacks_wal: its wal-dir is missing or empty.
    """

    path: str
    cluster: str = ""
    member: str = ""
    name: str = ""
    refused: bool = False
    position: tuple[int, ...] = (0, 0)
    formats: dict[str, int] = field(default_factory=dict)
    lacks_wal: bool = False


@dataclass(frozen=True)
class Member:
    """An entry of the cluster's member list. A member that has never started has no name.

    `listening` says that the member's peer port accepts connections. That is tested only before a removal or a restore,
    or if the cluster has no leader.
    """

    id: str
    name: str
    peer_urls: tuple[str, ...]
    is_learner: bool = False
    listening: bool = False


@dataclass(frozen=True)
class View:
    """The cluster's state, as a serving member reports it. A learner reports only the leader.

    Attributes:
      users: the roles of root and of each user in the inventory.
      roles: the permissions of the roles that are named after those users, each as "KIND PREFIX".
      keys: the number of keys. It is counted only before a recovery.
    """

    leader: str
    members: tuple[Member, ...] = ()
    auth: bool = False
    users: dict[str, tuple[str, ...]] = field(default_factory=dict)
    roles: dict[str, tuple[str, ...]] = field(default_factory=dict)
    revision: int = 0
    size: int = 0
    keys: int | None = None


@dataclass(frozen=True)
class Alone:
    """The report of a member that runs, but has had no leader for some seconds."""

    members: tuple[Member, ...]
    revision: int = 0
    keys: int | None = None


@dataclass(frozen=True)
class Etcd:
    """A member of etcd that runs in the unit which the option FROM_UNIT names, or that the playbook has stopped.

    Attributes:
      is_retired: the playbook has begun to stop it, and keeps it from starting.
      is_final: it has stopped in good order, so its database has all that it has applied.
    """

    cluster: str
    member: str
    ports: tuple[int, ...] = ()
    running: bool = True
    is_retired: bool = False
    is_final: bool = False


@dataclass(frozen=True)
class Facts:
    """All that is observed on one host.

    Attributes:
      version: the installed release, which need not be the one that runs.
      package: the checksum of the installed package, if the playbook has installed it completely.
      files: by path, the files of /etc/kvorum, those that the settings name, and those of the monitoring.
      denied: the member serves, but refuses the playbook's credentials.
      foreign_start: how the systemd unit passes settings outside the configuration file, or "" if it does not.
      formats: the newest stored formats that the installed release reads.
      snapshots: by path, the age in seconds of the snapshots that were taken before an upgrade.
      set_aside: the old data directory that the last recovery has renamed.
      idle_etcd_units: the units that would start etcd at the next boot.
      stray_wal: a wal-dir that has a log, although the host has no `data`.
      has_old_layout: /opt/kvorum has a release up to 0.3.0, which the installer refuses to replace.
    """

    unreachable: str = ""
    system: System = System()
    version: str = ""
    package: str = ""
    files: dict[str, str] = field(default_factory=dict, repr=False)
    units: dict[str, Unit] = field(default_factory=dict)
    data: Data | None = None
    view: View | None = None
    denied: bool = False
    foreign_start: str = ""
    alone: Alone | None = None
    formats: dict[str, int] = field(default_factory=dict)
    snapshots: dict[str, float] = field(default_factory=dict)
    set_aside: Data | None = None
    etcd: Etcd | None = None
    idle_etcd_units: tuple[str, ...] = ()
    stray_wal: str = ""
    has_old_layout: bool = False

    def unit(self, name: str = MEMBER_UNIT) -> Unit:
        return self.units.get(name, Unit())
