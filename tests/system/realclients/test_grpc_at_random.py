"""Random valid requests over gRPC at random members of kvorum and etcd. Every answer and error is compared field by
field.

tests/storage/comparable.py lists the exceptions. Headers must have the same revision and the same fields set.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from kvorum import etcd_pb2 as pb
from tests.storage.comparable import tamed_for_all
from tests.support.requests_at_random import Dice
from tests.system.realclients.calls import Members
from tests.system.realclients.pairs import NODES, Pair

REQUESTS = 600
"""The number of requests for each seed. Each takes about 3 ms on an idle machine."""


def draw(dice: Dice) -> Any:
    return tamed_for_all(dice.range() if dice.maybe(0.3) else dice.read_only_txn() if dice.maybe(0.1) else dice.write())


@pytest.fixture
def clusters(both: Pair) -> Iterator[tuple[Members, Members]]:
    ours, theirs = Members(both.kvorum), Members(both.etcd)
    yield ours, theirs
    ours.close()
    theirs.close()


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(4))
def test_answers_agree(clusters: tuple[Members, Members], seed: int) -> None:
    ours, theirs = clusters
    dice, member, refused, sure = Dice(seed), 0, 0, False
    dice.revision = ours.call(0, pb.RangeRequest(key=b"a"))[1].header.revision
    for number in range(REQUESTS):
        request = draw(dice)
        if isinstance(request, pb.TxnRequest) and not (request.success or request.failure):
            continue  # etcd answers this from an older state
        if isinstance(request, pb.RangeRequest) and sure and dice.maybe():
            request.serializable = True  # this member has answered the last request, so it has applied everything
        else:
            member = dice.random.randrange(NODES)
        mine, real = ours.call(member, request), theirs.call(member, request)
        assert mine == real, (number, request)
        sure = not isinstance(mine[1], str)
        if not sure:
            refused += 1
        else:
            dice.revision = mine[1].header.revision
    assert 0 < refused < REQUESTS / 2, "requests are to be valid, for the most part"
