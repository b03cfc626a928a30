"""What takes the apply process many turns: sweeps, long answers, hashes, snapshots. Others are answered meanwhile."""

from __future__ import annotations

import pytest

from cluster.ipc.message_types import Propose
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.sizes.disk import DiskSizes
from tests.apply.harness import ELECTION, ApplydHarness, attached, get, proposals, put
from tests.support.memory_engine import LossyEngine


@pytest.fixture
def harness() -> ApplydHarness:
    return attached()


def test_a_physical_compaction_is_answered_after_the_sweep(harness: ApplydHarness) -> None:
    for _ in range(20):
        harness.turn(ClientFrame(b"w", b"".join(put(i + 1, b"a") for i in range(200))))
        harness.commit(*proposals(harness))
    for id, physical in ((1, True), (2, False)):
        request = pb.CompactionRequest(revision=4000 + id, physical=physical).SerializeToString()
        harness.turn(ClientFrame(b"c", wire.encode(Method.COMPACT, Kind.CALL, 0, id, request)))
    compactions = proposals(harness)
    harness.commit(*compactions)
    assert set(harness.answers()) == {2}, "the sweep takes several turns"
    turns = 0
    while not (answers := harness.answers()):
        harness.turn()
        turns += 1
    assert answers[1][0] == Code.OK
    assert turns > 1
    assert harness.keyspace.swept >= 4001


@pytest.mark.integration
def test_long_answers_about_leases_are_made_in_slices_while_others_are_answered(harness: ApplydHarness) -> None:
    """A lease with many keys, and many leases."""
    harness.apply._lessor._lead_proposed = (0, -ELECTION)
    harness.turn()
    harness.commit(*harness.sent_to_raft(Propose))  # makes it the lessor
    grants = [pb.LeaseGrantRequest(ID=id, TTL=60).SerializeToString() for id in range(1, 5001)]
    puts = [pb.PutRequest(key=b"%05d" % n, lease=7).SerializeToString() for n in range(18_000)]
    for method, payloads in ((Method.LEASE_GRANT, grants), (Method.PUT, puts[:9000]), (Method.PUT, puts[9000:])):
        harness.turn(ClientFrame(b"w", b"".join(wire.encode(method, Kind.CALL, 0, 1, one) for one in payloads)))
        harness.commit_all()
    ask = pb.LeaseTimeToLiveRequest(ID=7, keys=True).SerializeToString()
    harness.turn(
        ClientFrame(b"keys", b"".join(wire.encode(Method.LEASE_TIME_TO_LIVE, Kind.CALL, 0, id, ask) for id in (1, 2))),
        ClientFrame(b"all", wire.encode(Method.LEASE_LEASES, Kind.CALL, 0, 1, b"")),
    )
    harness.catch_up()
    assert harness.answers(b"keys") == harness.answers(b"all") == {}
    harness.turn(ClientFrame(b"c", get(3, b"00001", serializable=True)))
    assert set(harness.answers()) == {3}
    assert harness.answers(b"keys") == {}
    came = []
    while len(came) < 2:
        assert not harness.apply.idle
        harness.turn()
        came += harness.answers(b"keys").items()
    for number, (id, (status, payload)) in enumerate(came):
        answer = pb.LeaseTimeToLiveResponse.FromString(payload)
        assert (id, status, answer.ID, answer.grantedTTL, len(answer.keys)) == (number + 1, 0, 7, 60, 18_000)
    ((status, payload),) = harness.answers(b"all").values()
    assert (status, len(pb.LeaseLeasesResponse.FromString(payload).leases)) == (0, 5000)


def test_hashes_delay_no_other_request(harness: ApplydHarness) -> None:
    puts = [pb.PutRequest(key=b"%05d" % n).SerializeToString() for n in range(9000)]
    harness.turn(ClientFrame(b"w", b"".join(wire.encode(Method.PUT, Kind.CALL, 0, 1, one) for one in puts)))
    harness.commit(*harness.sent_to_raft(Propose))
    harness.catch_up()
    calls = [wire.encode(Method.HASH_KV, Kind.CALL, 0, id, b"") for id in range(1, 5)]
    harness.turn(ClientFrame(b"c", b"".join(calls)))
    assert harness.answers() == {}
    few = pb.RangeRequest(key=b"0", range_end=b"00009", serializable=True).SerializeToString()
    harness.turn(ClientFrame(b"c", wire.encode(Method.RANGE, Kind.CALL, 0, 1000, few)))
    ((id, (status, payload)),) = harness.answers().items()
    assert (id, status, pb.RangeResponse.FromString(payload).count) == (1000, 0, 9)
    came: list[tuple[int, tuple[int, bytes]]] = []
    while not harness.apply.idle:
        harness.turn()
        came += harness.answers().items()
    assert [id for id, _ in came] == [1, 2, 3, 4]
    assert len({(status, payload) for _, (status, payload) in came}) == 1
    assert pb.HashKVResponse.FromString(came[0][1][1]).hash_revision == 9001


def test_a_hash_waits_until_a_restarted_process_knows_what_was_shown_before_it() -> None:
    harness = ApplydHarness()
    harness.attach()
    harness.turn(ClientFrame(b"c", wire.encode(Method.HASH, Kind.CALL, 0, 1, b"")))
    assert harness.answers() == {}
    harness.catch_up()
    assert pb.HashResponse.FromString(harness.answers()[1][1]).header.revision == 1


def snapshot(id: int, **more: object) -> bytes:
    request = pb.SnapshotRequest(**more)  # type: ignore[arg-type]
    return wire.encode(Method.SNAPSHOT, Kind.CALL, 0, id, request.SerializeToString())


def test_a_snapshot_has_all_that_was_shown_here_and_waits_until_that_is_on_disk() -> None:
    """It begins after a restart, when the process knows what it has shown before. The next flush includes all applied
    entries."""
    engine = LossyEngine()
    harness = ApplydHarness(engine=engine)
    harness.attach()
    harness.turn(ClientFrame(b"c", snapshot(1)))
    assert harness.answers() == {}
    harness.turn(ClientFrame(b"w", put(1, b"a")))
    harness.commit(*harness.sent_to_raft(Propose))
    harness.catch_up()
    ((status, payload),) = harness.answers().values()
    begun = pb.SnapshotResponse.FromString(payload).snapshot
    assert (status, begun > 7 << 32) == (0, True)
    harness.turn(ClientFrame(b"c", snapshot(2, snapshot=begun)))
    assert (harness.exports, engine.flushing) == ([], True)
    engine.finish_flush()
    harness.turn()
    (export,) = harness.exports
    assert export.order.mark == harness.index == 1
    export.give(bytes(4096 + 32), 4096)
    harness.turn()
    assert pb.SnapshotResponse.FromString(harness.answers()[2][1]).blob == bytes(4096)


def flush_an_entry(harness: ApplydHarness) -> None:
    harness.catch_up()
    harness.turn(ClientFrame(b"w", put(1, b"a")))
    harness.commit(*proposals(harness))
    harness.apply.space.flushes.flush()
    harness.tick(1)


def test_a_snapshot_needs_no_flush_if_everything_is_on_disk(harness: ApplydHarness) -> None:
    flush_an_entry(harness)
    harness.turn(ClientFrame(b"c", snapshot(1)))
    assert [export.order.mark for export in harness.exports] == [harness.keyspace.applied[0]]


def test_a_full_disk_refuses_snapshots_and_gives_up_those_under_way(harness: ApplydHarness) -> None:
    flush_an_entry(harness)
    free = [DiskSizes().flush_free_bytes]
    harness.apply.space.quota.free_bytes = lambda: free[0]
    harness.turn(ClientFrame(b"c", snapshot(1)))
    begun = pb.SnapshotResponse.FromString(harness.answers()[1][1]).snapshot
    harness.turn(ClientFrame(b"c", snapshot(2, snapshot=begun)))
    free[0] = DiskSizes().flush_free_bytes - 1
    harness.tick(1)
    remedy = b"free 2097152 bytes (2 MiB) on the member's disk, or enlarge it"
    text = b"kvorum: no space left on the disk to take a snapshot: " + remedy
    assert harness.answers() == {2: (Code.RESOURCE_EXHAUSTED, text)}
    harness.turn(ClientFrame(b"c", snapshot(3)), ClientFrame(b"c", put(4, b"a")))
    assert {id: status for id, (status, _) in harness.answers().items()} == {3: 8, 4: 8}


def test_an_invalid_snapshot_call_is_refused(harness: ApplydHarness) -> None:
    harness.catch_up()
    bad = wire.encode(Method.SNAPSHOT, Kind.CALL, 0, 2, b"\xff")
    harness.turn(ClientFrame(b"c", snapshot(1, snapshot=99) + bad))
    assert {id: status for id, (status, _) in harness.answers().items()} == {1: Code.ABORTED, 2: Code.INTERNAL}
