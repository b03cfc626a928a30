"""Another cluster's data does not reach this cluster's archive unasked."""

import pytest

from cluster.deploy.facts import AGENT_UNIT
from cluster.deploy.keyring import Source
from tests.deploy.playbook import BUCKET, OTHER_BUCKET, Playbook, advised, guard
from tests.deploy.world import lose

pytestmark = pytest.mark.xdist_group("planner")


FOREIGN = f"RESTORE={OTHER_BUCKET}"
OF_ETCD = Source("/etcd.db", 1000, 50, 50, checksum="etcd", etcd_members={"e1": "one"})


def agents(playbook):
    return sum(one.unit(AGENT_UNIT).enabled for one in playbook.facts.values())


def restore_unconfirmed(playbook):
    playbook.deploy(FOREIGN)
    guard(playbook, BUCKET)


@pytest.mark.parametrize("options", [FOREIGN, "RESTORE=/etcd.db"])
def test_a_script_must_confirm_it(playbook, options):
    playbook.backups["/etcd.db"] = OF_ETCD
    playbook.refuses(options, f"(?s)ANOTHER CLUSTER'S data.*newest point of {BUCKET}", answer=None)


def test_agents_that_an_earlier_release_has_turned_off_stay_so_until_the_operator_agrees(playbook):
    restore_unconfirmed(playbook)
    assert (agents(playbook), f"{BUCKET} is OFF" in playbook.summary) == (0, True)
    playbook.deploy(advised(playbook.summary))
    assert (agents(playbook), "OFF" in playbook.summary) == (3, False)


@pytest.mark.parametrize("is_guarded", [False, True])
def test_the_question_names_the_archive_that_the_answer_opens(playbook, is_guarded):
    if is_guarded:
        restore_unconfirmed(playbook)
    playbook.deploy(f"{FOREIGN} AGAIN=yes", answer="hosts")
    assert "ANOTHER CLUSTER'S data" in playbook.questions[0]
    assert f"becomes the newest point of {BUCKET}" in playbook.questions[0]
    assert agents(playbook) == 3


def test_empty_hosts_do_not_spare_the_question(playbook):
    lose(playbook, "h1", "h2", "h3")
    playbook.refuses(FOREIGN, "is not the name", answer="no")


def test_the_guard_outlasts_a_survivor_and_ends_with_the_clusters_own_data(playbook):
    restore_unconfirmed(playbook)
    lose(playbook, "h2", "h3")
    playbook.deploy("SURVIVOR=h1", answer="hosts")
    assert agents(playbook) == 0
    lose(playbook, "h1", "h2", "h3")
    playbook.deploy("RESTORE=/a.db", answer=None)  # it may be a snapshot of the foreign data
    assert agents(playbook) == 0
    lose(playbook, "h1", "h2", "h3")
    playbook.deploy(f"RESTORE={BUCKET}", answer=None)
    assert agents(playbook) == 3


def test_another_archive_is_not_guarded(playbook):
    restore_unconfirmed(playbook)
    playbook.variables["kvorum_backup_agent"] = {"BACKUP_ARCHIVE": "s3://backups/third"}
    playbook.deploy()
    assert (agents(playbook), "OFF" in playbook.summary) == (3, False)


def test_a_cluster_that_is_founded_from_a_snapshot_of_etcd_has_its_backups():
    playbook = Playbook(1)
    playbook.variables["kvorum_backup_agent"] = {"BACKUP_ARCHIVE": BUCKET}
    playbook.backups["/etcd.db"] = OF_ETCD
    playbook.deploy("RESTORE=/etcd.db")
    assert (playbook.questions, agents(playbook)) == ([], 1)
