"""What a restore and a survivor say at their end."""

import pytest

from cluster.deploy.restoring import BUMP
from tests.deploy.playbook import advised, pinned
from tests.deploy.world import PACKAGE, change_data, lose

pytestmark = pytest.mark.xdist_group("planner")


def test_the_undo_restores_the_newest_data_that_was_set_aside(playbook):
    change_data(playbook, "h2", position=(3, 10))
    playbook.deploy("RESTORE=/a.db")
    first, undo = playbook.recovery, advised(playbook.summary)
    assert undo == f"RESTORE=h2:/var/lib/kvorum/data.removed-20270115T080000Z-{first.id[:4]} {pinned(PACKAGE)}"
    playbook.deploy(undo)
    assert playbook.recovery.revision == first.revision + BUMP
    assert "--new-lease-ids" in playbook.prepared["h1"]


def test_a_finished_restore_does_not_read_like_a_skipped_one(playbook):
    playbook.deploy("RESTORE=/a.db")
    assert "has taken effect" in playbook.summary
    assert "not repeated" not in "".join((playbook.summary, *playbook.notes))
    with playbook.unchanged():
        playbook.deploy("RESTORE=/a.db", answer="no")
    assert "has taken effect" not in playbook.summary
    assert "not repeated.\nTo restore it again, add AGAIN=yes" in playbook.summary


def test_a_dry_run_says_why_it_would_restore_nothing(playbook):
    playbook.deploy("RESTORE=/a.db")
    playbook.deploy("RESTORE=/a.db", check=True)
    assert playbook.summary == ""
    assert any("add AGAIN=yes" in note for note in playbook.notes)


def test_the_run_that_completes_an_interrupted_one_prints_the_undo(playbook):
    lose(playbook, "h2", "h3")
    playbook.deploy_until("add h3", "SURVIVOR=h1")
    playbook.deploy("SURVIVOR=h1")
    assert advised(playbook.summary).startswith("RESTORE=h1:/var/lib/kvorum/data.removed-")
