"""A restarted apply process shows no older revision or term than its predecessor."""

from __future__ import annotations

import pytest

from cluster.apply.proposer.high_water import HighWater
from cluster.apply.reads import recovery
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from cluster.ipc.message_types import Attached, Committed, ForwardRequest, Replay, Status
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.log.configuration import Configuration
from storage.log.entry import Entry, EntryKind
from storage.state import membership
from tests.apply.harness import ELECTION, MEMBERS, TIMEOUT, ApplydHarness, get, proposals, put

WAIT = RECOVERY_ELECTIONS * ELECTION + 1
STATUS = wire.encode(Method.STATUS, Kind.CALL, 0, 1, b"")
HELLO = wire.encode(Method.HELLO, Kind.CALL, 0, 2, pb.HelloRequest(protocol=wire.PROTOCOL).SerializeToString())
HASH = wire.encode(Method.HASH_KV, Kind.CALL, 0, 3, b"")
REQUESTS = ClientFrame(b"c", STATUS + HELLO + HASH + get(4, b"a", serializable=True))


class Predecessor:
    """A process that has applied three puts, up to revision 4, has reported term 5, and has flushed nothing."""

    def __init__(self) -> None:
        self.memory = memoryview(bytearray(64))
        self.log: list[Entry] = []
        self._epoch = 0
        harness = self.successor()
        harness.attach(leader=2, term=5)
        harness.catch_up()
        harness.turn()
        for index in (1, 2, 3):
            harness.turn(ClientFrame(b"c", put(index, b"a")))
            (proposal,) = proposals(harness)
            harness.commit(proposal)
            self.log.append(Entry(1, index, 0, proposal.data))

    def successor(self, boot: int = 1) -> ApplydHarness:
        self._epoch += 1
        return ApplydHarness(epoch=self._epoch, high_water=HighWater(self.memory, boot))


def revisions(harness: ApplydHarness) -> dict[int, int]:
    """Of the new responses, by request. All must be successful."""
    responses = harness.inbox.pop(b"c", [])
    assert not any(each.status for each in responses)
    parsed = {each.id: wire.METHODS[Method(each.method)].response.FromString(each.payload) for each in responses}
    return {id: response.header.revision for id, response in parsed.items()}


def status(harness: ApplydHarness) -> pb.StatusResponse:
    harness.turn(ClientFrame(b"s", STATUS))
    return pb.StatusResponse.FromString(harness.answers(b"s")[1][1])


def test_without_a_leader_the_log_is_replayed_before_any_response() -> None:
    before = Predecessor()
    harness = before.successor()
    harness.turn(REQUESTS)
    harness.attach(leader=0)
    assert harness.sent_to_raft(Replay) == [Replay(1, 3, 1)]
    harness.turn(Committed(1, before.log[:2]))
    assert revisions(harness) == {}
    harness.turn(Committed(1, before.log[2:]))
    assert revisions(harness) == {1: 4, 2: 4}
    harness.tick(WAIT)
    assert revisions(harness) == {3: 4, 4: 4}


def test_store_that_cannot_catch_up_serves_status_and_hello_but_no_reads() -> None:
    harness = Predecessor().successor()
    harness.turn(REQUESTS)
    harness.tick(WAIT)
    assert revisions(harness) == {1: 4, 2: 4}
    found = status(harness)
    assert (found.raftTerm, found.raftIndex, found.raftAppliedIndex) == (5, 3, 0)
    harness.tick(TIMEOUT)
    assert harness.answers() == dict.fromkeys((3, 4), (errors.NoLeader.code, errors.NoLeader.text.encode()))


def test_term_does_not_fall_when_raft_restarts() -> None:
    harness = ApplydHarness()
    harness.attach(term=5)
    harness.apply.raft.attach(0)
    harness.turn(Attached(2))
    assert status(harness).raftTerm == 5
    harness.turn(Status(2, 4, 0, 0))  # term 5 was not durable
    assert status(harness).raftTerm == 5


def test_after_a_reboot_requests_wait_for_a_read_index() -> None:
    before = Predecessor()
    before.memory[8:] = bytes(56)  # the page was never written back
    harness = before.successor(boot=2)
    harness.turn(REQUESTS)
    harness.attach()
    harness.turn(Committed(1, before.log[:2]))
    assert revisions(harness) == {}
    harness.index = 3
    harness.turn(Committed(1, before.log[2:]))
    harness.catch_up()
    assert not harness.apply.idle
    harness.turn()
    assert revisions(harness) == dict.fromkeys((1, 2, 3, 4), 4)
    assert HighWater(before.memory, 2).exact


def test_after_a_reboot_without_a_leader_reads_wait_for_the_commit_index_on_disk() -> None:
    before = Predecessor()
    before.memory[8:] = bytes(56)
    harness = before.successor(boot=2)
    harness.turn(ClientFrame(b"c", get(4, b"a", serializable=True)))
    harness.tick(WAIT)
    harness.turn(Attached(1), Status(1, 5, 0, 3), Committed(1, before.log[:2]))
    assert revisions(harness) == {}
    harness.turn(Committed(1, before.log[2:]))
    assert revisions(harness) == {4: 4}


def test_new_member_responds_as_soon_as_raft_reports_an_empty_log() -> None:
    harness = ApplydHarness(high_water=HighWater(None, 1))
    harness.turn(ClientFrame(b"c", HELLO))
    assert revisions(harness) == {}
    harness.attach(leader=0, term=0)
    assert revisions(harness) == {2: 1}


def test_added_member_serves_no_reads_before_it_has_applied_its_addition() -> None:
    """Its older states may have auth off, or permissions that were revoked before the member existed."""
    harness = ApplydHarness(high_water=HighWater(None, 1))
    harness.keyspace.membership = membership.first(MEMBERS.roster.members, joins=True)
    harness.attach(leader=0, term=0)
    harness.tick(WAIT)
    time_to_live = wire.encode(Method.LEASE_TIME_TO_LIVE, Kind.CALL, 0, 1, b"\x08\x01")
    harness.turn(ClientFrame(b"c", time_to_live + get(4, b"a", serializable=True)))
    assert harness.answers() == {1: (errors.Unavailable.code, recovery.BEHIND.encode())}
    for index, learners, expected in ((1, (), {}), (2, (1,), {4: 1})):
        data = membership.Membership(index, Configuration((2, 3), learners=learners), pb.Membership()).data
        harness.turn(Committed(harness.session, [Entry(1, index, EntryKind.CONFIG, data)]))
        harness.turn()
        assert revisions(harness) == expected


def test_mark_of_another_log_is_replaced_after_a_read_index(capfd: pytest.CaptureFixture[str]) -> None:
    before = Predecessor()
    harness = before.successor()
    harness.turn(REQUESTS)
    harness.attach()
    harness.catch_up()
    harness.turn()
    assert revisions(harness) == dict.fromkeys((1, 2, 3, 4), 1)
    assert HighWater(before.memory).index == 0
    assert capfd.readouterr().err.count("had applied entry 3 (revision 4), and its log now ends at entry 0") == 1


def test_held_requests_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recovery, "HELD_BYTES_MAX", 1000)
    harness = Predecessor().successor()
    for _ in range(10):
        harness.turn(ClientFrame(b"c", STATUS))
    assert len(harness.inbox[b"c"]) == 10
    assert revisions(harness) == {1: 4}


@pytest.mark.parametrize(
    "method",
    [Method.LEASE_KEEP_ALIVE, Method.LEASE_TIME_TO_LIVE, Method.DEFRAGMENT, Method.MOVE_LEADER, Method.MEMBER_LIST],
    ids=lambda method: method.name,
)
def test_store_that_is_behind_refuses_calls_that_only_its_own_state_would_check(method: Method) -> None:
    """An empty store has auth off and knows only the first members."""
    harness = Predecessor().successor()
    harness.attach(leader=2, term=5)
    harness.tick(WAIT)
    body = b"" if method == Method.MEMBER_LIST else b"\x08\x01"
    harness.turn(ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, 1, body)))
    assert harness.answers() == {1: (errors.Unavailable.code, recovery.BEHIND.encode())}
    assert not harness.sent_to_raft(ForwardRequest)


def test_store_that_is_behind_names_no_keys_in_its_status() -> None:
    before = Predecessor()
    harness = before.successor()
    harness.attach(leader=0)
    harness.tick(WAIT)
    request = wire.encode(Method.STATUS, Kind.CALL, 0, 1, pb.StatusRequest(changes=10).SerializeToString())
    for entries, names_keys in ((before.log[:2], False), (before.log[2:], True)):
        harness.turn(Committed(1, entries), ClientFrame(b"c", request))
        assert bool(pb.StatusResponse.FromString(harness.answers()[1][1]).changes) == names_keys


def test_member_that_has_never_applied_an_entry_gives_no_snapshot() -> None:
    """It may be a wiped founder, and a backup of its empty store would look like one of the cluster."""
    harness = ApplydHarness(high_water=HighWater(None, 1))
    harness.attach(leader=0, term=0)
    harness.tick(WAIT)
    harness.turn(ClientFrame(b"c", wire.encode(Method.SNAPSHOT, Kind.CALL, 0, 1, b"")))
    status, text = harness.answers()[1]
    assert (status, harness.exports) == (errors.Unavailable.code, [])
    assert b"has no data yet" in text
