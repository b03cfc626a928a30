"""Our own ZeroMQ sockets among themselves and with libzmq's: what is sent arrives whole, in order, once, within limits.

tests/native/test_zmtp_hostile.py has those who mean harm.
"""

from __future__ import annotations

import errno
import random
import socket
import threading
from pathlib import Path

import pytest
import zmq

from native.poller import Dealer, Poller, Router
from tests.conftest import PortBlock
from tests.support.talks import LONG, Context, Lone, Place, heard, is_cut_off, libzmq, until
from tests.support.zmtp import GREETING, MORE, frame, ready
from tests.timing import upper_bound

SIZES = (0, 1, 255, 256, 65_535, 65_536, 1 << 20, 8 << 20)


@pytest.fixture(params=["ipc", "tcp"])
def place(request: pytest.FixtureRequest, tmp_path: Path, ports: PortBlock) -> Place:
    return Place(str(tmp_path / "s")) if request.param == "ipc" else Place("127.0.0.1", str(ports.base))


@pytest.fixture
def path(tmp_path: Path) -> Place:
    """For what is the same over TCP."""
    return Place(str(tmp_path / "s"))


def pair(context: Context, place: Place, libzmqs: str) -> tuple[Lone, Lone]:
    """Who calls and who listens, one of which may be libzmq's."""
    if libzmqs == "listener":
        router = libzmq(context, zmq.ROUTER)
        router.bind(place.url)
        listener = Lone(router)
    else:
        listener = place.listener()
    if libzmqs == "caller":
        dealer = libzmq(context, zmq.DEALER)
        dealer.connect(place.url)
        return Lone(dealer), listener
    return Lone(Dealer(*place, queue_offline=True)), listener


# ---- with whoever speaks ZeroMQ


@pytest.mark.parametrize("libzmqs", ["caller", "listener", "neither"])
def test_messages_of_every_size_go_there_and_back(context: Context, place: Place, libzmqs: str) -> None:
    caller, listener = pair(context, place, libzmqs)
    for size in SIZES:
        sent = random.Random(size).randbytes(size)
        assert caller.send(sent) == 0
        [[name, came]] = listener.take(1, caller)
        assert (len(came), came == sent) == (size, True)
        assert listener.send(came, to=name) == 0
        [[back]] = caller.take(1, listener)
        assert (len(back), back == sent) == (size, True)


@pytest.mark.parametrize("libzmqs", ["caller", "listener", "neither"])
def test_a_body_is_a_part_of_its_own(context: Context, place: Place, libzmqs: str) -> None:
    """Also where the kernel takes the message in pieces, and where it waits for a connection."""
    caller, listener = pair(context, place, libzmqs)
    sent = [
        [random.Random(size).randbytes(size), bytes([size % 251]) * other]
        for size in SIZES
        for other in (1, 255, 1 << 20)
    ]
    for head, body in sent:
        assert caller.send(head, body=body) == 0
    came = listener.take(len(sent), caller)
    assert [parts[1:] for parts in came] == sent
    for name, head, body in came:
        assert listener.send(head, name, body) == 0
    assert caller.take(len(sent), listener) == sent


@pytest.mark.parametrize("libzmqs", ["caller", "listener", "neither"])
def test_thousands_of_small_messages_keep_their_order(context: Context, place: Place, libzmqs: str) -> None:
    caller, listener = pair(context, place, libzmqs)
    sent = [b"%d" % i * (i % 7) for i in range(5000)]
    for message in sent:
        assert caller.send(message) == 0
    came = listener.take(len(sent), caller)
    assert [message for _, message in came] == sent
    for name, message in came:
        assert listener.send(message, to=name) == 0
    assert caller.take(len(sent), listener) == [[message] for message in sent]


PARTS = [[b""], [b"a", b"b"], [b"", b""], [b"1", b"2", b"3", b"4", b"5"], [b"x" * 300_000] * 6, [b"end"]]


def test_a_listener_keeps_the_first_three_parts_of_a_message(context: Context, place: Place) -> None:
    dealer, listener = libzmq(context, zmq.DEALER), place.listener()
    dealer.connect(place.url)
    for parts in PARTS:
        dealer.send_multipart(parts)
    assert [parts[1:] for parts in listener.take(len(PARTS))] == [parts[:3] for parts in PARTS]


def test_a_caller_keeps_the_first_four_parts_of_a_message(context: Context, place: Place) -> None:
    router, caller = libzmq(context, zmq.ROUTER), Lone(Dealer(*place, queue_offline=True))
    router.bind(place.url)
    caller.send(b"here")
    until(lambda: router.poll(0), caller)
    name, _ = router.recv_multipart()
    for parts in PARTS:
        router.send_multipart([name, *parts])
    assert caller.take(len(PARTS)) == [parts[:4] for parts in PARTS]


def test_other_kinds_of_sockets_are_heard(context: Context, place: Place) -> None:
    """A REQ puts an empty part before its own; a ROUTER must have named us before it can speak first."""
    listener = place.listener()
    req, router = libzmq(context, zmq.REQ), libzmq(context, zmq.ROUTER)
    req.connect(place.url)
    req.send(b"question")
    [[_, *parts]] = listener.take(1)
    assert parts == [b"", b"question"]
    router.setsockopt(zmq.CONNECT_ROUTING_ID, b"you")
    router.connect(place.url)
    router.send_multipart([b"you", b"hello"])
    [[name, hello]] = listener.take(1)
    assert (hello, listener.send(b"hello, too", to=name)) == (b"hello", 0)
    until(lambda: router.poll(0), listener)
    assert router.recv_multipart() == [b"you", b"hello, too"]


@pytest.mark.alone
def test_pings_may_come_amid_a_message(context: Context, place: Place) -> None:
    """libzmq sends its heartbeats between any two parts, and who gets no answer to them leaves."""
    listener, dealer = place.listener(), libzmq(context, zmq.DEALER)
    dealer.setsockopt(zmq.HEARTBEAT_IVL, 1)
    dealer.setsockopt(zmq.HEARTBEAT_TIMEOUT, int(1000 * upper_bound(2)))
    dealer.connect(place.url)
    for i in range(100):
        dealer.send_multipart([b"%d" % i, b"x" * 10_000] + [b"y" * 10_000] * 30)
    came = listener.take(100)
    assert [parts[1] for parts in came] == [b"%d" % i for i in range(100)]
    assert len({name for name, *_ in came}) == 1, "over one connection"


def test_every_connection_gets_its_turn(path: Place) -> None:
    listener = path.listener()
    with path.connect() as many, path.connect() as few:
        many.sendall(b"".join(frame(b"m") for _ in range(1000)))
        listener.turn(LONG)
        few.sendall(frame(b"f") * 3)
        listener.turn()
        order = b"".join(message for _, message in listener.take(1003))
    assert order.rindex(b"f") < 6
    assert order.count(b"m") == 1000


def test_one_listener_listens_in_several_places(tmp_path: Path, ports: PortBlock) -> None:
    places = [Place(str(tmp_path / "s")), Place("127.0.0.1", str(ports.base))]
    listener = Lone(Router([place.listen().detach() for place in places]))
    for place in places:
        caller = Lone(Dealer(*place, queue_offline=True))
        caller.send(place.url.encode())
        [[name, message]] = listener.take(1, caller)
        assert message == place.url.encode()
        assert listener.address(name) == (place.host if place.port else "")
    assert listener.address(b"x" * len(name)) is None


# ---- limits


def test_a_message_over_the_limit_ends_its_connection(place: Place) -> None:
    """What came before it is taken, and nothing of it passes for messages, as these zeros might."""
    listener = place.listener(message_max=1000)
    largest, beyond = frame(b"x" * 1000), frame(b"x" * 1001)
    with place.connect() as good, place.connect() as bad:
        good.sendall(largest)
        bad.sendall(largest + frame(bytes(120_000)))
        assert sorted(len(message) for _, message in listener.take(2)) == [1000, 1000]
        assert is_cut_off(bad, listener)
        assert listener.taken() == []
        good.sendall(frame(b"y" * 500, MORE) + frame(b"y" * 400))
        assert len(listener.take(1)) == 1
        good.sendall(frame(b"y" * 500, MORE) + beyond)
        assert is_cut_off(good, listener)
    assert listener.taken() == []


def test_a_message_of_empty_parts_has_a_limit_too(path: Place) -> None:
    listener = path.listener(message_max=1000)
    with path.connect() as client:
        client.sendall(frame(b"", MORE) * 400 + frame(b""))
        assert len(listener.take(1)) == 1
        client.sendall(frame(b"", MORE) * 600)
        assert is_cut_off(client, listener)


def test_memory_is_taken_for_what_has_come_not_for_what_was_announced(path: Place) -> None:
    def pages() -> int:
        return int(Path("/proc/self/statm").read_text().split()[0])

    listener, before = path.listener(), pages()
    with path.connect() as liar, path.connect() as other:
        liar.sendall(frame(b"begun", length=1 << 40))
        other.sendall(frame(b"x"))
        assert [message for _, message in listener.take(1)] == [b"x"]
        assert pages() - before < 1 << 15
        liar.sendall(b"still here")


def test_who_does_not_read_has_a_full_queue_and_then_all_of_it_in_order(path: Place) -> None:
    listener, client = path.listener(queue_max=5), Lone(Dealer(*path, queue_offline=True))
    client.send(b"here")
    [[name, _]] = listener.take(1, client)
    sent = [random.Random(i).randbytes(1 << 20) for i in range(5)]
    assert [listener.send(message, to=name) for message in sent] == [0] * 5
    assert listener.send(b"one more", to=name) == errno.EAGAIN
    came = client.take(5, listener)
    assert [message for [message] in came] == sent
    assert listener.send(b"again", to=name) == 0
    assert client.take(1, listener) == [[b"again"]]


def test_a_wait_ends_once_when_a_queue_that_has_refused_a_message_is_empty(path: Place) -> None:
    listener, client = path.listener(queue_max=1), Lone(Dealer(*path, queue_offline=True))
    client.send(b"here")
    [[name, _]] = listener.take(1, client)
    assert [listener.send(bytes(1 << 20), to=name) for _ in range(2)] == [0, errno.EAGAIN]
    assert not listener.turn()
    until(listener.turn, client)
    assert not listener.turn()
    assert listener.send(b"again", to=name) == 0


def test_a_name_is_of_one_connection_for_ever(place: Place) -> None:
    listener = place.listener()
    names: list[bytes] = []
    for i in range(20):
        with place.connect() as client:
            client.sendall(frame(b"%d" % i))
            [[name, message]] = listener.take(1)
            assert (message, listener.send(b"x", to=name)) == (b"%d" % i, 0)
            assert [listener.send(b"x", to=old) for old in names] == [errno.EHOSTUNREACH] * len(names)
        names.append(name)
        until(lambda: listener.send(b"x", to=names[-1]), listener)
    assert len(set(names)) == 20
    for stranger in (b"", b"nobody", bytes(8), b"\xff" * 8, names[0] + b"\0"):
        assert listener.send(b"x", to=stranger) == errno.EHOSTUNREACH


def test_nobody_is_told_anything_before_he_has_shaken_hands(path: Place) -> None:
    listener = path.listener()
    with path.connect(GREETING) as client:
        heard(client, listener, 64)
        for slot in range(4):
            for serial in range(4):
                name = slot.to_bytes(4, "little") + serial.to_bytes(4, "little")
                assert listener.send(b"x", to=name) == errno.EHOSTUNREACH


# ---- callers


def test_a_caller_refuses_without_a_connection_and_finds_another(place: Place) -> None:
    caller = Lone(Dealer(*place))
    for _ in range(3):
        assert caller.send(b"nobody is there") == errno.EAGAIN
        listener = place.listener()
        until(lambda: not caller.send(b"x"), caller, listener)
        assert {message for _, message in listener.take(1, caller)} == {b"x"}
        del listener
        until(lambda: caller.send(b"x"), caller)


def test_a_dealer_can_queue_messages_until_it_is_connected(place: Place) -> None:
    caller = Lone(Dealer(*place, queue_offline=True, queue_max=100))
    assert [caller.send(b"%d" % i) for i in range(100)] == [0] * 100
    assert caller.send(b"too many") == errno.EAGAIN
    listener = place.listener()
    assert [message for _, message in listener.take(100, caller)] == [b"%d" % i for i in range(100)]


@pytest.mark.parametrize("size", [10, 50_000, 700_000])
def test_queued_messages_outlive_the_router(path: Place, size: int) -> None:
    """Nothing is torn or comes twice. Only what the kernel had taken is lost with whom it was for."""

    def message(i: int) -> bytes:
        return b"%d " % i + random.Random(i).randbytes(size)

    def numbers(messages: list[list[bytes]]) -> list[int]:
        found = [int(text.partition(b" ")[0]) for _, text in messages]
        assert all(text == message(i) for i, (_, text) in zip(found, messages, strict=True))
        return found

    caller, listener = Lone(Dealer(*path, queue_offline=True)), path.listener()
    assert caller.send(message(0)) == 0
    assert numbers(listener.take(1, caller)) == [0]
    for i in range(1, 30):
        assert caller.send(message(i)) == 0
    before = numbers(listener.take(1)) if size < 500_000 else []
    del listener
    for i in range(30, 40):
        assert caller.send(message(i)) == 0, "the connection is gone, which it doesn't know yet"
    caller.turn(5)
    for i in range(40, 50):
        assert caller.send(message(i)) == 0
    listener = path.listener()
    after: list[int] = []
    while after[-1:] != [49]:
        after += numbers(listener.take(1, caller))
    assert after == list(range(after[0], 50))
    assert before == list(range(1, len(before) + 1))
    assert len(before) < after[0] <= 30
    if size == 700_000:
        assert after[0] == 2, "of the first a part was taken"


def test_a_lost_connection_is_reported_once_and_last(path: Place) -> None:
    """After everything that came over the connection, also if that just fills the buffer into which it is read."""
    with path.listen() as listening:
        caller = Lone(Dealer(*path, notify_disconnect=True))
        for size in (1, 100, 254, 254):
            peer = listening.accept()[0]
            with peer:
                peer.sendall(GREETING + ready(b"ROUTER"))
                until(lambda: not caller.send(b"x"), caller)
                assert not caller.disconnected()
                peer.sendall(frame(b"m" * size) * 256)
            assert caller.turn(LONG)
            assert not caller.disconnected()
            assert caller.taken() == [[b"m" * size]] * 256
            assert caller.turn(LONG)
            assert caller.taken() == []
            assert [caller.disconnected(), caller.disconnected()] == [True, False]
            assert not caller.turn()


def test_a_dealer_can_discard_its_input(path: Place) -> None:
    caller, listener = Lone(Dealer(*path, queue_offline=True, discard_input=True)), path.listener(queue_max=1)
    caller.send(b"here")
    [[name, _]] = listener.take(1, caller)
    for _ in range(20):
        until(lambda: not listener.send(bytes(1 << 20), to=name), listener, caller)
        assert not caller.turn()
    assert caller.send(b"still here") == 0
    assert [message for _, message in listener.take(1, caller)] == [b"still here"]


def test_a_name_that_means_nothing_holds_up_nobody(path: Place) -> None:
    ends = Poller()
    lost, listener = ends.add(Dealer("nowhere.invalid", "1")), ends.add(Router([path.listen().detach()]))
    with path.connect() as client:
        client.sendall(frame(b"x"))
        assert ends.wait(1 << lost | 1 << listener, LONG) == 1 << listener
    assert ends.send(lost, b"x") == errno.EAGAIN


def test_a_peer_that_does_not_answer_the_phone_holds_up_nobody(ports: PortBlock) -> None:
    """Connecting ends only when others have been taken in, which happens only after the caller has gone on."""
    place = Place("127.0.0.1", str(ports.base))
    with place.listen(backlog=0) as listening, socket.socket() as first:
        first.connect((place.host, ports.base))
        caller = Lone(Dealer(*place))
        assert not caller.turn(20)
        assert caller.send(b"x") == errno.EAGAIN
        listening.accept()[0].close()
        peer, _ = listening.accept()
        with peer:
            peer.sendall(GREETING + ready(b"ROUTER"))
            until(lambda: not caller.send(b"x"), caller)


def test_what_cannot_be_an_end_says_why(tmp_path: Path) -> None:
    ends = Poller()
    with pytest.raises(OSError, match="File name too long"):
        ends.add(Dealer("/" + "x" * 200))
    for _ in range(64):
        ends.add(0)
    with pytest.raises(OSError, match="Too many open files"):
        ends.add(Dealer(str(tmp_path / "s")))


# ---- all at once


@pytest.mark.soak(except_for=["0-callers", "0-nobody"])
@pytest.mark.parametrize("libzmqs", ["callers", "nobody"])
@pytest.mark.parametrize("seed", range(3))
def test_no_wait_sleeps_past_a_message(
    seed: int, libzmqs: str, context: Context, tmp_path: Path, ports: PortBlock
) -> None:
    """Three callers, each on a thread of its own, that send in fits and starts; a process that listens to all, and
    answers some of it. A lost wake-up would have it wait LONG."""
    rng = random.Random(seed)
    places = [Place(str(tmp_path / "0")), Place("127.0.0.1", str(ports.base)), Place(str(tmp_path / "2"))]
    ends = Poller()
    numbers = [ends.add(Router([place.listen().detach()])) for place in places]
    count = 1500
    plans = [[(rng.choice([0, 0, 0, 0, 1, 3]), rng.choice([1, 9, 500, 70_000])) for _ in range(count)] for _ in places]
    answers: list[list[bytes]] = [[] for _ in places]

    def talk(which: int) -> None:
        if libzmqs == "callers":
            socket = libzmq(context, zmq.DEALER)
            socket.connect(places[which].url)
            caller = Lone(socket)
        else:
            caller = Lone(Dealer(*places[which], queue_offline=True))
        for i, (pause_ms, size) in enumerate(plans[which]):
            caller.send(b"%d" % i * size)
            if pause_ms and caller.turn(pause_ms):
                answers[which] += [message for [message] in caller.taken()]
        answers[which] += [message for [message] in caller.take(count // 10 - len(answers[which]))]

    threads = [threading.Thread(target=talk, args=(which,)) for which in range(len(places))]
    for thread in threads:
        thread.start()
    mask = sum(1 << end for end in numbers)
    got = [0] * len(places)
    while sum(got) < count * len(places):
        ready = ends.wait(mask, LONG)
        assert ready, got
        for which, end in enumerate(numbers):
            messages, _ = ends.take(end) if ready >> end & 1 else ([], False)
            for name, message in messages:
                assert message == b"%d" % got[which] * plans[which][got[which]][1]
                if got[which] % 10 == 9:
                    assert ends.send(end, b"%d" % got[which], to=name) == 0
                got[which] += 1
    for thread in threads:
        thread.join()
    assert answers == [[b"%d" % i for i in range(9, count, 10)]] * len(places)
