"""What the raft process passes on of the calls for snapshots that come to the peer port."""

from __future__ import annotations

import os

import pytest

from cluster.apply.snapshots.sender import HAVE_MAX
from cluster.ipc.tickets import is_own_ticket, make_ticket
from cluster.replica.links.link_limits import FETCHERS_MAX
from cluster.replica.links.snapshot_relay import CALL_BYTES_MAX, WAITING_MAX, SnapshotRelay, is_snapshot_call
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.poller import Dealer


def call(method: int) -> bytes:
    return wire.encode(method, Kind.CALL, 0, 1, b"")


def test_only_calls_for_snapshots_are_passed_on() -> None:
    assert is_snapshot_call(call(Method.SNAPSHOT) * 2)
    for frame in (b"", b"x", call(Method.PUT), call(Method.SNAPSHOT) + call(Method.RANGE), call(Method.SNAPSHOT)[:-1]):
        assert not is_snapshot_call(frame)


class Sockets:
    def __init__(self) -> None:
        self.open: dict[int, list[bytes]] = {}
        self._last = 0

    def add(self, source: Dealer) -> int:
        assert source.host == "/run/calls"
        self._last += 1
        self.open[self._last] = []
        return self._last

    def remove(self, socket: int) -> None:
        del self.open[socket]

    def send(self, socket: int, head: bytes, body: bytes = b"") -> bool:
        self.open[socket].append(head)
        return True


PASS = make_ticket("secret of member 7")


def snapshot_call(words: bytes) -> bytes:
    return wire.encode(Method.SNAPSHOT, Kind.CALL, 0, 1, words)


def begin(relay: SnapshotRelay, identity: bytes) -> None:
    challenge = relay.on_request(identity, 7, PASS, snapshot_call(b"begin"))
    assert challenge is not None
    assert challenge[::2] == (7, PASS)
    relay.on_verified(7, challenge.number)


def test_a_pass_is_good_at_the_node_that_made_it() -> None:
    assert is_own_ticket("secret of member 7", PASS)
    for other in (make_ticket("secret of member 8"), PASS[:-1], PASS + b"0", b"", os.urandom(len(PASS))):
        assert not is_own_ticket("secret of member 7", other)


def test_a_snapshot_begins_when_the_member_has_vouched_for_its_fetcher() -> None:
    sockets = Sockets()
    relay = SnapshotRelay(sockets, "/run/calls", b"secret")
    challenge = relay.on_request(b"fetcher", 7, PASS, snapshot_call(b"begin"))
    assert challenge is not None
    assert [*relay.challenges()] == [challenge]
    relay.on_verified(8, challenge.number)  # another member
    relay.on_verified(7, challenge.number ^ 1)
    assert not sockets.open
    relay.on_verified(7, challenge.number)
    assert [*relay.fetchers] == [b"fetcher"]
    assert [*relay.challenges()] == []
    relay.on_verified(7, challenge.number)  # repeated
    assert len(sockets.open) == 1


def test_strangers_cost_little_and_disturb_no_fetcher() -> None:
    relay = SnapshotRelay(Sockets(), "/run/calls", b"secret")
    begin(relay, b"fetcher")
    for number in range(10 * WAITING_MAX):
        relay.on_request(b"%d" % number, 7, PASS, snapshot_call(b"begin"))
    assert len([*relay.challenges()]) == WAITING_MAX
    assert relay.on_request(b"large", 7, PASS, snapshot_call(bytes(CALL_BYTES_MAX))) is None
    assert relay.on_request(b"without", 7, b"", snapshot_call(b"begin")) is None
    assert [*relay.fetchers] == [b"fetcher"]


def test_the_first_call_may_name_as_many_tables_as_an_export_reuses() -> None:
    """Fetchers of commit 89e0005 name them there."""
    sockets = Sockets()
    relay = SnapshotRelay(sockets, "/run/calls", b"secret")
    request = pb.SnapshotRequest(member=7, have=[f"{number:012d}.sst.{number:016x}" for number in range(HAVE_MAX)])
    challenge = relay.on_request(b"fetcher", 7, PASS, snapshot_call(request.SerializeToString()))
    assert challenge is not None
    relay.on_verified(7, challenge.number)
    [[frame]] = sockets.open.values()
    assert wire.decode(frame)[1].payload == request.SerializeToString()


def test_a_call_that_is_dropped_is_logged(capfd: pytest.CaptureFixture[str]) -> None:
    relay = SnapshotRelay(Sockets(), "/run/calls", b"secret")
    assert relay.on_request(b"large", 7, PASS, snapshot_call(bytes(CALL_BYTES_MAX))) is None
    assert f"the limit is {CALL_BYTES_MAX}" in capfd.readouterr().err


def test_nothing_is_kept_for_closed_connections() -> None:
    """Otherwise a member that has restarted since its request is asked about its old pass for ever."""
    sockets = Sockets()
    relay = SnapshotRelay(sockets, "/run/calls", b"secret")
    begin(relay, b"gone")
    begin(relay, b"fetcher")
    relay.on_request(b"gone before the answer", 7, PASS, snapshot_call(b"begin"))
    challenge = relay.on_request(b"waits", 7, PASS, snapshot_call(b"begin"))
    relay.forget_closed(lambda identity: identity.startswith(b"gone"))
    assert [*relay.challenges()] == [challenge]
    assert [*relay.fetchers.items()] == [(b"fetcher", *sockets.open)]


def test_each_fetcher_has_a_connection_and_the_most_silent_one_gives_way() -> None:
    sockets = Sockets()
    relay = SnapshotRelay(sockets, "/run/calls", b"secret")
    for number in range(FETCHERS_MAX):
        begin(relay, b"%d" % number)
    assert relay.on_request(b"0", 7, PASS, snapshot_call(b"more")) is None
    begin(relay, b"new")
    assert list(relay.fetchers) == [b"2", b"3", b"0", b"new"]
    login = wire.Record(0, Kind.TOKEN, 0, 1, b"secret")
    sent = {socket: [wire.decode(frame) for frame in frames] for socket, frames in sockets.open.items()}
    assert all(first == login and call.status == 1 for frames in sent.values() for first, call in frames)
    words = {socket: [call.payload for _, call in frames] for socket, frames in sent.items()}
    assert words == {3: [b"begin"], 4: [b"begin"], 1: [b"begin", b"more"], 5: [b"begin"]}
