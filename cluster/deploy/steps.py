"""The steps of a plan. ops/ansible/plugins/module_utils/steps.py executes them, and prediction.py models them. Pure.

`says` describes a step to the operator, and contains no secret. The steps of one round run in order on each host, and
at the same time on different hosts.
"""

from __future__ import annotations

from dataclasses import dataclass, field


class Refusal(Exception):
    """The run must stop. The text says why and what to do, and contains no secret."""


class Unconfirmed(Refusal):
    """The run needs the operator's consent to the text.
    It goes on without that if there is no terminal at which to ask."""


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
    """Write files into the secrets directory, in this order. It has no host."""

    files: dict[str, str] = field(repr=False)


@dataclass(frozen=True)
class Install(Step):
    """Install the package, and restart nothing. It fails if a firewall hides one of `urls` from the host."""

    urls: tuple[str, ...]


@dataclass(frozen=True)
class Write(Step):
    """Replace files, each atomically, and wait until a running member has read them."""

    files: tuple[File, ...]


@dataclass(frozen=True)
class Configure(Step):
    """Check and install the settings of a member that has no data yet. It may write to `directories`, and the
    files `needs` must exist."""

    config: str
    directories: tuple[str, ...]
    needs: tuple[str, ...]


@dataclass(frozen=True)
class Start(Step):
    """Enable the member, start it unless it runs, and wait until it serves. Without `quorum`, only until it
    responds."""

    quorum: bool = True


@dataclass(frozen=True)
class Restart(Step):
    """Check the settings with the package that will run them; stop the member; install both; then `Start`.

    Files change only while the member is stopped, so a member that runs has read them. With `guarded`, the member
    is stopped only when `kvorum can-stop` agrees.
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
    """Save a snapshot of about `size` bytes as `path`, unless the member needs that space."""

    path: str
    size: int


@dataclass(frozen=True)
class Prepare(Step):
    """Restore a backup beside `data_dir` and `wal_dir`, check `config` with the result, and write `marker` to PREPARED.
    A member that runs is not touched.

    Attributes:
      urls: as for `Install`.
      unpack: the host has another package, so the inventory's is used without installing it.
      flags: the flags for `kvorum snapshot restore`.
      location: a bucket, or "" for the backup that the controller sends.
      key: decrypts an archive.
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
    """Stop the member, set its data aside, and put in place what `Prepare` has made, with `config`
    and `mark`. PREPARED is removed last, so an interrupted step is repeated. The backup units become stale.

    Attributes:
      former: the data directory and the WAL directory that the host uses now. Either can be "".
      suffix: what is appended to their names.
      can_undo: that data is of the cluster that this recovery replaces, so it is reported as `set_aside`.
      marker: what PREPARED must still have. Otherwise the step fails, and changes nothing.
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
    """`Restart` a member once with --force-new-cluster, which raises the revision by `bump`. Before that, copy its data
    to where `Switch` would set it aside. When it serves, write `mark`."""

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
    member: str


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
    """Write the files of a unit, run the command `check`, and enable and restart the unit. If `check` fails, the former
    files are put back. The unit is `stale` until the step is complete."""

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
