"""When a view is current."""

from __future__ import annotations

import random

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.core.watch import State, Watch
from kvorum.recipes.view_currency import LAG_SECONDS, Currency

TICK_SECONDS = 0.5


class World:
    """A cluster, a watch and a view, whose steps happen in any order.

    `required` is the last change before the watch's stream began, which a current view must show.
    """

    def __init__(self):
        self.now = 0.0
        self.revision = self.applied = 1
        self.required = 0
        self.changes = []  # the revisions that have changed the view's keys
        self.unread = []  # (revision, time of arrival)
        self.check = None
        self.rests = False
        self.watch = Watch("k", start_revision=2)
        self.watch.state = State.LIVE
        self.currency = Currency(self.watch, self.now, is_current=True)

    @property
    def is_current(self):
        return self.currency.holds(self.applied, self.now)

    def write(self):
        self.revision += 1
        self.changes.append(self.revision)

    def write_elsewhere(self):
        self.revision += 1

    def disconnect(self):
        self.watch.state = State.WAITING
        self.wake()

    def wake(self):
        self.currency.wake(self.now)
        self.rests = False

    def connect(self):
        if self.watch.state is State.WAITING:
            self.watch.stream += 1
            self.watch.state = State.LIVE
            self.required = max(self.changes, default=0)

    def deliver(self):
        if self.watch.state is not State.LIVE:
            return
        if due := next((revision for revision in self.changes if revision >= self.watch.next), None):
            self.watch.take(pb.WatchResponse(events=[pb.Event(kv=pb.KeyValue(mod_revision=due))]), 0)
            self.unread.append((due, self.now))
            self.wake()
        else:
            self.watch.progress(self.revision)

    def apply(self):
        if self.rests:
            return
        if self.unread:
            self.applied, _ = self.unread.pop(0)
        if check := self.currency.update(self.applied, self.now):
            assert self.check is None, "two checks are pending"
            self.check = check
        self.rests = self.currency.rest(self.applied, self.now)

    def answer(self):
        if self.check is not None:
            self.check.revision = self.revision
            self.check = None

    def fail(self):
        if self.check is not None:
            self.check.fail(self.now)
            self.check = None

    def tick(self):
        self.now += TICK_SECONDS

    def settle(self):
        self.connect()
        for _ in range(len(self.changes) + 8):
            for step in self.deliver, self.apply, self.answer, self.tick:
                step()


@pytest.mark.parametrize("seed", range(20))
def test_a_view_is_current_only_if_it_has_caught_up_and_always_in_the_end(seed):
    rng = random.Random(seed)
    world = World()
    steps = [world.write, world.write_elsewhere, world.disconnect, world.connect, world.fail, world.tick]
    steps += [world.deliver, world.apply, world.answer] * rng.randint(1, 4)
    for _ in range(300):
        rng.choice(steps)()
        if world.is_current:
            assert world.watch.state is State.LIVE
            assert world.applied >= world.required
            assert all(world.now - arrived <= LAG_SECONDS for _, arrived in world.unread)
    world.settle()
    assert world.is_current
    assert world.rests


def test_changes_after_a_long_rest_are_not_late():
    world = World()
    world.apply()
    assert world.rests
    world.now += 3600
    for step in world.write, world.write, world.deliver, world.deliver, world.apply, world.tick, world.apply:
        step()
        assert world.is_current


def test_a_busy_view_that_keeps_up_stays_current_and_sends_nothing():
    """A change is always waiting, but none for long."""
    world = World()
    world.write()
    world.deliver()
    for _ in range(50):
        for step in world.write, world.deliver, world.tick, world.apply:
            step()
            assert world.is_current
            assert world.check is None


def test_a_check_below_the_delivered_revision_reveals_a_restore():
    world = World()
    world.write()
    world.settle()
    world.disconnect()
    world.revision = 1
    for step in world.connect, world.apply, world.answer, world.apply:
        step()
    assert world.currency.has_gone_back
    assert not world.is_current
