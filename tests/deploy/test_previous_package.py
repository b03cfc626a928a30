"""PACKAGE=previous, and the advice that names it."""

import hashlib
from dataclasses import replace

import pytest

from cluster.deploy import steps
from tests.deploy.playbook import Failed, advised, pinned
from tests.deploy.world import PACKAGE

pytestmark = pytest.mark.xdist_group("planner")


@pytest.fixture
def build(playbook, tmp_path):
    """Makes the package of the next runs, and returns its file. The members begin with the package "a"."""

    def build(name):
        path = tmp_path / f"kvorum-{name}.tar.gz"
        path.write_text(name)
        playbook.want(package=replace(PACKAGE, path=str(path), checksum=checksum(name)))
        playbook.packages[str(path)] = playbook.package
        return path

    del playbook.secrets["packages.json"]  # as release 0.4.0 leaves it
    build("a")
    for alias in playbook.aliases:
        playbook.change(alias, package=checksum("a"))
    return build


def checksum(name):
    return hashlib.sha256(name.encode()).hexdigest()


def installed(playbook):
    return {playbook.facts[alias].package for alias in playbook.aliases}


def remedy_of_upgrade(playbook):
    taken = []
    playbook.deploy(before=taken.append)
    (remedy,) = {advised(step.remedy) for step in taken if isinstance(step, steps.Restart)}
    return remedy


def test_it_goes_back_one_change_however_often_it_is_given(playbook, build):
    playbook.refuses("PACKAGE=previous", "no change of package is recorded")
    for name in "bc":
        former = playbook.package
        build(name)
        assert remedy_of_upgrade(playbook) == pinned(former)
    playbook.deploy_until("restart h3", "PACKAGE=previous")
    for _ in range(2):
        playbook.deploy("PACKAGE=previous")
        assert installed(playbook) == {checksum("b")}


def test_a_second_attempt_at_an_upgrade_keeps_the_way_back(playbook, build):
    for name in "bc":
        build(name)
        playbook.deploy_until("the leader", "")
    playbook.deploy("PACKAGE=previous")
    assert installed(playbook) == {checksum("a")}


def test_the_way_back_outlasts_a_second_attempt_that_succeeds(playbook, build):
    build("b")
    playbook.deploy_until("restart h3", "")
    (failed,) = (alias for alias in playbook.aliases if playbook.facts[alias].package == checksum("b"))
    playbook.view = replace(playbook.view, leader=playbook.facts[failed].data.member)  # so it restarts last
    build("c")
    playbook.deploy()
    playbook.deploy("PACKAGE=previous")
    assert installed(playbook) == {checksum("a")}


def test_the_printed_way_back_keeps_its_meaning_after_another_upgrade(playbook, build):
    build("b")
    remedy = remedy_of_upgrade(playbook)
    for options in (remedy, "PACKAGE=previous"):
        playbook.deploy(options)
        assert installed(playbook) == {checksum("a")}
    for name in "cd":
        build(name)
        playbook.deploy()
    playbook.deploy(remedy)
    assert installed(playbook) == {checksum("a")}


def test_an_unfinished_restore_is_continued_with_its_own_package(playbook, build):
    build("b")
    playbook.deploy()
    playbook.deploy_until("switch h2", "RESTORE=/a.db PACKAGE=previous")
    with pytest.raises(Failed, match="a restore is unfinished") as failed:
        playbook.deploy()
    playbook.deploy(advised(str(failed.value)))
    assert (playbook.recovery.done, installed(playbook)) == (True, {checksum("a")})


def test_a_package_is_found_by_its_checksum_or_refused(playbook, build):
    other = build("b")
    playbook.deploy()
    playbook.deploy(f"PACKAGE={other}@sha256:{checksum('a')}")
    assert installed(playbook) == {checksum("a")}
    playbook.refuses(f"PACKAGE={other}@sha256:{checksum('z')}", f"is not the package with the SHA-256 {checksum('z')}")


def test_a_file_with_other_content_is_neither_advised_nor_used(playbook, build):
    build("a").write_text("rebuilt")
    build("b")
    assert remedy_of_upgrade(playbook) == f"PACKAGE=THE-FORMER-PACKAGE@sha256:{checksum('a')}"
    playbook.refuses("PACKAGE=previous", f"{checksum('a')} is not where it was")
