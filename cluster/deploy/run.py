"""What a run has learned and decided so far. What it was asked for is the `Inventory`, which stays constant. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from cluster.deploy.keyring import Source

CONFIRMED = "confirmed"
"""The value of `Run.consent` if the operator has given the cluster's name."""
UNATTENDED = "unattended"
"""The value of `Run.consent` if the run has no terminal at which to ask for the cluster's name."""
SKIPPED = "skipped"
"""The value of `Run.chosen` if the recovery that the run asks for was complete before the run."""


@dataclass(frozen=True, kw_only=True)
class Findings:
    """What a run works out once, and keeps for its later rounds.

    Attributes:
      source: the backup or the data of etcd to restore, once it has been read. With SURVIVOR, the newest state in the
        backup buckets, to compare the member with.
      chosen: the ID of the recovery that this run carries out, or SKIPPED. It is "" until the first round has chosen.
      former_package: the value of PACKAGE that undoes this run's change of package, or "" if that is not known. It is
        None until it is worked out.
    """

    source: Source | None = None
    chosen: str = ""
    former_package: str | None = None


@dataclass(frozen=True, kw_only=True)
class Run(Findings):
    """The state of one run of the playbook. Each plan gets a Run, and returns the one for the next plan.

    Attributes:
      consent: CONFIRMED, UNATTENDED, or "" while the operator has not been asked to confirm.
      is_checked: the checks that precede a recovery or an UNDO are over.
      is_granted: the options ROTATE and RETIRE have been acted on, which must happen only once in a run.
      is_rehearsal: the steps are only simulated.
      falls_back: a move from etcd has failed, so the run starts etcd again, as with the option UNDO.
    """

    consent: str = ""
    is_checked: bool = False
    is_granted: bool = False
    is_rehearsal: bool = False
    falls_back: bool = False
