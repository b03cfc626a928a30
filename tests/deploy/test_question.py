"""The question before a recovery replaces data, and CONFIRM."""

import pytest

from cluster.deploy.inventory import OF_RUN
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


def test_without_a_terminal_every_question_is_a_refusal(playbook, moving):
    def refuses_and_then_obeys(cluster, options, description):
        cluster.refuses(options, f"(?s){description}.*repeat the command with CONFIRM=hosts$", answer=None)
        cluster.deploy(f"{options} CONFIRM=hosts", answer=None)

    refuses_and_then_obeys(playbook, f"RESTORE={BUCKET}", "with 1,234 keys")
    lose(playbook, "h2", "h3")
    refuses_and_then_obeys(playbook, "SURVIVOR=h1", "h1 continues alone")
    assert playbook.recovery.done
    refuses_and_then_obeys(moving, MOVE, "It is stopped and disabled")
    refuses_and_then_obeys(moving, f"{MOVE} UNDO=yes", "etcd lacks all")
    assert moving.running_etcd() == ["h1", "h2", "h3"]


@pytest.mark.parametrize("name", sorted(set(OF_RUN) - {"kvorum_package"}))
def test_the_option_of_one_run_cannot_stay_in_the_inventory(playbook, name):
    playbook.variables[name] = "hosts"
    playbook.refuses("", f"{name} applies to one run")


def test_the_log_of_a_script_says_what_was_replaced(playbook):
    playbook.deploy(f"RESTORE={BUCKET} AT='10m ago' CONFIRM=hosts", answer=None)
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
