"""A Channel against a model of a cluster with sessions. Every outcome must agree with what the model has applied.

Each seed is a few hundred random steps. Attempts are executed in any order, also long after their connection has ended
or the node has reported a timeout. Sessions expire, results are dropped, tokens end, and one node may be of an older
release. In a calm run none of that happens and deadlines are long: only connections and leaders fail, so every write
must get its result.
"""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import NamedTuple

import pytest

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.backlog import Backlog
from kvorum.core.call import Call
from kvorum.core.channel import Channel
from kvorum.core.connection import Connection
from kvorum.core.endpoints import Endpoints
from kvorum.core.login import Login
from kvorum.core.retry import RetryPolicy
from kvorum.core.session import Session
from kvorum.errors import KvorumError
from kvorum.wire import PROTOCOL, Kind, Method, Record
from tests.kvorum.harness import reply

STEPS, SEEDS = 250, 160
OLD = "tcp://old:1"
WRITES = [Method.PUT, Method.DELETE_RANGE, Method.TXN, Method.LEASE_GRANT, Method.LEASE_REVOKE]
OPEN_ERRORS = [errors.SessionsUnsupported(), errors.NoSpace(), errors.TooManyRequests(), errors.InvalidAuthToken()]
REFUSALS = [errors.TooManyRequests(), errors.InvalidAuthToken(), errors.NoSpace(), errors.PermissionDenied()]


class Attempt(NamedTuple):
    connection: Connection | None  # None: it has been answered with a timeout, and can still be applied
    record: Record
    session: bytes
    acknowledgement: int


class Model:
    """One run."""

    def __init__(self, seed: int) -> None:
        self.dice = Random(seed)
        self.calm = seed % 4 == 0
        addresses = [f"tcp://n{i}:1" for i in range(self.dice.randint(1, 3))] + [OLD] * (seed % 4 == 3)
        login = Login("ada", "pw") if self.dice.random() < 0.5 else None
        self.core = Channel(Endpoints(addresses, Random(seed)), Random(seed + 1), login=login)
        self.now = 0.0
        self.healthy = False
        self.calls: dict[bytes, Call] = {}
        self.connections: list[Connection] = []
        self.attempts: list[Attempt] = []
        self.results: dict[bytes, dict[int, bytes]] = {}
        """The reply record of each write, by session and ID."""
        self.floors: dict[bytes, int] = {}
        self.applied: Counter[bytes] = Counter()
        self.sent: Counter[bytes] = Counter()
        self.owners: dict[int, bytes] = {}

    def run(self) -> Model:
        steps = [self.call, self.send, self.execute, self.lose, self.wait, self.cancel, self.forget]
        for _ in range(STEPS):
            self.dice.choices(steps, [25, 40, 25, 3, 15, 1, 0 if self.calm else 2])[0]()
            self.settle()
        self.healthy = True
        while self.attempts or self.core.load:
            assert self.now < 500, "a call that never ends"
            self.now += 0.1
            for step in (self.send, self.execute):
                self.settle()
                step()
        for call in self.calls.values():
            self.judge(call)
        return self

    def judge(self, call: Call) -> None:
        assert call.finished
        if call.idempotent:
            return
        times = self.applied[call.payload]
        assert times <= 1, "applied twice"
        if call.error is None:
            assert (times, call.reply) == (1, b"result of " + call.payload)
        elif not isinstance(call.error, errors.Ambiguous):
            assert times == 0, f"{call.error!r}, but it was applied"
            assert not isinstance(call.error, errors.SessionNotFound | errors.SessionsUnsupported), "an internal error"
        if self.calm and call.error is not None and call.error.code is not errors.Code.CANCELLED:
            assert isinstance(call.error, errors.LeaseNotFound), "a write without its result"

    def settle(self) -> None:
        if self.now >= self.core.wake_at:
            self.core.tick(self.now)
        self.connections = [c for c in [*self.connections, *self.core.opening] if c not in self.core.closing]
        for connection in self.core.opening:
            self.core.connected(connection, self.now)
        self.core.opening.clear()
        self.core.closing.clear()

    def chance(self, probability: float, *, calm: bool = True) -> bool:
        """Whether a fault happens. `calm`: it also happens in calm runs."""
        return not self.healthy and (calm or not self.calm) and self.dice.random() < probability

    def respond(self, connection: Connection | None, batch: bytes) -> None:
        if connection is not None and connection in self.connections:
            self.core.received(connection, batch, self.now)
            self.settle()

    # ---- steps

    def call(self) -> None:
        payload = b"%d" % len(self.calls)
        timeout = 400.0 if self.calm else self.dice.choice([0.05, 1.0, 10.0, 10.0])
        call = Call(self.dice.choice(WRITES), payload, self.now + timeout, idempotent=self.dice.random() < 0.2)
        self.calls[payload] = call
        self.core.submit(call, self.now)

    def send(self) -> None:
        batch, connection = self.core.next_batch(), self.core.current
        if not batch or connection is None:
            return
        if self.chance(0.1):
            self.core.requeue(batch)
            return
        session, acknowledgement, responses = b"", 0, []
        for record in wire.decode(batch):
            if record.kind == Kind.SESSION:
                assert connection.endpoint != OLD
                session, acknowledgement = record.payload, record.id
            elif record.method == Method.HELLO:
                hello = pb.HelloResponse(protocol=PROTOCOL, sessions=connection.endpoint != OLD)
                responses.append(reply(record, hello.SerializeToString()))
            elif record.method == Method.AUTHENTICATE:
                token = pb.AuthenticateResponse(token=f"t{record.id}").SerializeToString()
                responses.append(reply(record, errors.AuthFailed() if self.chance(0.1, calm=False) else token))
            elif record.kind == Kind.CALL:
                if record.method in WRITES:
                    assert self.owners.setdefault(record.id, record.payload) == record.payload, "an ID used twice"
                    assert not (session and self.calls[record.payload].idempotent)
                    self.sent[record.payload] += 1
                self.attempts.append(Attempt(connection, record, session, acknowledgement))
        self.respond(connection, b"".join(responses))

    def execute(self) -> None:
        self.dice.shuffle(self.attempts)
        for _ in range(self.dice.randint(0, len(self.attempts))):
            attempt = self.attempts.pop()
            self.respond(attempt.connection, self.outcome(attempt))

    def outcome(self, attempt: Attempt) -> bytes:
        record = attempt.record
        if record.method == Method.STATUS:
            return reply(record, pb.StatusResponse(leader=0 if self.chance(0.5) else 1).SerializeToString())
        if self.chance(0.1):
            return reply(record, errors.NoLeader())
        if self.chance(0.1):
            self.attempts.insert(0, attempt._replace(connection=None))
            return reply(record, self.dice.choice([errors.TimedOut(), errors.Stopped()]))
        if record.method == Method.SESSION_OPEN:
            if self.chance(0.15, calm=False):
                return reply(record, self.dice.choice(OPEN_ERRORS))
            session = b"session %d" % len(self.floors)
            self.results[session], self.floors[session] = {}, 0
            return reply(record, pb.SessionOpenResponse(session=session).SerializeToString())
        if self.chance(0.1, calm=False):
            return reply(record, self.dice.choice(REFUSALS))
        if not attempt.session:
            return self.apply(record, Kind.REPLY)
        results = self.results.get(attempt.session)
        if results is None:
            return reply(record, errors.SessionNotFound())
        self.floors[attempt.session] = max(self.floors[attempt.session], attempt.acknowledgement)
        if record.id < self.floors[attempt.session]:
            return reply(record, errors.ResultNotKept())
        if record.id not in results:
            results[record.id] = self.apply(record, Kind.RECORDED_ERROR)
        return results[record.id] or reply(record, errors.ResultNotKept())

    def apply(self, record: Record, error_kind: Kind) -> bytes:
        error: KvorumError
        if self.chance(0.1):
            error = errors.AuthOldRevision() if self.chance(0.3, calm=False) else errors.LeaseNotFound()
            return wire.encode(record.method, error_kind, error.code, record.id, error.text.encode())
        self.applied[record.payload] += 1
        return reply(record, b"result of " + record.payload)

    def lose(self) -> None:
        if self.connections:
            self.core.lost(self.dice.choice(self.connections), self.now, "lost")

    def wait(self) -> None:
        self.now += self.dice.choice([0.001, 0.03, 0.3])

    def cancel(self) -> None:
        if self.calls:
            self.core.cancel(self.dice.choice(list(self.calls.values())))

    def forget(self) -> None:
        """Sessions expire or are lost in a restore, or their results exceed the limit."""
        if self.dice.random() < 0.5:
            self.results.clear()
        for results in self.results.values():
            results.update(dict.fromkeys(results, b""))


def test_every_write_is_applied_at_most_once_and_its_outcome_is_true() -> None:
    outcomes: set[type] = set()
    repeated = 0
    for seed in range(SEEDS):
        model = Model(seed).run()
        writes = [call for call in model.calls.values() if not call.idempotent]
        outcomes |= {type(call.error) for call in writes}
        repeated += sum(call.error is None and model.sent[call.payload] > 1 for call in writes)
    assert repeated > SEEDS
    assert outcomes >= {errors.ResultNotKept, errors.DeadlineExceeded, errors.Ambiguous, errors.ConnectionLost}
    assert outcomes >= {errors.NoLeader, errors.TooManyRequests, errors.LeaseNotFound, errors.Unavailable}


def run_all() -> None:
    for seed in range(SEEDS):
        Model(seed).run()


def _never_in_doubt(self: Channel, calls: list[Call]) -> None:
    self.outbox.extendleft(reversed(calls))


def _acknowledges_too_much(self: Session) -> int:
    return self.writes[-1].id if self.writes else 0


def _reports_the_last_error(self: Backlog, call: Call, error: KvorumError) -> None:
    if not call.finished:
        call.error, call.finished = error, True


def _starts_again(self: RetryPolicy, call: Call, error: KvorumError, now: float) -> None:
    self._session.remove(call)
    self._backlog.retry(call, error, now)


@pytest.mark.parametrize(
    ("owner", "name", "mutant"),
    [
        (Channel, "_send_again", _never_in_doubt),
        (Session, "acknowledgement", _acknowledges_too_much),
        (Backlog, "finish", _reports_the_last_error),
        (RetryPolicy, "_write_failed", _starts_again),
    ],
)
def test_the_model_catches(owner: type, name: str, mutant: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(owner, name, mutant)
    with pytest.raises(AssertionError, match=r"applied|without its result|an internal error"):
        run_all()
