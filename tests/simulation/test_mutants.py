"""The simulator must find each known bug within the mutant's number of seeds."""

from __future__ import annotations

import inspect
import re

import pytest

from tests.raft import wrong_memberships
from tests.simulation import wrong_broadcasts, wrong_cores, wrong_leases, wrong_sessions, wrong_shells, wrong_stores
from tests.simulation.__main__ import attempt
from tests.simulation.mutants import MUTANTS, Mutant

_CANNOT_RUN = ("AttributeError", "NameError", "TypeError", "ImportError")
"""Errors of a mutant that no longer fits the code that it overrides."""


KNOWN = {
    "DropsTheIndexOfAnEarlierLease": 3,
    "FeedsAnySession": 16,
    "FoundsWithoutListening": 1,
    "InstallsBeforeTheLogBeginsThere": 27,
    "PassesOnLateReplies": 3,
    "ReadsBeforeItsFirstCommit": 1,
    "RepairsOnlyUnderALeader": 3,
    "SkipsTheLogCheck": 3,
    "StaysAlone": 4,
    "TakesAnyCompletion": 1,
    "TakesEveryAnswerToItsAttach": 5,
    "TakesEveryNoForFinal": 12,
    "WaitsForLearners": 3,
}
"""Seeds that find bugs which others rarely find. The search begins there. A wrong entry only makes it slower."""
FIXED = (
    "SkipsTheLogCheck",
    "CountsItselfBeforeTheSync",
    "SaysDurableTooEarly",
    "ChangesAtAppend",
    "AnswersBeforeTheCommit",
    "ReadsWithoutAsking",
    "HasNoHighWaterMark",
    "FoundsWithoutListening",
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
    "GrantsOverTheLiving",
    "DoesNotDeduplicate",
    "AppliesAcknowledgedIds",
    "RecreatesEndedSessions",
    "DoesNotRecordErrors",
    "KeepsResultsInMemory",
    "TearsRevisions",
    "ResumesTooLate",
)
"""The mutants of `make test`: some for each kind of check, and quick to find. `make soak` runs the others."""


@pytest.mark.long
@pytest.mark.parametrize(
    "mutant", [pytest.param(one, id=one.name, marks=() if one.name in FIXED else pytest.mark.soak) for one in MUTANTS]
)
def test_the_mutant_is_caught(mutant: Mutant) -> None:
    """A simulator that no longer finds an old bug is broken."""
    for seed in dict.fromkeys((KNOWN.get(mutant.name, 0), *range(mutant.seeds))):
        wrong = attempt(seed, mutant=mutant).wrong
        if wrong:
            assert not wrong[0].startswith(_CANNOT_RUN), f"{mutant.name} does not run any more: {wrong[0]}"
            return
    pytest.fail(f"{mutant.name} was not caught within {mutant.seeds} seeds: no check found its bug")


def test_the_lists_name_only_mutants_that_exist() -> None:
    assert {*FIXED, *KNOWN} <= {mutant.name for mutant in MUTANTS}


@pytest.mark.parametrize(
    "module",
    [wrong_broadcasts, wrong_cores, wrong_leases, wrong_memberships, wrong_sessions, wrong_shells, wrong_stores],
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
