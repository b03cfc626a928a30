"""The apply process when space runs out: what is refused while the store or the disk is full, and what goes on."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cluster.apply.space.flushes import FLUSH_TICKS
from cluster.ipc.message_types import Propose, Rejected, Status, Tick
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.proposal_format import pack_proposal
from storage.sizes.disk import DiskSizes
from tests.apply.harness import TIMEOUT, ApplydHarness, attached, proposals, put

NO_SPACE = (Code.RESOURCE_EXHAUSTED, b"etcdserver: mvcc: database space exceeded")


def alarm(id: int, action: int, member: int = 1) -> bytes:
    request = pb.AlarmRequest(action=action, memberID=member, alarm=pb.NOSPACE)  # type: ignore[arg-type]
    return wire.encode(Method.ALARM, Kind.CALL, 0, id, request.SerializeToString())


@pytest.fixture
def harness() -> ApplydHarness:
    return attached()


def filled(harness: ApplydHarness, size: int) -> None:
    """As if the data had this size."""
    harness.keyspace.state = replace(harness.keyspace.state, size=size)


@pytest.fixture
def full() -> ApplydHarness:
    """The store has reached its quota."""
    harness = attached(quota_bytes=100)
    filled(harness, 1000)
    return harness


def test_over_the_quota_puts_are_refused_with_an_alarm_and_deletes_are_not(full: ApplydHarness) -> None:
    """As in etcd, a client with this error can find the alarm."""
    delete = pb.DeleteRangeRequest(key=b"a").SerializeToString()
    full.turn(ClientFrame(b"c", put(1, b"a") + wire.encode(Method.DELETE_RANGE, Kind.CALL, 0, 2, delete)))
    full.turn(ClientFrame(b"c", put(3, b"a")))
    assert full.answers() == {}
    proposed = proposals(full)
    assert len(proposed) == 2, "one alarm for all, and the deletion"
    full.commit(*proposed)
    answers = full.answers()
    assert (answers[1], answers[2][0], answers[3]) == (NO_SPACE, Code.OK, NO_SPACE)
    assert full.keyspace.alarms.raised == {(pb.NOSPACE, 1)}
    full.turn(ClientFrame(b"c", put(4, b"a")))
    assert full.answers() == {4: NO_SPACE}, "at once: it stands"
    assert proposals(full) == []


def test_an_alarm_lasts_until_it_is_disarmed_and_the_next_write_raises_it_again(full: ApplydHarness) -> None:
    full.turn(ClientFrame(b"c", put(1, b"a")))
    full.commit(*proposals(full))
    assert full.answers() == {1: NO_SPACE}
    filled(full, 0)
    full.turn(ClientFrame(b"c", put(2, b"a")))
    full.commit(*proposals(full))
    assert full.answers() == {2: NO_SPACE}, "by the log, though there is room"
    full.turn(ClientFrame(b"c", alarm(3, pb.AlarmRequest.DEACTIVATE)))
    full.commit(*proposals(full))
    assert full.answers()[3][0] == Code.OK
    filled(full, 1000)
    full.turn(ClientFrame(b"c", put(4, b"a")))
    full.commit(*proposals(full))
    assert full.answers() == {4: NO_SPACE}
    assert full.keyspace.alarms.raised == {(pb.NOSPACE, 1)}


def test_without_a_leader_a_put_over_the_quota_gets_its_error_after_the_timeout(full: ApplydHarness) -> None:
    full.turn(Status(full.session, 1, 0, 0), ClientFrame(b"c", put(1, b"a")))
    full.tick(TIMEOUT - 1)
    filled(full, 1000)
    assert full.answers() == {}
    full.tick(1)
    assert full.answers() == {1: NO_SPACE}
    filled(full, 1000)
    full.turn(Status(full.session, 2, 2, 0), ClientFrame(b"c", put(2, b"a")))
    full.commit(*proposals(full))
    assert full.answers() == {2: NO_SPACE}, "and the next one raises it"


def test_a_member_past_its_quota_by_what_others_admitted_raises_the_alarm(full: ApplydHarness) -> None:
    """As in etcd, which checks again when it applies an entry. A deletion raises no alarm."""
    delete, put = pb.DeleteRangeRequest(key=b"a"), pb.PutRequest(key=b"a")
    for request, method, raised in ((delete, Method.DELETE_RANGE, 0), (put, Method.PUT, 1), (put, Method.PUT, 0)):
        batch = wire.encode(method, Kind.CALL, 0, 1, request.SerializeToString())
        full.commit(Propose(full.session, 1, pack_proposal(2, 1, full.index + 1, batch)))
        assert len(proposals(full)) == raised


def test_data_that_is_still_being_swept_raises_no_alarm(harness: ApplydHarness) -> None:
    """A member may sweep later than the one where an operator has seen that there is room again."""
    harness.apply.space.quota.quota_bytes = 1000
    harness.turn(ClientFrame(b"c", put(1, b"a") + put(2, b"a")))
    harness.commit(*proposals(harness))
    filled(harness, 1000)
    harness.keyspace.state = replace(harness.keyspace.state, compacted=3)
    for raised in (0, 1):
        batch = put(1, b"a")
        harness.commit(Propose(harness.session, 1, pack_proposal(2, 1, harness.index + 1, batch)))
        assert len(proposals(harness)) == raised
        while harness.keyspace.sweep():
            pass


DEFRAGMENT = wire.encode(Method.DEFRAGMENT, Kind.CALL, 0, 1, b"")


def test_a_defragmentation_is_answered_when_swept_space_is_given_back(
    harness: ApplydHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not before the sweep is over, or it would give back nothing of what an operator has just compacted."""
    engine, begun, done = harness.keyspace.engine, [], [False]
    monkeypatch.setattr(engine, "begin_defragment", lambda: begun.append(harness.keyspace.sweeping))
    monkeypatch.setattr(engine, "defragmented", lambda: done[0])
    monkeypatch.setattr(type(harness.keyspace), "sweeping", True)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    harness.tick(3)
    assert begun == []
    monkeypatch.setattr(type(harness.keyspace), "sweeping", False)
    harness.tick(3)
    assert begun == [False]
    harness.turn(ClientFrame(b"d", DEFRAGMENT))
    harness.tick(3)
    assert harness.answers() == {}
    done[0] = True
    harness.tick(1)
    assert harness.answers() == {1: (Code.OK, b"")}
    assert (len(begun), harness.answers(b"d")) == (2, {}), "what is deleted during one needs another"
    harness.tick(1)
    assert harness.answers(b"d") == {1: (Code.OK, b"")}


def test_a_defragmentation_that_fails_says_why(harness: ApplydHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    def failed() -> bool:
        raise OSError("broken")

    monkeypatch.setattr(harness.keyspace.engine, "defragmented", failed)
    harness.turn(ClientFrame(b"c", DEFRAGMENT))
    harness.tick(2)
    assert harness.answers() == {1: (Code.INTERNAL, b"kvorum: cannot defragment: broken")}


def test_asking_for_alarms_is_a_read(full: ApplydHarness) -> None:
    """It waits for a read index and proposes nothing."""
    full.turn(ClientFrame(b"c", alarm(1, pb.AlarmRequest.GET)))
    assert full.answers() == {}
    full.catch_up()
    assert full.answers()[1][0] == Code.OK
    assert proposals(full) == []


def test_with_little_room_on_the_disk_puts_are_refused_until_there_is_more(harness: ApplydHarness) -> None:
    """They are refused before they enter the log, where a refusal has no effect. Requests that free space are
    accepted."""
    free = [DiskSizes().reserve_bytes + 10_000]
    harness.apply.space.quota.free_bytes = lambda: free[0]
    harness.tick(1)
    delete = pb.DeleteRangeRequest(key=b"a").SerializeToString()
    calls = put(1, b"a", bytes(20_000)) + wire.encode(Method.DELETE_RANGE, Kind.CALL, 0, 2, delete) + put(3, b"a")
    harness.turn(ClientFrame(b"c", calls))
    assert harness.answers() == {1: (Code.RESOURCE_EXHAUSTED, b"etcdserver: mvcc: database space exceeded")}
    harness.commit(*proposals(harness))
    assert {id: status for id, (status, _) in harness.answers().items()} == {2: 0, 3: 0}
    free[0] *= 2
    harness.tick(1)
    harness.turn(ClientFrame(b"c", put(4, b"a", bytes(20_000))))
    assert len(proposals(harness)) == 1


def test_a_flush_that_may_not_fit_on_the_disk_is_put_off(
    harness: ApplydHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    flushed: list[int] = []
    monkeypatch.setattr(harness.keyspace.engine, "begin_flush", flushed.append)
    free = [DiskSizes().flush_free_bytes - 1]
    harness.apply.space.quota.free_bytes = lambda: free[0]
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    harness.commit(*proposals(harness))
    harness.tick(FLUSH_TICKS + 10)
    assert flushed == []
    free[0] += 1
    harness.tick(1)
    assert flushed == [1]


def test_a_full_disk_shows_as_an_alarm_of_this_member_alone(harness: ApplydHarness) -> None:
    """In Status and in the list of alarms, so /health and `endpoint health` say it. It refuses nothing that others
    propose, cannot be disarmed, and ends when there is room."""
    free = [DiskSizes().reserve_bytes + 100]
    harness.apply.space.quota.free_bytes = lambda: free[0]
    harness.tick(1)
    harness.turn(ClientFrame(b"c", alarm(1, pb.AlarmRequest.GET)))
    harness.catch_up()
    assert alarms_in(harness.answers()[1]) == []
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    assert harness.answers() == {1: NO_SPACE}
    status = wire.encode(Method.STATUS, Kind.CALL, 0, 2, b"")
    harness.turn(ClientFrame(b"c", alarm(1, pb.AlarmRequest.GET) + status))
    harness.catch_up()
    answers = harness.answers()
    assert alarms_in(answers[1]) == [1]
    assert pb.StatusResponse.FromString(answers[2][1]).errors == ["memberID:1 alarm:NOSPACE "]
    harness.turn(ClientFrame(b"c", alarm(3, pb.AlarmRequest.DEACTIVATE)))
    harness.commit(*proposals(harness))
    harness.commit(Propose(harness.session, 1, pack_proposal(2, 1, 1, put(1, b"a"))))
    assert harness.keyspace.revision == 2
    for more, shown in ((DiskSizes().margin_bytes - 1, [1]), (DiskSizes().margin_bytes, [])):
        free[0] = DiskSizes().reserve_bytes + harness.keyspace.engine.size_bytes() // 2 + more
        harness.tick(1)
        harness.answers()
        harness.turn(ClientFrame(b"c", alarm(1, pb.AlarmRequest.GET)))
        harness.catch_up()
        assert alarms_in(harness.answers()[1]) == shown


def test_a_full_log_of_the_leader_shows_where_writes_are_refused(harness: ApplydHarness) -> None:
    harness.turn(Status(harness.session, 1, 2, 0), ClientFrame(b"c", put(1, b"a")))
    (proposal,) = proposals(harness)
    harness.turn(Rejected(harness.session, proposal.number, "no space"))
    assert harness.answers() == {1: NO_SPACE}
    for ticks, shown in ((0, [2]), (TIMEOUT, [])):
        harness.tick(ticks)
        assert [each.memberID for each in harness.keyspace.alarms.listed()] == shown


def test_a_member_whose_own_log_is_full_refuses_writes(harness: ApplydHarness) -> None:
    """The others could commit them, but this member would never apply them, and could not answer."""
    for full in (1, 0):
        harness.turn(Status(harness.session, 1, 2, 0, full), Tick())
        harness.turn(ClientFrame(b"c", put(1, b"a")))
        assert harness.answers() == ({1: NO_SPACE} if full else {})
        assert [each.memberID for each in harness.keyspace.alarms.listed()] == ([1] if full else [])


def alarms_in(answer: tuple[int, bytes]) -> list[int]:
    return [each.memberID for each in pb.AlarmResponse.FromString(answer[1]).alarms]
