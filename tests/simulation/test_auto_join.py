"""--auto-join with faults. There is never a second history, and each run ends with all checks of the simulator, among
them that no acknowledged write is lost."""

import inspect
import re
from collections import Counter
from contextlib import contextmanager

import pytest

from cluster.replica.identity import decision
from cluster.replica.identity.auto_join import applicant, sponsor
from storage.log.entry import EntryKind
from tests.simulation.calm import calm
from tests.simulation.hosts import Hosts, await_true
from tests.simulation.run import Probe, Run
from tests.simulation.safety import Violation
from tests.simulation.world import MILLISECOND, SECOND

pytestmark = pytest.mark.integration

SEEDS = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in (1, 2, 3))])
OF_THE_APPLICANT = ("autoJoinAfterBar", "autoJoinBeforeRecord", "autoJoinAfterRecord")
OF_THE_MEMBERS = ("autoJoinBeforeRemove", "autoJoinBeforeAdd", "autoJoinBeforePromote")


@contextmanager
def cluster(seed, members=3):
    """A whole cluster with clients. It must be whole again at the end."""

    def plan(plan):
        calm(plan)
        plan.members, plan.habits.clients = members, 2

    run = Run(seed, plan=plan)
    hosts = Hosts(run)
    with run.begun():
        await_true(run, lambda: hosts.is_whole and run.leader)
        run.let(SECOND)
        yield run, hosts
        await_true(run, lambda: hosts.is_whole)
    assert run.report.wrong == []


def leading(run, hosts):
    return next(host for host in hosts.all if host.node is run.leader)


def following(run, hosts):
    return [host for host in hosts.all if host.node is not run.leader]


def cut_off(run, host):
    others = {*run.nodes} - {host.node.id}
    run.network.blocked.update(pair for other in others for pair in ((other, host.node.id), (host.node.id, other)))


def stop(host):
    host.node.stop_for_good()


@SEEDS
def test_each_member_is_replaced_in_turn_and_a_followers_loss_fails_no_write(seed):
    with cluster(seed) as (run, hosts):
        founders, leader, term = {*run.nodes}, leading(run, hosts), run.leader.term
        for host in following(run, hosts):
            probes = []
            hosts.empty(host)
            while not hosts.is_whole:
                probes.append(Probe(run, leader.node.id))
                probes[-1].ask()
                run.let(200 * MILLISECOND)
                assert len(probes) < 75
            run.let(SECOND)
            assert all(probe.answered for probe in probes)
        assert run.leader.term == term
        hosts.empty(leader)
        await_true(run, lambda: hosts.is_whole, 15)
        assert run.admin.membership.removed.keys() == founders


@pytest.mark.soak
@pytest.mark.parametrize("step", OF_THE_APPLICANT + OF_THE_MEMBERS)
@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_crash_at_each_step(step, loses_disk):
    with cluster(0) as (run, hosts):
        host = following(run, hosts)[0]
        hosts.empty(host)
        if step == "autoJoinBeforePromote":
            await_true(run, lambda: host.node.config.joined)
        victim = run.leader if step in OF_THE_MEMBERS[:2] else host.node
        victim.strike[step] = 0
        await_true(run, lambda: run.world.seen["failpoint struck"])
        if loses_disk:
            hosts.empty(host)


@pytest.mark.soak
@SEEDS
def test_two_empty_members_of_five_are_replaced(seed):
    with cluster(seed, 5) as (run, hosts):
        for host in (leading(run, hosts), following(run, hosts)[0]):
            hosts.empty(host)


def lose_a_majority(run, hosts):
    """The survivor is down at first, so the empty members hear only each other. Their disks return in the end."""
    survivor, *lost = hosts.all
    stop(survivor)
    disks = [hosts.empty(host) for host in lost]
    run.let(8 * SECOND)
    assert f"report that they are empty, also {survivor.settings.name}" in lost[0].current.lines[-1]
    hosts.mount(survivor, survivor.current)
    run.let(6 * SECOND)
    assert "has no quorum: 1 of its 3 voters" in lost[0].current.lines[-1]
    assert not run.admin.membership.removed
    return lost, disks


@SEEDS
def test_two_empty_members_of_three_wait_until_one_disk_returns(seed):
    with cluster(seed) as (run, hosts):
        lost, disks = lose_a_majority(run, hosts)
        hosts.mount(lost[0], disks[0])
        await_true(run, lambda: hosts.is_whole)
        assert run.admin.membership.removed.keys() == {disks[1].node.id}


@pytest.mark.soak
def test_the_checks_find_a_cluster_that_a_majority_founds(monkeypatch):
    monkeypatch.setattr(decision, "_counts_on_no_silent_peer", lambda settings: False)
    with pytest.raises(Violation, match="begins a second history"), cluster(0) as (run, hosts):
        lose_a_majority(run, hosts)


@pytest.mark.soak
@SEEDS
def test_a_partition_delays_the_replacement(seed):
    with cluster(seed) as (run, hosts):
        host, other = following(run, hosts)
        cut_off(run, other)
        hosts.empty(host)
        run.let(10 * SECOND)
        assert not run.admin.membership.removed
        assert "has no quorum" in host.current.lines[-1]
        run.network.heal()


@SEEDS
def test_a_disk_that_returns_at_once_keeps_its_member(seed):
    with cluster(seed) as (run, hosts):
        run.let(3 * SECOND)
        host = following(run, hosts)[0]
        disk = hosts.empty(host)
        run.let(SECOND)
        hosts.mount(host, disk)
        run.let(6 * SECOND)
        assert not run.admin.membership.removed


@SEEDS
def test_two_old_disks_that_return_together_form_no_cluster(seed):
    """They are a majority of the first members, and cannot reach the third."""
    with cluster(seed) as (run, hosts):
        third, *replaced = hosts.all
        old = []
        for host in replaced:
            old.append(hosts.empty(host))
            await_true(run, lambda: hosts.is_whole)
        run.let(SECOND)
        cut_off(run, third)
        new = [host.current for host in replaced]
        for host, disk in zip(replaced, old, strict=True):
            hosts.mount(host, disk)
        probes = [Probe(run, disk.node.id) for disk in old]
        for _ in range(8):
            for probe in probes:
                probe.ask()
            run.let(SECOND)
        assert not any(probe.answered for probe in probes)
        run.network.heal()
        await_true(run, lambda: all(disk.node.refused for disk in old))
        for host, disk in zip(replaced, new, strict=True):
            hosts.mount(host, disk)


def knows_the_membership(run, hosts):
    """Whether a running store has the last change. Those that have applied it may all be down."""
    known = run.admin.membership.index
    entries = [entry for host in hosts.all for entry in host.node.disk.synced.entries]
    return not any(entry.kind == EntryKind.CONFIG and entry.index > known for entry in entries)


def lose_disks_at_random(seed):
    """Adds lost, returning and again lost disks to the random faults. At most a minority of the hosts is affected."""

    def plan(plan):
        plan.members, plan.spares, plan.grows, plan.damage_rounds = (3, 3, 5)[seed % 3], 0, False, 0
        plan.broadcast_watchers = plan.lease_clients = plan.session_clients = plan.session_lease_clients = 0
        plan.habits.clients = 2
        if seed % 2:
            plan.sizes.catch_up_entries, plan.log_entries = 5, 20
        plan.fault_plan.kinds.pop("lost_disk", None)

    run = Run(seed, plan=plan)
    hosts, rng, seen = Hosts(run), run.world.rng, run.world.seen
    affected, disks = [], {}
    with run.begun():
        run.faults.start()
        for _ in range(25):
            run.let(rng.randint(100 * MILLISECOND, 4 * SECOND))
            if hosts.is_whole and knows_the_membership(run, hosts) and rng.random() < 0.7:
                affected = rng.sample(hosts.all, rng.randint(1, len(hosts.all) // 2))
                disks |= {host: hosts.empty(host) for host in affected}
                seen["two disks lost"] += len(affected) > 1
            elif affected and not hosts.is_whole:
                host, choice = rng.choice(affected), rng.random()
                if host.node.refused or choice < 0.15:
                    seen["learner's disk lost"] += host.node.id in run.admin.membership.configuration.learners
                    hosts.empty(host)
                elif choice < 0.3:
                    seen["old disk returned after its removal"] += disks[host].node.id in run.admin.membership.removed
                    hosts.mount(host, disks[host])
                elif choice < 0.6:
                    host.node.lose_power()
        run.faults.heal()
        for _ in range(60):
            run.let(SECOND)
            for host in hosts.all:
                if not host.current.is_provisional and host.node.id in run.admin.membership.removed:
                    assert host in disks, "a member with its disk was removed"
                    hosts.empty(host)  # as an operator does with an old disk
            if hosts.is_whole:
                break
        run.let(2 * SECOND)
        assert hosts.is_whole, run.admin.membership
    assert run.report.wrong == []
    return seen


@pytest.mark.soak
@pytest.mark.parametrize("first", [0, 18])
def test_random_faults(first):
    seen = sum(map(lose_disks_at_random, range(first, first + 18)), Counter())
    assert seen["applicant accepted"] >= 18
    for event in ("two disks lost", "learner's disk lost", "old disk returned after its removal", "snapshot received"):
        assert seen[event], event


def test_the_lists_have_all_steps():
    steps = re.findall(r'hit\("(\w+)"\)', inspect.getsource(applicant) + inspect.getsource(sponsor))
    assert sorted(steps) == sorted(OF_THE_APPLICANT + OF_THE_MEMBERS)
