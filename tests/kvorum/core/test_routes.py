"""How calls and watches find a member that serves them (docs/internals/protocol.md, C9 to C16)."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections import Counter
from collections.abc import Callable
from random import Random

import pytest

import kvorum
import kvorum.aio
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._client.wakeup import Mailbox
from kvorum._connections import resolver
from kvorum.core.channel import DIAL_SECONDS
from kvorum.core.endpoints import REDIAL_SECONDS, Endpoints
from kvorum.core.probe import PROBE_SECONDS
from kvorum.core.watch import RESPONSE_BYTES, State, Watch
from kvorum.core.watch_channel import PROGRESS_SECONDS, WatchChannel
from kvorum.core.watch_routes import FALLBACK_SECONDS
from kvorum.wire import Kind, Method
from tests.kvorum import harness as calls
from tests.kvorum.fake import FakeNode
from tests.kvorum.watch_harness import CLUSTER, Harness, events, header
from tests.timing import HANG_SECONDS

Start = Callable[..., FakeNode]

# ---- calls


def test_clients_of_a_failed_member_spread_over_all_others() -> None:
    moves: Counter[str | None] = Counter()
    for seed in range(300):
        endpoints = Endpoints(["a"], Random(seed))
        endpoints.learn("bcd")
        tried = []
        for now in range(0, 32, 4):
            tried.append(endpoints.choose(now))
            endpoints.failed(endpoints.next(), now + 2, "silent")
        assert (set(tried[::2]), sorted(tried[1:6:2]), tried[7]) == ({"a"}, list("bcd"), tried[1])
        moves[tried[1]] += 1
    assert all(70 <= moves[one] <= 130 for one in "bcd")


@pytest.mark.parametrize(("advertised", "moves"), [((calls.B,), True), ((calls.A, calls.A), True), ((calls.A,), False)])
def test_a_member_without_leader_is_left_if_the_endpoint_may_be_a_balancer(
    advertised: tuple[str, ...], moves: bool
) -> None:
    harness = calls.Harness(discover=False)
    read = harness.read()
    first = harness.connect(members=advertised)
    harness.sent()
    harness.advance(PROBE_SECONDS)
    for probe in harness.sent():
        harness.answer(probe, pb.StatusResponse().SerializeToString())
    assert (harness.core.current is not first) == moves
    if moves:
        harness.advance(0.1)
        harness.connect(member=2, members=advertised)
        harness.answer(*harness.sent(), b"found")
        assert read.reply == b"found"


def test_calls_to_a_new_cluster_fail_although_the_old_members_are_gone() -> None:
    harness = calls.Harness()
    read = harness.read()
    harness.connect(members=(calls.A, calls.B))
    harness.lose()
    gone = harness.dial()
    harness.advance(0.05)
    harness.lose(gone)
    harness.connect(cluster=8)
    assert isinstance(read.error, errors.Refused)
    assert "cluster 8" in str(read.error)


def test_every_address_of_a_name_is_tried(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    port, answers = node.address.rpartition(":")[2], [["127.0.0.2"], [], ["127.0.0.2", "127.0.0.3", "127.0.0.1"]]

    def getaddrinfo(*_: object, **__: object) -> list[object]:
        if hosts := answers.pop(0):
            return [(socket.AF_INET, 0, 0, "", (host, 0)) for host in hosts]
        raise socket.gaierror("no such name")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with kvorum.client(f"store.test:{port}", spread=False) as client:
        assert client.put("k", "v")
    assert not answers


def test_dials_start_at_a_random_address_and_then_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    def first_address(names: resolver.Resolver) -> str:
        names.start("name").done.recv(1)
        address = names.take("name")[0]
        names.dialed("name", address)
        return address

    monkeypatch.setattr(resolver, "resolve", lambda _: list("abc"))
    assert {first_address(resolver.Resolver(spread=True)) for _ in range(80)} == set("abc")
    in_order = resolver.Resolver(spread=False)
    assert "".join(first_address(in_order) for _ in range(6)) == "abcabc"


@pytest.mark.integration
def test_a_silent_name_server_blocks_nothing_and_costs_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    asked, release = [], threading.Event()

    def resolve(name: str) -> list[str]:
        asked.append(name)
        release.wait()
        return []

    async def main() -> None:
        async with kvorum.aio.client("store.test", timeout=0.15, dial_timeout=0.01) as client:
            with pytest.raises(errors.Unreachable):
                await client.get("k")

    monkeypatch.setattr(resolver, "resolve", resolve)
    try:
        asyncio.run(main())
    finally:
        release.set()
    assert len(asked) == 1


# ---- the port for watches


def through(via: str) -> Harness:
    harness = Harness(nodes=1)
    harness.core = WatchChannel(Random(0))
    harness.hello.members[0].native = "tcp://n1:1"
    harness.core.learn(harness.hello, via)
    harness.add(Watch(b"k"))
    return harness


def answer_hello(harness: Harness, *, watches: bool = True, cluster: int = CLUSTER) -> str:
    connection = harness.connect()
    (hello,) = harness.sent()
    assert pb.HelloRequest.FromString(hello.payload).watches
    response = pb.HelloResponse(header=pb.ResponseHeader(cluster_id=cluster), protocol=1, watches=watches)
    batch = wire.encode(Method.HELLO, Kind.REPLY, 0, hello.id, response.SerializeToString())
    harness.core.received(connection, batch, harness.now)
    return connection.endpoint


def test_a_forwarded_port_carries_watches_without_broadcasts() -> None:
    harness = through("tcp://outside:9")
    assert answer_hello(harness) == "tcp://outside:9"
    assert not harness.created()[1].broadcast


def test_a_request_port_that_keeps_the_connection_gets_no_watch() -> None:
    harness = through("tcp://outside:9")
    answer_hello(harness, watches=False)
    assert harness.core.current is None
    assert harness.sent() == []


def test_a_request_port_of_another_cluster_is_not_used() -> None:
    harness = through("tcp://outside:9")
    answer_hello(harness, cluster=8)
    assert (harness.core.current, harness.core.needs_hello) == (None, True)


@pytest.mark.parametrize("fault", ["refused", "silent", "another cluster"])
def test_the_request_port_replaces_a_watch_port_that_does_not_work(fault: str) -> None:
    harness = through("tcp://n1:1")
    harness.advance(0)
    (connection,) = harness.core.opening
    harness.core.opening.clear()
    assert connection.endpoint == "tcp://n1:2"
    if fault == "silent":
        harness.advance(FALLBACK_SECONDS)
    elif fault == "refused":
        harness.core.lost(connection, harness.now, fault)
    else:
        harness.core.connected(connection, harness.now)
        harness.say(connection.probe_stream, pb.WatchResponse(header=pb.ResponseHeader(cluster_id=8)))
    assert answer_hello(harness) == "tcp://n1:1"


def test_a_watch_port_that_has_worked_is_tried_again() -> None:
    harness = through("tcp://n1:1")
    harness.connect()
    harness.say_created(harness.created()[0])
    harness.lose()
    assert harness.connect().endpoint == "tcp://n1:2"


def test_the_dial_of_a_failed_port_gives_way_to_a_new_one() -> None:
    harness = through("tcp://first:9")
    answer_hello(harness)
    harness.lose()
    assert harness.connect().endpoint == "tcp://first:9"
    harness.core.learn(harness.hello, "tcp://second:9")
    harness.advance(0)
    assert harness.core.current.endpoint == "tcp://second:9"


@pytest.mark.parametrize(
    ("timed_out", "has_other_failed", "expected"),
    [(True, False, "tcp://other:9"), (True, True, "tcp://first:9"), (False, False, "tcp://first:9")],
)
def test_a_timeout_leads_to_another_port_unless_that_has_failed(timed_out, has_other_failed, expected) -> None:
    harness = through("tcp://first:9")
    answer_hello(harness)
    harness.say_created(harness.created()[0])
    harness.core.learn(harness.hello, "tcp://other:9")
    if has_other_failed:
        harness.core.endpoints.failed("tcp://other:9", harness.now, "does not answer")
    harness.core.current.timed_out = timed_out
    harness.lose()
    assert harness.connect().endpoint == expected


@pytest.mark.parametrize(("timed_out", "seconds"), [(True, REDIAL_SECONDS), (False, DIAL_SECONDS)])
def test_hello_has_a_short_limit_only_after_a_timeout(timed_out, seconds) -> None:
    harness = through("tcp://first:9")
    answer_hello(harness)
    harness.say_created(harness.created()[0])
    harness.core.learn(harness.hello, "tcp://other:9")
    harness.core.current.timed_out = timed_out
    harness.lose()
    assert harness.connect().give_up_at - harness.now == pytest.approx(seconds)


# ---- a watch delivers, or fails


@pytest.mark.parametrize("notify", [False, True])
def test_an_idle_watch_advances_without_telling_its_reader(notify: bool) -> None:
    harness = Harness()
    stream = harness.live(watch := Watch(b"k", progress_notify=notify))
    probe = harness.core.current.probe_stream
    harness.say(probe, pb.WatchResponse(header=header(10), watch_id=-1))
    for revision, covered in (20, None), (25, pb.AllStreams(except_streams=[stream])), (30, pb.AllStreams()):
        harness.advance(PROGRESS_SECONDS)
        assert [record.id for record in harness.sent()] == [probe]
        harness.say(probe, pb.WatchResponse(header=header(revision), watch_id=-1, all_streams=covered))
        if revision < 30:  # an older node, or a stream that is behind
            assert ([record.id for record in harness.sent()], watch.next < revision) == ([stream], True)
            harness.say(stream, pb.WatchResponse(header=header(revision), watch_id=-1))
        assert (harness.sent(), watch.next) == ([], revision + 1)
    harness.lose()
    harness.connect()
    assert (harness.created()[1].start_revision, harness.given()) == (31, [])


@pytest.mark.parametrize(("read", "state"), [(11, State.OVER), (12, State.LIVE)], ids=["restored", "lagging"])
def test_a_read_decides_about_a_watch_that_is_resumed_at_an_earlier_revision(read: int, state: State) -> None:
    harness, watch = Harness(), Watch(b"k")
    harness.say(harness.live(watch), events(12))
    harness.lose()
    harness.connect()
    harness.say_created(harness.created()[0], 11)
    harness.core.checked(harness.core.check(), pb.RangeResponse(header=header(read)))
    assert (watch.state, harness.core.doubts) == (state, {})


def test_a_watch_from_a_future_revision_is_not_in_doubt() -> None:
    harness = Harness()
    harness.live(Watch(b"k", start_revision=50))
    harness.lose()
    harness.connect()
    harness.say_created(harness.created()[0])
    assert not harness.core.doubts


def test_all_fragments_count_towards_the_backlog() -> None:
    harness, watch, parts = Harness(), Watch(b"k"), (events(11, fragment=True), events(11))
    stream = harness.live(watch)
    for part in parts:
        harness.say(stream, part)
    assert watch.delivered_bytes == RESPONSE_BYTES + sum(part.ByteSize() for part in parts)


def test_watches_fail_when_the_cluster_has_gone_back(node: FakeNode) -> None:
    async def main() -> None:
        async with kvorum.aio.client(node.address) as client:
            await client.put("k", "")
            with kvorum.client(node.address) as other:
                responses, _ = other.watch("k")
                async with client.watch("k") as watch:
                    node.store.revision = 1
                    node.cut_watches()
                    with pytest.raises(errors.Refused, match="gone back from 2 to 1"):
                        await anext(watch)
                with pytest.raises(errors.Refused, match="gone back from 2 to 1"):
                    next(responses)

    asyncio.run(asyncio.wait_for(main(), HANG_SECONDS))


def test_an_iteration_after_a_failed_start_does_not_wait_for_ever() -> None:
    async def main() -> None:
        async with kvorum.aio.client("127.0.0.1:1", timeout=0.02) as client:
            watch = client.watch("k")
            for _ in range(2):
                with pytest.raises(errors.Unreachable):
                    await anext(watch)

    asyncio.run(asyncio.wait_for(main(), HANG_SECONDS))


def test_a_blocked_callback_holds_up_no_iterator(node: FakeNode) -> None:
    blocked, release = threading.Event(), threading.Event()

    def block(_: object) -> None:
        blocked.set()
        release.wait()

    with kvorum.client(node.address) as client:
        client.add_watch_callback("k", block)
        client.put("k", "v")
        assert blocked.wait(HANG_SECONDS)
        assert client.watch_once("k", HANG_SECONDS, start_revision=1).value == b"v"
        release.set()


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, GeneratorExit])
def test_any_exception_of_a_callback_is_reported(
    kind: type[BaseException], node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    reported: Mailbox[BaseException] = Mailbox()
    got: list[object] = []

    def fail(what: object) -> None:
        got.append(what)
        raise kind

    monkeypatch.setattr(threading, "excepthook", lambda args: reported.put(args.exc_value))
    with kvorum.client(node.address) as client:
        client.add_watch_callback("k", fail)
        client.put("k", "v")
        error = reported.get(30)
        assert error is not None
        assert not isinstance(error, SystemExit), "the default hook ignores it"
        assert isinstance(error.__cause__ or error, kind)
        assert isinstance(got[-1], errors.Refused)
