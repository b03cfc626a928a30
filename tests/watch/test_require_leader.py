"""The options of a watch stream, and the end of streams that require a leader (cluster/watch/dismissal.py)."""

from __future__ import annotations

import pytest

from cluster.ipc.message_types import BEHIND, NEVER_IN_TOUCH, Tick
from cluster.ipc.shared_records import ACCEPTS_SHARED
from cluster.scheduler import TURN_SECONDS
from cluster.watch.dismissal import STEP_CLOSES
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.watch.harness import World

REQUIRE = pb.WatchStreamOptions(require_leader=True).SerializeToString()
NO_LEADER = (errors.NoLeader.code, errors.NoLeader.text.encode())


def opened(id: int = 1, options: bytes = REQUIRE) -> bytes:
    return wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, id, options)


def created(id: int = 1, start_revision: int = 0, key: bytes = b"k") -> bytes:
    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, start_revision=start_revision))
    return wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, id, request.SerializeToString())


def closes(world: World, client: bytes = b"c") -> list[tuple[int, bytes]]:
    return [(one.status, one.payload) for one in world.inbox.get(client, []) if one.kind == Kind.STREAM_CLOSE]


def tick(world: World, out_of_touch: int | None, count: int = 1) -> None:
    """`out_of_touch` is what raft reports. None: apply hangs, so raft reports no contact. No other member serves."""
    since = NEVER_IN_TOUCH if out_of_touch is None else out_of_touch
    world.watchd.link.reports.raft = {"out_of_touch": since, "others_can_serve": 0}
    for _ in range(count):
        if out_of_touch is not None:
            world.apply_turn()
            world.feed.tick(1)
        world.to_watch.append(Tick())
        world.watchd.turn()


@pytest.mark.parametrize("election", [5, 10, 50])
@pytest.mark.parametrize("fault", ["partition", "apply hangs", "raft restarts"])
def test_streams_end_between_two_and_three_election_timeouts_after_the_fault(election: int, fault: str) -> None:
    world = World(election_ticks=election)
    world.ask(b"c", opened(1), created(1), opened(2))
    world.ask(b"old", opened(1, b""), created(1), opened(2, ACCEPTS_SHARED), created(2))
    tick(world, 0, 4 * election)
    for since in range(1, 3 * election - 2):
        assert since > 2 * election or not closes(world)
        tick(world, {"partition": since, "apply hangs": None, "raft restarts": NEVER_IN_TOUCH}[fault])
    assert closes(world) == [NO_LEADER] * 2
    world.put(b"k", b"v")
    tick(world, 0)
    assert not closes(world, b"old")
    assert [len(one.events) for one in world.responses(b"c")] == [0, 0], "created, and the last progress"


def test_before_the_end_a_watcher_learns_its_progress_unless_it_lacks_events() -> None:
    world = World()
    world.ask(b"quiet", opened(), created(key=b"quiet"))
    world.ask(b"future", opened(), created(start_revision=99))
    world.ask(b"paused", opened(), created(), wire.encode(Method.WATCH, Kind.STREAM_PAUSE, 0, 1, b""))
    world.put(b"k", b"v")
    tick(world, None, 30)
    for client, progress in ((b"quiet", [2]), (b"future", []), (b"paused", [])):
        assert [one.header.revision for one in world.responses(client) if not one.created] == progress
        assert world.inbox[client][-1].kind == Kind.STREAM_CLOSE


def test_elections_close_nothing() -> None:
    world = World()
    world.ask(b"c", opened(), created())
    for since in [*range(21)] * 3:
        tick(world, since)
    assert not closes(world)


def test_without_a_leader_a_new_stream_gets_the_history_and_lasts_an_election_timeout() -> None:
    world = World()
    world.put(b"k", b"v")
    tick(world, NEVER_IN_TOUCH, 50)
    world.ask(b"c", opened(), created(start_revision=1))
    tick(world, NEVER_IN_TOUCH, 9)
    assert ([len(one.events) for one in world.responses(b"c")], closes(world)) == ([0, 1], [])
    tick(world, NEVER_IN_TOUCH)
    assert closes(world) == [NO_LEADER]
    world.ask(b"c", opened(), created())
    tick(world, 0, 50)
    assert closes(world) == [NO_LEADER]


def test_requests_of_closed_streams_do_not_pile_up_while_apply_is_down() -> None:
    world = World()
    world.prompt = False
    for id in range(1, 6):
        world.ask(b"c", opened(id), created(id))
        tick(world, None, 25)
    assert closes(world) == [NO_LEADER] * 5
    assert (world.watchd.budget.total.held, world.watchd._clients.waiting) == (0, {})


def test_many_streams_are_closed_in_slices_also_if_the_client_does_not_read() -> None:
    world, count = World(), 2 * STEP_CLOSES + 1
    world.ask(b"c", *map(opened, range(1, count + 1)))
    world.step_seconds = TURN_SECONDS
    while not closes(world):
        tick(world, None)
    assert (len(closes(world)), world.watchd.busy) == (STEP_CLOSES, True)
    world.stalled.add(b"c")
    while world.watchd.busy:
        world.watchd.turn()
    world.stalled.clear()
    tick(world, None)
    assert sorted(record.id for record in world.inbox[b"c"]) == list(range(1, count + 1))


def test_a_stream_that_its_client_has_closed_is_forgotten() -> None:
    world = World()
    world.ask(b"c", opened(), wire.encode(Method.WATCH, Kind.STREAM_CLOSE, 0, 1, b""), opened(1, b""))
    tick(world, None, 50)
    assert not closes(world)


@pytest.mark.parametrize("apply_runs", [True, False])
def test_a_member_that_has_left_ends_every_native_stream(apply_runs: bool) -> None:
    world = World()
    world.prompt, reports = apply_runs, world.watchd.link.reports
    for client, options in ((b"c", REQUIRE), (b"plain", b""), (b"gateway", ACCEPTS_SHARED)):
        world.ask(client, opened(1, options), created())
    reports.apply_trouble = BEHIND
    for _ in range(10):
        assert not closes(world, b"plain")
        world.to_watch.append(Tick())
        world.watchd.turn()
    assert closes(world) == [NO_LEADER]
    assert closes(world, b"plain") == [(errors.Stopped.code, errors.Stopped.text.encode())]
    assert not closes(world, b"gateway")


def test_options() -> None:
    world = World()
    world.ask(b"chunks", opened(1, pb.WatchStreamOptions(chunks=True).SerializeToString()))
    world.ask(b"newer", opened(1, b"\x78\x01"), created())
    world.ask(b"c", opened(1, b"\xff"))
    tick(world, None, 50)
    assert world.chunked == {b"chunks"}
    assert closes(world, b"chunks") == closes(world, b"newer") == []
    assert closes(world) == [
        (errors.Code.INTERNAL, b"kvorum: the payload of a stream-open is not a WatchStreamOptions")
    ]
