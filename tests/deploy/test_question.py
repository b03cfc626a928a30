"""The question before a recovery replaces data, and CONFIRM."""

import pytest

from tests.deploy.playbook import BUCKET, MOVE
from tests.deploy.world import lose

pytestmark = pytest.mark.xdist_group("planner")


def test_the_question_says_what_replaces_what_and_the_name_confirms_it(playbook):
    playbook.deploy(f"RESTORE={BUCKET}", answer="hosts ")
    (question,) = playbook.questions
    assert "on h1, h2, h3 is cluster new, with 1,234 keys, at revision 90 (now). It serves" in question
    assert f"{BUCKET} has cluster new, with 12 keys, at revision 70 (noon)" in question
    assert question.endswith("type the name of the cluster of /hosts.yml (hosts):")
    assert playbook.recovery.done


@pytest.mark.parametrize("answer", ["", "yes"])
def test_another_answer_changes_nothing(playbook, answer):
    playbook.refuses("RESTORE=/a.db", "is not the name of this cluster", answer=answer)


def test_a_survivor_and_a_move_ask_too(playbook, moving):
    lose(playbook, "h2", "h3")
    playbook.refuses("SURVIVOR=h1", "is not the name", answer="no")
    assert "h1 continues alone" in playbook.questions[0]
    moving.refuses(MOVE, "is not the name", answer="no")
    assert "etcd on h1, h2, h3 has cluster e7cd, with 7 keys, at revision 50" in moving.questions[0]


def test_confirm_answers_in_advance(playbook):
    playbook.refuses("RESTORE=/a.db CONFIRM=staging", "'staging' is not the name")
    playbook.deploy("RESTORE=/a.db CONFIRM=hosts", answer="no")
    assert (playbook.questions, playbook.recovery.done) == ([], True)


def test_a_script_goes_on_and_its_log_says_what_was_replaced(playbook):
    playbook.deploy(f"RESTORE={BUCKET} AT='10m ago'")
    assert playbook.recovery.done
    assert any("with 1,234 keys" in note for note in playbook.notes)


def test_a_restore_onto_empty_hosts_asks_nothing(playbook):
    lose(playbook, "h1", "h2", "h3")
    playbook.deploy(f"RESTORE={BUCKET}", answer="no")
    assert playbook.questions == []
    assert "there is nothing to undo" in playbook.summary


def test_a_dry_run_describes_the_loss_and_asks_nothing(playbook):
    with playbook.unchanged():
        playbook.deploy("RESTORE=/a.db", check=True)
    assert playbook.questions == []
    assert "h3: switch h3 to revision 50" in playbook.summary
    assert any("up to revision 90 at least, is lost" in note for note in playbook.notes)


def test_a_repeated_command_asks_again_until_the_switch_has_begun(playbook):
    playbook.deploy_until("keep recovery.json", "RESTORE=/a.db")
    playbook.refuses("RESTORE=/a.db", "is not the name", answer="no")
    playbook.deploy_until("switch h2", "RESTORE=/a.db")
    playbook.deploy("RESTORE=/a.db", answer="no")
    assert playbook.recovery.done
