"""The simulator must find each known bug with the check that the mutant names."""

from __future__ import annotations

import inspect
import re

import pytest

from tests.raft import wrong_memberships, wrong_reads
from tests.simulation import (
    wrong_broadcasts,
    wrong_cores,
    wrong_leases,
    wrong_sessions,
    wrong_shells,
    wrong_stores,
    wrong_watches,
)
from tests.simulation.__main__ import attempt
from tests.simulation.mutants import MUTANTS, Mutant

pytestmark = pytest.mark.integration

FIXED = (
    "SkipsTheLogCheck",
    "CountsItselfBeforeTheSync",
    "AnswersBeforeTheCommit",
    "ReadsWithoutAsking",
    "WaitsForLearners",
    "PassesOnLateReplies",
    "RefusesWhatItSent",
    "TellsOfProgressTooEarly",
    "CutsWithinARevision",
    "GivesUpTheLogTooEarly",
    "RepairsOnlyUnderALeader",
    "GivesUpItsDamagedStore",
    "SweepsTooMuch",
    "SweepsTheNewestFirst",
    "DropsTheIndexOfAnEarlierLease",
    "ForgetsItsAlarms",
    "EndsTooEarly",
    "DoesNotDetach",
    "DoesNotDeduplicate",
    "AppliesAcknowledgedIds",
    "TearsRevisions",
)
"""The mutants of `make integration`: quick ones for each kind of check. `make soak` runs the others."""


@pytest.mark.parametrize(
    "mutant", [pytest.param(one, id=one.name, marks=() if one.name in FIXED else pytest.mark.soak) for one in MUTANTS]
)
def test_the_mutant_is_caught(mutant: Mutant) -> None:
    """A simulator that no longer finds an old bug is broken."""
    others = {}
    for seed in mutant.seeds:
        wrong = attempt(seed, mutant=mutant).wrong
        if any(map(mutant.check.reports, wrong)):
            return
        if wrong:
            others[seed] = wrong[0][:200]
    pytest.fail(f"{mutant.check.name} has not found the bug of {mutant.name}. Other failures, by seed: {others}")


def test_the_list_names_only_mutants_that_exist() -> None:
    assert set(FIXED) <= {mutant.name for mutant in MUTANTS}


@pytest.mark.parametrize(
    "module",
    [
        wrong_broadcasts,
        wrong_cores,
        wrong_leases,
        wrong_memberships,
        wrong_reads,
        wrong_sessions,
        wrong_shells,
        wrong_stores,
        wrong_watches,
    ],
)
def test_every_method_of_a_mutant_overrides_one_or_is_called(module) -> None:
    """A rename in the product would otherwise turn a mutant of `make soak` into correct code unnoticed."""
    source = inspect.getsource(module)
    orphans = [
        f"{mutant.__name__}.{name}"
        for mutant in vars(module).values()
        if inspect.isclass(mutant) and mutant.__module__ == module.__name__ and mutant.__base__ is not object
        for name, member in vars(mutant).items()
        if inspect.isfunction(member) or isinstance(member, property)
        if not any(hasattr(base, name) for base in mutant.__bases__) and not re.search(rf"self\.{name}\b", source)
    ]
    assert orphans == []
