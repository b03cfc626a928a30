"""Keep-alives on their way between members: asked in one message, answered once, lost without harm."""

from __future__ import annotations

from cluster.apply.leases.keepalives import KEEP_ALIVE, RELAYED_MAX, REPEATED_MAX, TIME_LEFT, Call, KeepAlives
from cluster.apply.leases.lease_timer import LeaseTimer
from cluster.apply.proposer.callers import Caller
from storage.engine.base import Batch
from storage.state.leases import Changes, Leases
from tests.support.memory_engine import MemoryEngine

FIRST = 9 << 32


class Member:
    """One member's calls, and what it has sent."""

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        self.leases = Leases(self.engine)
        self.lessor = LeaseTimer(self.leases, retry_seconds=10.0)
        self.sent: list[tuple[int, bytes]] = []
        self.to_relays: list[tuple[int, bytes]] = []
        self.answers: list[tuple[int, int, bytes]] = []
        self.resets: list[list[int]] = []
        self.calls = KeepAlives(
            self.lessor,
            lambda number, body: self.sent.append((number, body)),
            lambda member, number, body: self.answers.append((member, number, body)),
            self.resets.append,
            send_to_relays=lambda number, body: self.to_relays.append((number, body)),
            first=FIRST,
        )

    def grant(self, *ids: int, ttl: int = 5) -> None:
        self._change(lambda changes: [changes.grant(id, ttl, 1) for id in ids])

    def _change(self, do: object) -> None:
        batch = Batch()
        changes = Changes(self.leases, batch)
        do(changes)  # type: ignore[operator]
        self.engine.write(batch)
        self.leases.update(changes)
        self.lessor.changed(changes, 0.0)

    def ask(self, lease: int, what: int = KEEP_ALIVE, arrived: int = 0) -> None:
        assert self.calls.add(Call(Caller(b"c", lease, 10), what, lease, False, arrived))

    def confirm(self, now: float = 1.0, applied: int = 7) -> list[tuple[int, int]]:
        taken = self.calls.drain()
        assert taken is not None
        self.calls.confirmed(*taken, now, applied)
        return [(told.call.lease, told.left) for told in self.calls.ready(applied)]


def leader() -> Member:
    member = Member()
    member.lessor.lead(0.0)
    return member


def test_the_lessor_answers_its_own_clients_when_it_is_confirmed() -> None:
    member = leader()
    member.grant(7)
    member.ask(7)
    member.ask(8)
    assert member.confirm() == [(7, 5), (8, 0)]
    assert member.calls.waiting == 0
    assert member.calls.drain() is None


def test_others_ask_in_one_message_and_tell_of_an_end_when_they_have_applied_as_much() -> None:
    other, lessor = Member(), leader()
    lessor.grant(7)
    for lease, what in ((7, KEEP_ALIVE), (8, KEEP_ALIVE), (7, TIME_LEFT), (8, TIME_LEFT)):
        other.ask(lease, what)
    other.calls.send(3)
    ((number, body),) = other.sent
    assert number == FIRST + 1
    lessor.calls.on_request(2, number, body)
    assert lessor.confirm(applied=40) == []
    ((member, same, answer),) = lessor.answers
    assert (member, same) == (2, number)
    other.calls.on_response(number, answer)
    told = [[(one.call.lease, one.left, one.granted) for one in other.calls.ready(at)] for at in (38, 39, 40)]
    assert told == [[(7, 5, 5), (7, 5, 5)], [], [(8, 0, 0), (8, -1, 0)]]
    assert (other.calls.waiting, other.calls.ready(99)) == (0, [])


def test_an_overdue_request_is_repeated_and_its_calls_are_answered_once() -> None:
    other, lessor = Member(), leader()
    lessor.grant(7)
    other.ask(7)
    other.calls.send(1)
    other.calls.tick(0)
    other.calls.send(2)
    assert len(other.sent) == 1, "it has not waited long yet"
    other.calls.tick(1)
    other.calls.send(12)
    assert [number for number, _ in other.sent] == [FIRST + 1, FIRST + 1]
    assert other.to_relays == other.sent[1:]
    for number, body in other.sent:
        lessor.calls.on_request(2, number, body)
    lessor.confirm()
    for _, number, answer in lessor.answers:
        other.calls.on_response(number, answer)
        other.calls.on_response(number, answer)
    assert len(other.calls.ready(99)) == 1


def test_what_is_no_answer_to_this_is_dropped() -> None:
    other = Member()
    other.ask(7)
    other.calls.send(1)
    for body in (b"", bytes(8), bytes(23), bytes(40)):
        other.calls.on_response(FIRST + 1, body)
    assert other.calls.ready(1 << 60) == []
    other.calls.on_response(FIRST + 1, bytes(24))
    assert len(other.calls.ready(0)) == 1


def test_questions_that_are_none_are_dropped() -> None:
    lessor = leader()
    for body in (b"x", bytes(10)):
        lessor.calls.on_request(2, 1, body)
    assert lessor.calls.drain() is None


def test_what_cannot_be_said_yet_is_tried_with_the_next_tick() -> None:
    """A checkpoint is to be taken back; the question of another member waits as a whole."""
    other, lessor = Member(), leader()
    lessor.grant(7, 8, ttl=1000)
    lessor._change(lambda changes: changes.checkpoint(7, 10))
    lessor.ask(7)
    other.ask(8)
    other.ask(7)
    other.calls.send(1)
    lessor.calls.on_request(2, *other.sent[0])
    assert lessor.confirm() == []
    assert (lessor.answers, lessor.resets) == ([], [[7, 7]])
    assert lessor.calls.drain() is None
    lessor._change(lambda changes: changes.checkpoint(7, 0))
    lessor.calls.tick(0)
    assert lessor.confirm() == [(7, 1000)]
    assert len(lessor.answers) == 1


def test_whoever_has_waited_too_long_is_told_so() -> None:
    other = Member()
    other.ask(7, arrived=5)
    other.ask(8, arrived=9)
    other.calls.send(9)
    assert other.calls.expire(7) == [], "it is under way"
    other.calls.tick(None)
    assert [call.lease for call in other.calls.expire(7)] == [7]
    assert other.calls.waiting == 1


def test_a_member_that_no_longer_leads_forgets_the_questions_of_others() -> None:
    member = leader()
    member.calls.on_request(2, 1, bytes(9))
    member.calls.send(1)
    assert member.calls.drain() is None


def test_many_overdue_requests_are_merged_once() -> None:
    other = Member()
    for lease in range(REPEATED_MAX + 1):
        other.ask(lease)
        other.calls.send(0)
    for now in (10, 20):
        other.calls.tick(now - 10)
        other.calls.send(now)
    first, second = other.sent[REPEATED_MAX + 1 :]
    assert first == second
    other.calls.on_response(FIRST + 1, bytes(24))
    other.calls.on_response(first[0], bytes(8 + 16 * (REPEATED_MAX + 1)))
    assert [told.call.lease for told in other.calls.ready(0)] == list(range(REPEATED_MAX + 1))


def test_only_the_old_calls_of_an_overdue_request_expire() -> None:
    other = Member()
    other.ask(7, arrived=5)
    other.ask(8, arrived=9)
    other.calls.send(9)
    other.calls.tick(9)
    assert [call.lease for call in other.calls.expire(7)] == [7]
    other.calls.send(19)
    other.calls.on_response(FIRST + 1, bytes(40))
    other.calls.on_response(FIRST + 2, bytes(24))
    assert [told.call.lease for told in other.calls.ready(0)] == [8]


def test_a_relay_without_a_leader_drops_requests() -> None:
    relay = Member()
    relay.calls.on_request(2, 1, bytes(9))
    relay.calls.send(0, has_leader=False)
    relay.calls.send(1)
    assert relay.sent == relay.to_relays == []


def test_a_relay_forgets_its_oldest_request() -> None:
    relay = Member()
    for number in range(RELAYED_MAX + 1):
        relay.calls.on_request(2, number, bytes(9))
        relay.calls.send(0)
    for number, _ in relay.sent[:2]:
        relay.calls.on_response(number, b"response")
    assert relay.answers == [(2, 1, b"response")]
