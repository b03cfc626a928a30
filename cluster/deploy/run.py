"""What a run has learned and decided so far. What it was asked for is the `Inventory`, which stays constant. Pure.

A *run* is one invocation of the playbook. It repeats *rounds*: observe the hosts, plan, and execute the steps. A
*recovery* replaces the cluster's data. These options of `make deploy` matter here:

    PACKAGE          the release to install
    SURVIVOR         after a loss of quorum, the member that continues alone, with the data that it has
    UNDO             go back to etcd after a move from it
    ROTATE, RETIRE   make new CAs or a new CURVE key; stop accepting the old ones
"""

from __future__ import annotations

from dataclasses import dataclass

from cluster.deploy.keyring import Source

SKIPPED = "skipped"
"""The value of `Run.chosen` if the recovery that the run asks for was complete before the run."""


@dataclass(frozen=True, kw_only=True)
class Findings:
    """What a run works out once, and keeps for its later rounds.

    Attributes:
      source: the backup or the data of etcd to restore, once it has been read. With the option SURVIVOR, nothing is
        restored: this is the newest state in the backup buckets, so that the operator can be warned if a backup has
        writes that the surviving member lacks.
      chosen: the ID of the recovery that this run carries out, or SKIPPED. It is "" until the first round has chosen.
      former_package: the value of the option PACKAGE that reinstalls the members' earlier package, for the advice after
        a failed upgrade. It is "" if that package is not known, and None until a round has looked it up.
    """

    source: Source | None = None
    chosen: str = ""
    former_package: str | None = None


@dataclass(frozen=True, kw_only=True)
class Run(Findings):
    """The state of one run of the playbook. Each plan gets a Run, and returns the one for the next plan.

    Attributes:
      is_confirmed: the operator has given the cluster's name, at the question or as the option CONFIRM.
      is_checked: the checks that precede a recovery or an UNDO are over.
      is_granted: the options ROTATE and RETIRE have been acted on, which must happen only once in a run.
      is_rehearsal: the steps are only simulated.
      falls_back: a move from etcd has failed, so the run starts etcd again, as with the option UNDO.
    """

    is_confirmed: bool = False
    is_checked: bool = False
    is_granted: bool = False
    is_rehearsal: bool = False
    falls_back: bool = False
