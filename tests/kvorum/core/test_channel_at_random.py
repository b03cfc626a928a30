"""A Channel with nodes that may do anything. Every outcome must agree with what the nodes have received.

Each seed is a few hundred random steps: calls are made, connections open and break, batches are sent, refused by
ZeroMQ, answered in any order or with garbage, and time passes. In half of the runs the client has a user, and the nodes
refuse tokens. The judge records what reached the nodes and compares every outcome with it. Hypothesis only chooses the
seeds, so a failing seed can be run alone.
"""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.channel import Channel
from kvorum.core.connection import Connection, Phase
from kvorum.core.endpoints import Endpoints
from kvorum.core.login import Login
from kvorum.wire import BATCH_BYTES_MAX, PROTOCOL, Kind, Method, Record

STEPS = 300
LOGIN_ERRORS = [errors.AuthFailed(), errors.AuthNotEnabled(), errors.NoLeader(), errors.TimedOut()]
ERRORS = [errors.EmptyKey(), errors.NoLeader(), errors.TimedOut(), errors.TooManyRequests(), errors.KvorumError("?")]


class Judge:
    """One run."""

    def __init__(self, seed: int) -> None:
        self.dice = Random(seed)
        addresses = [f"tcp://n{i}:1" for i in range(self.dice.randint(1, 3))]
        login = Login("ada", "pw") if seed % 2 else None
        self.core = Channel(Endpoints(addresses, Random(seed), spread=True), Random(seed + 1), login=login)
        self.now = 0.0
        self.calls: list[Call] = []
        self.sessions: dict[Connection, list[Record]] = {}
        """The unanswered records of each open connection."""
        self.tokens: dict[Connection, bytes] = {}
        self.left: dict[bytes, int] = {}
        """How often each call was sent and not refused for its token, by payload."""
        self.outcomes: dict[bytes, bytes | errors.KvorumError] = {}
        self.answers: dict[bytes, set[bytes]] = {}
        self.cancelled: set[int] = set()
        """The IDs that were cancelled at a node. Half of them still get a response."""

    def step(self) -> None:
        action = self.dice.choices(
            [self.call, self.take, self.answer, self.rubbish, self.lose, self.shake_hands, self.wait, self.cancel],
            [30, 30, 30, 1, 2, 15, 15, 1],
        )[0]
        action()
        self.settle()

    def settle(self) -> None:
        """What a client does after each event."""
        if self.now >= self.core.wake_at:
            self.core.tick(self.now)
        for connection in self.core.cancelling(self.now):
            self.cancel_at(connection, wire.decode(b"".join(connection.cancellations)))
            connection.cancellations.clear()
        for connection in self.core.closing:
            self.sessions.pop(connection, None)
        self.core.closing.clear()
        for connection in self.core.opening:
            self.sessions[connection] = []
        self.core.opening.clear()
        while self.core.finished:
            self.finish(self.core.finished.popleft())
        for connection, owed in self.sessions.items():
            for record in owed:
                if record.method == Method.RANGE and connection.cancels and record.id not in self.cancelled:
                    assert not connection.pending[record.id].finished, "a read runs, and no one waits for it"

    def cancel_at(self, connection: Connection, records: list[Record]) -> None:
        for record in records:
            assert (record.method, record.kind, record.payload) == (Method.RANGE, Kind.STREAM_CLOSE, b"")
            assert record.id not in connection.pending, "it waits for a cancelled call"
            assert record.id not in self.cancelled
            self.cancelled.add(record.id)
            if self.dice.random() < 0.5:
                self.sessions[connection] = [each for each in self.sessions[connection] if each.id != record.id]

    def finish(self, call: Call) -> None:
        assert call.finished
        assert call.payload not in self.outcomes, "an outcome told twice"
        self.outcomes[call.payload] = call.error or call.reply
        left = self.left.get(call.payload, 0)
        if call.error is None:
            assert call.reply in self.answers[call.payload], "an answer that no node gave to this call"
        elif isinstance(call.error, errors.Unreachable):
            assert left == 0 or call.idempotent, "said to be certainly not done, and had left"
        elif isinstance(call.error, errors.ConnectionLost | errors.DeadlineExceeded):
            # The client can move a read to another node before it sees that the first has refused its token.
            was_moved = call.idempotent and call.attempts > 0 and call.payload in self.left
            assert left > 0 or was_moved, "said to be perhaps done, and never left"
        elif isinstance(call.error, errors.AuthFailed | errors.InvalidAuthToken):
            assert left == 0 or call.idempotent, "said to be refused, and may have been done"
        assert left <= 1 or call.idempotent, "a write left twice"

    # ---- steps

    def call(self) -> None:
        again = self.dice.random() < 0.4
        payload = b"%d" % len(self.calls)
        timeout = self.dice.choice([0.01, 0.5, 2.0, 10.0])
        call = Call(Method.RANGE if again else Method.PUT, payload, self.now + timeout, idempotent=again)
        self.calls.append(call)
        self.core.submit(call, self.now)

    def take(self) -> None:
        batch = self.core.next_batch()
        if not batch:
            return
        assert len(batch) <= BATCH_BYTES_MAX
        connection = self.core.current
        assert connection is not None
        if self.dice.random() < 0.1:
            self.core.requeue(batch)
            return
        for record in wire.decode(batch):
            if record.method == Method.HELLO:
                self.greet(connection, record)
                if record.status:  # the second one, after the login
                    continue
                return
            assert connection.phase is Phase.READY, "a call left before Hello was answered"
            if record.method == Method.AUTHENTICATE:
                self.log_in(connection, record)
                return
            if record.kind == Kind.TOKEN:
                self.tokens[connection] = record.payload
                continue
            assert record.status == bool(self.tokens.get(connection)), "a call of somebody else"
            self.left[record.payload] = self.left.get(record.payload, 0) + 1
            self.sessions[connection].append(record)

    def greet(self, connection: Connection, record: Record) -> None:
        if self.dice.random() < 0.7:
            hello = pb.HelloResponse(header=pb.ResponseHeader(cluster_id=1), protocol=PROTOCOL)
            hello.cancellation = self.dice.random() < 0.7
            self.core.received(connection, self.reply(record, hello.SerializeToString()), self.now)

    def log_in(self, connection: Connection, record: Record) -> None:
        if self.dice.random() < 0.7:
            token = pb.AuthenticateResponse(token=f"t{record.id}")
            self.core.received(connection, self.reply(record, token.SerializeToString()), self.now)
        elif self.dice.random() < 0.7:
            self.core.received(connection, self.refuse(record, self.dice.choice(LOGIN_ERRORS)), self.now)

    def answer(self) -> None:
        for connection, owed in list(self.sessions.items()):
            self.dice.shuffle(owed)
            batch = []
            for record in owed[: self.dice.randint(0, len(owed))]:
                owed.remove(record)
                if self.dice.random() < 0.7:
                    answer = b"%s answered as %d" % (record.payload, record.id)
                    self.answers.setdefault(record.payload, set()).add(answer)
                    batch.append(self.reply(record, answer))
                elif record.status and self.dice.random() < 0.5:
                    self.left[record.payload] -= 1
                    batch.append(self.refuse(record, errors.InvalidAuthToken()))
                else:
                    batch.append(self.refuse(record, self.dice.choice(ERRORS)))
            self.core.received(connection, b"".join(batch), self.now)

    def reply(self, record: Record, payload: bytes) -> bytes:
        return wire.encode(record.method, Kind.REPLY, 0, record.id, payload)

    def refuse(self, record: Record, error: errors.KvorumError) -> bytes:
        return wire.encode(record.method, Kind.REPLY, error.code, record.id, error.text.encode())

    def rubbish(self) -> None:
        for connection in list(self.sessions)[:1]:
            self.core.received(connection, self.dice.randbytes(self.dice.randint(1, 40)), self.now)

    def lose(self) -> None:
        for connection in list(self.sessions):
            if self.dice.random() < 0.5:
                self.core.lost(connection, self.now, "lost")

    def shake_hands(self) -> None:
        for connection in list(self.sessions):
            self.core.connected(connection, self.now)

    def wait(self) -> None:
        self.now += self.dice.choice([0.001, 0.03, 0.3])

    def cancel(self) -> None:
        if self.calls:
            call = self.dice.choice(self.calls)
            if not call.finished:
                self.core.cancel(call)
                self.outcomes[call.payload] = errors.Ambiguous()


def run(seed: int) -> Judge:
    judge = Judge(seed)
    for _ in range(STEPS):
        judge.step()
    for _ in range(100):  # all deadlines pass
        judge.now += 0.2
        judge.settle()
    assert all(call.finished for call in judge.calls), "a call that never ends"
    assert len(judge.outcomes) == len(judge.calls), "an outcome never told"
    assert judge.core.load == 0
    return judge


@settings(max_examples=150, deadline=None, derandomize=True)
@given(st.integers(0, 2**32))
@example(1103)
def test_every_call_ends_once_with_a_true_outcome(seed: int) -> None:
    """A write without an answer may have been done, at most once, and the client says so
    (docs/reference/guarantees.md)."""
    run(seed)


def test_the_runs_reach_every_outcome() -> None:
    """Otherwise the checks would prove nothing."""
    kinds: set[type] = set()
    judges = [run(seed) for seed in range(30)]
    for judge in judges:
        kinds |= {type(outcome) for outcome in judge.outcomes.values()}
    assert sum(len(judge.cancelled) for judge in judges) >= 20
    assert kinds >= {bytes, errors.Unreachable, errors.ConnectionLost, errors.DeadlineExceeded, errors.NoLeader}
    assert kinds >= {errors.AuthFailed, errors.InvalidAuthToken}


class SendsWritesAgain(Channel):
    """Sends writes again after a lost connection."""

    def _drop(self, connection: Connection, *args: object, **kwargs: object) -> None:
        for call in connection.pending.values():
            call.idempotent = True
        super()._drop(connection, *args, **kwargs)  # type: ignore[arg-type]
        for call in self.outbox:
            call.idempotent = call.method == Method.RANGE


class SaysUnreachable(Channel):
    """Says after a lost connection that nothing was done."""

    def _finish(self, call: Call, error: errors.KvorumError) -> None:
        super()._finish(call, errors.Unreachable() if isinstance(error, errors.ConnectionLost) else error)


class ForgetsTheQueue(Channel):
    """Drops unsent calls when a connection is lost."""

    def _drop(self, connection: Connection, *args: object, **kwargs: object) -> None:
        self.outbox.clear()
        super()._drop(connection, *args, **kwargs)  # type: ignore[arg-type]


@pytest.mark.parametrize("mutant", [SendsWritesAgain, SaysUnreachable, ForgetsTheQueue])
def test_the_judge_catches(mutant: type[Channel], monkeypatch: pytest.MonkeyPatch) -> None:
    """The checks must find each of these bugs."""
    monkeypatch.setitem(globals(), "Channel", mutant)

    def caught(seed: int) -> bool:
        try:
            run(seed)
        except AssertionError:
            return True
        return False

    assert any(caught(seed) for seed in range(20))
