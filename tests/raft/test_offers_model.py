"""Spin searches every state of offers.pml, and finds a violation if any one condition is removed."""

from typing import NamedTuple

import pytest

from tests.raft import spin
from tests.raft import wrong_offers as wrong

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


@pytest.mark.timeout(900)
@pytest.mark.parametrize("model", MODELS)
def test_no_state_breaks_a_promise(model, tmp_path):
    spin.assert_holds(spin.search(tmp_path, "offers.pml", MODELS[model]))


@pytest.mark.parametrize("mutant", wrong.ALL)
def test_each_condition_is_needed(mutant, tmp_path):
    limits = MODELS[NEEDS.get(mutant, "one term")]
    spin.assert_violated(spin.search(tmp_path, "offers.pml", limits, f"-D{mutant.__name__}"))
