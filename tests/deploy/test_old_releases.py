"""Hosts with a release before 0.8.0, and the steps that the playbook's refusals name."""

import subprocess
from dataclasses import replace
from random import Random

import pytest

from cluster.deploy import packages
from cluster.deploy.facts import MEMBER_UNIT
from cluster.deploy.inventory import Backup
from cluster.deploy.keyring import Source
from cluster.deploy.steps import Refusal, Restart
from tests.deploy.playbook import Failed, advised
from tests.deploy.world import PACKAGE, Interrupted, refused, restarts

ALL = "h1", "h2", "h3"
BRIDGE = replace(PACKAGE, path="/kvorum-0.8.0.tar.gz", checksum="0.8.0", version="0.8.0")


def run_release(world, running, *aliases, installed=""):
    """Let the members run one release, and have the files of another."""
    version = installed or running
    for alias in aliases:
        units = world.facts[alias].units
        member = replace(units[MEMBER_UNIT], release=running, stale=version != running)
        world.change(alias, version=version, package=version, units=units | {MEMBER_UNIT: member})


@pytest.mark.parametrize("installed", ["0.7.0", "0.8.0", "0.9.0"])
def test_one_running_old_member_refuses_the_upgrade_whatever_is_installed(world, installed):
    run_release(world, "0.8.0", "h1", "h2")
    run_release(world, "0.7.0", "h3", installed=installed)
    refused(world, "(?s)^h3 runs 0.7.0, .* Upgrade to 0.8.0 first.*or stop all members")


def test_a_restore_is_refused_too(world):
    run_release(world, "0.7.0", *ALL)
    refused(world, "h1 runs 0.7.0, h2 runs", restore=Backup("/a.db"), source=Source("/a.db", 1000, 70, 70))


@pytest.mark.parametrize("release", ["0.8.0", "0.8.1", "0.10.0"])
def test_later_releases_are_replaced_one_at_a_time(world, release):
    run_release(world, release, *ALL)
    world.run()
    assert sorted(restarts(world)) == list(ALL)
    world.check_converged()


def test_the_printed_command_upgrades_through_0_8_0(playbook):
    run_release(playbook, "0.7.0", *ALL)
    with pytest.raises(Failed) as refusal:
        playbook.deploy()
    playbook.packages[BRIDGE.path] = BRIDGE
    playbook.deploy(advised(str(refusal.value)).replace("THE-PACKAGE-OF-0.8.0", BRIDGE.path))
    assert [playbook.facts[alias].version for alias in ALL] == ["0.8.0"] * 3
    playbook.deploy()
    assert [playbook.facts[alias].version for alias in ALL] == ["0.9.0"] * 3


@pytest.mark.parametrize("seed", range(10))
def test_stopped_members_are_upgraded_and_none_starts_with_its_old_release(world, seed):
    run_release(world, "0.7.0", *ALL)
    data = [world.facts[alias].data for alias in ALL]
    for alias in ALL:
        world.stop(alias)
    dice = Random(seed)
    while True:
        try:
            assert world.run(dice) == ()
            break
        except Interrupted:
            assert {world.facts[alias].version for alias in world.running().values()} <= {"0.9.0"}
    assert [world.facts[alias].data for alias in ALL] == data
    world.check_converged()


def test_stopped_members_are_upgraded_in_one_round_also_without_their_secrets_directory(world):
    """No member is awaited before the others, which it needs for a quorum, have started."""
    world.secrets = {}
    run_release(world, "0.7.0", *ALL)
    for alias in ALL:
        world.stop(alias)
    world.run(take_over=True)
    first = next(index for index, line in enumerate(world.said) if "start" in line)
    assert world.said[first : first + 3] == [f"{alias}: restart {alias} for the package 0.9.0" for alias in ALL]


def test_the_way_back_to_an_old_release_names_its_playbook(playbook):
    run_release(playbook, "0.7.0", *ALL)
    for alias in ALL:
        playbook.stop(alias)
    steps = []
    playbook.deploy(before=steps.append)
    (remedy,) = {step.remedy for step in steps if isinstance(step, Restart)}
    assert "stop all members, and deploy it with the playbook of that release" in remedy


@pytest.mark.parametrize("package", [PACKAGE, BRIDGE])
def test_the_layout_of_0_3_0_is_refused_even_if_its_member_is_stopped(world, package):
    world.stop("h2")
    world.change("h2", version="", package="", has_old_layout=True)
    world.want(package=package)
    refused(world, "0.3.0 or earlier on h2, .* Upgrade to 0.8.0 first, with the playbook or the installer of that")


def test_an_old_package_is_refused(world):
    world.want(package=replace(PACKAGE, version="0.7.0", checksum="old"))
    refused(world, "cannot install kvorum 0.7.0, .* the playbook of that release")


@pytest.mark.integration
def test_a_debian_package_without_a_description_is_refused_by_its_version(tmp_path):
    (tmp_path / "old/DEBIAN").mkdir(parents=True)
    control = "Package: kvorum\nVersion: 0.3.0\nArchitecture: all\nMaintainer: kvorum\nDescription: old\n"
    (tmp_path / "old/DEBIAN/control").write_text(control)
    subprocess.run(["dpkg-deb", "--build", tmp_path / "old"], check=True)
    with pytest.raises(Refusal, match=r"cannot install kvorum 0\.3\.0"):
        packages.inspect(str(tmp_path / "old.deb"))
