"""Passwords are hashed before they enter the log, and nobody waits for that."""

from __future__ import annotations

import base64
import os
import threading
from select import select

import bcrypt
import pytest
from google.protobuf.message import Message

from cluster.apply.auth import passwords
from cluster.apply.auth.known_passwords import IDLE_SECONDS
from cluster.apply.auth.login_limits import ADDRESS, USER, USER_AT_ADDRESS
from cluster.apply.auth.passwords import Thread, rehashed
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import METHODS, Kind, Method
from tests.apply.auth.slow_worker import Slow
from tests.apply.harness import ApplydHarness, attached, get, proposals
from tests.timing import HANG_SECONDS

ADD = pb.AuthUserAddRequest(name="ada", password="secret")
WAITING_MAX = 100
"""The limit, scaled down."""


def call(request: Message, id: int = 1) -> ClientFrame:
    (method,) = (method for method, shape in METHODS.items() if shape.request is type(request))
    return ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, id, request.SerializeToString()))


def asked(harness: ApplydHarness, request: Message) -> int:
    """Make the call, let the log do it, and return the status of the answer."""
    harness.turn(call(request))
    harness.commit(*proposals(harness))
    return harness.answers()[1][0]


def test_only_the_hash_enters_the_log() -> None:
    harness = attached()
    harness.turn(call(ADD))
    (proposed,) = proposals(harness)
    assert b"ada" in proposed.data
    assert b"secret" not in proposed.data
    harness.commit(proposed)
    assert harness.answers()[1][0] == 0
    assert bcrypt.checkpw(b"secret", harness.keyspace.auth.users["ada"].password)


def test_a_password_is_changed() -> None:
    harness = attached()
    assert asked(harness, ADD) == 0
    assert asked(harness, pb.AuthUserChangePasswordRequest(name="ada", password="new")) == 0
    assert bcrypt.checkpw(b"new", harness.keyspace.auth.users["ada"].password)
    assert asked(harness, pb.AuthUserChangePasswordRequest(name="bob", password="new")) == Code.FAILED_PRECONDITION


def test_the_cost_is_that_of_the_setting() -> None:
    harness = ApplydHarness(bcrypt_cost=5)
    harness.attach()
    harness.catch_up()
    harness.raft.clear()
    assert asked(harness, ADD) == 0
    assert harness.keyspace.auth.users["ada"].password.startswith(b"$2a$05$")


def test_a_malformed_hash_matches_no_password() -> None:
    """The library raises an error for it, which ended the process."""
    assert len({b"garbage", rehashed(b"secret", b"garbage"), rehashed(b"other", b"garbage")}) == 3


def test_a_password_is_changed_to_a_hash() -> None:
    harness, hash = attached(), bcrypt.hashpw(b"other", bcrypt.gensalt(4, prefix=b"2a"))
    assert asked(harness, ADD) == 0
    change = pb.AuthUserChangePasswordRequest(name="ada", hashedPassword=base64.b64encode(hash).decode())
    assert asked(harness, change) == 0
    harness.turn(call(pb.AuthUserChangePasswordRequest(name="ada", hashedPassword="Z2FyYmFnZQ==")))
    assert harness.answers()[1] == (Code.INVALID_ARGUMENT, b"kvorum: hashedPassword is not a bcrypt hash")
    assert harness.keyspace.auth.users["ada"].password == hash


def test_the_hashing_thread_has_the_priority_of_the_process() -> None:
    def priority() -> bytes:
        return b"%d" % os.getpriority(os.PRIO_PROCESS, threading.get_native_id())

    readers: list[int] = []
    thread = Thread(lambda fd, _: readers.append(fd))
    thread.begin(priority)
    assert select(readers, [], [], 60)[0]
    assert thread.drain() == [priority()]


def test_a_user_of_another_cluster_keeps_the_password() -> None:
    harness, hash = attached(), bcrypt.hashpw(b"secret", bcrypt.gensalt(4, prefix=b"2a"))
    moved = pb.AuthUserAddRequest(name="ada", is_hashed=True, hashedPassword=base64.b64encode(hash).decode())
    assert asked(harness, moved) == 0
    assert harness.keyspace.auth.users["ada"].password == hash
    for wrong in (b"", b"secret", hash[:-1], hash.replace(b"$04$", b"$31$"), hash[:28] + b"A" + hash[29:]):
        moved = pb.AuthUserAddRequest(name="bob", is_hashed=True, hashedPassword=base64.b64encode(wrong).decode())
        harness.turn(call(moved))
        assert harness.answers()[1] == (Code.INVALID_ARGUMENT, b"kvorum: hashedPassword is not a bcrypt hash")
    harness.turn(call(pb.AuthUserAddRequest(name="bob", is_hashed=True, hashedPassword="%")))
    assert harness.answers()[1][0] == Code.INVALID_ARGUMENT


def test_a_user_without_a_password_needs_no_hash() -> None:
    harness = attached()
    options = pb.UserAddOptions(no_password=True)
    assert asked(harness, pb.AuthUserAddRequest(name="bob", password="ignored", options=options)) == 0
    assert harness.keyspace.auth.users["bob"].password == b""


def test_bcrypt_takes_72_bytes() -> None:
    harness = attached()
    assert asked(harness, pb.AuthUserAddRequest(name="a", password="ä" * 36)) == 0
    harness.turn(call(pb.AuthUserAddRequest(name="b", password="ä" * 36 + "x")))
    assert harness.answers()[1] == (Code.UNKNOWN, b"bcrypt: password length exceeds 72 bytes")


def test_others_are_answered_while_a_password_is_hashed() -> None:
    worker = Slow()
    harness = ApplydHarness(hasher=worker)
    harness.attach()
    harness.catch_up()
    harness.turn(call(ADD, 1), call(pb.AuthUserAddRequest(name="bob", password="x"), 2))
    harness.turn(ClientFrame(b"c", get(3, b"k", serializable=True)))
    assert [*harness.answers()] == [3]
    worker.free = True
    harness.turn()
    harness.commit(*proposals(harness))
    assert {id: status for id, (status, _) in harness.answers().items()} == {1: 0, 2: 0}
    assert [*harness.keyspace.auth.users] == ["ada", "bob"]


def test_too_many_passwords_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "WAITING_MAX", WAITING_MAX)
    harness = ApplydHarness(hasher=Slow())
    harness.attach()
    harness.turn(*(call(ADD, id) for id in range(1, WAITING_MAX + 2)))
    assert {id: status for id, (status, _) in harness.answers().items()} == {WAITING_MAX + 1: Code.RESOURCE_EXHAUSTED}
    assert harness.apply.metrics.refused.value == 1


def test_few_large_requests_wait() -> None:
    harness = ApplydHarness(hasher=Slow())
    harness.attach()
    large, last = pb.AuthUserAddRequest(name="x" * passwords.LARGE_BYTES, password="p"), passwords.LARGE_WAITING_MAX + 2
    harness.turn(*(call(large, id) for id in range(1, last + 1)), call(ADD, last + 1))
    assert {id: status for id, (status, _) in harness.answers().items()} == {last: Code.RESOURCE_EXHAUSTED}


def results(thread: Thread, woken_by: list[int], count: int) -> list[bytes]:
    found: list[bytes] = []
    while len(found) < count:
        assert select(woken_by, [], [], HANG_SECONDS)[0], "the process is woken"
        found += thread.drain()
    return found


def test_the_thread_wakes_the_process_and_keeps_the_order() -> None:
    descriptors: list[int] = []
    thread = Thread(lambda fd, wanted: descriptors.append(fd))
    begin = threading.Event()
    thread.begin(lambda: (begin.wait(HANG_SECONDS) and b"first") or b"late")
    thread.begin(lambda: b"second")
    assert thread.drain() == []
    begin.set()
    assert results(thread, descriptors, 2) == [b"first", b"second"]


def test_an_exception_in_the_thread_reaches_the_process() -> None:
    descriptors: list[int] = []
    thread = Thread(lambda fd, wanted: descriptors.append(fd))

    def broken() -> bytes:
        raise MemoryError

    thread.begin(broken)
    with pytest.raises(MemoryError):
        results(thread, descriptors, 1)


class Guarded:
    """Auth is on, and ada's password is "secret". Everybody has an address."""

    def __init__(self) -> None:
        self.worker, self.now = Slow(), 1000.0
        self.worker.free = True
        self.harness = harness = ApplydHarness(
            hasher=self.worker,
            clock=lambda: self.now,
            address=lambda identity: "" if identity == b"gateway" else identity.decode(),
        )
        harness.attach()
        harness.catch_up()
        for request in (
            ADD,
            pb.AuthUserAddRequest(name="root", password="top"),
            pb.AuthRoleAddRequest(name="root"),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthEnableRequest(),
        ):
            assert asked(harness, request) == 0

    def begin(
        self, identity: bytes, password: str = "wrong", user: str = "ada", id: int = 1, before: bytes = b""
    ) -> None:
        """Ask for a login that needs a hash, which may wait."""
        payload = pb.AuthenticateRequest(name=user, password=password).SerializeToString()
        self.harness.turn(ClientFrame(identity, before + wire.encode(Method.AUTHENTICATE, Kind.CALL, 0, id, payload)))
        self.harness.catch_up()
        self.harness.turn()

    def log_in(
        self, identity: bytes, password: str = "wrong", user: str = "ada", id: int = 1, before: bytes = b""
    ) -> int:
        """Returns the status."""
        self.begin(identity, password, user, id, before)
        self.harness.commit(*proposals(self.harness))
        return self.harness.answers(identity)[id][0]

    def as_root(self, request: Message) -> None:
        (method,) = (method for method, shape in METHODS.items() if shape.request is type(request))
        self.begin(b"admin", "top", "root")
        self.harness.commit(*proposals(self.harness))
        token = pb.AuthenticateResponse.FromString(self.harness.answers(b"admin")[1][1]).token
        login = wire.encode(0, Kind.TOKEN, 0, 1, token.encode())
        self.harness.turn(
            ClientFrame(b"admin", login + wire.encode(method, Kind.CALL, 1, 2, request.SerializeToString()))
        )
        self.harness.commit(*proposals(self.harness))
        assert self.harness.answers(b"admin")[2][0] == 0

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.harness.tick(1)


def test_who_fails_too_often_is_refused_without_a_hash(capfd: pytest.CaptureFixture[str]) -> None:
    """Whether the user exists makes no difference."""
    for user in ("ada", "nobody"):
        world = Guarded()
        statuses = [world.log_in(b"10.0.0.1", f"guess {number}", user) for number in range(USER_AT_ADDRESS.burst)]
        assert statuses == [Code.INVALID_ARGUMENT] * USER_AT_ADDRESS.burst
        world.worker.free = False
        assert world.log_in(b"10.0.0.1", "secret", user) == Code.RESOURCE_EXHAUSTED
        assert not world.worker.jobs
        world.worker.free = True
        assert world.log_in(b"10.0.0.2", "secret") == 0
        assert world.log_in(b"10.0.0.1", "top", "root") == 0
        world.now += USER_AT_ADDRESS.seconds
        assert world.log_in(b"10.0.0.1", "secret") == 0
        assert f"refused a login of '{user}' from 10.0.0.1: too many wrong passwords" in capfd.readouterr().err
        metrics = world.harness.apply.metrics
        counters = metrics.logins_failed, metrics.logins_refused
        assert [one._cells[one._at] for one in counters] == [USER_AT_ADDRESS.burst, 1]


def test_a_flood_from_one_address_does_not_hold_up_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """Those who wait when the limit is reached are refused, too."""
    monkeypatch.setattr(passwords, "WAITING_MAX", WAITING_MAX)
    world = Guarded()
    world.worker.free = False
    for id in range(1, WAITING_MAX + 1):
        world.begin(b"10.0.0.1", id=id)
    world.begin(b"10.0.0.2", "secret")
    refused = world.harness.answers(b"10.0.0.1")
    assert refused == {WAITING_MAX: (Code.RESOURCE_EXHAUSTED, b"etcdserver: too many requests")}
    hashes = 0
    while not proposals(world.harness):
        jobs, world.worker.jobs = world.worker.jobs, []
        world.worker.done = [job() for job in jobs]
        hashes += len(jobs)
        world.harness.turn()
    assert hashes <= 3


@pytest.fixture
def hashed_passwords(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The passwords that logins have hashed."""
    seen: list[bytes] = []
    monkeypatch.setattr(passwords, "rehashed", lambda password, hash: seen.append(password) or rehashed(password, hash))
    return seen


def statuses_of_waiting(world: Guarded, identity: bytes, count: int) -> list[int]:
    world.worker.free = True
    for _ in range(count):
        world.harness.turn()
    world.harness.commit(*proposals(world.harness))
    return [status for _, (status, _) in sorted(world.harness.answers(identity).items())]


def test_a_thousand_logins_at_once_share_a_hash(hashed_passwords: list[bytes]) -> None:
    world = Guarded()
    world.worker.free = False
    logins = [("ada", "secret")] * 1000 + [("ada", "wrong"), ("ada", "wrong"), ("root", "secret"), ("root", "top")]
    for id, (user, password) in enumerate(logins, 1):
        world.begin(b"10.0.0.1", password, user, id)
    assert statuses_of_waiting(world, b"10.0.0.1", len(logins)) == [0] * 1000 + [Code.INVALID_ARGUMENT] * 3 + [0]
    assert sorted(hashed_passwords) == [b"secret", b"secret", b"top", b"wrong", b"wrong"]
    assert world.log_in(b"10.0.0.1", "secret") == 0
    assert len(hashed_passwords) == 6, "no password is kept once the queue is empty"


def test_a_guess_that_needs_no_hash_is_rate_limited_too() -> None:
    world = Guarded()
    world.worker.free = False
    world.begin(b"10.0.0.2", "secret")
    guesses = [f"guess {number}" for number in range(USER_AT_ADDRESS.burst)]
    for id, guess in enumerate([*guesses, "secret"], 1):
        world.begin(b"10.0.0.1", guess, id=id)
    assert statuses_of_waiting(world, b"10.0.0.1", 2 * USER_AT_ADDRESS.burst)[-1] == Code.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("user", ["ada", "deleted"])
def test_stale_clients_lock_nobody_out_and_cost_two_hashes_for_each_password(
    user: str, hashed_passwords: list[bytes], capfd: pytest.CaptureFixture[str]
) -> None:
    """The member knows none of the passwords at first, as after a restart."""
    world = Guarded()
    stale = ["old", "older", "oldest"]
    for host in range(USER.burst + 1):
        for address in (b"10.0.0.1", b"10.0.1.%d" % host):
            assert world.log_in(address, stale[host % len(stale)], user) == Code.INVALID_ARGUMENT
    assert sorted(hashed_passwords) == sorted(password.encode() for password in stale * 2)
    assert world.log_in(b"10.0.0.1", "secret") == 0
    assert world.log_in(b"10.0.0.1", "top", "root") == 0
    (line,) = capfd.readouterr().err.splitlines()
    assert f"a login of '{user}' from 10.0.1.0 repeats a wrong user name or password" in line


def test_a_repeated_password_works_as_soon_as_it_is_right() -> None:
    world = Guarded()
    first_hash = base64.b64encode(world.harness.keyspace.auth.users["ada"].password).decode()

    def accepted() -> set[tuple[str, str]]:
        logins = [("ada", "secret"), ("ada", "new"), ("bob", "new")] * 3
        world.wait(IDLE_SECONDS / 2)
        return {(user, password) for user, password in logins if world.log_in(b"10.0.0.1", password, user) == 0}

    assert accepted() == {("ada", "secret")}
    world.as_root(pb.AuthUserChangePasswordRequest(name="ada", password="new"))
    assert accepted() == {("ada", "new")}
    world.as_root(pb.AuthUserAddRequest(name="bob", password="new"))
    assert accepted() == {("ada", "new"), ("bob", "new")}
    world.as_root(pb.AuthUserChangePasswordRequest(name="ada", hashedPassword=first_hash))
    assert accepted() == {("ada", "secret"), ("bob", "new")}
    world.as_root(pb.AuthUserDeleteRequest(name="bob"))
    assert accepted() == {("ada", "secret")}


def test_guesses_for_many_names_make_the_logins_of_their_address_wait(capfd: pytest.CaptureFixture[str]) -> None:
    world = Guarded()
    for id in range(1, ADDRESS.burst + 3):
        world.begin(b"10.0.0.1", "common", f"user {id}", id)
    world.begin(b"10.0.0.1", "top", "root", 100)
    assert statuses_of_waiting(world, b"10.0.0.1", 3) == [Code.INVALID_ARGUMENT] * ADDRESS.burst
    assert world.log_in(b"10.0.0.2", "top", "root") == 0
    for status in (Code.INVALID_ARGUMENT, Code.INVALID_ARGUMENT, 0):
        world.wait(ADDRESS.seconds)
        assert statuses_of_waiting(world, b"10.0.0.1", 3) == [status]
    assert capfd.readouterr().err.count("logins from 10.0.0.1 are delayed") == 1


def test_a_user_who_fills_the_queue_displaces_no_other_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "WAITING_MAX", 10)
    world = Guarded()
    world.worker.free = False
    for id in range(1, 20):
        world.begin(b"10.0.0.1", id=id)
    world.begin(b"10.0.0.1", "top", "root", 20)
    assert statuses_of_waiting(world, b"10.0.0.1", 20)[-1] == 0


def test_a_guesser_cannot_test_for_a_known_wrong_password_beyond_the_limit() -> None:
    """Neither the status nor the order of the responses gives the old password away."""
    world = Guarded()
    for _ in range(3):
        world.log_in(b"10.0.0.2", "old")
    world.worker.free = False
    guesses = [f"guess {number}" for number in range(USER_AT_ADDRESS.burst)]
    for id, guess in enumerate([*guesses, "old"], 1):
        world.begin(b"10.0.0.1", guess, id=id)
    assert not world.harness.answers(b"10.0.0.1")
    assert statuses_of_waiting(world, b"10.0.0.1", 2 * USER_AT_ADDRESS.burst)[-1] == Code.RESOURCE_EXHAUSTED
    assert world.log_in(b"10.0.0.1", "old") == Code.RESOURCE_EXHAUSTED


def test_more_outdated_users_than_the_limit_delay_their_address_only_once(hashed_passwords: list[bytes]) -> None:
    world = Guarded()
    users = [f"deleted {number}" for number in range(ADDRESS.burst + 6)]
    for id, user in enumerate(users, 1):
        world.begin(b"10.0.0.1", "old", user, id)
    world.wait(7 * ADDRESS.seconds)
    assert statuses_of_waiting(world, b"10.0.0.1", 6) == [Code.INVALID_ARGUMENT] * len(users)
    assert {world.log_in(b"10.0.0.1", "old", user) for user in users * 3} == {Code.INVALID_ARGUMENT}
    assert len(hashed_passwords) == 2 * len(users)
    assert world.log_in(b"10.0.0.1", "secret") == 0


def test_an_idle_member_drops_the_fingerprint_of_a_stale_password(hashed_passwords: list[bytes]) -> None:
    world = Guarded()
    for _ in range(3):
        world.log_in(b"10.0.0.1", "old")
    world.wait(IDLE_SECONDS)
    world.log_in(b"10.0.0.1", "old")
    assert hashed_passwords == [b"old"] * 3


def test_the_login_of_a_disconnected_client_is_skipped(hashed_passwords: list[bytes]) -> None:
    world = Guarded()
    world.worker.free = False
    for connection, password in enumerate(["first", "abandoned", "secret"], 1):
        connected = wire.encode(0, Kind.CLIENT, 0, connection << 32, b"10.0.0.1")
        world.begin(b"gateway", password, id=connection << 32 | 1, before=connected)
    world.harness.turn(ClientFrame(b"gateway", wire.encode(0, Kind.CLIENT, 0, 2 << 32, b"")))
    assert statuses_of_waiting(world, b"gateway", 3) == [Code.INVALID_ARGUMENT, Code.CANCELLED, 0]
    assert hashed_passwords == [b"first", b"secret"]


def test_each_client_of_a_gateway_has_its_own_address() -> None:
    def client(connection: int, address: bytes) -> bytes:
        return wire.encode(0, Kind.CLIENT, 0, connection << 32, address)

    world = Guarded()
    both = client(1, b"10.0.0.1") + client(2, b"10.0.0.2")
    for number in range(USER_AT_ADDRESS.burst):
        assert world.log_in(b"gateway", f"guess {number}", id=1 << 32 | 1, before=both) == Code.INVALID_ARGUMENT
    assert world.log_in(b"gateway", "secret", id=1 << 32 | 3) == Code.RESOURCE_EXHAUSTED
    assert world.log_in(b"gateway", "secret", id=2 << 32 | 1) == 0
    assert world.log_in(b"10.0.0.1", "secret") == Code.RESOURCE_EXHAUSTED
    world.harness.turn(ClientFrame(b"10.0.0.9", client(1, b"10.0.0.1")))
    assert world.harness.answers(b"10.0.0.9") == {
        1 << 32: (Code.UNIMPLEMENTED, b"kvorum: a record of kind 9 is not a call")
    }
