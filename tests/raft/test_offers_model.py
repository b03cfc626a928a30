"""Spin searches every state of offers.pml, and finds a violation if any one condition is removed."""

import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.raft import wrong_offers as wrong
from tests.skips import program

pytestmark = pytest.mark.soak


class Limits(NamedTuple):
    members: int
    terms: int
    entries: int
    before: int = 0b111
    after: int = 0b111


MODELS = {
    "one term": Limits(3, 1, 2),
    "an election": Limits(3, 2, 2),
    "two elections": Limits(3, 3, 2),
    "a follower is removed": Limits(3, 2, 2, after=0b011),
    "the leader is removed": Limits(3, 2, 2, after=0b110),
    "a learner is promoted": Limits(4, 1, 2, after=0b1111),
    "four voters become three": Limits(4, 1, 2, before=0b1111),
}
NEEDS = {
    wrong.OffersToLearners: "a learner is promoted",
    wrong.OffersAmongMoreVoters: "four voters become three",
    wrong.OffersDuringAChange: "a learner is promoted",
    wrong.TakesAnyTerm: "an election",
    wrong.AcceptsAnOldOffer: "an election",
    wrong.KeepsAnOfferInANewTerm: "an election",
    wrong.ReportsAnyTerm: "an election",
}


def search(directory, limits, *switches):
    shutil.copy(Path(__file__).with_name("offers.pml"), directory)
    definitions = [f"-D{name.upper()}={value}" for name, value in limits._asdict().items()]
    for command in (
        [program("spin"), *definitions, *switches, "-a", "offers.pml"],
        ["cc", "-O1", "-w", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=4000", "-o", "pan", "pan.c"],
    ):
        subprocess.run(command, cwd=directory, check=True)
    return subprocess.run(["./pan", "-n"], cwd=directory, check=True, capture_output=True, text=True).stdout


@pytest.mark.timeout(900)
@pytest.mark.parametrize("model", MODELS)
def test_no_state_breaks_a_promise(model, tmp_path):
    report = search(tmp_path, MODELS[model])
    assert "errors: 0" in report
    assert not re.search("not completed|too small|MEMLIM", report)


@pytest.mark.parametrize("mutant", wrong.ALL)
def test_each_condition_is_needed(mutant, tmp_path):
    report = search(tmp_path, MODELS[NEEDS.get(mutant, "one term")], f"-D{mutant.__name__}")
    assert "assertion violated" in report
    assert "invalid array index" not in report
