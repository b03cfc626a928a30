"""The recoveries of docs/repair/recovery.md, on the model of tests/deploy/world.py."""

import contextlib
import copy
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from cluster.deploy import steps
from cluster.deploy.facts import Unit
from cluster.deploy.inventory import Backup
from cluster.deploy.keyring import Keyring, Source
from cluster.deploy.run import SKIPPED
from tests.deploy.world import Interrupted, World, change_data, hosts, lose, refused, restarts

pytestmark = pytest.mark.xdist_group("planner")

ARCHIVE = {"restore": Backup("s3://backups/a"), "source": Source("", 1000, 50, 70, "1:50:9:70", "noon")}
SNAPSHOT = {"restore": Backup("/a.db"), "source": Source("/a.db", 1000, 50, 50, checksum="a")}


def revision(world):
    return Keyring("", world.secrets).recovery.revision


def test_lost_hosts_are_restored_with_the_credentials_of_the_cluster(world):
    world.set_hosts(backup_agent={"BACKUP_ARCHIVE": "s3://backups/a"})
    world.copies = world.credentials()
    lose(world, "h1", "h2", "h3")
    refused(world, "make deploy INVENTORY=hosts.yml RESTORE=s3://backups/a PREPARE=yes ")
    assert world.run(**ARCHIVE) == ()
    assert any("revision 50 (noon). All that was written later, up to revision 70" in note for note in world.notes)
    ((_, flags),) = world.restored
    assert {"--bump-revision=1000000000", "--to-point=1:50:9:70", "--mark-compacted"} <= set(flags)
    assert "h3: check that the continuous backup is current" in world.checked
    world.check_converged()


def test_a_complete_restore_is_repeated_only_on_request_and_at_higher_revisions(world):
    world.view = replace(world.view, revision=5000)
    world.change("h1", system=replace(world.facts["h1"].system, busy_ports=(2379,)))
    world.run(**SNAPSHOT)
    assert (revision(world), sum("rename" in line for line in world.said)) == (5000 + 10**9, 3)
    assert f"--cluster-id={world.facts['h1'].data.cluster}" in next(iter(world.restored))[1]
    world.run(**SNAPSHOT)
    assert (world.said, world.ended_with.chosen) == ([], SKIPPED)
    world.run(**SNAPSHOT, again=True)
    lose(world, "h1", "h2", "h3")
    world.run(**SNAPSHOT)
    assert (revision(world), len(world.restored)) == (5000 + 3 * 10**9, 3)


def test_a_restore_is_refused_before_it_stops_a_member(world):
    world.dead.add("h3")
    refused(world, "a restore needs all hosts", **SNAPSHOT)
    world.dead.clear()
    world.change("h2", system=replace(world.facts["h2"].system, free_bytes=1 << 29))
    refused(world, "h2 has 512 MiB free", **SNAPSHOT)


def test_a_snapshot_of_etcd_founds_a_secure_cluster():
    world = World()
    world.want(users={"shop": ("readwrite /shop/",)})
    world.run(**SNAPSHOT)
    assert (world.view.auth, "shop" in world.view.users, "Greet" in world.counts) == (True, True, False)
    world.check_converged()


def test_a_lost_majority_is_recognised_and_the_newest_member_must_survive():
    world = World(5, is_confirmed=True)
    world.run()
    refused(world, "a quorum serves", survivor="h1")
    world.dead |= {"h3", "h4"}
    world.stop("h5")
    refused(world, "a majority still has its data", survivor="h1")
    lose(world, "h5")
    change_data(world, "h2", position=(3, 10))
    change_data(world, "h1", position=(2, 99))
    refused(world, "(?s)lost its majority: h3, h4, h5 .*SURVIVOR=h2 ")
    refused(world, "h2 has newer data than h1", survivor="h1")
    refused(world, "not a reachable member", survivor="h3")
    refused(world, "no usable data", survivor="h5")
    world.want(hosts=hosts(1, 2, 5))
    assert world.run(survivor="h2") == ()
    world.check_converged()
    world.run(survivor="h2")
    assert world.said == []


def test_a_stopped_survivor_is_started_only_until_it_tells_who_is_missing(world):
    lose(world, "h2", "h3")
    world.stop("h1")
    with pytest.raises(steps.Refusal, match="SURVIVOR=h1"):
        world.run()
    assert world.said[-1] == "h1: start h1"


def test_lost_members_that_return_with_a_quorum_are_not_taken_for_the_cluster(world):
    old_view = world.observe()["h3"].view
    world.dead |= {"h2", "h3"}
    world.want(hosts=hosts(1, 4, 5))
    world.run(survivor="h1")
    world.dead.clear()
    world.want(hosts=hosts(1, 2, 3, 4, 5))
    observe = world.observe
    world.observe = lambda: {
        alias: replace(facts, view=old_view)
        if alias in ("h2", "h3") and facts.data and facts.data.member in old
        else facts
        for alias, facts in observe().items()
    }
    old = {member.id for member in old_view.members}
    refused(world, "h2 is not a member, but has data")
    world.run(remove=("h2", "h3"))
    world.check_converged()


def run_until(world, said, **requests):
    """Interrupt the run before the first step that says this."""
    execute = world.execute

    def stop_there(step):
        if said in step.says:
            raise Interrupted
        execute(step)

    world.execute = stop_there
    with pytest.raises(Interrupted):
        world.run(**requests)
    del world.execute


def test_the_secrets_of_a_restored_cluster_do_not_replace_another_one(world):
    production, other = copy.deepcopy(world), World()
    other._cluster = "other"
    other.run()
    lose(world, "h1", "h2", "h3")
    world.run(**ARCHIVE)
    other.secrets = production.secrets = world.secrets
    refused(other, "belongs to another cluster", **ARCHIVE)
    refused(production, "If that was a drill")
    refused(production, "If that was a drill", **ARCHIVE)


def test_data_from_before_a_restore_is_no_survivor_of_the_next_disaster(world):
    change_data(world, "h3", position=(9, 9))
    world.want(hosts=hosts(1, 2, 4))
    world.run(**SNAPSHOT)
    world.dead |= {"h2", "h4"}
    world.want(hosts=hosts(1, 3, 5))
    refused(world, "no usable data", survivor="h3")
    world.run(survivor="h1")
    world.check_converged()


def test_a_restored_cluster_that_has_started_is_not_restored_in_part(world):
    run_until(world, "has taken effect", **SNAPSHOT)
    lose(world, "h2", "h3")
    refused(world, "SURVIVOR=h1")
    refused(world, "(?s)SURVIVOR=h1.*AGAIN=yes", **SNAPSHOT)
    world.run(survivor="h1")
    world.check_converged()


def test_a_survivor_can_survive_again(world):
    world.dead |= {"h2", "h3"}
    world.want(hosts=hosts(1, 4, 5))
    run_until(world, "add h5", survivor="h1")
    world.dead.add("h4")
    world.want(hosts=hosts(1, 5, 6))
    world.run(survivor="h1")
    world.check_converged()


def test_stopped_members_get_their_chance_before_a_survivor(world):
    for alias in world.aliases:
        world.stop(alias)
    refused(world, "run without it first", survivor="h1")


def test_a_restore_can_be_cancelled_until_it_switches(world):
    members = world.running()
    run_until(world, "switch to", **SNAPSHOT)
    world.run()
    assert (world.said, "To cancel it, delete /hosts.secrets/prepared.json" in world.notes[0]) == ([], True)
    del world.secrets["prepared.json"]
    world.run()
    assert world.said == [f"{alias}: remove the data of a cancelled restore" for alias in world.aliases]
    assert world.running() == members
    world.check_converged()


def test_a_restore_that_has_begun_to_switch_must_be_finished(world):
    run_until(world, "switch h2", **SNAPSHOT)
    refused(world, "(?s)a restore is unfinished.*RESTORE=/a.db")


def test_a_restore_without_the_keys_of_the_cas_can_make_new_ones(world):
    world.secrets = {}
    world.run(take_over=True)
    lose(world, "h1", "h2", "h3")
    with pytest.raises(steps.Refusal, match="ROTATE=ca and RETIRE=yes"):
        world.run(**SNAPSHOT)
    world.run(**SNAPSHOT, rotate=("ca",), retire=True)
    world.check_converged()


def test_a_full_disk_is_named_at_once(world):
    world.stop("h2")
    world.change("h2", system=replace(world.facts["h2"].system, free_bytes=4096))
    refused(world, "h2: the disk of /var/lib/kvorum/data is full")


def test_an_upgrade_begins_with_a_snapshot_and_goes_back_as_long_as_the_formats_allow(world):
    old = world.package
    new = replace(old, checksum="second", version="0.10.0", formats={"directory": 1, "wal": 2, "store": 8})
    world.want(package=new)
    world.run()
    assert "save a snapshot" in world.said[0]
    assert len(world.said) == 4
    world.want(package=old)
    refused(world, "(?s)store on h1 has format 8.*RESTORE=h1:/var/lib/kvorum/backups/before-upgrade-second.db")
    moved_on = copy.deepcopy(world)
    assert moved_on.run(**SNAPSHOT) == ()
    moved_on.check_converged()

    world.change("h3", units={"kvorum.service": Unit(enabled=True, exit_code=64)})  # so the format has not risen
    for alias in ("h1", "h2"):
        change_data(world, alias, formats={"directory": 1, "wal": 2, "store": 7})
    world.run()
    assert restarts(world)[0] == "h3"
    world.check_converged()


def recover(founded, seed):
    """A disaster, and the same command until it succeeds. Some attempts lack its option."""
    dice, world = Random(seed), copy.deepcopy(founded)
    world.copies, kind = world.credentials(), dice.choice(("wrong data", "all lost", "majority lost"))
    lost = {"wrong data": (), "all lost": (1, 2, 3), "majority lost": (2, 3)}[kind]
    numbers = [number for number in (1, 2, 3) if number not in lost]
    for number in lost:
        is_replaced = dice.random() < 0.5
        world.dead.add(f"h{number}") if is_replaced else lose(world, f"h{number}")
        numbers.append(number + 3 * is_replaced)
    world.want(hosts=hosts(*numbers))
    option = {"survivor": "h1"} if kind == "majority lost" else dice.choice((ARCHIVE, SNAPSHOT))
    while True:
        with contextlib.suppress(Interrupted):
            assert world.run(dice, **option) == ()
            break
        if dice.random() < 0.3 and Keyring("", world.secrets).recovery.id:
            with contextlib.suppress(Interrupted, steps.Refusal):
                world.run(dice)
    assert len(world.restored) == (kind != "majority lost"), "one restore, with the same flags on all hosts"
    assert Keyring("", world.secrets).recovery.done
    world.check_converged()
    return world.counts


@pytest.mark.parametrize("seeds", [3, pytest.param(150, marks=pytest.mark.soak)])
def test_recoveries_are_interrupted_anywhere(founded, seeds):
    counts = sum((recover(founded, seed) for seed in range(seeds)), Counter())
    kinds = ("Keep", "Prepare", "Switch", "Force", "Start", "Promote") if seeds > 3 else ()
    assert {"Switch", *(f"interrupted {kind}" for kind in kinds)} <= counts.keys()
