"""Calls about the member and its cluster, and what the log says of refused ones."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from cluster.ipc.message_types import Status
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.state.membership import first
from tests.apply.harness import MEMBERS, TIMEOUT, ApplydHarness, Node, attached, put


def ask(harness: ApplydHarness, method: Method, request: Message) -> tuple[int, bytes]:
    harness.turn(ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, 1, request.SerializeToString())))
    return harness.answers()[1]


@pytest.mark.parametrize(
    ("action", "version", "error"),
    [
        ("VALIDATE", "3.5", errors.InvalidDowngradeTargetVersion),
        ("VALIDATE", "3.6.0", errors.InvalidDowngradeTargetVersion),
        ("ENABLE", "3.5.0", errors.InvalidDowngradeTargetVersion),
        ("VALIDATE", "three", errors.WrongDowngradeVersionFormat),
        ("ENABLE", "", errors.WrongDowngradeVersionFormat),
        ("CANCEL", "", errors.NoInflightDowngrade),
    ],
)
def test_there_is_no_version_to_downgrade_to(action: str, version: str, error: type[errors.Refused]) -> None:
    request = pb.DowngradeRequest(action=pb.DowngradeRequest.DowngradeAction.Value(action), version=version)
    assert ask(attached(), Method.DOWNGRADE, request) == (error.code, error.text.encode())


def test_a_write_that_is_refused_for_the_cluster_s_state_is_in_the_log_once(capfd: pytest.CaptureFixture[str]) -> None:
    harness = attached()
    harness.turn(Status(harness.session, 1, 0, 0))  # the leader is lost
    for id in range(1, 5):
        harness.turn(ClientFrame(b"c", put(id, b"a")))
    harness.tick(TIMEOUT + 2)
    assert {status for status, _ in harness.answers().values()} == {Code.UNAVAILABLE}
    lines = [line for line in capfd.readouterr().err.splitlines() if "refused a request" in line]
    assert len(lines) == 1
    assert lines[0].endswith("refused a request (put): etcdserver: no leader")


def test_an_unknown_downgrade_action_is_refused() -> None:
    request = pb.DowngradeRequest.FromString(b"\x08\x07\x12\x033.6")
    assert ask(attached(), Method.DOWNGRADE, request) == (errors.Code.UNKNOWN, b"etcdserver: unknown method")


def test_a_member_lists_its_own_name_before_it_is_published(monkeypatch: pytest.MonkeyPatch) -> None:
    own = pb.Member(ID=1, name="one", clientURLs=["http://one:2379"])
    monkeypatch.setattr(Node, "publication", pb.MemberPublish(member=own))
    _, body = ask(attached(), Method.MEMBER_LIST, pb.MemberListRequest())
    listed = [(member.name, member.clientURLs) for member in pb.MemberListResponse.FromString(body).members]
    assert listed == [("one", ["http://one:2379"]), ("", []), ("", [])]


@pytest.mark.parametrize("is_learner", [False, True])
def test_an_added_member_reports_its_role_before_its_store_has_it(is_learner: bool) -> None:
    harness = attached()
    harness.keyspace.membership = first(MEMBERS.roster.members, joins=True)
    assert ask(harness, Method.STATUS, pb.StatusRequest())[0] == Code.UNAVAILABLE
    harness.turn(Status(harness.session, 1, 2, 0, is_voter=not is_learner, is_learner=is_learner))
    status, body = ask(harness, Method.STATUS, pb.StatusRequest())
    assert (status, pb.StatusResponse.FromString(body).isLearner) == (0, is_learner)
