"""The steps of a plan. ops/ansible/plugins/module_utils/steps.py executes them, and prediction.py models them. Pure.

`says` describes a step to the operator, and contains no secret. The steps of one round run in order on each host, and
at the same time on different hosts.

A *round* is one list of steps, planned from the *facts* that the hosts have reported about their state. The
*controller* is the machine that runs the playbook. It has the *secrets directory*, with the cluster's CAs, keys and
passwords.
"""

from __future__ import annotations

from dataclasses import dataclass, field


class Refusal(Exception):
    """The run must stop. The text says why and what to do, and contains no secret."""


class Unconfirmed(Refusal):
    """The refusal for an action that the operator must confirm first. The text describes the action. If there is no
    terminal at which to ask, the run fails."""


@dataclass(frozen=True)
class File:
    """A file to write on a host. Without `content`, it is removed. An existing file keeps its owner and mode."""

    path: str
    content: str | None = field(repr=False)
    mode: int = 0o644
    owner: str = "root"
    group: str = "root"


def private(path: str, content: str | None) -> File:
    """A file that only the member can read."""
    return File(path, content, 0o600, "kvorum", "kvorum")


@dataclass(frozen=True)
class Step:
    """An action on `host`. `says` describes it to the operator, and `remedy` is shown if it fails."""

    host: str
    says: str
    remedy: str = field(default="", kw_only=True)


@dataclass(frozen=True)
class Keep(Step):
    """Write files into the secrets directory, in this order. The step's `host` is empty."""

    files: dict[str, str] = field(repr=False)


@dataclass(frozen=True)
class Install(Step):
    """Install the package, and restart nothing. The step fails if a firewall keeps the host from reaching one of
    `urls`, which are those of the other members."""

    urls: tuple[str, ...]


@dataclass(frozen=True)
class Write(Step):
    """Replace files, each atomically, and wait until a running member has read them."""

    files: tuple[File, ...]


@dataclass(frozen=True)
class Configure(Step):
    """Check and install the configuration file of a member that has no data yet.

    Attributes:
      config: the text of the file.
      directories: the directories outside /var/lib/kvorum that the member must be able to write to.
      needs: the files that must exist on the host.
    """

    config: str
    directories: tuple[str, ...]
    needs: tuple[str, ...]


@dataclass(frozen=True)
class Start(Step):
    """Enable the member, start it unless it runs, and wait until it serves. If `quorum` is false, wait only until it
    responds, with or without a leader."""

    quorum: bool = True


@dataclass(frozen=True)
class Restart(Step):
    """Check `config` with the package that will run it, stop the member, install `config`, and start the member again.

    Files change only while the member is stopped, so a member that runs has read them.

    Attributes:
      config, directories, needs: as for `Configure`.
      install: also install the inventory's package while the member is stopped.
      guarded: stop the member only when `kvorum can-stop` says that the quorum survives.
      quorum: as for `Start`.
    """

    config: str
    directories: tuple[str, ...]
    needs: tuple[str, ...]
    install: bool
    guarded: bool
    quorum: bool = True


@dataclass(frozen=True)
class SetAside(Step):
    """Stop a former member, and rename its directories."""

    directories: tuple[str, ...]


@dataclass(frozen=True)
class Snapshot(Step):
    """Save a snapshot of about `size` bytes as `path`, unless that would leave the member too little disk space."""

    path: str
    size: int


@dataclass(frozen=True)
class Prepare(Step):
    """Restore a backup beside `data_dir` and `wal_dir`, and check `config` with the result. The member keeps running.

    Attributes:
      marker: the text for the file PREPARED (facts.py), which is written last and shows that the data is ready.
      urls: as for `Install`.
      unpack: the host has another package, so the inventory's is used without installing it.
      flags: the flags for `kvorum snapshot restore`.
      location: a bucket, or "" for the backup that the controller sends.
      key: the private key of an encrypted archive.
    """

    config: str
    directories: tuple[str, ...]
    needs: tuple[str, ...]
    data_dir: str
    wal_dir: str
    marker: str
    urls: tuple[str, ...]
    unpack: bool
    flags: tuple[str, ...]
    location: str
    environment: dict[str, str] = field(repr=False)
    key: str = field(repr=False)


@dataclass(frozen=True)
class Discard(Step):
    """Remove the data that `Prepare` has restored. That data has never served."""


@dataclass(frozen=True)
class Switch(Step):
    """Stop the member, rename its old data, and put in its place the data that `Prepare` has restored.

    The step also installs `config`, and marks the backup units for a restart. It removes the file PREPARED (facts.py)
    last, so an interrupted step is repeated.

    Attributes:
      former: the data directory and the WAL directory that the host uses now. Either can be "".
      suffix: what is appended to their names.
      can_undo: restoring the old data would undo this recovery, so later facts report it as `set_aside`.
      mark: the file that shows that the host belongs to the recovered cluster.
      marker: the text that PREPARED must still have. Otherwise the step fails, and changes nothing.
    """

    config: str
    directories: tuple[str, ...]
    former: tuple[str, ...]
    suffix: str
    can_undo: bool
    mark: File
    cluster: str
    marker: str


@dataclass(frozen=True)
class Force(Step):
    """Make a member continue alone: restart it once with --force-new-cluster, and raise its revision by `bump`.

    Before that, its directories `former` are copied to names with `suffix`, so that the step can be undone. When the
    member serves, the file `mark` is written, which shows that the host belongs to the recovered cluster.
    """

    config: str
    directories: tuple[str, ...]
    needs: tuple[str, ...]
    install: bool
    former: tuple[str, ...]
    suffix: str
    bump: int
    mark: File


@dataclass(frozen=True)
class StopEtcd(Step):
    """Stop and disable the unit, and keep anything else from starting it. Its files stay as they are."""

    unit: str


@dataclass(frozen=True)
class StartEtcd(Step):
    """Undo `StopEtcd`, and wait until the member listens."""

    unit: str


@dataclass(frozen=True)
class AddLearner(Step):
    peer_urls: tuple[str, ...]


@dataclass(frozen=True)
class Promote(Step):
    """Promote a learner to a voter, after waiting until it has caught up."""

    member: str


@dataclass(frozen=True)
class Remove(Step):
    """Remove a member. If `guarded`, first wait while `kvorumctl member can-stop` says that the quorum needs it."""

    member: str
    guarded: bool = False


@dataclass(frozen=True)
class SetUser(Step):
    """Give a user the role of the same name, and that role exactly `permissions`. Only a new user gets `password`."""

    name: str
    password: str = field(repr=False)
    permissions: tuple[str, ...]


@dataclass(frozen=True)
class EnableAuth(Step):
    pass


@dataclass(frozen=True)
class Greet(Step):
    """Run a put and a get on the new cluster, and show them to the operator."""


@dataclass(frozen=True)
class InstallFromDebian(Step):
    packages: tuple[str, ...]


@dataclass(frozen=True)
class Serve(Step):
    """Write the files of a systemd unit, run the command `check`, and enable and restart the unit.

    If `check` fails, the former files are put back. Until the step is complete, the host's facts report the unit as
    `stale`, so an interrupted step is repeated.
    """

    unit: str
    files: tuple[File, ...] = ()
    check: tuple[str, ...] = ()


@dataclass(frozen=True)
class Disable(Step):
    unit: str


@dataclass(frozen=True)
class CheckPorts(Step):
    """Check that the host can connect to each of `urls`."""

    urls: tuple[str, ...]


@dataclass(frozen=True)
class CheckWrite(Step):
    """Write, read and delete a test key through this member."""


@dataclass(frozen=True)
class CheckSnapshots(Step):
    """Take a daily snapshot now, unless the last one has succeeded and is recent."""


@dataclass(frozen=True)
class CheckAgent(Step):
    """Wait until the metrics at `address` show that the archive has all that was written before this step."""

    address: str


@dataclass(frozen=True)
class CheckTargets(Step):
    """Wait until Prometheus scrapes all these addresses."""

    addresses: tuple[str, ...]
