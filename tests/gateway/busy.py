"""Keeps a gateway busy with calls."""

from __future__ import annotations

from kvorum import wire
from kvorum.wire import Kind, Method
from native.edge import Batch
from tests.gateway.harness import CALL, World


def gets(count: int, first: int = CALL) -> list[bytes]:
    return [wire.encode(Method.RANGE, Kind.CALL, 0, first + 2 * i, b"%d" % i) for i in range(count)]


def busy(world: World) -> None:
    """A hundred calls are in progress, as in the rounds before."""
    for _ in range(2):
        world.calls(*gets(100))
        world.front.batches.append(Batch(b"", 0, [], b"", 0))
        world.gateway.turn()
    world.calls(*gets(100))
    world.link.apply.clear()
