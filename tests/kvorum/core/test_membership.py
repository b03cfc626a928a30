"""A client follows its cluster's members (docs/internals/protocol.md, C24)."""

from __future__ import annotations

import gc
import subprocess
import sys
import threading
from random import Random

import pytest

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import discovery
from kvorum.core.channel import DIAL_SECONDS
from kvorum.core.discovery import REFRESH_SECONDS
from kvorum.core.endpoints import Endpoints
from kvorum.core.login import Login
from kvorum.core.watch import State
from kvorum.sync import idle_engines
from kvorum.wire import Kind, Method
from tests.kvorum.fake import FakeNode
from tests.kvorum.harness import A, B, C, Harness
from tests.kvorum.simulated_client import Member, World, kill, reset
from tests.timing import HANG_SECONDS, eventually

NEAR = 0.001
BALANCER = "tcp://balancer:1"
TOKEN = pb.AuthenticateResponse(token="token").SerializeToString()


def replace_all(world, first):
    """Add two members, wait for the client's next Hello, and remove the first."""
    world.members += [Member(2, NEAR), Member(3, NEAR)]
    world.run(REFRESH_SECONDS + 1)
    first.is_removed = True
    kill(world, first)


@pytest.mark.parametrize("has_user", [False, True])
@pytest.mark.parametrize("is_disconnected", [False, True])
@pytest.mark.parametrize("protocol", ["native", "lookup"])
def test_an_idle_client_and_its_watch_outlive_the_only_listed_member(protocol, is_disconnected, has_user):
    with World(protocol, [NEAR], has_user=has_user) as world:
        watch = world.watch()
        world.run(1)
        if is_disconnected:
            reset(world, world.members[0])
        replace_all(world, world.members[0])
        world.run(1)
        assert watch.state is State.LIVE
        assert world.member_at(world.watches.current.endpoint).id != 1
        assert world.call(1).error is None


@pytest.mark.parametrize("refreshes", [120, 121])
def test_an_outage_while_the_client_is_idle_does_not_lengthen_its_dials_of_hidden_members(refreshes):
    with World("native", [NEAR] * 3, listed=1) as world:
        assert world.call(10).error is None
        listed, *hidden = world.members
        for member in hidden:
            member.state = "frozen"
        kill(world, listed)
        world.run(refreshes * REFRESH_SECONDS + 5)
        listed.state = "serving"
        assert world.call(1).error is None


def refresh_in_an_outage(refreshes):
    """Lose a balancer's connection, and fail the dials of some refreshes. Returns the harness and their endpoints."""
    harness = Harness(BALANCER)
    harness.read()
    harness.connect(members=(A, B, C))
    harness.answer(*harness.sent())
    harness.lose()
    dialed = []
    for _ in range(refreshes):
        harness.advance(harness.core.discovery.refresh_at - harness.now)
        dialed.append(harness.dial().endpoint)
        harness.advance(DIAL_SECONDS)
    return harness, dialed


def test_the_refreshes_of_an_idle_client_try_each_endpoint():
    _, dialed = refresh_in_an_outage(5)
    assert dialed == [BALANCER, A, B, C, BALANCER]


@pytest.mark.parametrize("is_dialing", [False, True])
@pytest.mark.parametrize("refreshes", range(4))
def test_after_an_outage_the_call_of_an_idle_client_dials_its_balancer_first(refreshes, is_dialing):
    harness, _ = refresh_in_an_outage(refreshes)
    if is_dialing:
        harness.advance(harness.core.discovery.refresh_at - harness.now)
        harness.dial()
    call = harness.read()
    assert harness.connect().endpoint == BALANCER
    harness.answer(*harness.sent())
    assert (call.finished, call.error) == (True, None)


def test_a_call_uses_the_connection_that_a_refresh_has_made():
    harness, _ = refresh_in_an_outage(1)
    harness.advance(harness.core.discovery.refresh_at - harness.now)
    connection = harness.connect(members=(A, B, C))
    harness.read()
    harness.advance(0)
    assert (harness.connection, connection.endpoint) == (connection, A)


def test_a_removed_member_is_not_dialed_again_unless_it_is_listed():
    with World("native", [NEAR] * 4, listed=2) as world:
        world.watch()
        world.run(1)
        first, listed, third, discovered = world.members
        listed.is_removed = discovered.is_removed = True
        world.run(REFRESH_SECONDS)
        world.sockets = world.open_sockets(first)
        for member in world.members:
            kill(world, member)
        world.call(10)
        assert {socket.member.id for socket in world.sockets} == {first.id, listed.id, third.id}


def told_of_one_member(harness):
    """Connect to a cluster of three, and get a list of one at the first refresh. Returns the MemberList record."""
    harness.read()
    harness.connect(members=(A, B, C))
    harness.advance(0)
    while records := [record for record in harness.sent() if record.kind == Kind.CALL]:
        harness.answer(records[-1], TOKEN if records[-1].method == Method.AUTHENTICATE else b"")
    harness.advance(REFRESH_SECONDS)
    (hello,) = harness.sent()
    assert hello.method == Method.HELLO
    harness.answer(hello, pb.HelloResponse(members=[pb.Endpoint(native=A)]).SerializeToString())
    assert list(harness.core.endpoints) == [A, B, C]
    (member_list,) = harness.sent()
    assert member_list.method == Method.MEMBER_LIST
    return member_list


@pytest.mark.parametrize(("count", "expected"), [(1, [A]), (3, [A, B, C])])
def test_a_list_of_one_member_counts_if_member_list_confirms_it(count, expected):
    harness = Harness(A)
    member_list = told_of_one_member(harness)
    harness.answer(member_list, pb.MemberListResponse(members=[pb.Member()] * count).SerializeToString())
    assert list(harness.core.endpoints) == expected


@pytest.mark.parametrize("is_accepted", [False, True])
def test_an_idle_client_whose_token_has_expired_logs_in_once(is_accepted):
    harness = Harness(A, login=Login("ada", "password"))
    harness.answer(told_of_one_member(harness), errors.InvalidAuthToken())
    harness.advance(0)
    (login,) = harness.sent()
    assert login.method == Method.AUTHENTICATE
    new_token = pb.AuthenticateResponse(token="new").SerializeToString()
    harness.answer(login, new_token if is_accepted else errors.AuthFailed())
    harness.advance(10 * REFRESH_SECONDS)
    assert [record.method for record in harness.sent() if record.kind == Kind.CALL] == [Method.HELLO] * is_accepted
    assert list(harness.core.endpoints) == [A, B, C]


@pytest.mark.parametrize("is_refused_again", [False, True])
def test_a_list_of_one_member_is_confirmed_after_the_login_too(is_refused_again):
    harness = Harness(A, login=Login("ada", "password"))
    harness.answer(told_of_one_member(harness), errors.InvalidAuthToken())
    harness.advance(0)
    harness.answer(*harness.sent(), pb.AuthenticateResponse(token="new").SerializeToString())
    harness.answer(harness.sent()[-1], pb.HelloResponse(members=[pb.Endpoint(native=A)]).SerializeToString())
    one_member = pb.MemberListResponse(members=[pb.Member()]).SerializeToString()
    harness.answer(*harness.sent(), errors.InvalidAuthToken() if is_refused_again else one_member)
    harness.advance(REFRESH_SECONDS / 2)
    assert harness.sent() == []
    assert list(harness.core.endpoints) == ([A, B, C] if is_refused_again else [A])


def test_other_hellos_do_not_postpone_the_refresh():
    """Each reconnect and each login sends one, but only a refresh confirms a list of one member."""
    with World("native", [NEAR] * 2, listed=1) as world:
        world.call(1)
        world.members[1].is_removed = True
        kill(world, world.members[1])
        for _ in range(4):
            world.run(REFRESH_SECONDS / 3)
            reset(world, world.members[0])
            world.call(1)
        assert len(world.calls.endpoints) == 1


def test_without_discovery_hello_is_not_repeated():
    harness = Harness(A, discover=False)
    harness.read()
    harness.connect(members=(A, B, C))
    harness.answer(*harness.sent())
    harness.advance(10 * REFRESH_SECONDS)
    assert (harness.sent(), list(harness.core.endpoints)) == ([], [A])


@pytest.mark.parametrize(("kept", "expected"), [([B, C], B), ([C], C), ([], A)])
def test_the_turn_of_a_forgotten_endpoint_passes_to_the_next(kept, expected):
    endpoints = Endpoints([A], Random(0), spread=False)
    endpoints.learn([B, C])
    endpoints.prefer(B)
    endpoints.retain(kept)
    assert (list(endpoints), endpoints.next()) == ([A, *kept], expected)


# ---- the synchronous client


@pytest.fixture
def hurried(monkeypatch):
    """Short periods, and a thread that serves no client of another test."""
    monkeypatch.setattr(discovery, "REFRESH_SECONDS", 0.002)
    monkeypatch.setattr(idle_engines, "next_beat", lambda now, _: now + 0.0005)
    monkeypatch.setattr(idle_engines, "_by_process", {})


def test_a_synchronous_client_follows_without_a_call(hurried):
    with FakeNode() as second, FakeNode() as first, kvorum.client(first.address) as client:
        client.get("k")
        first.members = [second.endpoint]
        eventually(lambda: second.address in client._channel.endpoints, what="the new member")
        first.close()
        client.get("k")  # without a session, a put would fail if it were sent on the closed connection
        client.put("k", "v")
        assert second.store.kvs[b"k"].value == b"v"


def test_the_thread_runs_no_callback_and_does_not_keep_drive_from_sending(hurried):
    threads = []
    with FakeNode() as node, kvorum.client(node.address) as client:
        client.get("k")
        for _ in range(300):
            call = client.submit(Method.RANGE, b"", lambda _: threads.append(threading.current_thread()))
            client.drive()
            assert call.id
            client.wait(call)
    assert threads == [threading.current_thread()] * 300


@pytest.mark.parametrize("is_closed", [False, True])
def test_the_thread_ends_with_the_last_client(hurried, is_closed):
    with FakeNode() as node:
        before = set(threading.enumerate())
        clients = [kvorum.client(node.address), kvorum.client(node.address)]
        assert [client.get("k")[0] for client in clients] == [None, None]
        started = [thread for thread in set(threading.enumerate()) - before if thread.name == "kvorum-members"]
        assert started
        while is_closed and clients:
            clients.pop().close()
        clients.clear()

        def has_ended():
            gc.collect()
            return not any(thread.is_alive() for thread in started)

        eventually(has_ended, what="the end of the thread")


BLOCKS_A_SIGNAL = """
client.get("k")
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.kill(os.getpid(), signal.SIGTERM)
client.get("k")
print(signal.sigwait([signal.SIGTERM]) == signal.SIGTERM)
"""
EXITS_DURING_A_PUMP = """
idle_engines.JOIN_SECONDS = 60
idle_engines.next_beat = lambda now, _: now + 60
client.get("k")
is_pumping = threading.Event()

def wait(seconds):
    client._engine._io[0].wait = poll
    is_pumping.set()
    time.sleep(0.2)
    return []

poll = client._engine._io[0].wait
client._engine._io[0].wait = wait
idle_engines._by_process[os.getpid()]._bell.ring()
is_pumping.wait()
"""


@pytest.mark.parametrize(
    ("before_import", "program"),
    [("", BLOCKS_A_SIGNAL), ("atexit.register(lambda: print(not client._engine._lock))", EXITS_DURING_A_PUMP)],
    ids=["signal", "exit"],
)
def test_the_thread_takes_no_blocked_signal_and_holds_no_lock_at_the_exit(before_import, program):
    with FakeNode() as node:
        lines = [
            "import atexit, os, signal, threading, time",
            before_import,
            "import kvorum; from kvorum.sync import idle_engines",
            f"client = kvorum.client({node.address!r})",
            program,
        ]
        done = subprocess.run([sys.executable, "-c", "\n".join(lines)], capture_output=True, timeout=HANG_SECONDS)
    assert (done.returncode, done.stdout) == (0, b"True\n"), done.stderr


def test_no_thread_outlives_the_closing_of_the_last_client():
    program = """
import threading, weakref
from kvorum.sync import idle_engines

class Engine:
    def pump(self): ...

engine = Engine()
for _ in range(20):
    idle_engines.add(pump := weakref.WeakMethod(engine.pump))
    idle_engines.discard(pump)
    assert threading.active_count() == 1
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=HANG_SECONDS)
