"""The busiest callers and the slow request log of an apply process."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from google.protobuf.message import Message

from cluster.apply.activity import COUNT_SECONDS, REPORTED_MAX, WINDOW_SECONDS
from cluster.apply.calls.busiest import Busiest
from cluster.apply.calls.clients import IDLE_TICKS
from cluster.apply.calls.slow_log import LINES_MAX, PERIOD_SECONDS, first_key
from cluster.ipc import origins
from cluster.ipc.transport import ClientFrame
from cluster.runtime import log, native_calls
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native.call_meter import CallMeter
from native.call_tracker import HEAD_BYTES, CallTracker
from tests.apply.harness import ApplydHarness

SECRET = b"node secret"
ADDRESSES = {b"gateway 1": "", b"gateway 2": "", b"local": "", b"native": "2001:db8::1", b"curve": "10.0.0.9"}


class Member(ApplydHarness):
    """Passes its frames through a meter, as ApplyLink does. Tokens are those of certificates."""

    def __init__(self) -> None:
        self.now = 0.0
        super().__init__(clock=lambda: self.now, address=ADDRESSES.get, secret=SECRET)
        self.attach()
        self.catch_up()
        self.tracker = CallTracker(0.3, wire.METHODS, lambda identity: "carl" if identity == b"curve" else "")
        self.meter = CallMeter(native_calls.open_rows(None), native_calls.BOUNDS_SECONDS, ADDRESSES.get, self.tracker)

    def send(self, identity: bytes, *records: bytes) -> None:
        self.meter.received(identity, b"".join(records), self.now)
        self.turn(ClientFrame(identity, b"".join(records)))

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.apply.activity.tick(self.tracker)

    def report(self) -> pb.CallersResponse:
        self.send(b"local", wire.encode(0, Kind.TOKEN, 0, 9, SECRET), wire.encode(Method.CALLERS, Kind.CALL, 9, 5, b""))
        return pb.CallersResponse.FromString(self.answers(b"local")[5][1])

    def callers(self) -> tuple[int, dict[bytes, int], dict[bytes, int]]:
        found = self.report()
        users, addresses = ({each.name: each.calls for each in counts} for counts in (found.users, found.addresses))
        return found.calls, users, addresses


@pytest.fixture
def member(monkeypatch: pytest.MonkeyPatch) -> Member:
    monkeypatch.setattr("cluster.apply.auth.logins.Logins.on", True)
    return Member()


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    logged: list[str] = []
    monkeypatch.setattr(log, "warn", logged.append)
    return logged


def client(connection: int, address: bytes) -> bytes:
    return wire.encode(0, Kind.CLIENT, 0, connection << 32, address)


def token(slot: int, user: bytes) -> bytes:
    return wire.encode(0, Kind.TOKEN, 0, slot, SECRET + b"\0" + user)


def hello(connection: int = 0, slot: int = 0) -> bytes:
    return wire.encode(Method.HELLO, Kind.CALL, slot, connection << 32 | 1, b"\x08\x01")


@pytest.mark.parametrize("seed", range(5))
def test_a_count_is_too_low_by_at_most_its_bound(seed: int) -> None:
    rng, busiest, model = random.Random(seed), Busiest(kept=20), Counter[str]()
    for step in range(5000):
        name = f"heavy {step // 2000}" if rng.random() < 0.25 else f"light {rng.randrange(3000)}"
        calls = rng.randrange(1, 20)
        busiest.add(name, calls)
        model[name] += calls
        assert len(busiest.counts) <= 40
    bound = model.total() / 21
    assert model["heavy 0"] > bound
    assert all(0 <= calls - busiest.counts.get(name, 0) <= bound for name, calls in model.items())


def test_calls_count_for_the_real_client_and_for_a_limited_time(member: Member) -> None:
    member.send(b"gateway 1", client(1, b"10.0.0.1"), token(1, b"ada"), hello(1, 1) * 5, hello(1), client(1, b""))
    member.send(b"gateway 2", client(1, b"unix"), token(1, b"bob"), hello(1, 1) * 2)
    member.send(b"gateway 2", wire.encode(0, Kind.TOKEN, 0, 2, SECRET), hello(0, 2))
    member.send(b"native", token(1, b"ada"), hello(77, 1) * 3)
    member.send(b"curve", hello() * 4)
    member.send(b"local", hello())
    member.wait(COUNT_SECONDS)
    users = {b"ada": 8, b"carl": 4, b"bob": 2}
    expected = 16, users, {b"10.0.0.1": 6, b"10.0.0.9": 4, b"2001:db8::1": 3, b"unix": 3}
    assert member.callers() == expected
    member.wait(WINDOW_SECONDS)
    assert member.callers() == expected
    member.wait(WINDOW_SECONDS)
    assert member.callers() == (0, {}, {})


def test_without_authentication_there_are_no_users() -> None:
    member = Member()
    member.send(b"curve", hello())
    member.wait(COUNT_SECONDS)
    assert member.callers() == (1, {}, {b"10.0.0.9": 1})


def test_a_busy_address_is_found_among_many_short_connections(member: Member) -> None:
    for first in range(1, 9000, 1500):
        for n in range(first, first + 1500):
            address = b"10.0.0.1" if n % 100 == 0 else b"fd00::%x" % n
            member.send(b"gateway 1", client(n, address), hello(n), client(n, b""))
        member.wait(0.1)
    total, _, addresses = member.callers()
    assert (total, len(addresses), next(iter(addresses))) == (9000, REPORTED_MAX, b"10.0.0.1")
    assert 90 - 9000 / 1025 <= addresses[b"10.0.0.1"] <= 90
    assert (
        len(member.apply._calls.origins._closed) + len(member.apply._calls.origins._closed_earlier)
        <= 2 * origins.CLOSED_MAX
    )


def test_callers_are_ranked_by_the_time_of_their_reads() -> None:
    member = Member()
    get = pb.RangeRequest(key=b"k", serializable=True).SerializeToString()
    member.send(b"native", hello() * 9)
    member.send(b"gateway 1", client(1, b"10.0.0.1"), wire.encode(Method.RANGE, Kind.CALL, 0, 1 << 32 | 1, get))
    member.send(b"gateway 1", wire.encode(Method.RANGE, Kind.CALL, 0, 1, get))  # the gateway's own
    member.apply._calls.clients.get(b"a process of this node that has disconnected", 0, "").share.seconds += 1
    member.wait(COUNT_SECONDS)
    report = member.report()
    ranked = [(each.name, each.calls, each.used_seconds > 0) for each in report.addresses]
    assert ranked == [(b"10.0.0.1", 1, True), (b"2001:db8::1", 9, False), (b"unix", 1, False)]
    assert report.timed
    member.wait(WINDOW_SECONDS)
    member.wait(WINDOW_SECONDS)
    assert not member.report().addresses


@pytest.mark.parametrize("seed", range(3))
def test_all_time_is_collected_once_from_a_few_clients_in_each_tick(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.apply.activity.CLIENTS_PER_TICK", 3)
    monkeypatch.setattr("cluster.apply.activity.WINDOW_SECONDS", 1e9)
    rng, member, model, forgotten = random.Random(seed), Member(), Counter[bytes](), list[float]()
    clients = member.apply._calls.clients
    clients.on_forget.insert(0, lambda each: forgotten.append(each.share.seconds))
    member.send(b"gateway 1", *(client(n, b"10.0.0.%d" % (n % 7)) for n in range(1, 400)))
    member.send(b"gateway 1", client(1, b""))
    for step in range(8 * IDLE_TICKS):
        active = [1, *rng.sample(range(1, 400), 12)] if step < 5 * IDLE_TICKS else []
        for n in active:
            seconds = rng.randrange(1, 9)
            clients.get(b"gateway 1", n, f"user {n % 3}").share.seconds += seconds
            model.update({b"10.0.0.%d" % (n % 7): seconds, b"user %d" % (n % 3): seconds})
        clients.tick()
        waiting = [each for each in clients.all() if each.share.seconds]
        member.wait(0.1)
        assert sum(not each.share.seconds for each in waiting) <= 3
    report = member.report()
    assert {each.name: each.used_seconds for each in [*report.users, *report.addresses]} == model
    assert 0 < forgotten.count(0) < len(forgotten), "some time was collected by ticks, and some from forgotten clients"


def slow_line(member: Member, lines: list[str], method: Method, request: Message, error: str = "") -> str:
    """The line of a JSON client that has disconnected before the response."""
    id = 1 << 32 | origins.JSON_CALL
    member.send(b"gateway 1", client(1, b"::1"), token(1, b'a"\x1b'), client(1, b""))
    member.meter.received(b"gateway 1", wire.encode(method, Kind.CALL, 1, id, request.SerializeToString()), 0.0)
    member.meter.sent(b"gateway 1", wire.encode(method, Kind.REPLY, 14 if error else 0, id, error.encode()), 7.0)
    member.wait(0.1)
    return lines.pop()


def test_a_slow_request_is_logged_with_its_client(member: Member, lines: list[str]) -> None:
    line = slow_line(member, lines, Method.PUT, pb.PutRequest(key=b"a\n\xff", value=b"secret"), errors.TimedOut.text)
    assert line == (
        r'slow request: Put key="a\n\xff" took 7000 ms, request 13 bytes, response 29 bytes, '
        r'json client ::1 user="a\"\x1b": UNAVAILABLE (etcdserver: request timed out)'
    )


PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=b"secret"))


@pytest.mark.parametrize(
    ("method", "message", "start"),
    [
        (Method.RANGE, pb.RangeRequest(key=b"k" * 5000), 'Range key="' + "k" * 64 + '\\..." took'),
        (Method.PUT, pb.PutRequest(value=b"secret"), "Put took"),
        (Method.TXN, pb.TxnRequest(compare=[pb.Compare(target="VALUE", key=b"c", value=b"secret")]), 'Txn key="c" '),
        (Method.TXN, pb.TxnRequest(failure=[pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT]))]), 'Txn key="k" '),
        (Method.AUTHENTICATE, pb.AuthenticateRequest(name="ada", password="secret"), "Authenticate took"),
        (Method.USER_ADD, pb.AuthUserAddRequest(name="ada", password="secret"), "UserAdd took"),
    ],
)
def test_only_a_key_is_logged(member: Member, lines: list[str], method: Method, message: Message, start: str) -> None:
    line = slow_line(member, lines, method, message)
    assert line.startswith(f"slow request: {start}")
    assert "secret" not in line


def test_any_bytes_can_be_searched_for_a_key() -> None:
    rng = random.Random(1)
    for _ in range(3000):
        head = bytes(rng.choices(b"\x00\x02\x08\x0a\x12\x1a\x22\x50\xff", k=rng.randrange(HEAD_BYTES)))
        assert first_key(pb.TxnRequest.DESCRIPTOR, head)[0] in head


def test_an_outage_writes_few_lines_and_counts_the_rest(member: Member, lines: list[str]) -> None:
    calls, replies = (
        b"".join(wire.encode(Method.PUT, kind, 0, id, b"") for id in range(10_000)) for kind in (Kind.CALL, Kind.REPLY)
    )
    for _ in range(10):
        member.meter.received(b"native", calls, 0.0)
        member.meter.sent(b"native", replies, 1.0)
        member.wait(0.1)
    assert len(lines) == LINES_MAX
    member.wait(PERIOD_SECONDS)
    member.wait(PERIOD_SECONDS)
    assert lines[LINES_MAX:] == [f"slow requests: {100_000 - LINES_MAX} more in the last 10 s were not logged"]
