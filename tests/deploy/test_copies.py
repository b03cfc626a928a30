"""Several operators with copies of the secrets directory, on the model of tests/deploy/world.py."""

import pytest

from cluster.deploy.facts import ETC
from cluster.deploy.steps import File
from tests.deploy.world import DAY, refused

pytestmark = pytest.mark.xdist_group("planner")

SHOP = {"shop": ("readwrite /shop/",)}


def without(secrets, prefix):
    return {name: text for name, text in secrets.items() if not name.startswith(prefix)}


@pytest.mark.parametrize("change", ["add", "remove", "replace", "rotate ca", "rotate curve", "retire"])
def test_a_copy_from_before_a_change_is_refused(world, change):
    world.want(users={} if change == "add" else SHOP)
    world.run(rotate=("curve",) * (change == "retire"))
    older = dict(world.secrets)
    world.want(users={} if change == "remove" else SHOP)
    gone = {"remove": "clients/shop/", "replace": "clients/shop/client.key_secret"}
    world.secrets = without(world.secrets, gone.get(change, "nothing"))
    world.run(rotate=tuple(change.split()[1:]), retire=change == "retire")
    world.secrets = older
    refused(world, "is an outdated copy")
    refused(world, "is an outdated copy", take_over=True)


def test_two_copies_that_have_each_made_a_change_are_told_apart(world):
    older, facts = dict(world.secrets), dict(world.facts)
    world.want(users=SHOP)
    world.run()
    first, world.secrets, world.facts = world.secrets, older, facts  # as if it had not reached the hosts
    world.run()
    world.secrets = first
    refused(world, "is an outdated copy")


def test_a_copy_stays_usable_while_only_settings_and_certificates_change(world):
    copy = dict(world.secrets)
    world.now += 300 * DAY
    world.set_hosts(settings={"max-txn-ops": 200})
    world.run()
    world.secrets = copy
    assert world.run() == ()


def test_copies_of_the_last_release_are_judged_by_their_content(world):
    older = without(world.secrets, "versions")
    world.want(users=SHOP)
    world.run()
    current = without(world.secrets, "versions")
    for alias in world.aliases:
        world._write(alias, [File(path, None) for path in world.facts[alias].files if f"{ETC}/deployment." in path])
    world.secrets = dict(older)
    refused(world, "lacks the credentials of shop")
    for _ in range(2):
        world.secrets = dict(current)
        assert world.run() == ()
    world.secrets = dict(older)
    refused(world, "is an outdated copy")


def test_a_takeover_does_not_lock_out_the_keys_of_the_cas(world):
    original, world.secrets = world.secrets, {}
    world.run(take_over=True)
    second, world.secrets = world.secrets, original
    assert world.run() == ()
    assert any("manages the cluster again" in note for note in world.notes)
    world.secrets = second
    refused(world, "another secrets directory")
    world.run(take_over=True, rotate=("ca",))
    world.secrets = original
    refused(world, "another secrets directory")
