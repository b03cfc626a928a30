"""The cluster's clock, against the true time."""

from __future__ import annotations

import random
from itertools import permutations

import pytest

from cluster.replica.links.cluster_clock import AGREEMENT, ClusterClock

SECOND = 10**9
EPOCH = 1_700_000_000 * SECOND
TRIP_MAX = SECOND // 10


class Members:
    """Each has its own monotonic clock, and a wall clock with an error."""

    def __init__(self, count: int, draw: random.Random) -> None:
        self.draw, self.now, self.errors = draw, 0, [0] * count
        self.boots, self.clocks = [0] * count, {}
        for id in range(count):
            self.restart(id)

    def restart(self, id: int) -> None:
        self.boots[id], self.clocks[id] = self.draw.randrange(10**6 * SECOND), ClusterClock(id)
        self.clocks[id].set_peers(set(range(len(self.errors))) - {id})

    def error(self, id: int) -> int:
        """How far the cluster's clock is off at this member."""
        return self.clocks[id].offset(EPOCH + self.errors[id] - self.boots[id]) + self.boots[id] - EPOCH

    def ping(self, id: int, peer: int) -> None:
        sent, chosen = self.now, self.clocks[peer].chosen
        self.now += self.draw.randrange(TRIP_MAX // 2)
        wall = EPOCH + self.now + self.errors[peer]
        cluster = 0 if chosen is None else self.now + self.boots[peer] + chosen
        self.now += self.draw.randrange(TRIP_MAX // 2)
        self.clocks[id].observe(peer, sent + self.boots[id], self.now + self.boots[id], wall, cluster)
        self.error(id)

    def pairs(self) -> list[tuple[int, int]]:
        pairs = list(permutations(self.clocks, 2))
        self.draw.shuffle(pairs)
        return pairs


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_one_wrong_clock_is_outvoted(count: int) -> None:
    draw = random.Random(count)
    for _ in range(20):
        members, wrong = Members(count, draw), draw.randrange(count)
        for pair in members.pairs():
            members.ping(*pair)
        for _ in range(6):
            members.errors[wrong] = draw.choice((0, 5, -5, 86_400, -(10**9))) * SECOND
            if draw.random() < 0.3:
                members.restart(wrong)
                members.ping(wrong, (wrong + 1) % count)
            for pair in members.pairs():
                assert max(abs(members.error(id)) for id in range(count)) <= TRIP_MAX + AGREEMENT
                members.ping(*pair)


def test_two_clocks_that_never_agreed_choose_the_later() -> None:
    members = Members(2, random.Random(1))
    members.errors[0] = -3600 * SECOND
    for pair in members.pairs() * 2:
        members.ping(*pair)
    assert max(abs(members.error(id)) for id in (0, 1)) <= TRIP_MAX


def test_a_member_that_is_left_alone_follows_its_own_clock() -> None:
    members = Members(3, random.Random(1))
    members.errors[0] = 60 * SECOND
    for pair in members.pairs():
        members.ping(*pair)
    members.clocks[0].set_peers([])
    assert members.error(0) == 60 * SECOND
