"""What docs/operate/members.md says about hosts of the playbook that get new addresses."""

from dataclasses import replace

import pytest

from cluster.deploy.inventory import Backup
from cluster.deploy.keyring import Source
from tests.deploy.world import refused

pytestmark = pytest.mark.xdist_group("planner")


def renumber(world, alias, *, in_inventory=True):
    address = f"10.0.1.{alias[1:]}"
    world.stop(alias)
    resolved = {alias: (address,), address: (address,)}
    world.change(alias, system=replace(world.facts[alias].system, addresses=(address,), resolved=resolved))
    if in_inventory:
        hosts = (replace(one, address=address) if one.alias == alias else one for one in world.inventory.hosts)
        world.want(hosts=tuple(hosts))


@pytest.mark.parametrize("in_inventory", [True, False])
def test_hosts_rejoin_at_new_addresses_once_their_data_is_moved_away(world, in_inventory):
    for alias in ("h1", "h2", "h3"):
        renumber(world, alias, in_inventory=in_inventory)
        refused(world, "its address cannot change. To rejoin it at the new one", remove=(alias,))
        world.change(alias, data=None)
        world.run(remove=(alias,))
        world.check_converged()
    assert all("//10.0.1." in member.peer_urls[0] for member in world.view.members)


def test_a_host_that_gets_its_address_back_returns_with_its_data(world):
    before = world.facts["h1"]
    renumber(world, "h1", in_inventory=False)
    refused(world, "give the host 10.0.0.1 again")
    world.change("h1", system=before.system)
    world.run()
    world.check_converged()
    assert world.facts["h1"].data == before.data


def test_a_cluster_whose_addresses_have_all_changed_is_restored(world):
    for alias in ("h1", "h2", "h3"):
        renumber(world, alias)
        world.change(alias, data=None)
    world.run(restore=Backup("/a.db"), source=Source("/a.db", 1000, 50, 50, checksum="a"))
    world.check_converged()
    assert all("//10.0.1." in member.peer_urls[0] for member in world.view.members)
