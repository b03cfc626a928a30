"""Puts a distance between members: their peers reach them through ops/bench/delay."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ops.bench.programs import program
from ops.bench.systems import Member, spawn


@contextmanager
def relayed(members: Sequence[Member], one_way_ms: float) -> Iterator[None]:
    """Delay both directions of the connections to these members. Changes their `peer_url`."""
    for member in members:
        member.peer_url = f"http://{member.address['relay']}"
    routes = [f"{member.address['relay']}={member.address['peer']}" for member in members]
    with spawn([str(program("delay")), "relay", f"{one_way_ms}ms", *routes], members[0].log) as relay:
        try:
            yield
        finally:
            relay.kill()
