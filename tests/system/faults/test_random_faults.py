"""Real clusters with random faults: kill -9, pauses, failpoints and partitions, with linearizability and watches."""

from __future__ import annotations

import pytest

from tests.seeds import new_seeds, open_ended
from tests.system.random_faults import SHAPES, RandomFaults


@pytest.mark.soak
@pytest.mark.parametrize("shape", SHAPES)
def test_fixed_seed(shape: str) -> None:
    run = RandomFaults(seed=1)
    run.cluster(shape, rounds=2)
    assert run.rounds == 2


@open_ended
@pytest.mark.alone
def test_new_seeds() -> None:
    for seed in new_seeds():
        print(f"replay: python -m tests.system.random_faults --seed {seed}")
        RandomFaults(seed).cluster(RandomFaults.shape_of(seed))
