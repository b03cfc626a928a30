"""The planner under random changes, failures and interruptions. tests/deploy/world.py checks the invariants."""

import contextlib
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from cluster.deploy.inventory import Host
from cluster.deploy.keyring import Keyring
from cluster.deploy.steps import Refusal
from cluster.deploy.trust import parsed
from tests.deploy.world import DAY, Interrupted, World
from tests.seeds import new_seeds, open_ended


def live(seed, events):
    dice = Random(seed)
    world = World(dice.choice((1, 3, 3, 3, 5)))
    remove, aged = set(), 0
    for number in range(events):
        hosts, requests = list(world.inventory.hosts), {}
        spare = [alias for alias in world.facts if alias not in world.aliases and alias not in world.dead]
        event = dice.choice(("setting", "package", "add", "drop", "die", "return", "wipe", "age", "rotate", "retire"))
        victim = dice.choice(hosts).alias
        is_founded = bool(Keyring("", world.secrets).record.cluster)
        is_whole = is_founded and len(world.running()) == len(world.view.members)
        can_lose = is_whole and sum(not one.is_learner for one in world.view.members) >= 3
        if event == "setting":
            hosts = [replace(host, settings={"max-txn-ops": 100 + number}) for host in hosts]
        elif event == "package":
            world.want(package=replace(world.package, checksum=str(number)))
        elif event == "add" and spare and len(hosts) < 5:
            hosts.append(Host(dice.choice(spare), settings=hosts[0].settings))
            remove.add(hosts[-1].alias)  # it may have the data of a former member
        elif event == "drop" and is_founded and len(set(world.aliases) & set(world.running().values())) > 3:
            hosts = [host for host in hosts if host.alias != victim]
            remove.add(victim)
        elif event == "die" and (can_lose or world.view is None):
            world.dead.add(victim)
        elif event == "return":
            world.dead.clear()
        elif event == "wipe" and can_lose:
            world.stop(victim)
            world.change(victim, data=None)
            remove.add(victim)
        elif event == "age" and aged < 300:
            world.now, aged = world.now + 130 * DAY, aged + 130
        elif event == "rotate":
            requests["rotate"] = dice.choice((("ca",), ("curve",), ("ca", "curve")))
        elif event == "retire":
            requests["retire"], world.copies = True, {}
        dice.shuffle(hosts)
        world.want(hosts=tuple(hosts))
        ids = [one.id for one in world.view.members if not one.name] if world.view else []
        requests["remove"] = (*(remove - (world.dead & set(world.aliases))), *ids[: not world.dead])
        for _ in range(dice.randrange(1, 4)):
            with contextlib.suppress(Interrupted):
                try:
                    if not world.run(dice, **requests):
                        world.copies = world.copies or world.credentials()
                    break
                except Refusal as refusal:
                    world.counts["refused"] += 1
                    assert world.dead, refusal  # noqa: PT017 (most runs are not refused)
    world.dead.clear()
    world.copies = {}
    ids = [one.id for one in world.view.members if not one.name] if world.view else []
    assert world.run(remove=(*remove, *ids), retire=True) == ()
    world.check_converged()
    assert all(len(parsed(world.file(alias, "clients-ca.pem"))) == 1 for alias in world.aliases)
    assert not any(world.file(alias, "cluster.key_secret.next") for alias in world.aliases)
    return world.counts


def test_a_life():
    counts = live(22, 8)
    assert {"Restart", "Promote", "Remove", "interrupted Write"} <= counts.keys()


@pytest.mark.soak
@pytest.mark.parametrize("first", range(0, 100, 50))
def test_many_lives(first):
    counts = sum((live(seed, 30) for seed in range(first, first + 50)), Counter())
    interrupted = ("Keep", "Write", "Configure", "Start", "Restart", "AddLearner", "Promote", "Remove")
    assert {"SetAside", "refused", *(f"interrupted {kind}" for kind in interrupted)} <= counts.keys()


@open_ended
def test_new_lives():
    for seed in new_seeds():
        print("seed", seed)
        live(seed, 30)
