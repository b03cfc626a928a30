"""Single faults in an otherwise healthy cluster: what must continue, and how soon the rest must work again.

test_seeds.py checks safety during many faults, and liveness only after them. Here one fault lasts, and the rest of the
cluster must keep working. Each test runs with several seeds, and at its end the whole history is checked as in every
run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from cluster.raft.message import DropReason, MessageType, ProposalDropped
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import State, Watch
from kvorum.errors import NoLeader, TimedOut
from kvorum.wire import Kind, Method
from tests.checkers.history import Operation, Request
from tests.simulation.calm import calm
from tests.simulation.lease_call import Call
from tests.simulation.lease_model import LATE
from tests.simulation.network import raft_type
from tests.simulation.node import Node, Shells
from tests.simulation.pipes import TICK
from tests.simulation.plan import Plan
from tests.simulation.run import ELECTION, Probe, Run
from tests.simulation.world import MILLISECOND, SECOND
from tests.simulation.wrong_broadcasts import AnswersNoSubscription

pytestmark = pytest.mark.integration

SEEDS = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in (1, 2))])


@contextmanager
def _healthy_cluster(
    seed: int, *, plan: Callable[[Plan], None] = calm, shells: Shells | None = None
) -> Iterator[tuple[Run, Node]]:
    """A healthy cluster of three with clients, and its leader. The history is checked at the end."""
    run = Run(seed, plan=plan, shells=shells)
    run.supervised = False
    with run.begun():
        run.let(3 * SECOND)
        leader = run.leader
        assert leader is not None
        yield run, leader
    assert run.report.wrong == []


def _until_a_write(run: Run, members: list[int]) -> int:
    """The time from now until one of `members` acknowledges a new write."""
    began, probes = run.world.now, [Probe(run, member) for member in members]
    while run.world.now < began + 20 * ELECTION:
        for probe in probes:
            probe.ask()
        run.let(50 * MILLISECOND)
        if any(probe.answered for probe in probes):
            return run.world.now - began
    raise AssertionError("no write was acknowledged")


def _answers(run: Run, member: int) -> dict[str, bool]:
    """Which requests a member answers before they time out."""
    probes = {
        "stale": Probe(run, member, pb.RangeRequest(key=b"probe", serializable=True)),
        "newest": Probe(run, member, pb.RangeRequest(key=b"probe")),
        "write": Probe(run, member),
    }
    for client in run.clients:
        client.stopped = True
    for probe in probes.values():
        probe.ask()
    run.let(run.plan.sizes.timeout_ticks * TICK + ELECTION)
    return {name: probe.answered for name, probe in probes.items()}


def _others(run: Run, node: Node) -> list[int]:
    return [id for id in run.nodes if id != node.id]


@pytest.mark.soak
@SEEDS
def test_a_calm_cluster_elects_one_leader_and_keeps_it(seed: int) -> None:
    """Without faults there is no second election in half a minute."""
    with _healthy_cluster(seed) as (run, leader):
        term = leader.term
        run.let(30 * SECOND)
        assert run.leader is leader
        assert {node.term for node in run.nodes.values()} == {term}


@SEEDS
def test_writes_continue_soon_after_the_loss_of_the_leader(seed: int) -> None:
    """D5: within 3 election timeouts after the leader's node has died."""
    with _healthy_cluster(seed) as (run, leader):
        leader.kill(leader.raft)
        leader.kill(leader.apply)
        assert _until_a_write(run, _others(run, leader)) <= 3 * ELECTION


@SEEDS
def test_a_lost_follower_interrupts_nothing(seed: int) -> None:
    """D5: the loss of a follower interrupts no write and causes no election."""
    with _healthy_cluster(seed) as (run, leader):
        term = leader.term
        follower = run.nodes[_others(run, leader)[0]]
        follower.kill(follower.raft)
        follower.kill(follower.apply)
        for _ in range(10):
            assert _until_a_write(run, [leader.id]) <= ELECTION // 4
            run.let(ELECTION // 2)
        assert (run.leader, leader.term) == (leader, term)


@SEEDS
def test_a_leader_without_its_apply_process_hands_leadership_over(seed: int) -> None:
    """T9: it votes and replicates, but cannot answer clients. It hands over after an election timeout."""
    with _healthy_cluster(seed) as (run, leader):
        leader.kill(leader.apply)
        run.let(2 * ELECTION + ELECTION // 2)
        assert run.leader is not None
        assert run.leader is not leader
        assert _until_a_write(run, _others(run, leader)) <= ELECTION // 4
        assert leader.raft.alive
        assert leader.term == run.leader.term


@SEEDS
def test_a_member_without_its_raft_process_answers_serializable_reads(seed: int) -> None:
    """docs/internals/architecture.md: serializable reads continue; linearizable reads and writes get no answer."""
    with _healthy_cluster(seed) as (run, leader):
        node = run.nodes[_others(run, leader)[0]]
        node.kill(node.raft)
        assert _answers(run, node.id) == {"stale": True, "newest": False, "write": False}


@SEEDS
def test_without_a_majority_only_serializable_reads_succeed(seed: int) -> None:
    """D6: the other requests get errors and do not hang."""
    with _healthy_cluster(seed) as (run, leader):
        for id in _others(run, leader):
            run.nodes[id].kill(run.nodes[id].raft)
            run.nodes[id].kill(run.nodes[id].apply)
        run.let(2 * ELECTION)  # entries under way may still be committed, and the leader must step down
        assert run.leader is None
        assert _answers(run, leader.id) == {"stale": True, "newest": False, "write": False}
        assert all(isinstance(op.error, TimedOut | NoLeader) for op in run.history[-2:])


@SEEDS
def test_a_member_that_receives_nothing_does_not_disturb_the_others(seed: int) -> None:
    """Its links are broken in one direction. It asks for pre-votes again and again, and no term rises."""
    with _healthy_cluster(seed) as (run, leader):
        term = leader.term
        cut_off = _others(run, leader)[0]
        run.network.blocked.update((other, cut_off) for other in run.nodes if other != cut_off)
        run.let(10 * SECOND)
        assert (run.leader, leader.term) == (leader, term)
        run.network.blocked.clear()
        run.let(5 * SECOND)
        assert (run.leader, leader.term) == (leader, term)


@SEEDS
def test_a_broken_link_between_the_leader_and_one_follower_causes_no_election(seed: int) -> None:
    """As in the Cloudflare outage of 2020. A majority still receives heartbeats, so it refuses the pre-votes of the
    follower."""
    with _healthy_cluster(seed) as (run, leader):
        term = leader.term
        other = _others(run, leader)[0]
        run.network.blocked |= {(leader.id, other), (other, leader.id)}
        run.let(10 * SECOND)
        assert (run.leader, leader.term) == (leader, term)
        assert _until_a_write(run, [leader.id]) <= ELECTION // 4


@SEEDS
def test_a_leader_that_receives_nothing_steps_down(seed: int) -> None:
    """Its heartbeats still arrive, so no other member campaigns. Check-quorum makes it step down within two election
    timeouts. The election of another leader takes at most two more, and a second round after a split vote again two."""
    with _healthy_cluster(seed) as (run, leader):
        run.network.blocked.update((other, leader.id) for other in _others(run, leader))
        assert _until_a_write(run, _others(run, leader)) <= 6 * ELECTION
        assert run.leader is not leader


@SEEDS
def test_a_paused_leader_is_replaced_and_answers_nothing_stale_afterwards(seed: int) -> None:
    """T6: SIGSTOP of the raft process for some election timeouts. The check of the history would find a stale read."""
    with _healthy_cluster(seed) as (run, leader):
        leader.raft.pause()
        assert _until_a_write(run, _others(run, leader)) <= 3 * ELECTION
        run.let(ELECTION)
        leader.raft.resume()
        run.let(2 * ELECTION)
        assert run.leader is not leader


@SEEDS
@pytest.mark.parametrize("restarts", [False, True])
def test_a_removed_leader_stays_until_a_voter_knows_of_the_removal(seed: int, restarts: bool) -> None:
    """The last voter loses power before it hears of the commit. A learner has heard of it, but no candidate asks it."""

    def two(plan: Plan) -> None:
        calm(plan)
        plan.members, plan.spares, plan.habits.clients = 2, 1, 0

    run = Run(seed, plan=two)
    run.supervised = False
    run.admin.healed, run.admin.ids.wanted = True, 3
    with run.begun():
        run.let(3 * SECOND)
        removed = run.leader
        last = run.nodes[3 - removed.id]

        def call(method, request):
            encoded = wire.encode(method, Kind.CALL, 0, (1 << 60) + method, request.SerializeToString())
            run.hub.to_member(removed.id, method.name.encode(), encoded)

        call(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=["http://m3:1"], isLearner=True))
        run.let(10 * SECOND)
        call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=removed.id))
        while removed.id in removed.raftd.core.voters:
            run.world.run(run.world.now + 20)
        assert removed.id in last.raftd.core.voters
        for actor in last.actors:
            last.kill(actor, power=True)
        run.let(10 * SECOND)
        assert list(run.nodes[3].raftd.core.voters) == [last.id]
        if restarts:
            for actor in removed.actors:
                removed.kill(actor, power=True)
            for actor in removed.actors:
                removed.start(actor)
            run.let(10 * SECOND)
        for actor in last.actors:
            last.start(actor)
        run.let(10 * ELECTION)
        assert run.leader is last
        assert removed.raftd is None
        run.supervised = True
    assert run.report.wrong == []


@SEEDS
def test_a_removed_member_adds_nobody_behind_the_back_of_the_last_one(seed: int) -> None:
    """The last member's store is behind, so it still listens to the removed one, and may take a change from it. When
    the store has caught up, it must not believe that it is alone and can read without asking."""

    def two(plan: Plan) -> None:
        calm(plan)
        plan.members, plan.spares, plan.habits.clients, plan.sizes.timeout_ticks = 2, 1, 0, 70
        plan.knobs.floor_ticks = 10

    run = Run(seed, plan=two)
    run.admin.healed, run.admin.ids.wanted = True, 3  # it starts node 3 when a store shows it, and changes nothing
    with run.begun():
        run.let(3 * SECOND)
        last = run.leader
        assert last is not None
        assert last.raftd is not None
        removed = next(node for node in run.nodes.values() if node is not last and node.id != 3)
        last.apply.pause()
        for number, (method, request) in enumerate(
            [
                (Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=removed.id)),
                (Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=["http://m3:1"])),
            ]
        ):
            call = wire.encode(method, Kind.CALL, 0, (1 << 60) + number, request.SerializeToString())
            run.hub.to_member(removed.id, b"change %d" % number, call)
        run.let(2 * SECOND)
        voters = last.raftd.core.configuration.voters
        assert voters in ((last.id,), (last.id, 3)), "the removal is committed, perhaps also the addition"
        last.apply.resume()
        run.let(3 * SECOND)
        for _ in range(5):
            if run.leader is not last or 3 not in voters:
                break
            run.faults.move_leader(last.id, 3)
            run.let(ELECTION)
        for _ in range(20):
            write = Probe(run, 3 if 3 in voters else last.id)
            write.ask()
            while not write.answered:
                run.let(50)
            Probe(run, last.id, pb.RangeRequest(key=b"probe")).ask()
            run.let(20 * MILLISECOND)
    assert run.report.wrong == []


@SEEDS
def test_a_member_catches_up_after_a_long_absence(seed: int) -> None:
    """Without snapshots: all members keep the log entries that one member has not flushed."""
    with _healthy_cluster(seed) as (run, leader):
        away = run.nodes[_others(run, leader)[0]]
        away.kill(away.raft)
        away.kill(away.apply)
        run.let(20 * SECOND)
        missing = len(run.safety.committed) - 1
        away.start(away.raft)
        away.start(away.apply)
        run.let(3 * ELECTION)
        assert away.applyd is not None
        assert away.applyd.keyspace.applied[0] >= missing


@SEEDS
def test_the_cluster_serves_again_after_a_power_loss_of_all_members(seed: int) -> None:
    """D2: within three election timeouts. The check of the history would find a lost write."""
    with _healthy_cluster(seed) as (run, _):
        for node in run.nodes.values():
            node.lose_power()
        run.let(SECOND)
        for node in run.nodes.values():
            node.start(node.raft)
            node.start(node.apply)
        assert _until_a_write(run, list(run.nodes)) <= 3 * ELECTION


@SEEDS
def test_a_disk_that_stalls_for_a_second_costs_no_election(seed: int) -> None:
    """Heartbeats do not wait for the disk."""
    with _healthy_cluster(seed) as (run, leader):
        term = leader.term
        for node in run.nodes.values():
            node.disk.sync_min = node.disk.sync_max = 1500 * MILLISECOND
        run.let(6 * SECOND)
        assert (run.leader, leader.term) == (leader, term)


@SEEDS
def test_a_leader_with_a_full_disk_hands_over(seed: int) -> None:
    """The other members take writes again at once. It sends its own clients there, since it can't apply theirs."""
    with _healthy_cluster(seed) as (run, leader):
        leader.disk.full = True
        assert _until_a_write(run, _others(run, leader)) <= ELECTION
        run.let(ELECTION)
        assert run.leader is not leader
        assert isinstance(_refusal(run, leader.id), errors.NoLeader)
        term = leader.term
        leader.disk.full = False
        assert _until_a_write(run, [leader.id]) <= ELECTION
        assert leader.term == term


@SEEDS
def test_with_full_disks_everywhere_the_leader_stays_and_reads_continue(seed: int) -> None:
    """Writes get etcd's error at every member."""
    with _healthy_cluster(seed) as (run, _):
        for node in run.nodes.values():
            node.disk.full = True
        run.let(2 * ELECTION)
        leader = run.leader
        assert leader is not None
        term = leader.term
        for id in run.nodes:
            read = Probe(run, id, pb.RangeRequest(key=b"probe"))
            read.ask()
            assert isinstance(_refusal(run, id), errors.NoSpace)
            assert read.answered
        run.let(5 * ELECTION)
        assert (run.leader, leader.term) == (leader, term)
        for node in run.nodes.values():
            node.disk.full = False
        assert _until_a_write(run, [*run.nodes]) <= ELECTION


def _refusal(run: Run, member: int) -> Exception | None:
    """The member's answer to a write that it refuses."""
    asked = len(run.history)
    Probe(run, member).ask()
    run.let(ELECTION // 2)
    return run.history[asked].error


@SEEDS
def test_followers_with_full_disks_keep_running_and_catch_up_later(seed: int) -> None:
    """With one full disk writes continue. With two the leader stays, and reads are confirmed."""
    with _healthy_cluster(seed) as (run, leader):
        term, processes = leader.term, {id: node.raft.runs for id, node in run.nodes.items()}
        one, other = (run.nodes[id] for id in _others(run, leader))
        one.disk.full = True
        run.let(2 * ELECTION)
        assert _until_a_write(run, [leader.id]) <= ELECTION // 4
        other.disk.full = True
        run.let(5 * ELECTION)
        read = Probe(run, other.id, pb.RangeRequest(key=b"probe"))
        read.ask()
        run.let(ELECTION // 2)
        assert read.answered
        one.disk.full = other.disk.full = False
        assert _until_a_write(run, [one.id, other.id]) <= ELECTION
        assert (run.leader, leader.term) == (leader, term)
        assert {id: node.raft.runs for id, node in run.nodes.items()} == processes


@SEEDS
def test_move_leader_moves_leadership_to_the_target(seed: int) -> None:
    """MoveLeader, sent to the leader."""
    with _healthy_cluster(seed) as (run, leader):
        target = _others(run, leader)[0]
        run.faults.move_leader(leader.id, target)
        run.let(ELECTION)
        assert run.leader is run.nodes[target]


@SEEDS
def test_a_paused_raft_process_answers_repeated_attach_requests_once(seed: int) -> None:
    """T9: apply repeats its request at every tick while raft is paused. Its store must get every entry once."""
    with _healthy_cluster(seed) as (run, leader):
        node = run.nodes[_others(run, leader)[0]]
        node.raft.pause()
        node.kill(node.apply)
        node.start(node.apply)
        run.let(SECOND)
        node.raft.resume()
        run.let(SECOND)
        assert node.applyd is not None
        assert node.applyd.keyspace.applied[0] > 0
        assert _until_a_write(run, [node.id]) <= ELECTION // 4


@SEEDS
def test_a_late_refusal_does_not_fail_the_write_of_the_next_apply_process(seed: int) -> None:
    """K10: each apply process numbers its batches from 1. The leader's refusal of one process's first batch arrives
    when the first batch of the next process is in the log."""

    def one_uncommitted_entry(plan: Plan) -> None:
        calm(plan)
        plan.habits.clients, plan.sizes.uncommitted_bytes, plan.knobs.flush_ticks = 0, 1, 3

    with _healthy_cluster(seed, plan=one_uncommitted_entry) as (run, leader):
        follower = run.nodes[_others(run, leader)[0]]

        def restart_apply() -> None:
            follower.kill(follower.apply)
            follower.start(follower.apply)
            run.let(2 * TICK)

        run.let(4 * ELECTION)  # the members' publications compete for the one uncommitted entry
        restart_apply()
        for node in run.nodes.values():
            node.disk.sync_min = node.disk.sync_max = TICK
        run.network.clog(leader.id, follower.id)
        for node in (leader, follower):
            Probe(run, node.id).ask()
            run.let(TICK // 4)
        assert any(
            raft_type(frame) is MessageType.PROPOSE_REPLY for frame in run.network.clogged[leader.id, follower.id]
        )
        restart_apply()
        Probe(run, follower.id).ask()
        write = run.history[-1]
        run.let(TICK // 4)
        run.network.unclog(leader.id, follower.id)
        run.let(ELECTION)
        assert write.answer is not None, write


def test_probes_are_part_of_the_history() -> None:
    """The check of the history includes the writes of these tests."""
    with _healthy_cluster(0) as (run, leader):
        _until_a_write(run, [leader.id])
        written = [op for op in run.history if isinstance(op.request, pb.PutRequest) and op.request.key == b"probe"]
        assert any(op.answer is not None for op in written)


# ---- leases


def _call(run: Run, member: int, request: Request) -> Operation:
    """Send a request and give it some time."""
    call = Call(run, member, request)
    run.let(ELECTION // 4)
    return call.op


def _hold(run: Run, member: int, ttl: int) -> int:
    """Grant a lease and attach a key. Returns the time of the grant's call."""
    asked = run.world.now
    assert _call(run, member, pb.LeaseGrantRequest(ID=7, TTL=ttl)).answer is not None
    assert _call(run, member, pb.PutRequest(key=b"t9", value=b"held %d" % asked, lease=7)).answer is not None
    return asked


@SEEDS
def test_a_lease_outlives_its_leader_and_ends_in_time_under_the_next_one(seed: int) -> None:
    """L1, L2: the lease has its whole TTL, and it ends."""
    with _healthy_cluster(seed) as (run, leader):
        asked, lease_model = _hold(run, _others(run, leader)[0], 3), run.safety.lease_model
        leader.kill(leader.raft)
        leader.kill(leader.apply)
        run.let(asked + 3 * SECOND - run.world.now)
        assert b"t9" in lease_model.keys
        while 7 in lease_model.leases:
            run.let(ELECTION // 4)
            assert run.world.now < max(asked, lease_model.new_lessor_at) + 3 * SECOND + LATE
        assert lease_model.new_lessor_at > asked
        assert b"t9" not in lease_model.keys


@SEEDS
def test_the_death_of_the_leaders_apply_process_loses_no_lease(seed: int) -> None:
    """L5: the next leader renews it."""
    with _healthy_cluster(seed) as (run, leader):
        _hold(run, leader.id, 4)
        leader.kill(leader.apply)
        run.let(2 * ELECTION + ELECTION // 2)
        leader.start(leader.apply)
        for member in run.nodes:
            renewed = _call(run, member, pb.LeaseKeepAliveRequest(ID=7)).answer
            assert isinstance(renewed, pb.LeaseKeepAliveResponse)
            assert renewed.TTL == 4
        run.let(3 * SECOND)
        assert b"t9" in run.safety.lease_model.keys


def test_a_lease_ends_in_time_if_its_expiry_is_overtaken_and_then_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """L2."""
    with _healthy_cluster(0) as (run, leader):
        for client in run.clients:
            client.stopped = True
        asked, core = _hold(run, leader.id, 3), leader.raftd.core
        run.let(asked + 2 * SECOND - run.world.now)
        fates, propose = [DropReason.NO_LEADER, None, DropReason.TOO_MANY_REQUESTS], core.propose

        def propose_or_drop(data: bytes, context: int) -> None:
            if fates and (reason := fates.pop(0)):
                raise ProposalDropped(reason)
            propose(data, context)

        monkeypatch.setattr(core, "propose", propose_or_drop)
        while len(fates) == 3:
            run.let(10 * MILLISECOND)
        Probe(run, leader.id).ask()
        run.let(SECOND)
        assert not fates
        assert 7 not in run.safety.lease_model.leases


@SEEDS
def test_after_its_end_a_lease_is_unknown_at_every_member(seed: int) -> None:
    """L3."""
    with _healthy_cluster(seed) as (run, leader):
        _hold(run, leader.id, 60)
        assert _call(run, _others(run, leader)[0], pb.LeaseRevokeRequest(ID=7)).answer is not None
        assert b"t9" not in run.safety.lease_model.keys
        for member in run.nodes:
            renewed = _call(run, member, pb.LeaseKeepAliveRequest(ID=7)).answer
            left = _call(run, member, pb.LeaseTimeToLiveRequest(ID=7, keys=True)).answer
            assert isinstance(renewed, pb.LeaseKeepAliveResponse)
            assert isinstance(left, pb.LeaseTimeToLiveResponse)
            assert (renewed.TTL, left.TTL, left.grantedTTL, list(left.keys)) == (0, -1, 0, [])
            for request in (pb.LeaseRevokeRequest(ID=7), pb.PutRequest(key=b"t9", value=b"late", lease=7)):
                assert isinstance(_call(run, member, request).error, errors.LeaseNotFound)


# ---- broadcasts


def _calm_with_broadcasts(plan: Plan) -> None:
    calm(plan)
    plan.broadcast_watchers, plan.broadcast_loss, plan.broadcast_breaks, plan.knobs.backlog_bytes = (
        1,
        0.0,
        0.0,
        32 << 20,
    )
    plan.sizes.share_from = 1


def _uses_broadcasts(seed: int, shells: Shells | None = None) -> bool:
    """Whether a new watch of unchanged keys uses broadcasts within a second."""
    with _healthy_cluster(seed, plan=_calm_with_broadcasts, shells=shells) as (run, _):
        (watcher,) = run.broadcast_watchers
        watcher.heal()  # no other faults
        run.let(21 * SECOND)  # a break of its connection may already be scheduled
        watch = Watch(b"quiet")
        watcher.add(watch)
        run.let(SECOND)
        subscribed = watch.state is State.SUBSCRIBED
        run.let(4 * SECOND)
        assert watch.state is State.SUBSCRIBED, "the next publication connects"
    return subscribed


@SEEDS
@pytest.mark.soak
def test_a_watch_uses_broadcasts_at_once_and_stays_there(seed: int) -> None:
    """docs/internals/watches.md: a subscription is answered. Without the answer no event is lost, but the watch
    stays on its stream."""
    assert _uses_broadcasts(seed)
    assert not _uses_broadcasts(seed, Shells(watchd=AnswersNoSubscription))
