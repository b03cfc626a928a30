"""No recovery leaves a second cluster serving that it could have known of."""

import pytest

from cluster.deploy.keyring import Source
from tests.deploy.playbook import BUCKET, OTHER_BUCKET, Playbook, guard
from tests.deploy.world import hosts

pytestmark = pytest.mark.xdist_group("planner")


def test_a_majority_outside_the_inventory_must_stop_first(playbook):
    playbook.want(hosts=hosts(1, 4, 5))
    playbook.refuses("RESTORE=/a.db CONFIRM=hosts", "h2, h3 of this cluster still run")
    playbook.stop("h1")
    playbook.refuses("RESTORE=/a.db", "10.0.0.2:2381, 10.0.0.3:2381 of this cluster still run")
    playbook.stop("h2")
    playbook.deploy("RESTORE=/a.db")
    assert sorted(playbook.running().values()) == ["h1", "h4", "h5"]


@pytest.mark.parametrize("is_guarded", [False, True])
def test_a_copy_on_other_hosts_must_not_share_the_bucket(playbook, is_guarded):
    if is_guarded:
        playbook.deploy(f"RESTORE={OTHER_BUCKET}")
        guard(playbook, BUCKET)
    playbook.want(hosts=hosts(4, 5, 6))
    playbook.refuses(f"RESTORE={BUCKET}", "of this cluster still run")


def test_a_drill_beside_the_running_cluster_asks_first(playbook):
    playbook.want(hosts=hosts(4, 5, 6))
    playbook.variables.clear()
    playbook.refuses(f"RESTORE={BUCKET}", "is not the name", answer="no")
    assert "a SECOND cluster" in playbook.questions[0]
    playbook.deploy(f"RESTORE={BUCKET}")
    assert "serves on h4, h5, h6" in playbook.summary


def test_a_survivor_is_refused_while_a_member_runs_outside_the_inventory():
    playbook = Playbook(4)
    playbook.deploy()
    playbook.dead |= {"h3", "h4"}
    playbook.want(hosts=hosts(1, 5, 6))
    playbook.refuses("SURVIVOR=h1", "h2 still runs")


def test_a_snapshot_of_etcd_disables_the_etcd_that_a_reboot_would_start():
    playbook = Playbook(1)
    playbook.change("h1", idle_etcd_units=("etcd.service",))
    playbook.backups["/etcd.db"] = Source("/etcd.db", 1000, 50, 50, checksum="etcd", etcd_members={"e1": "one"})
    playbook.deploy("RESTORE=/etcd.db")
    assert playbook.facts["h1"].idle_etcd_units == ()
