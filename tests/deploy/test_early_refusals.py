"""A recovery that cannot succeed ends before it stops a member."""

from dataclasses import replace

import pytest

from tests.deploy.playbook import MOVE, Failed, raising
from tests.deploy.world import hosts

pytestmark = pytest.mark.xdist_group("planner")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("RESTORE=/a.db SURVIVOR=h1", "different ways"),
        (f"RESTORE=/a.db {MOVE}", "different ways"),
        ("RESTORE=/a.db UNDO=yes", "belong to FROM_ETCD"),
        ("RESTORE=/a.db PREPARE=only", "true or false"),
        ("SURVIVOR=h1 PREPARE=yes", "PREPARE is for"),
        (f"{MOVE} UNDO=yes PREPARE=yes", "PREPARE is for"),
        (MOVE, "this inventory has one"),
        (f"{MOVE} UNDO=yes", "nothing to undo"),
    ],
)
def test_options_that_do_not_fit(playbook, options, text):
    playbook.refuses(options, text)


@pytest.mark.parametrize("options", ["RESTORE=/a.db", "SURVIVOR=h1"])
def test_a_refusal_of_a_later_round_comes_before_the_question(playbook, options):
    del playbook.secrets["peer-ca.key"]  # only the new hosts need it
    playbook.dead |= {"h2", "h3"}
    playbook.want(hosts=hosts(1, 4, 5))
    playbook.refuses(options, r"peer-ca\.key")
    assert playbook.questions == []


def test_a_host_that_cannot_restore_costs_no_member(playbook):
    members = playbook.running()
    with pytest.raises(Failed, match="cannot restore"):
        playbook.deploy("RESTORE=/a.db", before=raising(Failed, "h3: restore"))
    playbook.deploy()
    assert (playbook.running(), playbook.said) == (members, [])


@pytest.mark.parametrize("is_move", [False, True])
@pytest.mark.parametrize("change", [{"free_bytes": 1 << 29}, {"clock": (30.0, 30.0)}])
def test_an_empty_host_is_not_judged_again_in_the_middle_of_the_switch(playbook, moving, is_move, change):
    """Its prepared data has taken space, for example."""
    playbook, options = (moving, MOVE) if is_move else (playbook, "RESTORE=/a.db")
    playbook.deploy_until("switch h3", options)
    playbook.stop("h3")
    playbook.change("h3", data=None, system=replace(playbook.facts["h3"].system, **change))
    playbook.deploy(options)
    assert playbook.recovery.done


def test_a_move_needs_every_member_of_etcd(moving):
    moving.change("h3", etcd=replace(moving.facts["h3"].etcd, member="other"))
    moving.refuses(MOVE, "on h3 is not a member of the etcd")
    moving.change("h3", etcd=None)
    moving.refuses(MOVE, "no reachable host runs h3 of etcd")


def test_a_move_needs_the_ports_that_etcd_does_not_free(moving):
    moving.change("h2", system=replace(moving.facts["h2"].system, busy_ports=(2381,)))
    moving.refuses(MOVE, "h2: another program listens on port 2381;")
