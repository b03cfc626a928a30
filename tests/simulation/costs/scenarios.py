"""Runs one fault on one set of links, under load, until all is normal again."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import NamedTuple

from cluster.config.peer_network import PeerNetwork
from cluster.raft.succession import PROBATION_ELECTIONS
from tests.simulation.costs.judges import Traffic
from tests.simulation.costs.load import Load
from tests.simulation.costs.sockets import Network, Poller
from tests.simulation.costs.tcp import Wire
from tests.simulation.mistakes.clients import check
from tests.simulation.mistakes.host import Host
from tests.simulation.mistakes.patches import simulated
from tests.simulation.mistakes.site import Site
from tests.simulation.world import MILLISECOND, World


class Fault(Enum):
    """What happens between one member, the *victim*, and the others."""

    NONE = "none"
    RESET = "reset"
    SILENCE = "silence"
    ONLY_SMALL = "only-small"
    REFUSAL = "refusal"
    """The connections end, and new ones find a closed port."""
    PAUSE = "pause"


class Direction(Enum):
    """The victim's packets or dialled connections, those of the others, or both."""

    OUT = "out"
    IN = "in"
    BOTH = "both"


class Scenario(NamedTuple):
    """The victim is behind a link with `rate` and `delay_ms`. Its callers put `puts` values of `size` bytes at once,
    unless `at_leader`. The fault begins when the link could have carried the share `progress` of them."""

    fault: Fault
    direction: Direction = Direction.BOTH
    seconds: float = 0.0
    rate: int = 1_000_000
    delay_ms: int = 1
    buffer_bytes: int = 256 << 10
    puts: int = 4
    size: int = 500_000
    progress: float = 0.2
    at_leader: bool = False
    victim_leads: bool = False
    election_ms: int = 1000


def draw(seed: int) -> Scenario:
    rng = random.Random(f"costs {seed}")
    election_ms = rng.choice((1000, 1000, 2500, 10_000))
    rate = rng.choice((100_000, 1_000_000, 10_000_000))
    puts = rng.choice((1, 4, 20))
    return Scenario(
        fault=rng.choice([*Fault, Fault.RESET]),
        direction=rng.choice(list(Direction)),
        seconds=rng.choice((0.3, 2, 8)),
        rate=rate,
        delay_ms=rng.choice((0, 1, 20, election_ms // 20)),
        buffer_bytes=rng.choice((64 << 10, 4 << 20)),
        puts=puts,
        size=min(1_000_000, round(rate * rng.choice((0.01, 0.5, 2.5)) / puts)),
        progress=rng.uniform(0, 1.5),
        at_leader=rng.random() < 0.4,
        victim_leads=rng.random() < 0.3,
        election_ms=election_ms,
    )


class Cluster:
    """Three members. `preferred` has the highest --leader-priority."""

    def __init__(self, site: Site, network: Network, traffic: Traffic, election_ms: int) -> None:
        self.site = site
        self.world = site.world
        self.network = network
        self.traffic = traffic
        self.load = Load(site.world)
        self.limits = PeerNetwork(heartbeat_ms=election_ms // 10, election_ms=election_ms)
        self.election = election_ms / 1000
        self.hosts = site.hosts[:3]
        self.preferred = self.hosts[0]
        site.plan("3")
        for host in self.hosts:
            host.settings |= {"election-timeout": str(election_ms), "heartbeat-interval": str(election_ms // 10)}
        self.preferred.settings["leader-priority"] = "1"

    def start(self) -> None:
        self.site.start()
        self.await_service(10 * self.election)
        self.await_preferred()
        self.site.wait(self.limits.probation_seconds + 1)

    def narrow(self, victim: Host, rate: int, delay: int, queue: int = 200 * MILLISECOND) -> None:
        """Put a host behind a link of its own."""
        up = Wire(rate, queue)
        down = Wire(rate, queue)
        for (sender, _), path in self.paths(victim, Direction.BOTH):
            path.wire = up if sender is victim else down
            path.delay = max(path.delay, delay)

    def paths(self, victim: Host, direction: Direction) -> list:
        outward = [pair for pair in permutations(self.hosts, 2) if pair[0] is victim]
        inward = [pair for pair in permutations(self.hosts, 2) if pair[1] is victim]
        pairs = {Direction.OUT: outward, Direction.IN: inward, Direction.BOTH: outward + inward}[direction]
        return [(pair, self.network.paths[pair]) for pair in pairs]

    def set_fault(self, victim: Host, fault: Fault, direction: Direction, *, is_on: bool) -> None:
        self.world.tell(lambda: f"-- {fault.value} {direction.value} at {victim.name} {'begins' if is_on else 'ends'}")
        victim.is_paused = is_on and fault is Fault.PAUSE
        for pair, path in self.paths(victim, direction):
            path.is_silent = is_on and fault is Fault.SILENCE
            path.passes_only_small = is_on and fault is Fault.ONLY_SMALL
            path.refuses = is_on and fault is Fault.REFUSAL
            if is_on and fault in (Fault.RESET, Fault.REFUSAL):
                self.network.reset(*pair)

    # ---- the judges that need time to pass

    def await_service(self, seconds: float) -> None:
        """Each member must acknowledge a write that is sent from now on."""
        since = self.world.now
        served_at = self.site.clients.served_at
        self.site.until(lambda: all(served_at[host] >= since for host in self.hosts), seconds)
        late = [host.name for host in self.hosts if served_at[host] < since]
        check(not late, f"time: {', '.join(late)} did not serve within {seconds:.1f} s")

    def await_preferred(self, attempts: int = 1) -> None:
        """Each attempt to hand over doubles the probation for the next one."""
        seconds = (PROBATION_ELECTIONS * 2**attempts + 3) * self.election
        leads = self.site.until(lambda: self.traffic.leader is self.preferred, seconds)
        check(leads, f"rest: the preferred member does not lead after {seconds:g} s")

    def check_rest(self) -> None:
        """Once the express connections are back, nothing may change.

        The members may already serve over their return paths before they have dialled again. The handshakes and probes
        of the two new connections take several ticks and round trips, for which an election timeout is allowed.
        """
        self.site.wait(self.limits.probation_seconds + self.limits.silence_ms / 1000 + self.election)
        opened = self.network.opened
        term = self.traffic.term
        self.site.wait(max(self.limits.unconfirmed_seconds / 2, 3 * self.election))
        check(self.network.opened == opened, "rest: a connection was replaced")
        check(self.traffic.term == term, "rest: the leader has changed")


@contextmanager
def cluster(
    seed: int, election_ms: int = 1000, buffer_bytes: int = 256 << 10, trace: Callable[[str], None] | None = None
) -> Iterator[Cluster]:
    """A cluster that has not started yet."""
    world = World(seed, trace)
    traffic = Traffic()
    network = Network(buffer_bytes, traffic.on_message)
    with tempfile.TemporaryDirectory() as root, simulated(world, partial(Poller, network)):
        site = Site(world, Path(root))
        try:
            yield Cluster(site, network, traffic, election_ms)
        finally:
            site.stop()


def run(scenario: Scenario, seed: int = 0, trace: Callable[[str], None] | None = None) -> None:
    """Raises Violation, or a node's exception."""
    with cluster(seed, scenario.election_ms, scenario.buffer_bytes, trace) as three:
        victim = three.preferred if scenario.victim_leads else three.hosts[2]
        three.narrow(victim, scenario.rate, scenario.delay_ms * MILLISECOND)
        three.start()
        for _ in range(scenario.puts):
            three.load.start(three.preferred if scenario.at_leader else three.hosts[2], scenario.size, times=1)
        transfer = scenario.puts * scenario.size / scenario.rate
        three.site.wait(scenario.progress * transfer)
        three.set_fault(victim, scenario.fault, scenario.direction, is_on=True)
        seconds = 0.0 if scenario.fault in (Fault.NONE, Fault.RESET) else scenario.seconds * three.election
        three.site.wait(seconds)
        three.set_fault(victim, scenario.fault, scenario.direction, is_on=False)
        three.await_service(_recovery_seconds(scenario, three.limits, transfer))
        three.await_preferred()
        three.check_rest()
        three.traffic.check_work(_extra_copies(scenario, three.limits, seconds))


def _recovery_seconds(scenario: Scenario, limits: PeerNetwork, transfer: float) -> float:
    """The time in which every member must serve again.

    The values cross the link towards the leader, and then up to twice from it. If the leader had them before the fault,
    their repetition becomes a second entry, which crosses once more: the follower rejects it while it lacks the first.
    A client calls once a second. Only a fault that takes time can cost the detection of a stuck connection, and an
    election.
    """
    round_trip = 2 * scenario.delay_ms / 1000
    seconds = 3.5 * transfer + 10 * round_trip + 1.5
    if scenario.fault is Fault.RESET and scenario.progress > 1 and not scenario.at_leader:
        seconds += transfer
    if scenario.fault not in (Fault.NONE, Fault.RESET):
        seconds += (limits.silence_ms + 3 * limits.election_ms) / 1000
    return seconds


def _extra_copies(scenario: Scenario, limits: PeerNetwork, seconds: float) -> int:
    """One for the fault. A path that passes only small packets lets each new connection get stuck again."""
    if scenario.fault is Fault.NONE:
        return 0
    if scenario.fault is Fault.ONLY_SMALL:
        return 1 + int(seconds * 1000 // limits.silence_ms)
    return 1


def failure(seed: int) -> str:
    """Why this seed fails; "" if it passes."""
    try:
        run(draw(seed), seed)
    except Exception as error:
        return f"{type(error).__name__} {error}"
    return ""
