"""Another cluster's data does not reach this cluster's archive unasked."""

import pytest

from cluster.deploy import steps
from cluster.deploy.facts import AGENT_UNIT
from cluster.deploy.keyring import Source
from tests.deploy.playbook import BUCKET, OTHER_BUCKET, Playbook, advised
from tests.deploy.world import lose

pytestmark = pytest.mark.xdist_group("planner")


FOREIGN = f"RESTORE={OTHER_BUCKET}"
OF_ETCD = Source("/etcd.db", 1000, 50, 50, checksum="etcd", etcd_members={"e1": "one"})


def agents(playbook):
    return sum(one.unit(AGENT_UNIT).enabled for one in playbook.facts.values())


@pytest.mark.parametrize("options", [FOREIGN, "RESTORE=/etcd.db"])
def test_the_agents_are_off_from_before_it_serves_until_the_operator_agrees(playbook, options):
    def before(step):
        assert not (isinstance(step, steps.Start | steps.Restart) and agents(playbook))

    playbook.backups["/etcd.db"] = OF_ETCD
    playbook.deploy(options, before=before)
    assert f"{BUCKET} is OFF" in playbook.summary
    playbook.deploy()
    assert agents(playbook) == 0
    playbook.deploy(advised(playbook.summary))
    assert (agents(playbook), "OFF" in playbook.summary) == (3, False)


@pytest.mark.parametrize("is_guarded", [False, True])
def test_the_question_names_the_archive_that_the_answer_opens(playbook, is_guarded):
    if is_guarded:
        playbook.deploy(FOREIGN)
    playbook.deploy(f"{FOREIGN} AGAIN=yes", answer="hosts")
    assert "ANOTHER CLUSTER'S data" in playbook.questions[0]
    assert f"becomes the newest point of {BUCKET}" in playbook.questions[0]
    assert agents(playbook) == 3


def test_empty_hosts_do_not_spare_the_question(playbook):
    lose(playbook, "h1", "h2", "h3")
    playbook.refuses(FOREIGN, "is not the name", answer="no")


def test_the_guard_outlasts_a_survivor_and_ends_with_the_clusters_own_data(playbook):
    playbook.deploy(FOREIGN)
    lose(playbook, "h2", "h3")
    playbook.deploy("SURVIVOR=h1", answer="hosts")
    assert agents(playbook) == 0
    playbook.deploy("RESTORE=/a.db")  # it may be a snapshot of the foreign data
    assert agents(playbook) == 0
    playbook.deploy(f"RESTORE={BUCKET}")
    assert agents(playbook) == 3


def test_another_archive_is_not_guarded(playbook):
    playbook.deploy(FOREIGN)
    playbook.variables["kvorum_backup_agent"] = {"BACKUP_ARCHIVE": "s3://backups/third"}
    playbook.deploy()
    assert (agents(playbook), "OFF" in playbook.summary) == (3, False)


def test_a_cluster_that_is_founded_from_a_snapshot_of_etcd_has_its_backups():
    playbook = Playbook(1)
    playbook.variables["kvorum_backup_agent"] = {"BACKUP_ARCHIVE": BUCKET}
    playbook.backups["/etcd.db"] = OF_ETCD
    playbook.deploy("RESTORE=/etcd.db")
    assert (playbook.questions, agents(playbook)) == ([], 1)
