"""A member serves no client before it has a place in its cluster, and one that promotes itself is ready as a voter."""

import pytest

from cluster.apply.proposer.high_water import HighWater
from cluster.apply.readiness import NEEDS_NEW_ID, NO_DATA, NOT_ADMITTED, NOT_PROMOTED
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from cluster.ipc.message_types import (
    ADMITTED,
    AWAITS_NEW_ID,
    AWAITS_PEERS,
    BEHIND,
    WAITING,
    WAITING_LONG,
    Attached,
    Committed,
    Status,
    Tick,
    WatchAttach,
)
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.log.configuration import Configuration
from storage.log.entry import Entry, EntryKind
from storage.state import membership
from tests.apply.harness import ELECTION, MEMBERS, TIMEOUT, ApplydHarness, get, proposals, put

RECOVERY = RECOVERY_ELECTIONS * ELECTION
PATIENCE = RECOVERY + TIMEOUT
HELLO = pb.HelloRequest(protocol=wire.PROTOCOL).SerializeToString()
INSPECTION = (Method.HELLO, Method.STATUS, Method.MEMBER_LIST)


def run(member, ticks, admission, *, leader=0, age=0, **status):
    for _ in range(ticks):
        member.turn(Status(member.session, 0, leader, 0, age=age, admission=admission, **status), Tick())


def started(**options):
    member = ApplydHarness(**options)
    member.session = 1
    member.turn(Attached(1))
    return member


def call(member, method, payload=b""):
    member.turn(ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, 1, payload)))
    return member.answers()[1]


def refusal(reason):
    return errors.Unavailable.code, f"kvorum: this member is not ready: {reason}".encode()


def apply_configuration(member, configuration):
    member.index += 1
    data = membership.Membership(member.index, configuration, pb.Membership()).data
    member.turn(Committed(member.session, [Entry(1, member.index, EntryKind.CONFIG, data)]))


def test_calls_to_a_new_founder_wait_for_its_cluster():
    member = started()
    run(member, RECOVERY + 1, AWAITS_PEERS)
    member.turn(ClientFrame(b"c", put(1, b"k") + get(2, b"k", serializable=True)))
    run(member, TIMEOUT - 2, AWAITS_PEERS)
    assert (member.trouble, member.answers()) == (WAITING, {})
    member.turn(Status(member.session, 1, 2, 0))
    member.commit(*proposals(member))
    assert {id: status for id, (status, _) in member.answers().items()} == {1: 0}, "the read waits for a read index"
    member.catch_up()
    assert pb.RangeResponse.FromString(member.answers()[2][1]).count == 1


@pytest.mark.parametrize(
    ("admission", "ticks", "reason"), [(AWAITS_PEERS, PATIENCE, NOT_ADMITTED), (AWAITS_NEW_ID, 1, NEEDS_NEW_ID)]
)
def test_a_member_that_waits_long_refuses_every_call_and_says_why(admission, ticks, reason, capfd):
    member = started()
    member.turn(WatchAttach(1, 0))  # the harness fails if a session begins
    run(member, ticks, admission)
    assert (member.trouble, capfd.readouterr().err.count(reason)) == (WAITING_LONG, 1)
    for method in member.apply._calls.routes.keys() - INSPECTION:
        is_read = wire.DEFINITIONS[method].effect is wire.Effect.READ
        expected = refusal(reason) if is_read else (errors.NoLeader.code, errors.NoLeader.text.encode())
        assert call(member, method) == expected, method
    member.turn(
        ClientFrame(b"c", wire.encode(Method.PUT, Kind.CALL, 0, 1, pb.PutRequest(key=b"k").SerializeToString()))
    )
    assert member.answers() == {1: (errors.NoLeader.code, errors.NoLeader.text.encode())}
    run(member, 3 * PATIENCE, admission)
    assert refusal(reason)[1].decode() in pb.StatusResponse.FromString(call(member, Method.STATUS)[1]).errors
    assert member.apply.metrics.waiting.value == 1


def test_only_a_member_that_keeps_its_id_names_its_cluster():
    member = started(address=lambda identity: "10.0.0.9" if identity == b"c" else "")
    run(member, PATIENCE, AWAITS_PEERS)
    assert (call(member, Method.HELLO, HELLO)[0], call(member, Method.MEMBER_LIST)[0]) == (0, 0)
    run(member, 1, AWAITS_NEW_ID)
    assert call(member, Method.HELLO, HELLO) == call(member, Method.MEMBER_LIST) == refusal(NEEDS_NEW_ID)
    member.turn(ClientFrame(b"gateway", wire.encode(Method.HELLO, Kind.CALL, 0, 1, HELLO)))
    assert member.answers(b"gateway")[1][0] == 0, "it leads a client to the native port, which gives the reason"


def test_an_admitted_member_without_a_quorum_serves_serializable_reads():
    member = started()
    run(member, PATIENCE, AWAITS_PEERS)
    run(member, 1, ADMITTED)
    member.turn(ClientFrame(b"c", get(1, b"k", serializable=True)))
    assert (member.trouble, member.answers()) == (BEHIND, {}), "a leader may still bring it the data"
    run(member, RECOVERY, ADMITTED)
    assert member.answers()[1][0] == 0


def test_an_empty_store_is_not_served_while_raft_is_down():
    member = ApplydHarness()
    member.turn(ClientFrame(b"c", get(1, b"k", serializable=True)))
    member.tick(PATIENCE)
    assert (member.trouble, member.answers()[1][0]) == (WAITING_LONG, errors.Unavailable.code)


def test_a_member_that_has_applied_entries_does_not_wait_for_its_admission_after_a_restart():
    mark = HighWater()
    mark.advance(2, 1, 1)
    assert ApplydHarness(high_water=mark).trouble == BEHIND


def test_a_restart_of_one_process_does_not_bring_the_clients_back():
    member = started()
    run(member, 1, AWAITS_PEERS, age=PATIENCE)
    assert member.trouble == WAITING_LONG, "apply has restarted"
    member.apply.raft.attach(0)
    member.session = 2
    member.turn(Attached(2), Tick())
    assert member.trouble == WAITING_LONG
    run(member, 1, AWAITS_PEERS, age=0)
    assert member.trouble == WAITING_LONG, "raft has restarted"


def test_an_added_member_waits_until_it_has_applied_its_addition():
    member = started()
    member.keyspace.membership = membership.first(MEMBERS.roster.members, joins=True)
    run(member, PATIENCE - 1, ADMITTED, age=PATIENCE)
    assert member.trouble == WAITING
    run(member, 1, ADMITTED)
    assert call(member, Method.RANGE, pb.RangeRequest(key=b"k").SerializeToString()) == refusal(NO_DATA)
    apply_configuration(member, Configuration((2, 3), learners=(1,)))
    run(member, 1, ADMITTED)
    member.turn(ClientFrame(b"c", get(1, b"k", serializable=True)))
    assert (member.trouble, member.answers()[1][0]) == (BEHIND, 0)


@pytest.mark.parametrize(("promotes_itself", "problem"), [(True, NOT_PROMOTED), (False, "")])
def test_a_learner_that_promotes_itself_is_ready_only_as_a_voter(promotes_itself, problem):
    member = ApplydHarness(promotes_itself=promotes_itself)
    readiness, ready = member.apply._readiness, member.apply.metrics.ready
    readiness._is_published = lambda: True
    member.attach(leader=2)
    apply_configuration(member, Configuration((2, 3), learners=(1,)))
    member.catch_up()
    run(member, 1, ADMITTED, leader=2, leaderless=0, out_of_touch=0)
    assert (readiness.problem, ready.value, readiness.availability.redirects) == (problem, not problem, False)
    apply_configuration(member, Configuration((1, 2, 3)))
    run(member, 1, ADMITTED, leader=2, leaderless=0, out_of_touch=0)
    assert ready.value == 1
