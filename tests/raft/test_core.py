"""The behaviour of the core's interface beyond the paper, and the assertions that stop a broken member.

Cases with many messages are golden scripts. Here are those that are shorter in Python.
"""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.raft.core import Change, ChangeKind, Config, ProposalDropped, Raft, Role
from cluster.raft.log import Log
from cluster.raft.message import DropReason, Message, MessageType
from cluster.raft.reads import READS_MAX
from storage.log.configuration import Configuration
from storage.log.entry import Entry, HardState
from tests.raft.harness import PROPERTY, Cluster, Disk, is_nothing

M = MessageType


# Start


def test_a_restarted_member_has_the_state_of_its_disk() -> None:
    """Raft paper, figure 2: term, vote and log are persistent."""
    cluster = Cluster()
    cluster.boot(1, Disk([1, 1, 2], HardState(4, 3, 2)))
    raft = cluster[1]
    assert (raft.term, raft.vote, raft.role, raft.leader) == (4, 3, Role.FOLLOWER, 0)
    assert (raft.commit, raft.applicable, raft.log.last_index) == (2, 2, 3)
    assert not raft.has_ready


def test_a_torn_first_write_of_a_term_leaves_a_member_that_has_not_voted_in_it() -> None:
    """The entries of term 5 are on disk, but the hard state of the same write is not. The member sent nothing in term
    5, so it has no vote there. But its term must not be lower than that of its log."""
    cluster = Cluster()
    cluster.boot(1, Disk([1, 5], HardState(4, 3, 1)))
    assert (cluster[1].term, cluster[1].vote) == (5, 0)
    (reply,) = cluster.send(Message(M.VOTE, 1, 2, 5, index=2, log_term=5))
    assert not reply.reject
    assert cluster.disks[1].hard_state == HardState(5, 2, 1)


def test_a_commit_index_beyond_the_log_stops_the_member() -> None:
    """etcd #10219 and #11888: otherwise it would wait for ever, or apply missing entries."""
    with pytest.raises(AssertionError):
        Cluster().boot(1, Disk([1, 1], HardState(1, 0, 3)))


def test_a_log_with_released_entries_continues_at_its_end() -> None:
    """The log starts after `prev`, and all entries before it are committed."""
    cluster = Cluster()
    for id in cluster.voters:
        cluster.boot(id, Disk([3, 3], HardState(3, 0, 10), prev=(10, 2)))
    cluster.elect(1)
    cluster.propose(1, b"more")
    cluster.stabilize()
    assert [cluster[id].commit for id in cluster.voters] == [14, 14, 14]
    assert cluster.terms(3) == [3, 3, 4, 4]


def test_a_member_that_needs_what_the_log_no_longer_holds_is_asked_once_a_heartbeat() -> None:
    """The member must not stop the leader, get endless requests, or campaign."""
    cluster = Cluster()
    for id in (1, 2):
        cluster.boot(id, Disk([3, 3], HardState(3, 0, 12), prev=(10, 2)))
    cluster.elect(1)
    for _ in range(3):
        cluster.tick(1)
        assert len(cluster.waiting(M.APPEND, to=3)) == 0
        cluster.stabilize()
    assert (cluster[3].leader, cluster[3].log.last_index) == (1, 0)
    assert cluster[1].commit == 13


def test_a_leader_never_goes_back_behind_what_was_released() -> None:
    """An old refusal of a member with a short log must not make the leader send a released entry."""
    cluster = Cluster()
    for id in cluster.voters:
        cluster.boot(id, Disk([1, 1, 1, 1, 1], HardState(1, 0, 5)))
    cluster[1].release(4)
    cluster.make_leader(1)
    cluster[1].step(Message(M.APPEND_REPLY, 1, 3, 2, index=5, reject=True, hint=0, log_term=0))
    cluster.turn(1)
    assert [m.index for m in cluster.waiting(M.APPEND, to=3)] == [5, 4]
    cluster.stabilize()
    assert [cluster[id].commit for id in cluster.voters] == [6, 6, 6]


def test_what_a_member_lacks_is_sent_from_where_the_log_begins() -> None:
    """The member has the released entries, but its answers were lost."""
    cluster = Cluster()
    cluster.elect(1)
    for _ in range(3):
        cluster.propose(1)
        for id in (2, 3):
            cluster.deliver(id)
            cluster.sync(id)
        cluster.drop(1, lambda m: m.sender == 3)
        cluster.deliver(1)
        cluster.sync(1)
    assert cluster[1].commit == 4
    cluster.network.clear()
    cluster[1].release(4)
    cluster[1].step(Message(M.APPEND_REPLY, 1, 3, 1, index=3, reject=True, hint=1, log_term=1))
    cluster.turn(1)
    assert [m.index for m in cluster.waiting(M.APPEND, to=3)] == [4]
    cluster.stabilize()
    cluster.propose(1)
    cluster.stabilize()
    assert [cluster[id].commit for id in cluster.voters] == [5, 5, 5]


@pytest.mark.parametrize(
    "wrong",
    [
        {"id": 0},
        {"id": -1},
        {"id": 1 << 64},
        {"heartbeat_ticks": 0},
        {"heartbeat_ticks": 10},
        {"append_bytes_max": 0},
        {"inflight_max": 0},
        {"inflight_bytes_max": 0},
        {"uncommitted_bytes_max": 0},
    ],
)
def test_an_invalid_configuration_is_refused(wrong: dict) -> None:
    """At the creation of the member."""
    with pytest.raises(ValueError, match=r"must be|positive number"):
        Config(**({"id": 1} | wrong))


def test_a_member_without_a_vote_follows_and_never_campaigns() -> None:
    """etcd/raft NonPromotableVoter."""
    raft = Raft(Config(9), Log(Disk(), configuration=Configuration((1, 2, 3))), HardState(), random.Random(1))
    for _ in range(100):
        raft.tick()
    raft.campaign()
    raft.step(Message(M.TIMEOUT_NOW, 9, 1, 1))
    assert (raft.role, raft.term) == (Role.FOLLOWER, 1)
    raft.step(Message(M.APPEND, 9, 1, 1, entries=(Entry(1, 1, 0, b""),)))
    assert (raft.leader, raft.log.last_index) == (1, 1)


# Ready


def test_there_is_nothing_ready_after_ready() -> None:
    """A loop `while has_ready: ready()` ends, and `ready` takes everything."""
    cluster = Cluster()
    cluster.elect(1)
    raft = cluster[1]
    raft.propose(b"x")
    raft.read_index(7)
    assert raft.has_ready
    first = raft.ready()
    assert (len(first.messages), first.append is not None) == (3, True)
    assert not raft.has_ready
    assert is_nothing(raft.ready())


def test_a_leader_waits_for_its_disk_only_if_a_commit_needs_it() -> None:
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1)
    cluster.turn(1)
    leader, follower = cluster[1], cluster[2]
    assert not leader.waits_for_disk, "a follower has to answer first"
    cluster.deliver(2)
    assert follower.waits_for_disk, "its answer to the leader waits"
    cluster.sync(2)
    assert not follower.waits_for_disk
    cluster.deliver(1)
    assert leader.waits_for_disk, "it would be the second of three"
    cluster.deliver(3)
    cluster.sync(3)
    cluster.deliver(1)
    assert (leader.commit, leader.applicable) == (2, 1)
    assert leader.waits_for_disk, "its store must not be ahead of its log"
    cluster.sync(1)
    assert (leader.applicable, leader.waits_for_disk) == (2, False)
    alone = Cluster(1)
    alone.elect(1)
    alone.propose(1)
    alone.turn(1)
    assert alone[1].waits_for_disk


def test_a_commit_index_alone_is_not_written() -> None:
    """It only saves work after a restart, so it waits for the next write (writes.py)."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1)
    cluster.stabilize()
    assert [raft.commit for raft in cluster.members.values()] == [2, 2, 2]
    assert all(disk.hard_state.commit < 2 and not disk.pending for disk in cluster.disks.values())
    cluster.propose(1)
    assert cluster.disks[1].pending[0].hard_state == HardState(1, 1, 2)


def test_the_written_commit_index_is_never_ahead_of_what_the_disk_holds() -> None:
    """A torn write must not leave a commit index beyond the log. Entry 2 is committed by the others but not written
    here yet, so the next write does not include this commit index."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1)
    cluster.stabilize([2, 3])
    cluster.deliver(1)
    assert (cluster[1].commit, cluster[1].applicable) == (2, 1)
    cluster.propose(1)
    assert [append.hard_state for append in cluster.disks[1].pending] == [HardState(1, 1, 1), None]


def test_a_new_term_is_written_before_anything_is_acknowledged_in_it() -> None:
    """One write has the term and the entries, and the acknowledgements wait for it."""
    cluster = Cluster()
    cluster[1].step(Message(M.APPEND, 1, 2, 3, entries=(Entry(3, 1, 0, b"x"),)))
    ready = cluster[1].ready()
    assert ready.messages == []
    assert ready.append is not None
    assert (ready.append.hard_state, len(ready.append.entries)) == (HardState(3, 0, 0), 1)
    assert [m.type for m in ready.append.messages] == [M.APPEND_REPLY]
    cluster[1].appended(ready.append)
    assert cluster[1].ready().messages == ready.append.messages


def test_completions_out_of_order_stop_the_member() -> None:
    """Writes complete in order. A raft process that reports another order is wrong about the disk."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1)
    cluster.propose(1)
    with pytest.raises(AssertionError, match="order of submission"):
        cluster[1].appended(cluster.disks[1].pending[1])


def test_a_turn_sends_one_acknowledgement() -> None:
    """The last one includes the earlier ones."""
    cluster = Cluster()
    for index in range(3):
        cluster[1].step(Message(M.APPEND, 1, 2, 1, index, min(index, 1), entries=(Entry(1, index + 1, 0, b"x"),)))
    cluster.turn(1)
    cluster.sync(1)
    assert [(m.type, m.index) for m in cluster.network] == [(M.APPEND_REPLY, 3)]


def test_messages_to_peers_come_in_the_order_of_their_ids() -> None:
    """So a seed gives the same run every time, independent of the order of a set."""
    cluster = Cluster(7)
    cluster.elect(4)
    cluster.propose(4)
    cluster[4].read_index(7)
    cluster.turn(4)
    assert [m.to for m in cluster.network] == [1, 2, 3, 5, 6, 7, 1, 2, 3]


def test_proposals_that_exceed_the_window_are_sent_later() -> None:
    """They wait for an answer and then leave together."""
    cluster = Cluster(inflight_max=1)
    cluster.elect(1)
    for at in range(5):
        cluster.propose(1, b"%d" % at)
    assert len(cluster.waiting(M.APPEND, to=2)) == 1
    cluster.stabilize()
    assert cluster.data(2) == [b"0", b"1", b"2", b"3", b"4"]


# Messages that should not be here


@pytest.mark.parametrize("type", list(M))
def test_a_message_for_another_member_changes_nothing(type: MessageType) -> None:
    """etcd #17813: a member accepted the messages for the one that it had replaced. The same holds for its own
    messages."""
    cluster = Cluster()
    for to, sender in ((2, 3), (1, 1)):
        cluster[1].step(Message(type, to, sender, 9, data=b"x", reason=DropReason.NO_LEADER))
        assert (cluster[1].term, cluster[1].leader, cluster[1].has_ready) == (0, 0, False)


@pytest.mark.parametrize("type", [M.APPEND_REPLY, M.HEARTBEAT_REPLY])
def test_a_leader_ignores_answers_from_unknown_members(type: MessageType) -> None:
    """They are not members yet, or no longer."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1)
    cluster[1].step(Message(type, 1, 9, 1, index=2, context=5))
    assert cluster[1].commit == 1


def test_the_vote_of_an_unknown_member_does_not_count() -> None:
    """It also does not replace the vote of a member."""
    cluster = Cluster(5)
    raft = cluster.make_candidate(1)
    for voter in (8, 9, 10):
        raft.step(Message(M.VOTE_REPLY, 1, voter, 1))
    assert raft.role is Role.CANDIDATE
    raft.step(Message(M.VOTE_REPLY, 1, 2, 1))
    raft.step(Message(M.VOTE_REPLY, 1, 3, 1))
    assert raft.role is Role.LEADER


def test_a_vote_counts_once() -> None:
    """The network may deliver it twice. A later yes does not replace a no."""
    cluster = Cluster(5)
    raft = cluster.make_candidate(1)
    for _ in range(3):
        raft.step(Message(M.VOTE_REPLY, 1, 2, 1))
    raft.step(Message(M.VOTE_REPLY, 1, 3, 1, reject=True))
    raft.step(Message(M.VOTE_REPLY, 1, 3, 1))
    assert raft.role is Role.CANDIDATE


@pytest.mark.parametrize("pre", [False, True])
def test_a_vote_for_another_term_does_not_count(pre: bool) -> None:
    """Answers to an earlier election have a lower term, and an old answer to a pre-vote has another one, too."""
    cluster = Cluster()
    raft = cluster.make_candidate(1)
    raft.campaign()
    if pre:
        raft.step(Message(M.PRE_VOTE_REPLY, 1, 2, 1))
        assert (raft.role, raft.term) == (Role.PRE_CANDIDATE, 1)
    else:
        raft.step(Message(M.PRE_VOTE_REPLY, 1, 2, 2))
        raft.step(Message(M.VOTE_REPLY, 1, 2, 1))
        assert (raft.role, raft.term) == (Role.CANDIDATE, 2)


def test_an_acknowledgement_of_what_was_never_sent_stops_the_leader() -> None:
    """If it counted, an entry could be committed that no member has."""
    cluster = Cluster()
    cluster.elect(1)
    with pytest.raises(AssertionError, match="2 acknowledged 9 of 1"):
        cluster[1].step(Message(M.APPEND_REPLY, 1, 2, 1, index=9))


@pytest.mark.parametrize("type", [M.HEARTBEAT, M.COMMIT])
def test_a_follower_that_has_lost_what_it_acknowledged_stops(type: MessageType) -> None:
    """Its disk was replaced or has lost a synced write. Its vote could elect a leader without committed entries."""
    cluster = Cluster()
    cluster.boot(1, Disk([1], HardState(1)))
    with pytest.raises(AssertionError, match="acknowledged and lost: 5 > 1"):
        cluster[1].step(Message(type, 1, 2, 1, commit=5))


# Proposals


def test_a_proposal_without_a_leader_is_dropped_at_once() -> None:
    """The caller knows that it has no effect."""
    with pytest.raises(ProposalDropped, match="no leader") as dropped:
        Cluster()[1].propose(b"x")
    assert dropped.value.reason is DropReason.NO_LEADER


@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE])
def test_a_candidate_drops_proposals(role: Role) -> None:
    """Also those that other members forward."""
    cluster = Cluster()
    raft = cluster.make_candidate(1)
    if role is Role.PRE_CANDIDATE:
        raft.campaign()
    with pytest.raises(ProposalDropped, match="no leader"):
        raft.propose(b"x")
    raft.step(Message(M.PROPOSE, 1, 2, 1, context=5, data=b"x"))
    assert raft.ready().messages[-1] == Message(M.PROPOSE_REPLY, 2, 1, 1, context=5, reason=DropReason.NO_LEADER)


def test_an_empty_proposal_is_refused() -> None:
    """Only a new leader writes an empty entry, and apply skips it."""
    cluster = Cluster()
    cluster.elect(1)
    with pytest.raises(ValueError, match="empty"):
        cluster[1].propose(b"")


def test_a_forwarded_proposal_is_not_forwarded_again() -> None:
    """Two members that take each other for the leader would send it back and forth, and it could be accepted twice."""
    cluster = Cluster()
    cluster.elect(1)
    cluster[2].step(Message(M.PROPOSE, 2, 3, 1, context=5, data=b"x"))
    cluster.turn(2)
    assert [(m.type, m.to, m.reason) for m in cluster.network] == [(M.PROPOSE_REPLY, 3, "no leader")]


def test_the_core_never_proposes_again_by_itself() -> None:
    """Apply decides whether to propose again. A copy from the core could be applied twice."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(2, b"x", 5)
    cluster.drop(1)
    for _ in range(5):
        for id in cluster.voters:
            cluster.tick(id, 3)
        cluster.stabilize()
    assert cluster.data(1) == []
    assert cluster.rejected[2] == []


def test_the_size_of_uncommitted_entries_is_bounded_in_a_partition() -> None:
    """etcd/raft BoundedLogGrowthWithPartition: a leader that commits nothing accepts a bounded amount. Committed
    entries free exactly their size."""
    cluster = Cluster(uncommitted_bytes_max=1000)
    cluster.elect(1)
    for _ in range(3):
        for _ in range(10):
            cluster[1].propose(bytes(68))
        for _ in range(10):
            with pytest.raises(ProposalDropped, match="too many requests"):
                cluster[1].propose(bytes(68))
        cluster.stabilize()


def test_a_new_leader_has_its_whole_budget() -> None:
    """Inherited uncommitted entries do not count. They are committed with its first entry or not at all."""
    cluster = Cluster(uncommitted_bytes_max=100)
    cluster.elect(1)
    cluster[1].propose(bytes(68))
    cluster[1].step(Message(M.APPEND, 1, 2, 2))
    cluster.make_leader(1)
    cluster[1].propose(bytes(68))
    with pytest.raises(ProposalDropped, match="too many requests"):
        cluster[1].propose(bytes(68))


# Reads


def test_reads_are_bounded() -> None:
    """A new leader that cannot commit refuses reads beyond the limit."""
    cluster = Cluster()
    raft = cluster.make_leader(1)
    for context in range(READS_MAX + 3):
        raft.read_index(context)
    raft.step(Message(M.READ_INDEX, 1, 2, 1, context=99))
    ready = raft.ready()
    assert ready.failed_reads == [READS_MAX, READS_MAX + 1, READS_MAX + 2]
    assert ready.messages[0] == Message(M.READ_INDEX_REPLY, 2, 1, 1, context=99, reject=True)
    raft.step(Message(M.APPEND, 1, 2, 2))
    assert sorted(raft.ready().failed_reads) == list(range(READS_MAX))
    for context in range(READS_MAX):
        raft.read_index(context)
    assert raft.ready().failed_reads == []


def test_answered_reads_make_room() -> None:
    """Only waiting reads count, at the leader and at the follower."""
    cluster = Cluster()
    cluster.elect(1)
    for id in (1, 2):
        for round in range(3):
            for at in range(READS_MAX // 2):
                cluster[id].read_index(round * READS_MAX + at)
            cluster.stabilize()
        assert len(cluster.reads[id]) == 3 * READS_MAX // 2
        assert None not in cluster.reads[id].values()


def test_a_read_request_never_reuses_a_number() -> None:
    """Otherwise an answer to a request from before a crash could give an index that is too old."""
    numbers = set()
    cluster = Cluster(rng=lambda id, life: random.Random(f"{id}/{life}"))
    cluster.elect(1)
    for context in range(50):
        cluster.crash(2)
        cluster[2].step(Message(M.HEARTBEAT, 2, 1, 1))
        cluster[2].read_index(context)
        cluster[2].read_index(context + 1000)
        cluster.turn(2)
        numbers |= {m.context for m in cluster.waiting(M.READ_INDEX)}
    assert len(numbers) == 50


def test_a_read_of_a_single_voter_needs_no_other_member() -> None:
    """It is its own majority, once it has committed an entry of its term."""
    cluster = Cluster(1)
    cluster.tick(1)
    cluster.sync(1)
    cluster[1].read_index(7)
    cluster.turn(1)
    assert cluster.reads[1] == {}
    cluster.sync(1)
    assert cluster.reads[1] == {7: 1}


def test_an_older_answer_does_not_take_a_confirmation_back() -> None:
    """Answers may arrive out of order. An answer to round 2 also confirms round 1, and stays valid."""
    cluster = Cluster(5)
    cluster.elect(1)
    for context in (7, 8):
        cluster[1].read_index(context)
        cluster.turn(1)
    for sender, round in ((2, 2), (2, 1), (3, 2)):
        assert cluster.reads[1] == {}
        cluster[1].step(Message(M.HEARTBEAT_REPLY, 1, sender, 1, context=round))
        cluster.turn(1)
    assert cluster.reads[1] == {7: 1, 8: 1}


# Losses


def test_only_a_regular_heartbeat_asks_for_unacknowledged_entries() -> None:
    """Reads cause many heartbeats. If each answer led to an append, a slow disk would get too many of them."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1)
    cluster.network.clear()
    cluster.tick(1)
    for _ in range(3):
        cluster[1].step(Message(M.HEARTBEAT_REPLY, 1, 2, 1))
        cluster.turn(1)
    assert [(m.index, m.entries) for m in cluster.waiting(M.APPEND, to=2)] == [(2, ())]
    cluster.tick(1)
    cluster[1].step(Message(M.HEARTBEAT_REPLY, 1, 2, 1))
    cluster.turn(1)
    assert len(cluster.waiting(M.APPEND, to=2)) == 2


def test_an_append_with_entries_replaces_an_empty_one() -> None:
    """The answer to any append shows whether entries were lost."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.propose(1)
    cluster.network.clear()
    cluster.tick(1)
    cluster[1].step(Message(M.HEARTBEAT_REPLY, 1, 2, 1))
    cluster.propose(1)
    assert [(m.index, len(m.entries)) for m in cluster.waiting(M.APPEND, to=2)] == [(2, 1)]


# Log agreement

suffixes = st.lists(st.integers(1, 6), max_size=10).map(sorted)


@pytest.mark.integration
@PROPERTY
@given(suffixes, suffixes, suffixes)
def test_a_leader_finds_the_first_difference_of_two_logs_in_few_appends(
    shared: list[int], own: list[int], other: list[int]
) -> None:
    """Raft paper 5.3: one refused append for each conflicting term, not for each entry. In the end the logs agree."""
    # Beyond the shared part no term is in both: an index and a term name one entry.
    leader = [*shared, *(10 + 2 * term for term in own)]
    follower = [*shared, *(11 + 2 * term for term in other)]
    cluster = Cluster()
    cluster.boot(1, Disk(leader, HardState(50)))
    cluster.boot(2, Disk(follower, HardState(50)))
    cluster.make_leader(1)
    cluster.isolate(3)
    cluster.stabilize()
    assert cluster.terms(2) == [*leader, 51]
    refused = sum(line.startswith("n2") and "misses" in line for line in cluster.trace)
    assert refused <= 1 + min(len(set(own)), len(set(other)))


def test_the_only_member_is_alone_until_it_is_asked_for_another_one() -> None:
    """Not before it knows what was committed before it led."""
    cluster = Cluster(1)
    assert not cluster[1].alone
    cluster.make_candidate(1)
    assert (cluster[1].role, cluster[1].alone) == (Role.LEADER, False)
    cluster.stabilize()
    assert cluster[1].alone
    cluster[1].change([Change(ChangeKind.LEARNER, 2)])
    assert not cluster[1].alone
    cluster.stabilize()
    assert not cluster[1].alone
    cluster[1].change([Change(ChangeKind.REMOVED, 2)])
    assert not cluster[1].alone
    cluster.stabilize()
    assert cluster[1].alone


def test_a_candidate_that_learns_of_its_removal_asks_for_no_votes() -> None:
    """Its vote for itself is not on its disk yet when it learns that it has none."""
    cluster = Cluster()
    cluster.elect(1)
    cluster[1].change([Change(ChangeKind.REMOVED, 3)])
    cluster.turn(1)
    cluster.deliver(3)
    cluster.sync(3)
    raft = cluster[3]
    raft.campaign()
    raft.step(Message(M.PRE_VOTE_REPLY, 3, 2, raft.term + 1))
    cluster.turn(3)
    assert raft.own_vote_pending
    raft.step(Message(M.COMMITTED, 3, 2, raft.term, index=2, log_term=1))
    cluster.sync(3)
    assert (raft.role, cluster.waiting(M.VOTE)) == (Role.FOLLOWER, [])
