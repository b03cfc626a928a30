"""What the raft process's link reports about callers that are not its peers, and about lost connections."""

from __future__ import annotations

import select
import socket
import struct
import time

import pytest

from cluster.ipc.message_types import FromOutsider, PeerLost
from cluster.ipc.peer_messages import Members
from cluster.ipc.peer_protocol import PING, PONG, RECENT_RELEASE, SNAPSHOT_NEEDED, WANTS_CLOCKS
from cluster.ipc.shared_clock import SharedClock
from cluster.ipc.sighting import Sighting
from cluster.raft.message import Message, MessageType
from cluster.replica.links.member_link import MemberLink
from cluster.replica.links.peer_codec import Ping, encode_pong
from kvorum import etcd_pb2 as pb
from storage.log.configuration import Configuration, encode
from tests.replica.links.peer_port import FLOOR, INTRODUCTION, MEMBERS, PEER, UNKNOWN, Port, port
from tests.system.harness.cluster import eventually

__all__ = ["port"]  # fixtures


@pytest.mark.parametrize("what", [INTRODUCTION, FLOOR])
def test_outsider_is_reported(port: Port, what: int) -> None:
    assert port.deliver(what, UNKNOWN) == [FromOutsider(UNKNOWN)]


@pytest.mark.parametrize("port", [0, 5], indirect=True, ids=["empty", "restored"])
@pytest.mark.parametrize("sender", [UNKNOWN, PEER])
def test_another_history_is_sighted_once_it_has_begun(port: Port, sender: int) -> None:
    assert port.deliver(INTRODUCTION, sender, same_history=False) == []
    sighting = Sighting(sender, port.config.history_id ^ 1, port.config.member_id, {}, {})
    assert port.deliver(FLOOR, sender, same_history=False) == [sighting]


def test_a_sighting_has_the_members_that_the_message_names(port: Port) -> None:
    roster = pb.Membership(members=[pb.Member(ID=UNKNOWN, peerURLs=["http://m:1"])])
    data = encode(Configuration((UNKNOWN,)), roster.SerializeToString())
    (sighting,) = port.deliver(MEMBERS, UNKNOWN, same_history=False, body=data)
    assert sighting.urls == {UNKNOWN: "http://m:1"}


@pytest.mark.parametrize("urls", [["http://m:1"], [], ["m"], None], ids=["valid", "no URL", "bad URL", "no protobuf"])
def test_membership_that_cannot_be_read_is_dropped(port: Port, urls: list[str] | None) -> None:
    who = b"\xff" if urls is None else pb.Membership(members=[pb.Member(ID=PEER, peerURLs=urls)]).SerializeToString()
    data = encode(Configuration((PEER,)), who)
    expected = [Members(PEER, 9, data)] if urls == ["http://m:1"] else []
    assert port.deliver(MEMBERS, PEER, body=data) == expected


@pytest.mark.parametrize("ahead", [3600, 0], ids=["clocks", "no clocks"])
def test_a_pong_sets_the_clock_that_apply_reads(port: Port, ahead: int) -> None:
    sent, wall = time.monotonic_ns(), time.time_ns() + ahead * 10**9
    body = struct.pack("<qq", wall, wall) if ahead else b""
    assert port.deliver(PONG, PEER, body=body, number=sent | WANTS_CLOCKS | RECENT_RELEASE) == []
    assert SharedClock(port.config.run_dir).now() - time.time() == pytest.approx(ahead, abs=60)


def test_only_a_recent_release_is_sent_the_messages_that_speed_up_reads(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sent() -> int:
        heads: list[bytes] = []
        types = (MessageType.READ_INDEX, MessageType.CONFIRM_TERM, MessageType.UNCONFIRMED_BOUND)
        with monkeypatch.context() as patch:
            patch.setattr(MemberLink, "send", lambda link, head, body, express: heads.append(head))
            port.link.send([Message(type, PEER, port.config.member_id, 1) for type in types])
        return len(heads)

    assert sent() == 1
    port.deliver(PING, PEER, number=9 | WANTS_CLOCKS | RECENT_RELEASE)
    assert sent() == 3
    port.deliver(PING, PEER, number=9 | WANTS_CLOCKS)  # it has gone back to 0.8.0
    assert sent() == 1


def test_a_snapshot_notice_without_sources_is_dropped(port: Port) -> None:
    """0.2.0 asks for a snapshot of its own in this way."""
    assert port.deliver(SNAPSHOT_NEEDED, PEER) == []
    assert port.deliver(SNAPSHOT_NEEDED, PEER, body=b"there") != []


def test_a_ping_that_asks_for_no_clocks_gets_none() -> None:
    assert encode_pong(Ping(PEER, 9), 1, 1) == (PONG, struct.pack("<Q", 9), b"")


def test_connection_counts_before_its_first_message(port: Port) -> None:
    assert port.link.connections() == 0
    port.caller.connect(port.config.listen_peers[0])
    eventually(lambda: not port.poll() and port.link.connections() == 1)
    port.caller.close()
    eventually(lambda: not port.poll() and port.link.connections() == 0)


def test_a_closed_port_counts_only_once_the_peers_own_connection_has_ended(port: Port) -> None:
    """Nobody listens at the peer's port. While it is heard, that is a failure of a proxy or a firewall."""
    assert port.next_loss().refusals > 0
    assert port.deliver(FLOOR, PEER)
    end = time.monotonic() + 1.2  # for two attempts to connect
    while time.monotonic() < end:
        port.link.wait(idle=True, disk=False)
        assert not [item for item in port.link.receive() if isinstance(item, PeerLost)]
    port.caller.close()
    eventually(lambda: port.next_loss().refusals)


def test_a_connection_that_is_accepted_and_dropped_is_no_refusal(port: Port) -> None:
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        port.link.connect({PEER: f"http://127.0.0.1:{proxy.getsockname()[1]}"}, {})
        dropped = 0
        while dropped < 4:
            port.link.wait(idle=False, disk=False)
            assert not [item for item in port.link.receive() if isinstance(item, PeerLost)]
            if select.select([proxy], [], [], 0.005)[0]:
                proxy.accept()[0].close()
                dropped += 1
