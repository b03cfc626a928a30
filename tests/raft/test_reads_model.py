"""Spin searches every state of reads.pml, and finds a stale read if any one condition is removed."""

from typing import NamedTuple

import pytest

from tests.raft import spin
from tests.raft import wrong_reads as wrong

pytestmark = pytest.mark.soak


class Configurations(NamedTuple):
    """The lowest bit is the leader, and the next one the reader."""

    first: int
    second: int
    third: int


def joint(incoming, outgoing):
    return incoming | outgoing << 8


MODELS = {
    "five voters": Configurations(0b11111, 0b11111, 0b11111),
    "four voters": Configurations(0b01111, 0b01111, 0b01111),
    "a learner beside three voters": Configurations(0b01101, 0b01101, 0b01101),
    "three voters become five": Configurations(0b00111, 0b01111, 0b11111),
    "five voters become three": Configurations(0b11111, 0b01111, 0b00111),
    "the reader is promoted": Configurations(0b01101, 0b01111, 0b11111),
    "the reader is demoted": Configurations(0b11111, 0b11101, 0b01101),
    "the leader is removed": Configurations(0b11111, 0b11110, 0b01110),
    "a joint change removes the reader": Configurations(0b00111, joint(0b11001, 0b00111), 0b11001),
    "a joint change adds the reader": Configurations(0b11001, joint(0b00111, 0b11001), 0b00111),
}
NEEDS = {
    wrong.CountsLearners: "a learner beside three voters",
    wrong.NamesItsCommitIndex: "a learner beside three voters",
    wrong.CountsOneHalf: "a joint change adds the reader",
    wrong.CountsInItsOwnConfiguration: "three voters become five",
}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("model", MODELS)
def test_no_read_is_stale(model, tmp_path):
    spin.assert_holds(spin.search(tmp_path, "reads.pml", MODELS[model]))


@pytest.mark.parametrize("mutant", wrong.ALL)
def test_each_condition_is_needed(mutant, tmp_path):
    configurations = MODELS[NEEDS.get(mutant, "five voters")]
    spin.assert_violated(spin.search(tmp_path, "reads.pml", configurations, f"-D{mutant.__name__}"))


def test_a_vote_must_be_durable(tmp_path):
    spin.assert_violated(spin.search(tmp_path, "reads.pml", MODELS["five voters"], "-DSpeaksBeforeItsDisk"))
