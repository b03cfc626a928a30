"""A recovery is interrupted between any two steps, and the same command completes it. world.py has the invariants."""

import copy

import pytest

from cluster.deploy.facts import PREPARED
from cluster.deploy.restoring import BUMP
from tests.deploy.playbook import BUCKET, MOVE, Playbook
from tests.deploy.world import hosts

pytestmark = pytest.mark.xdist_group("planner")


def completed(playbook, options):
    """For each step of the run, the state after an interruption before that step and a second run."""
    states = []
    playbook.deploy(options, before=lambda step: states.append((step, copy.deepcopy(playbook))))
    assert len(states) > 5
    for step, state in states:
        print(f"interrupted before {step.host}: {step.says}")
        state.deploy(f"{options} CONFIRM=hosts")
        yield state


def check_recovered(state):
    assert state.recovery.done
    assert sorted(state.running().values()) == state.aliases
    assert [member.is_learner for member in state.view.members] == [False] * len(state.aliases)
    assert not any(PREPARED in one.files for one in state.facts.values())
    assert "To undo it" in state.summary


def test_a_restore(playbook):
    for state in completed(playbook, f"RESTORE={BUCKET}"):
        check_recovered(state)
        assert (len(state.restored), state.counts["Prepare"], state.counts["Switch"]) == (1, 3, 3)
        assert state.recovery.revision == 90 + BUMP


def test_a_survivor(playbook):
    playbook.dead |= {"h2", "h3"}
    playbook.want(hosts=hosts(1, 4))
    for state in completed(playbook, "SURVIVOR=h1"):
        check_recovered(state)
        assert state.counts["Force"] == 1


@pytest.mark.soak
@pytest.mark.parametrize("members", [1, 3])
def test_a_move(members):
    moving = Playbook(members)
    moving.start_etcd("h1", "h4")
    for state in completed(moving, MOVE):
        check_recovered(state)
        assert (state.recovery.source.revision, len(state.restored)) == (state.etcd_revision, 1)
        assert (state.running_etcd(), state.view.auth) == ([], True)


def test_the_undo_of_a_move(moving):
    moving.deploy(MOVE)
    for state in completed(moving, f"{MOVE} UNDO=yes"):
        assert (state.running_etcd(), state.running(), state.recovery.id) == (state.aliases, {}, "")
