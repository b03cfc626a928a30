import copy

import pytest

from tests.deploy.world import World


@pytest.fixture(scope="session")
def founded():
    world = World()
    world.run()
    world.check_converged()
    return world


@pytest.fixture
def world(founded):
    return copy.deepcopy(founded)
