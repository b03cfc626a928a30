"""Whom a survey asks, and where."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.survey import Survey, Surveyor
from kvorum.wire import Method
from tests.support.surveys import links, seen

ENDPOINTS = [pb.Endpoint(member_id=1, native="tcp://10.0.0.1:2381"), pb.Endpoint(member_id=2, native="tcp://b:2381")]
MEMBERS = pb.MemberListResponse(members=[pb.Member(ID=id, name=f"n{id}") for id in (1, 2)])


class Network:
    def __init__(self, *reachable: str) -> None:
        self.reachable = set(reachable)
        self.cluster_id = 0xC1

    def ask(self, endpoint: str, method: Method, request: bytes) -> bytes:
        if endpoint not in self.reachable:
            raise errors.Unreachable(f"{endpoint}: connection refused")
        header = pb.ResponseHeader(cluster_id=self.cluster_id, member_id=2 if endpoint == "tcp://b:2381" else 1)
        answers = {
            Method.HELLO: pb.HelloResponse(header=header, members=ENDPOINTS),
            Method.MEMBER_LIST: MEMBERS,
            Method.STATUS: pb.StatusResponse(leader=1),
        }
        return answers[method].SerializeToString() if method in answers else b""


def test_the_member_that_answered_is_asked_where_it_answered() -> None:
    """Its own address may be one that only the other members can reach."""
    network = Network("gate:1", "tcp://b:2381")
    survey = Surveyor(network.ask, ["down:1", "gate:1"]).survey()
    assert [one.endpoint for one, _ in survey.answering] == ["gate:1", "tcp://b:2381"]
    assert survey.leader is survey.members[0]


def test_later_surveys_find_the_members_that_an_earlier_one_has_named() -> None:
    network = Network("a:1", "tcp://b:2381")
    surveyor = Surveyor(network.ask, ["a:1"])
    surveyor.survey()
    network.reachable = {"tcp://b:2381"}
    assert [one.name for one, _ in surveyor.survey().answering] == ["n2"]
    network.reachable = set()
    with pytest.raises(errors.Unreachable, match="connection refused"):
        surveyor.survey()


def test_later_surveys_do_not_switch_to_another_cluster_at_a_known_address() -> None:
    network = Network("a:1", "tcp://b:2381")
    surveyor = Surveyor(network.ask, ["a:1"])
    surveyor.survey()
    network.cluster_id = 0xC2
    with pytest.raises(errors.Unreachable):
        surveyor.survey()


def test_a_link_is_broken_if_either_end_says_so() -> None:
    first = seen(1, metrics=links([2, 3, 26], unreachable=[3, 26], silent_urls=[2]))
    second = seen(2, metrics=links([1, 3, 26]))
    previous_release = seen(3, metrics={'kvorum_version{version="0.8.0"}': 1})
    down = seen(26, error="down")
    assert (first.unreachable, first.silent_urls) == ({3, 26}, {2, 3, 26})
    assert (second.unreachable, second.silent_urls) == (set(), set())
    assert (previous_release.unreachable, previous_release.silent_urls) == (None, None)
    assert (previous_release.release, down.release) == ("0.8.0", "")
    assert Survey(1, [first, second, previous_release, down]).broken_links == [(first, previous_release)]


def test_silent_addresses_are_awaited_at_the_same_time() -> None:
    """One is the user's first endpoint, and the other is known only from the response of the second."""
    network = Network("a:1")
    both_wait = threading.Barrier(2, timeout=30)

    def ask(endpoint: str, method: Method, request: bytes) -> bytes:
        if endpoint != "a:1":
            both_wait.wait()
        return network.ask(endpoint, method, request)

    survey = Surveyor(ask, ["frozen:1", "a:1"]).survey()
    assert [bool(one.error) for one in survey.members] == [False, True]


@pytest.mark.parametrize("at_first", [{"unreachable": [2]}, {"silent_urls": [2]}])
def test_a_survey_can_wait_for_the_links_of_a_restarted_member(at_first: dict[str, list[int]]) -> None:
    network = Network("a:1", "tcp://b:2381")
    reports = [links([2], **at_first), links([2], **at_first), links([2])]

    def ask(endpoint: str, method: Method, request: bytes) -> bytes:
        if (endpoint, method) == ("a:1", Method.STATUS) and request:
            return seen(1, metrics=reports.pop(0)).status.SerializeToString()
        return network.ask(endpoint, method, request)

    assert not Surveyor(ask, ["a:1"]).survey().is_settled
    assert Surveyor(ask, ["a:1"]).survey(settle_seconds=60).is_settled


@pytest.mark.parametrize("reachable", [["a:1", "tcp://b:2381"], ["a:1"]])
def test_a_slow_survey_is_repeated_unless_a_member_is_silent(
    reachable: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first survey waits for a member that is starting, and then finds it without links."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, time=lambda: 0.0, sleep=lambda _: None)
    monkeypatch.setattr("kvorum._shared.overview.survey.time", clock)
    network = Network(*reachable)
    reports = [links([2], unreachable=[2], silent_urls=[2]), links([2])]

    def ask(endpoint: str, method: Method, request: bytes) -> bytes:
        if (endpoint, method) == ("a:1", Method.STATUS) and request:
            clock.now += 5
            status = seen(1, metrics=reports.pop(0)).status
            status.leader = 0 if reports else 1
            return status.SerializeToString()
        return network.ask(endpoint, method, request)

    assert Surveyor(ask, ["a:1"]).survey(settle_seconds=3).is_settled == (len(reachable) == 2)
