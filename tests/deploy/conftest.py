import copy
from dataclasses import replace

import pytest

from tests.deploy.playbook import BUCKET, Playbook
from tests.deploy.world import World


@pytest.fixture(scope="session")
def founded():
    world = World(is_confirmed=True)
    world.run()
    world.check_converged()
    return world


@pytest.fixture
def world(founded):
    return copy.deepcopy(founded)


@pytest.fixture(scope="session")
def deployed():
    playbook = Playbook()
    playbook.variables["kvorum_backup_agent"] = {"BACKUP_ARCHIVE": BUCKET}
    playbook.deploy()
    playbook.view = replace(playbook.view, revision=90, keys=1234)
    playbook.publish()
    return playbook


@pytest.fixture
def playbook(deployed):
    """Three members that serve, with a continuous backup to BUCKET."""
    return copy.deepcopy(deployed)


@pytest.fixture
def moving():
    """Three hosts on which etcd serves."""
    playbook = Playbook()
    playbook.start_etcd("h1", "h2", "h3")
    return playbook
