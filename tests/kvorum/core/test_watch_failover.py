"""Watches and waiters leave a member that has no leader."""

from __future__ import annotations

import math
import struct
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import CallDeadline, Pause, Steps, WatchOnce
from kvorum.core.api import Request
from kvorum.core.endpoints import BACKOFF_MAX
from kvorum.core.watch import State, Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_routes import LEADERLESS_SECONDS
from kvorum.recipes.barrier import BaseBarrier, BaseDoubleBarrier
from kvorum.recipes.queue import EntryLost, QueueEntry
from kvorum.results import WatchResponse
from kvorum.wire import Kind
from tests.kvorum.watch_harness import Harness, events, header, revisions


def endpoint(harness: Harness) -> str:
    assert harness.core.current is not None
    return harness.core.current.endpoint


def test_a_watch_resumes_at_another_member_after_its_last_progress() -> None:
    harness = Harness(nodes=3)
    stream = harness.live(Watch(b"k"))
    first = endpoint(harness)
    harness.say(stream, pb.WatchResponse(header=header(20)))
    harness.say(stream, events(21, fragment=True))
    harness.close(stream, errors.NoLeader())
    assert (harness.given(), harness.core.needs_hello) == ([], False)
    assert [f"tcp://n{member}:2" for member in harness.leaderless] == [first]
    assert harness.connect().endpoint != first
    stream, request = harness.created()
    assert request.start_revision == 21
    harness.say_created(stream, 15)  # this member is behind
    harness.close(stream, errors.NoLeader())
    harness.connect()
    stream, request = harness.created()
    harness.say_created(stream, 30)
    harness.say(stream, events(21))
    assert (request.start_revision, revisions(harness.given()[-1])) == (21, [21])


@pytest.mark.parametrize("cause", ["connection", "token"])
def test_a_reader_that_asks_for_it_is_told_of_a_lost_stream(cause: str) -> None:
    harness = Harness()
    watch = Watch(b"k")
    watch.tells_interruptions = True
    stream = harness.live(watch)
    if cause == "token":
        reason = f"rpc error: code = InvalidArgument desc = {errors.AuthOldRevision.text}"
        harness.say(stream, pb.WatchResponse(canceled=True, cancel_reason=reason))
    else:
        harness.lose()
    harness.lose()  # the watch has not been live since
    (notice,) = harness.given()
    assert isinstance(notice, WatchResponse)
    assert (notice.revision, notice.events, watch.next) == (0, (), 11)


def test_a_watch_that_follows_a_broadcast_moves_when_the_probe_stream_ends() -> None:
    harness, topic = Harness(), bytes(16)
    watch = harness.add(Watch(b"k"))
    connection = harness.connect()
    opened = {one.id: one.payload for one in harness.sent() if one.kind == Kind.STREAM_OPEN}
    assert pb.WatchStreamOptions.FromString(opened[connection.probe_stream]).require_leader
    harness.say(watch.stream, pb.WatchResponse(header=header(10), created=True, topic=topic, broadcast="tcp://n:3"))
    harness.core.published(connection, struct.pack("<16sQQ", topic, 11, 14), harness.now)
    assert watch.state is State.SUBSCRIBED
    harness.close(connection.probe_stream, errors.NoLeader())
    assert harness.connect().endpoint != connection.endpoint
    assert harness.created()[1].start_revision == 15


@pytest.mark.parametrize("nodes", [1, 3])
def test_without_any_leader_the_members_are_tried_in_turn_with_backoff(nodes: int) -> None:
    harness = Harness(nodes)
    stream = harness.live(Watch(b"k"))
    tried, began = [], harness.now
    for _ in range(30):
        harness.close(stream, errors.NoLeader())
        harness.advance(max(0.0, harness.core.wake_at - harness.now))
        tried.append(harness.connect().endpoint)
        stream, _ = harness.created()
        harness.say_created(stream)
    assert len(set(tried[-nodes:])) == nodes
    assert harness.now - began > 3 * BACKOFF_MAX
    assert harness.core.needs_hello, "the members may have changed"
    assert harness.given() == [None] * 30

    harness.now += LEADERLESS_SECONDS
    harness.say(stream, events(11))
    assert revisions(harness.given()[0]) == [11]
    assert endpoint(harness) not in harness.core.endpoints.reasons()


@pytest.mark.parametrize("hello_seconds", [0.0, 0.5])
def test_without_discovery_the_watch_follows_the_calls_to_another_member(hello_seconds: float) -> None:
    harness = Harness(discover=False)
    harness.close(harness.live(Watch(b"k")), errors.NoLeader())
    assert (harness.leaderless, harness.core.needs_hello) == ([1], True)
    harness.advance(hello_seconds)
    harness.hello.header.member_id = 2
    harness.core.learn(harness.hello, "tcp://n2:1", others=False)
    harness.advance(0)
    assert endpoint(harness) == "tcp://n2:2"


def found(revision: int, *created: int) -> pb.RangeResponse:
    return pb.RangeResponse(header=header(revision), kvs=[pb.KeyValue(key=b"k", create_revision=at) for at in created])


NO_KEEPER: Any = None


def without_deadlines(steps):
    """The same steps for a client without a timeout, which answers each CallDeadline itself."""
    step = next(steps)
    while True:
        try:
            answer = math.inf if isinstance(step, CallDeadline) else (yield step)
        except errors.KvorumError as error:
            step = steps.throw(error)
        else:
            step = steps.send(answer)


def waiting(lease: Any, until: float) -> Steps[int]:
    """The wait of an entry that was created at revision 5."""
    entry = QueueEntry(NO_KEEPER, b"q/", lease.ttl, lease)
    entry.key, entry.revision = b"q/1", 5
    return without_deadlines(entry._wait(until))


def compact_during_wait(steps: Steps[Any]) -> None:
    """The recipe reads a key that was created at revision 3, and its watch ends with Compacted."""
    next(steps)
    assert isinstance(steps.send(found(10, 3)), WatchOnce)
    assert isinstance(steps.throw(errors.Compacted()), Request)


def test_a_waiter_reads_again_if_its_history_is_compacted_while_it_moves() -> None:
    lease: Any = SimpleNamespace(id=1, ttl=10, lost=False)
    for steps in (waiting(lease, math.inf), BaseBarrier(b"k")._wait(math.inf)):
        compact_during_wait(steps)
        step = steps.send(found(50, 3))
        assert isinstance(step, WatchOnce)
        assert step.options["start_revision"] == 51


@pytest.mark.parametrize("now", [found(50), found(50, 40)], ids=["open", "closed again"])
def test_a_barrier_that_opened_in_the_compacted_history_lets_its_waiter_pass(now: pb.RangeResponse) -> None:
    steps = BaseBarrier(b"k")._wait(math.inf)
    compact_during_wait(steps)
    with pytest.raises(StopIteration) as done:
        steps.send(now)
    assert done.value.value is True


@pytest.mark.parametrize(("written", "passes"), [([], False), ([4], False), ([20], True)])
def test_a_double_barrier_reads_the_ready_key_after_a_compaction(written: list[int], passes: bool) -> None:
    lease: Any = SimpleNamespace(id=1)
    steps = BaseDoubleBarrier(NO_KEEPER, b"b", 2, lease)._wait_ready(10, math.inf, None)
    assert isinstance(next(steps), WatchOnce)
    assert isinstance(steps.throw(errors.Compacted()), Request)
    now = pb.RangeResponse(header=header(50), kvs=[pb.KeyValue(mod_revision=at) for at in written])
    if passes:
        with pytest.raises(StopIteration, match="True"):
            steps.send(now)
    else:
        assert steps.send(now) == WatchOnce(b"b/ready", math.inf, {"start_revision": 51, "filters": ["nodelete"]})


def test_a_waiter_outlasts_an_outage_while_its_lease_lives() -> None:
    lease: Any = SimpleNamespace(id=1, ttl=10, lost=False)
    steps = waiting(lease, math.inf)
    read = next(steps)
    for error in errors.NoLeader(), errors.DeadlineExceeded(), errors.Unreachable():
        assert isinstance(steps.throw(error), Pause)
        assert next(steps) == read
    steps.send(found(10))
    assert isinstance(steps.throw(errors.NoLeader()), Pause)
    assert next(steps) == read
    lease.lost = True
    assert isinstance(steps.throw(errors.NoLeader()), Pause)
    with pytest.raises(EntryLost):
        next(steps)


@pytest.mark.parametrize(
    ("error", "timeout"),
    [(errors.NoLeader, 0), (errors.PermissionDenied, math.inf), (errors.TooManyRequests, math.inf)],
)
def test_other_errors_and_the_timeout_end_the_wait(error: type[errors.KvorumError], timeout: float) -> None:
    lease: Any = SimpleNamespace(id=1, ttl=10, lost=False)
    steps = waiting(lease, timeout)
    next(steps)
    with pytest.raises(error):
        steps.throw(error())


def test_a_hello_from_before_a_refusal_does_not_count_as_a_new_login() -> None:
    harness = Harness()
    core = harness.core = WatchChannel(Random(0), has_user=True)
    core.learn(harness.hello, "tcp://n1:1", token=b"old")
    harness.close(harness.live(Watch(b"k")), errors.InvalidAuthToken())
    core.learn(harness.hello, "tcp://n1:1", token=b"old")
    assert core.needs_hello
    core.learn(harness.hello, "tcp://n1:1", token=b"old", replaces=b"old")
    assert not core.needs_hello, "a login may return the same token"
