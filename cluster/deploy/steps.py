"""The steps of a plan. ops/ansible/plugins/module_utils/steps.py executes them, and prediction.py models them. Pure.

`says` describes a step to the operator, and contains no secret. The steps of one round run in order on each host, and
at the same time on different hosts.
"""

from __future__ import annotations

from dataclasses import dataclass, field


class Refusal(Exception):
    """The run must stop. The text says why and what to do, and contains no secret."""


@dataclass(frozen=True)
class File:
    """Without `content`, the file is removed. An existing file keeps its owner and mode."""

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
    """`remedy` is shown if it fails."""

    host: str
    says: str
    remedy: str = field(default="", kw_only=True)


@dataclass(frozen=True)
class Keep(Step):
    """Write files into the secrets directory, in this order. It has no host."""

    files: dict[str, str] = field(repr=False)


@dataclass(frozen=True)
class Install(Step):
    """Install the package on a host without a member, unless a firewall hides one of `peer_urls` from it."""

    peer_urls: tuple[str, ...]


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
    """Save one of about `size` bytes, unless the member needs that space."""

    path: str
    size: int


@dataclass(frozen=True)
class Stage(Step):
    """Check the access to the bucket at `location`, or without one copy the backup from the controller. Then write
    `id` to STAGED."""

    id: str
    location: str
    environment: dict[str, str] = field(repr=False)


@dataclass(frozen=True)
class Restore(Step):
    """`Configure` a stopped member, and run `kvorum snapshot restore` with `flags`, on what `Stage` has prepared. `key`
    decrypts an archive. The backup units become stale."""

    config: str
    directories: tuple[str, ...]
    needs: tuple[str, ...]
    flags: tuple[str, ...]
    location: str
    environment: dict[str, str] = field(repr=False)
    key: str = field(repr=False)


@dataclass(frozen=True)
class Force(Step):
    """`Restart` a member once with --force-new-cluster. When it serves, write `mark`."""

    config: str
    directories: tuple[str, ...]
    needs: tuple[str, ...]
    mark: File


@dataclass(frozen=True)
class AddLearner(Step):
    peer_urls: tuple[str, ...]


@dataclass(frozen=True)
class Promote(Step):
    """Waits until the learner has caught up."""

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
    """Show a put and a get."""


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
class CheckWrite(Step):
    """Write, read and delete a key of its own through this member."""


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
