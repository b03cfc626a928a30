"""The speed of a member's background work: cleaning behind range tombstones, sweeping and counting keys.

A turn takes no simulated time, so every sweep would end before the next entry arrives. `Pace` adds a random pause after
each step. Members with different paces then apply the same entry in different states of their background work.
"""

from __future__ import annotations

import random

from cluster.apply.applyd import Applyd
from storage.keyspace import Keyspace
from tests.simulation.pipes import Actor
from tests.simulation.world import SECOND, World

STALL_ODDS, STALL_FACTOR = 0.03, 8
"""This share of the pauses is so many times as long as `Pace.pause_max`."""


class Pace:
    """`apply`: the member's apply process."""

    def __init__(self, world: World, apply: Actor) -> None:
        self._world, self._apply = world, apply
        self._rng = random.Random(f"{world.seed}/pace of {apply.name}")
        self._stepped = False
        self.steps = 0
        self.pause_max = 0
        """In microseconds."""

    def follow(self, keyspace: Keyspace) -> None:
        """Notice the steps of a store that was just opened."""
        sweep, self._stepped = keyspace.sweep, False

        def sweep_and_note() -> bool:
            self._stepped = sweep()
            self.steps += self._stepped
            return self._stepped

        keyspace.sweep = sweep_and_note  # type: ignore[method-assign]

    def pause_after_step(self, shell: Applyd) -> bool:
        """Call it after each turn. Returns whether the turn did a step."""
        stepped, self._stepped = self._stepped, False
        if stepped and self.pause_max:
            rng, sweeper = self._rng, shell.space.sweeper
            share = STALL_FACTOR if rng.random() < STALL_ODDS else rng.random() ** 3
            pause = int(self.pause_max * share)
            sweeper._next = sweeper._clock() + pause / SECOND * self._apply.rate
            self._world.after(pause, self._apply.wake)
        return stepped
