"""Emptied hosts beside a running cluster, whose settings would let them found another
(cluster/replica/identity/lookout.py).

hosts.py reports an empty founder that participates. The mutants show that it does so for each rule that was too weak.
"""

from contextlib import contextmanager
from itertools import product
from typing import NamedTuple

import pytest

from cluster.config.initial_cluster import cluster_id
from cluster.replica.identity.lookout import Lookout
from tests.simulation.calm import calm
from tests.simulation.hosts import Hosts, await_true
from tests.simulation.run import Run
from tests.simulation.safety import Violation
from tests.simulation.world import SECOND

pytestmark = pytest.mark.integration


class Case(NamedTuple):
    """`listed` of five hosts are emptied, and list only each other. `restores`: they have --initial-backup.
    `was_restored`: the running cluster began from a backup."""

    listed: int
    auto_join: bool
    restores: bool
    was_restored: bool

    def __str__(self):
        return "-".join([f"{self.listed} listed", *(name for name in self._fields[1:] if getattr(self, name))])


QUICK = (Case(1, True, True, False), Case(2, False, False, True))
CASES = [
    pytest.param(case, id=str(case), marks=() if case in QUICK else pytest.mark.soak)
    for case in map(Case._make, product((1, 2), (False, True), (False, True), (False, True)))
]


class IgnoresOthersAfterARestore(Lookout):
    """Takes an automatic restore for an operator's, which replaces the running cluster."""

    def recognizes(self, sighting):
        return not self._config.snapshot_id and super().recognizes(sighting)


class WaitsOnlyWhileItHears(Lookout):
    """Takes every other history for a cluster that is being replaced."""

    def recognizes(self, sighting):
        self._record_other(sighting)
        return False


class IgnoresTheToken(Lookout):
    def recognizes(self, sighting):
        return True


def started(members, lookout, **settings):
    def plan(plan):
        calm(plan)
        plan.members = members
        plan.habits.clients = 1

    run = Run(0, plan=plan)
    return run, Hosts(run, lookout=lookout, initial_cluster_token="old", **settings)


@contextmanager
def emptied(case, lookout=Lookout):
    """Yields the emptied hosts, and their old disks."""
    run, hosts = started(5, lookout, auto_join=case.auto_join, snapshot_id=5 if case.was_restored else 0)
    with run.begun():
        await_true(run, lambda: hosts.is_whole and run.leader)
        lost = hosts.all[: case.listed]
        members = lost[0].settings.members[: case.listed]
        short = {"members": members, "cluster_id": cluster_id([member.id for member in members]), "snapshot_id": 0}
        disks = [hosts.empty(host, host.settings._replace(**short), restores=case.restores) for host in lost]
        yield run, hosts, dict(zip(lost, disks, strict=True))
        await_true(run, lambda: hosts.is_whole)
    assert run.report.wrong == []


def outlast_the_cluster(case, lookout=Lookout):
    """The cluster contacts the emptied hosts and goes down. They wait, restart and wait again."""
    with emptied(case, lookout) as (run, hosts, disks):
        run.let(2 * SECOND)
        others = hosts.all[case.listed :]
        for host in others:
            host.node.stop_for_good()
        run.let(7 * SECOND)
        for host in disks:
            host.node.lose_power()
        run.let(9 * SECOND)
        for host in others:
            hosts.mount(host, host.current)
        if not case.auto_join:
            for host, disk in disks.items():
                assert f"`kvorumctl member remove {disk.node.id:x}`" in host.node.refusal
                hosts.mount(host, disk)


@pytest.mark.parametrize("case", CASES)
def test_emptied_hosts_found_nothing_after_a_contact(case):
    outlast_the_cluster(case)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("mutant", "case"),
    [
        (IgnoresOthersAfterARestore, Case(1, True, True, False)),
        (IgnoresOthersAfterARestore, Case(2, False, True, True)),
        (WaitsOnlyWhileItHears, Case(1, True, False, True)),
        (WaitsOnlyWhileItHears, Case(2, False, False, False)),
    ],
)
def test_the_check_finds_a_second_cluster(mutant, case):
    with pytest.raises(Violation, match="begins a second history"):
        outlast_the_cluster(case, mutant)


def replace_host_after_host(auto_join, lookout=Lookout):
    """The old cluster's disks return in the end, for the simulator's final checks. Like those of 0.6.0, its members
    send no identity."""
    run, hosts = started(3, lookout, auto_join=auto_join)
    members = tuple(member._replace(id=member.id + 10) for member in hosts.all[0].settings.members)
    new = {"members": members, "cluster_id": 78, "initial_cluster_token": "new"}
    with run.begun():
        await_true(run, lambda: hosts.is_whole and run.leader)
        disks = {}
        for host, member in zip(hosts.all, members, strict=True):
            hosts.may_found = host is hosts.all[-1]
            disks[host] = hosts.empty(host, host.settings._replace(member_id=member.id, **new))
            run.let(7 * SECOND)
            run.safety.check(not host.node.refusal and not host.current.is_refused, "a new member is barred")
        assert "To replace it, stop all of its members" in "".join(hosts.all[0].current.lines)
        assert {host.node.raftd.core.leader for host in hosts.all} in ({11}, {12}, {13})
        assert run.admin.membership.index == 0
        for host, disk in disks.items():
            hosts.mount(host, disk)
    assert run.report.wrong == []


@pytest.mark.parametrize("auto_join", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_new_token_replaces_a_cluster_host_after_host(auto_join):
    replace_host_after_host(auto_join)


@pytest.mark.soak
@pytest.mark.parametrize("auto_join", [False, True])
def test_the_check_finds_a_new_cluster_that_the_old_one_bars(auto_join):
    with pytest.raises(Violation, match="a new member is barred"):
        replace_host_after_host(auto_join, IgnoresTheToken)
