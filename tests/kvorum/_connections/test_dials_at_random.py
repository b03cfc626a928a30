"""A simulated client dials through referrals, proxy outages and wrong nodes, and recovers when they are over.

tests/kvorum/core/test_route.py searches all sequences of events for the choice alone. Here the transport executes it.
"""

from random import Random

import pytest

from kvorum.core.client_urls import ClientUrl
from kvorum.wire import Method
from tests.kvorum.simulated_client import GIVEN_KEY, NAME, REQUEST_PORT, Protocol, World, reset

ENDPOINTS = [
    *("{}:2379", "{}:2379", "http://{}:2379", "http://{}:2379", "{}:2381", "{}:2383", "tcp://{}:2379"),
    *("https://{}:2379", f"{NAME}:2379", f"{NAME}:2381", f"http://{NAME}:2379"),
]
TROUBLES = {
    "state": ["serving", "serving", "dead", "frozen", "refusing", "outage", "outage"],
    "native_port": ["open", "closed", "silent", "other process", "other cluster", "impostor"],
    "client_port": ["open", "silent", "tls", "other CA"],
    "has_node_key": [False, True],
    "instance_id": ["a", "b", "c"],
}


def random_protocol(dice):
    protocol = Protocol(
        dice.choice(ENDPOINTS),
        round_trips=3,
        is_etcd=dice.random() < 0.2,
        has_curve=dice.random() < 0.2,
        has_tls=dice.random() < 0.3,
        is_local=dice.random() < 0.6,
        is_library=dice.random() < 0.5,
    )
    kind = dice.random()
    if kind < 0.15:
        return protocol._replace(endpoint="127.0.0.1:2381", is_local=True, is_default=True)
    if kind < 0.25:
        return protocol._replace(endpoint=f"http://{NAME}:2379", member_id=dice.choice([1, 2, 9]))
    return protocol


def disturb(world, dice):
    member = dice.choice(world.members)
    trouble = dice.choice(list(TROUBLES))
    setattr(member, trouble, dice.choice(TROUBLES[trouble]))
    world.is_key_readable = dice.random() < 0.9
    if dice.random() < 0.5:
        reset(world, member)


def live(seed):
    """Make calls while the members change, and one more when they are all in order. Returns the world and that call."""
    dice = Random(seed)
    round_trips = [dice.choice([0.001, 0.04, 0.2]) for _ in range(dice.choice([1, 1, 3]))]
    options = {"listed": dice.choice([1, None]), "is_sync": dice.random() < 0.5, "seed": seed}
    with World(random_protocol(dice), round_trips, **options) as world:
        for _ in range(dice.randrange(4)):
            disturb(world, dice)
        for _ in range(8):
            for _ in range(dice.randrange(3)):
                world.after(dice.expovariate(2), lambda: disturb(world, dice))
            call = world.call(dice.choice([0.2, 1, 5]), dice.choice([Method.RANGE, Method.PUT]))
            world.record("outcome", repr(call.error), world.calls.address, world.calls.endpoints.reasons())
            world.record("node key", world.keys.found)
            world.run(dice.expovariate(1))
        world.run(30)
        world.is_key_readable = True
        for member in world.members:
            member.state = "serving"
            member.native_port = "open"
            member.client_port = "open"
            member.has_node_key = world.protocol.is_local
            reset(world, member)
        world.run(5)
        world.call(30)  # a synchronous client may only now read the refusal of its last dial
        world.run(5)
        return world, world.call(30)


def can_recover(world):
    """Whether the members can serve this client when they are in order."""
    protocol = world.protocol
    has_met_other_cluster = any(socket.server == "other cluster" for socket in world.sockets)
    # Only a client on the node's machine follows a referral, and only by an address, without keys of its own.
    needs_referral = protocol.endpoint.endswith(":2383") or (protocol.is_local and NAME in protocol.endpoint)
    is_native_only = protocol.has_curve or protocol.endpoint.startswith("tcp://")
    return not (has_met_other_cluster or needs_referral or protocol.member_id or (protocol.is_etcd and is_native_only))


@pytest.mark.soak(except_for=["0"])
@pytest.mark.parametrize("part", range(20))
def test_requests_keep_their_protection_and_the_client_recovers(part):
    for seed in range(150 * part, 150 * (part + 1)):
        world, last = live(seed)
        protocol = world.protocol
        used = [socket for socket in world.sockets if socket.has_requests]
        for socket in used:
            if isinstance(socket.address, ClientUrl):
                has_tls = socket.address.startswith("https://")
                assert has_tls or not protocol.has_curve, seed
                assert has_tls or not protocol.has_tls or protocol.endpoint.startswith("http://"), seed
            else:
                assert socket.port == REQUEST_PORT, seed
                assert (socket.curve == GIVEN_KEY) == protocol.has_curve, seed
        assert len({socket.server == "other cluster" for socket in used}) <= 1, seed
        assert last.error is None or not can_recover(world), seed
