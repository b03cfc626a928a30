"""The apply process's part in snapshots between members, without processes and files."""

from __future__ import annotations

import pytest

from cluster.apply.snapshots.catch_up import (
    UNNEEDED_TICKS,
    Progress,
    Replaced,
)
from cluster.ipc.message_types import Discard, Fetch, Install, SnapshotOffer, SnapshotReady, SnapshotWanted, Status
from cluster.ipc.snapshot_sources import Source, decode_sources, encode_sources
from kvorum import etcd_pb2 as pb
from storage.state.membership import Contents, first, pack
from tests.apply.fetching_member import SOURCES, Member
from tests.apply.harness import MEMBERS

OTHERS = first(pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"]) for id in (1, 2))._replace(index=30)


def test_a_snapshot_comes_from_the_next_source_if_the_first_one_fails() -> None:
    member = Member()
    fetch = Fetch(member.session, 40, encode_sources(SOURCES))
    member.harness.turn(fetch, fetch)
    assert member.fetcher.started == [(SOURCES[0], 40)]
    member.fetcher.progress = Progress(1, 4)
    assert "25 %" in member.catch_up.status()[0]
    member.fetcher.going = False
    member.tick()
    assert member.fetcher.started == [(source, 40) for source in SOURCES]
    member.fetcher.going, member.fetcher.found = False, Contents(50, 2, pack(OTHERS))
    member.tick()
    ready = SnapshotReady(member.session, 50, 2, OTHERS.data)
    assert member.ready() == [ready]
    member.tick(10)
    assert member.ready() == [ready], "the first one may be lost"
    assert member.catch_up.status() == []
    member.harness.turn(fetch)
    assert len(member.fetcher.started) == 2
    with pytest.raises(Replaced):
        member.harness.turn(Install(member.session, 50))


def test_when_all_sources_fail_raft_may_ask_again() -> None:
    member = Member()
    for _ in range(2):
        member.harness.turn(Fetch(member.session, 40, encode_sources(SOURCES[:1])))
        member.fetcher.going = False
        member.tick()
    assert member.fetcher.started == [(SOURCES[0], 40)] * 2


def test_partial_files_are_removed_when_the_leader_no_longer_asks_for_a_snapshot() -> None:
    member = Member()
    raft = member.harness.apply.raft
    raft.status = Status(member.session, 2, 0, 0)
    member.tick(2 * UNNEEDED_TICKS)  # without a leader nobody can ask
    raft.status = Status(member.session, 2, 2, 0)
    for _ in range(3):
        member.tick(UNNEEDED_TICKS - 2)
        member.harness.turn(Fetch(member.session, 40, encode_sources(SOURCES[:1])))
        member.tick(2 * UNNEEDED_TICKS)  # a long transfer
        member.fetcher.going = False
    assert member.fetcher.abandoned == 0
    member.tick(3 * UNNEEDED_TICKS)
    assert member.fetcher.abandoned == 1


def test_a_snapshot_from_before_the_restart_is_reported() -> None:
    member = Member(Contents(50, 2, b""))
    member.tick(10)
    assert member.ready() == [SnapshotReady(member.session, 50, 2, MEMBERS.data)]
    member.harness.turn(Discard(member.session, 49), Install(member.session, 49), Install(member.session + 1, 50))
    assert member.fetcher.found
    member.harness.turn(Discard(member.session, 50))
    assert member.fetcher.found is None
    member.tick(10)
    assert member.ready() == []


def test_the_leader_names_the_best_source_and_then_itself() -> None:
    member = Member()
    member.harness.turn(SnapshotWanted(member.session, 3, 40, 2))
    (offer,) = member.harness.sent_to_raft(SnapshotOffer)
    assert isinstance(offer, SnapshotOffer)
    assert (offer.member, offer.index) == (3, 40)
    assert decode_sources(offer.sources) == [Source(2, "tcp://m2:2380"), Source(1, "tcp://m1:2380")]


@pytest.mark.parametrize("text", [b"\xff", b"2", b"x tcp://a:1", b"2 ipc:///etc/passwd", b" tcp://a:1", b"2 --x"])
def test_malformed_sources_of_a_peer_are_ignored(text: bytes) -> None:
    assert decode_sources(text + b"\n" + encode_sources(SOURCES)) == SOURCES
