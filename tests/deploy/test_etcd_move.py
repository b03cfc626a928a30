"""FROM_ETCD and its ways back. In the model, etcd takes a write at each step, and must never run beside kvorum."""

from dataclasses import replace

import pytest

from cluster.deploy import steps
from tests.deploy.playbook import MOVE, Failed, Playbook, advised, raising
from tests.deploy.world import hosts

pytestmark = pytest.mark.xdist_group("planner")


UNDO = f"{MOVE} UNDO=yes"


@pytest.fixture
def elsewhere():
    """etcd serves on other hosts than those of the members."""
    playbook = Playbook()
    playbook.start_etcd("h4", "h5", "h6")
    return playbook


def check_moved(playbook):
    assert (playbook.running_etcd(), sorted(playbook.running().values())) == ([], playbook.aliases)
    assert playbook.recovery.revision == playbook.recovery.source.revision == playbook.etcd_revision > 50


def check_returned(playbook):
    assert playbook.running_etcd() == list(playbook.etcd_members.values())
    assert not any(one.data or any(unit.enabled for unit in one.units.values()) for one in playbook.facts.values())


def test_a_move_keeps_every_write_and_the_history_and_the_leases(moving):
    def before(step):
        assert not isinstance(step, steps.StopEtcd) or moving.counts["Prepare"] == 3, "etcd stops before the trial"

    moving.deploy(MOVE, before=before)
    check_moved(moving)
    assert [flag.partition("=")[0] for flag in moving.prepared["h1"]] == ["--initial-cluster"]
    with moving.unchanged():
        moving.deploy(f"{MOVE} AGAIN=yes")


def test_a_dry_run_shows_the_whole_move(moving):
    with moving.unchanged():
        moving.deploy(MOVE, check=True)
    assert moving.summary.index("h3: stop and disable etcd.service") < moving.summary.index("h1: start h1")


def test_the_printed_command_undoes_a_move_which_can_then_be_repeated(elsewhere):
    elsewhere.deploy(MOVE)
    undo = advised(elsewhere.summary)
    elsewhere.refuses(undo, "is not the name", answer="no")
    with elsewhere.unchanged():
        elsewhere.deploy(undo, check=True)
    elsewhere.deploy(undo, answer="hosts")
    check_returned(elsewhere)
    elsewhere.deploy(MOVE)
    check_moved(elsewhere)


@pytest.mark.parametrize("failing", ["h2: stop and disable", "h2: restore", "h2: switch", ": start h"])
def test_etcd_serves_again_after_a_failure(moving, failing):
    def before(step):
        if moving.counts["StopEtcd"]:
            raising(Failed, failing)(step)

    with pytest.raises(Failed, match=r"(?s)^cannot .*etcd runs again"):
        moving.deploy(MOVE, before=before)
    check_returned(moving)
    moving.deploy(MOVE)
    check_moved(moving)


def test_a_member_that_has_not_stopped_in_good_order_ends_the_move(moving):
    moving.deploy_until("h3: stop and disable", MOVE)
    moving.change("h2", etcd=replace(moving.facts["h2"].etcd, is_final=False))
    with pytest.raises(Failed, match="h2 has not stopped in good order"):
        moving.deploy(MOVE)
    check_returned(moving)


def test_etcd_stays_stopped_once_kvorum_has_served(moving):
    with pytest.raises(Failed, match="cannot start h3"):
        moving.deploy(MOVE, before=raising(Failed, "h3: start"))
    assert moving.running_etcd() == []
    moving.stop("h1")
    with pytest.raises(Failed, match="cannot start h1"):
        moving.deploy(MOVE, before=raising(Failed, ": start h"))
    assert moving.running_etcd() == []


def test_a_run_without_the_secrets_directory_does_not_start_the_old_etcd(elsewhere):
    elsewhere.deploy(MOVE)
    elsewhere.secrets, elsewhere.dead = {}, {"h1", "h2", "h3"}
    elsewhere.refuses(MOVE, "unreachable")


def test_an_etcd_that_was_started_during_the_switch_is_not_replaced_by_its_older_state(elsewhere):
    elsewhere.deploy_until("switch h2", MOVE)
    for alias in elsewhere.inventory.etcd_hosts:
        elsewhere.change(alias, etcd=replace(elsewhere.facts[alias].etcd, running=True, is_final=False))
    with elsewhere.unchanged(), pytest.raises(Failed, match="etcd runs again") as failure:
        elsewhere.deploy(MOVE)
    elsewhere.deploy(advised(str(failure.value)))
    check_returned(elsewhere)


@pytest.mark.parametrize("options", [MOVE, ""])
def test_switched_members_do_not_start_unless_etcd_is_still_stopped(elsewhere, options):
    elsewhere.deploy_until("start h1", MOVE)
    elsewhere.change("h4", etcd=replace(elsewhere.facts["h4"].etcd, running=True, is_final=False))
    elsewhere.refuses(options, MOVE)


def test_an_undo_must_stop_all_of_kvorum_and_start_a_majority_of_etcd(elsewhere):
    elsewhere.deploy(MOVE)
    elsewhere.dead.add("h3")
    elsewhere.refuses(UNDO, "h3 is unreachable")
    elsewhere.dead.clear()
    elsewhere.want(hosts=hosts(1))
    elsewhere.refuses(UNDO, "h2, h3 would keep serving")
    elsewhere.want(hosts=hosts(1, 2, 3), etcd_hosts=("h4",))
    elsewhere.refuses(UNDO, "only 1 of etcd's 3 members")


def test_an_undo_is_refused_after_another_recovery(moving):
    moving.deploy(MOVE)
    moving.deploy("RESTORE=/a.db")
    moving.refuses(UNDO, "does not come from")
