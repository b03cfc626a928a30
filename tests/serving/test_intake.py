"""Long frames are handled in slices and in order, and their connection is not read meanwhile."""

from __future__ import annotations

import random

import pytest

from cluster import scheduler
from cluster.serving import budget, intake
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.state.client_sessions import NAME_BYTES
from tests.serving.harness import Port

CALL = wire.encode(Method.PUT, Kind.CALL, 0, 1, b"put")


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(intake, "SLICE_RECORDS", 4)
    monkeypatch.setattr(budget, "SMALL_BYTES", 1000)
    monkeypatch.setattr(scheduler, "TURN_SECONDS", 1e-9)  # a turn has one step


def session(name):
    return wire.encode(0, Kind.SESSION, 0, 7, name)


def test_slices_of_a_batch_repeat_its_session_and_a_malformed_one_stays_whole():
    frame = session(b"s") + CALL * 5 + session(b"") + CALL * 2
    assert intake.slices(frame) == [session(b"s") + CALL * 3, session(b"s") + CALL * 2 + session(b"") + CALL, CALL]
    for malformed in (frame[:-1], frame + b"?", CALL * (wire.BATCH_RECORDS_MAX + 1)):
        assert intake.slices(malformed) == [malformed]


def meaning(frame):
    """Each call with its session. All names that are too long are alike."""
    name = b""
    for record in wire.decode(frame):
        if record.kind == Kind.SESSION:
            name = record.payload[: NAME_BYTES + 1]
        else:
            yield name, record


def test_slices_mean_the_same_as_their_batch():
    dice, sliced = random.Random(0), 0
    for _ in range(300):
        calls = [wire.encode(Method.PUT, Kind.CALL, 0, id, bytes(id % 3)) for id in range(dice.randrange(20))]
        sessions = [session(dice.randbytes(size)) for size in (0, NAME_BYTES, NAME_BYTES, 300)]
        frame = b"".join(dice.choice(sessions) if dice.random() < 0.2 else call for call in calls)
        slices = intake.slices(frame)
        assert [call for each in slices for call in meaning(each)] == list(meaning(frame))
        assert all(len(list(meaning(each))) <= intake.SLICE_RECORDS for each in slices)
        assert intake.is_long(frame) or len(slices) == 1
        sliced += len(slices) > 1
    assert sliced > 100


def add(port, identity, frames, handled):
    port.intake.add(port.connections.get(identity), port.scheduler.connect(identity.decode()), frames, handled.append)


def test_connection_is_paused_and_charged_while_much_of_its_input_waits():
    port, handled, frames = Port(), [], [b"%064d" % number for number in range(5)]
    add(port, b"c", frames[:3], handled)
    assert not port.paused
    add(port, b"c", frames[3:], handled)
    for count in range(5):
        assert (handled, port.paused) == (frames[:count], {b"c"})
        assert port.budget.total.requests == (5 - count) * (budget.ITEM_BYTES + 64)
        port.turn()
    assert (handled, port.paused, port.intake.inputs, port.budget.total.held) == (frames, set(), {}, 0)
    assert not port.scheduler.busy


def test_step_handles_several_short_frames():
    port, handled = Port(), []
    add(port, b"c", [bytes(wire.HEADER.size)] * 3, handled)
    port.turn()
    assert len(handled) == 2


def test_other_connection_does_not_wait_for_a_long_input():
    port, handled = Port(), []
    add(port, b"noisy", [CALL * 4] * 100, handled)
    port.turn()
    add(port, b"polite", [CALL], handled)
    port.turn()
    port.turn()
    assert CALL in handled
