"""Changes and RevisionTime in the apply process: when they respond, to whom, and how a backup delays the sweep."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.message import Message

from cluster.apply.change_feed import HOLD_SECONDS, REVISIONS_MAX
from cluster.apply.proposer.features import JOURNAL
from cluster.ipc.message_types import ReadIndex, Status
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.state.times import BACK_LEVEL
from tests.apply.harness import TIMEOUT, ApplydHarness, proposals

METHOD_OF = {shape.request: method for method, shape in wire.METHODS.items()}
START = 1_700_000_000


class Bench(ApplydHarness):
    def __init__(self, other_level: int = JOURNAL, own_level: int = JOURNAL) -> None:
        self.now = self.error = 0.0
        super().__init__(clock=lambda: self.now, wall_clock=lambda: START + self.now + self.error)
        self.attach(leader=2)
        self.catch_up()
        for id, level in ((2, other_level), (1, own_level)):
            self.as_node(Method.MEMBER_PUBLISH, pb.MemberPublish(member=pb.Member(ID=id), feature_level=level))

    def as_node(self, method: Method, request: Message) -> None:
        self.apply.raft.propose(method, request)
        self.commit(*proposals(self))

    def send(self, request: Message) -> None:
        record = wire.encode(METHOD_OF[type(request)], Kind.CALL, 0, 1, request.SerializeToString())
        self.turn(ClientFrame(b"c", record))

    def response(self, request: Message) -> Any:
        status, payload = self.answers()[1]
        if status:
            raise errors.from_wire(status, payload.decode())
        return wire.METHODS[METHOD_OF[type(request)]].response.FromString(payload)

    def call(self, request: Message) -> Any:
        self.send(request)
        self.catch_up()
        for _ in range(50):
            if b"c" not in self.inbox:
                self.commit(*proposals(self))
                self.tick(1)
        return self.response(request)

    def put(self) -> None:
        self.call(pb.PutRequest(key=b"k"))

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.tick(5)

    def behind_a_compaction(self) -> pb.ChangesRequest:
        request = pb.ChangesRequest(position=self.call(pb.ChangesRequest()).position)
        for _ in range(3):
            self.put()
        self.call(pb.CompactionRequest(revision=self.keyspace.revision))
        self.wait(1)
        return request


def test_the_first_call_begins_a_history_and_later_ones_write_nothing() -> None:
    bench = Bench()
    position, index = bench.call(pb.ChangesRequest()).position, bench.index
    assert len(position.history) == 16
    bench.wait(60)
    response = bench.call(pb.ChangesRequest(position=position))
    assert (response.changes, response.more, response.complete_ms) == (b"", False, (START + 60) * 1000)
    assert (bench.index, proposals(bench)) == (index, [])


def test_with_an_older_member_there_is_no_feed_and_no_time() -> None:
    bench = Bench(other_level=JOURNAL - 1)
    bench.put()
    with pytest.raises(errors.ChangesUnsupported):
        bench.call(pb.ChangesRequest())
    assert bench.call(pb.RevisionTimeRequest(revisions=[2])).times_ms == [0]


def test_a_response_is_complete_only_up_to_the_arrival_of_its_request() -> None:
    bench, request = Bench(), pb.ChangesRequest()
    bench.put()
    bench.send(request)
    bench.now += 30
    bench.catch_up()
    assert bench.response(request).complete_ms == START * 1000


def test_a_member_that_is_cut_off_does_not_respond() -> None:
    bench, request = Bench(), pb.ChangesRequest()
    bench.put()
    bench.send(request)
    assert bench.sent_to_raft(ReadIndex)
    bench.tick(TIMEOUT + 1)
    with pytest.raises(errors.TimedOut):
        bench.response(request)


def test_permissions_are_checked_against_the_state_that_is_read() -> None:
    bench, request = Bench(), pb.ChangesRequest()
    bench.as_node(Method.USER_ADD, pb.AuthUserAddRequest(name="root"))
    bench.as_node(Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root"))
    bench.send(request)
    bench.as_node(Method.AUTH_ENABLE, pb.AuthEnableRequest())
    bench.catch_up()
    with pytest.raises(errors.UserEmpty):
        bench.response(request)


def test_the_sweep_waits_for_a_backup_until_it_has_the_events() -> None:
    bench = Bench()
    response = bench.call(bench.behind_a_compaction())
    assert sum(len(change.events) for change in pb.ChangeList.FromString(response.changes).changes) == 3
    assert bench.keyspace.sweeping
    bench.call(pb.ChangesRequest(position=response.position))
    bench.wait(0.1)
    assert not bench.keyspace.sweeping


def test_the_sweep_waits_for_each_client_of_a_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, other = Bench(), 2 << 32
    monkeypatch.setattr(bench.apply._calls.origins, "_address", lambda identity: "")
    bench.turn(ClientFrame(b"c", wire.encode(0, Kind.CLIENT, 0, other, b"10.0.0.2")))
    request = bench.behind_a_compaction()
    bench.turn(ClientFrame(b"c", wire.encode(Method.CHANGES, Kind.CALL, 0, other | 1, b"")))
    bench.catch_up()
    bench.wait(0.1)
    assert bench.answers()[other | 1][0] == 0
    assert bench.keyspace.sweeping
    assert bench.call(request).changes


@pytest.mark.parametrize("backup", ["gone", "stuck", "space is short"])
def test_the_wait_is_bounded(backup: str) -> None:
    bench = Bench()
    request = bench.behind_a_compaction()
    if backup == "space is short":
        bench.apply.space.sweeper.urgent = True
        for _ in range(5):
            bench.apply.space.sweeper.turn(served=False)
    else:
        bench.wait(HOLD_SECONDS - 2)
        if backup == "stuck":
            bench.call(request)
        bench.wait(2)
    assert not bench.keyspace.sweeping
    with pytest.raises(errors.ChangesDropped):
        bench.call(request)


def test_a_write_has_the_time_of_its_last_proposal() -> None:
    bench, put = Bench(), pb.PutRequest(key=b"k")
    bench.send(put)
    assert proposals(bench)  # lost with the leader
    bench.now += 3
    bench.turn(Status(bench.session, 2, 3, 0))
    resent = proposals(bench)
    bench.now += 100
    bench.commit(*resent)
    assert bench.response(put).header.revision == 2
    response = bench.call(pb.RevisionTimeRequest(revisions=[1, 2, 3] * 100, time_ms=(START + 3) * 1000))
    assert (response.times_ms, response.revision) == ([0, (START + 3) * 1000, 0] * 100, 2)
    with pytest.raises(errors.RequestTooLarge):
        bench.call(pb.RevisionTimeRequest(revisions=[1] * (REVISIONS_MAX + 1)))


def test_an_overtaken_batch_is_applied_with_one_time() -> None:
    bench, put = Bench(), pb.PutRequest(key=b"k")
    bench.send(put)
    assert proposals(bench)  # lost
    bench.as_node(Method.ROLE_ADD, pb.AuthRoleAddRequest(name="r"))
    bench.commit(*proposals(bench))
    assert bench.response(put).header.revision == 2


def test_a_corrected_clock_is_followed_and_doubt_is_reported() -> None:
    bench = Bench(other_level=BACK_LEVEL, own_level=BACK_LEVEL)
    for error in (0, 86_400, 0, 0, 0):  # revisions 2 to 6, at 10 to 50 s
        bench.now, bench.error = bench.now + 10, error
        bench.put()
    assert bench.call(pb.ChangesRequest()).complete_ms == (START + 50) * 1000
    found = bench.call(pb.RevisionTimeRequest(time_ms=(START + 45) * 1000))
    assert (found.revision, found.overruled, found.now_ms) == (5, True, (START + 50) * 1000)
    found = bench.call(pb.RevisionTimeRequest(time_ms=(START + 25) * 1000))
    assert (found.revision, found.earliest_revision, found.latest_revision) == (0, 2, 3)
