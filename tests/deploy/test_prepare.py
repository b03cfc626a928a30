"""PREPARE=yes, and what a later run makes of a preparation."""

from dataclasses import replace

import pytest

from cluster.deploy.restoring import BUMP
from tests.deploy.playbook import BUCKET, MOVE, advised, pinned
from tests.deploy.world import DAY, PACKAGE, hosts

pytestmark = pytest.mark.xdist_group("planner")


def test_the_members_keep_serving_and_the_printed_command_only_switches(playbook):
    members = playbook.running()
    playbook.deploy(f"RESTORE={BUCKET} AT='10m ago' PREPARE=yes")
    assert (playbook.running(), playbook.questions, playbook.recovery.id) == (members, [], "")
    assert advised(playbook.summary) == f"RESTORE={BUCKET} AT='point 1:70:9:70' {pinned(PACKAGE)}"
    playbook.deploy(advised(playbook.summary), answer="hosts")
    assert (len(playbook.questions), playbook.counts["Prepare"], playbook.counts["Switch"]) == (1, 3, 3)


def test_the_printed_switch_does_not_undo_a_later_upgrade(playbook):
    playbook.deploy(f"RESTORE={BUCKET} PREPARE=yes")
    switch = advised(playbook.summary)
    playbook.deploy(switch)
    playbook.packages[PACKAGE.path] = PACKAGE
    playbook.want(package=replace(PACKAGE, path="/second.tar.gz", checksum="second"))
    playbook.deploy()
    playbook.refuses(switch, "have got another package")
    playbook.refuses(f"CONFIRM=hosts {pinned(PACKAGE)}", "have got another package")


def test_a_member_that_serves_does_not_get_the_new_package(playbook):
    playbook.want(package=replace(PACKAGE, checksum="second"))
    playbook.deploy("RESTORE=/a.db PREPARE=yes")
    assert {playbook.facts[alias].package for alias in playbook.aliases} == {"first"}


def test_a_second_site_is_kept_ready_and_switches_when_the_first_is_lost(playbook):
    members, credentials = playbook.running(), playbook.credentials()
    playbook.want(hosts=hosts(4, 5, 6))
    playbook.deploy(f"RESTORE={BUCKET} PREPARE=yes")
    assert (playbook.running(), playbook.credentials()) == (members, credentials)
    assert not any(playbook.facts[alias].units for alias in playbook.aliases)
    playbook.dead |= {"h1", "h2", "h3"}
    playbook.deploy(advised(playbook.summary))
    assert (sorted(playbook.running().values()), playbook.counts["Prepare"]) == (playbook.aliases, 3)


@pytest.mark.parametrize(
    ("moment", "later", "revision"), [("", 60, 80), ("AT='1h ago'", 60, 70), ("AT='1h ago'", DAY, 80)]
)
def test_only_a_recent_moment_keeps_its_point_after_an_interruption(playbook, moment, later, revision):
    playbook.deploy_until("h3: restore", f"RESTORE={BUCKET} {moment}")
    playbook.backups[BUCKET] = replace(playbook.backups[BUCKET], revision=80, highest=80, point="1:80:9:80")
    playbook.now += later
    playbook.deploy(f"RESTORE={BUCKET} {moment}")
    assert playbook.recovery.source.revision == revision


def test_a_preparation_that_the_cluster_has_overtaken_is_made_again(playbook):
    playbook.deploy("RESTORE=/a.db PREPARE=yes")
    playbook.view = replace(playbook.view, revision=2 * BUMP)
    playbook.deploy("RESTORE=/a.db")
    assert f"--bump-revision={3 * BUMP - 50}" in playbook.prepared["h1"]


def test_the_advice_finishes_a_prepared_repetition(playbook):
    playbook.deploy("RESTORE=/a.db")
    playbook.refuses("RESTORE=/a.db PREPARE=yes", "without AGAIN=yes")
    playbook.deploy("RESTORE=/a.db PREPARE=yes AGAIN=yes")
    assert advised(playbook.summary) == f"RESTORE=/a.db AT='sha256 /a.db' AGAIN=yes {pinned(PACKAGE)}"
    playbook.deploy()
    playbook.deploy(advised("\n".join(playbook.notes)))
    assert len(playbook.restored) == 2


def test_a_prepared_move_leaves_etcd_alone_and_founds_no_empty_cluster(moving):
    moving.deploy(f"{MOVE} PREPARE=yes")
    assert (moving.running_etcd(), moving.counts["Prepare"]) == (moving.aliases, 3)
    for alias in moving.aliases:
        moving.change(alias, etcd=None)
    moving.refuses("", "was begun, and has not switched")
