"""One run: builds a cluster from a seed, injects faults, heals the cluster and checks everything.

    chaos (faults, clients) ──▶ heal ──▶ must serve within RECOVERY ──▶ quiet ──▶ must converge ──▶ check the history

safety.py checks every turn. After healing, each member must answer a write within RECOVERY. Then the clients stop:
leases must end in time, all stores must hold the same bytes, and all watchers must have received all events. At the end
the checkers replay and search the history, and lease_model.py checks the answers to the lease clients.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count, cycle

import kvorum.core.watch_channel
from cluster.config.node import NodeConfig, resolve
from cluster.raft.core import Role
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.checkers.history import Operation
from tests.checkers.linearizability import Undecided, check_linearizable
from tests.checkers.replay import check_replay
from tests.seeds import FIRST_NEW_SEED
from tests.simulation.admin import Admin
from tests.simulation.broadcast_watchers import BroadcastWatcher
from tests.simulation.clients import MAINTENANCE, Client, Hub
from tests.simulation.damage import DamageRounds
from tests.simulation.faults import Faults
from tests.simulation.growth import Growth
from tests.simulation.lease_clients import LeaseClient
from tests.simulation.lease_model import SHORT, revisions_of
from tests.simulation.network import Network
from tests.simulation.node import ELECTION_TICKS, Node, Shells
from tests.simulation.operators import Operator
from tests.simulation.pipes import TICK, Actor
from tests.simulation.plan import Focus, Plan, SessionEnds
from tests.simulation.safety import Safety
from tests.simulation.session_checks import check_counter
from tests.simulation.session_clients import HOLD_MAX, NAP_MAX, SessionClient, SessionLeaseClient
from tests.simulation.store_checks import unfinished
from tests.simulation.stream_watchers import StreamWatcher
from tests.simulation.world import MILLISECOND, SECOND, World

SECONDS = 30
"""The default simulated time with faults."""
ELECTION = ELECTION_TICKS * TICK
RECOVERY = 10 * ELECTION
CONVERGENCE = 10 * ELECTION
SILENCE = 2 * int(kvorum.core.watch_channel.SILENCE_SECONDS) * SECOND
"""The time until a broadcast watcher notices that a topic is silent, and has opened a stream."""


@dataclass(slots=True)
class Report:
    """The result of a run. The same seed, code and plan give the same `digest`."""

    seed: int
    digest: int = 0
    events: int = 0
    virtual: float = 0.0
    operations: int = 0
    answered: int = 0
    lease_answers: int = 0
    maybe: int = 0
    revisions: int = 0
    entries: int = 0
    elections: int = 0
    received: int = 0
    undecided: bool = False
    faults: dict[str, int] = field(default_factory=dict)
    seen: Counter[str] = field(default_factory=Counter)
    wrong: list[str] = field(default_factory=list)


class Run:
    """Builds a cluster with its clients and faults from a seed. `go` runs it."""

    def __init__(
        self,
        seed: int,
        *,
        seconds: int = SECONDS,
        shells: Shells | None = None,
        trace: Callable[[str], None] | None = None,
        plan: Callable[[Plan], None] | None = None,
    ) -> None:
        self.world = World(seed, trace)
        self.plan = Plan.draw(self.world.rng, seconds)
        self.plan.knobs.marks_steps_back = seed >= FIRST_NEW_SEED
        chance = random.Random(f"kvorum simulation {seed}, clocks")
        if plan is not None:
            plan(self.plan)
        else:
            self.plan.vary(Focus.of(seed), random.Random(f"kvorum simulation {seed}, mix"))
        self.safety = Safety(self.world)
        self.network = Network(self.world, self._deliver)
        self.network.connections.reports_reconnections = seed >= FIRST_NEW_SEED
        self.hub = Hub(self.world, self._from_client)
        self.history: list[Operation] = []
        self.healing = False
        self.supervised = True
        """False: dead processes stay dead until healing."""
        self.report = Report(seed)
        configs = _configs(self.plan.members, self.plan.spares)
        self.nodes = {
            config.member_id: Node(
                self.world,
                config,
                self.network,
                self.safety,
                shells or Shells(),
                self.plan.sizes,
                died=self._died,
                reply=partial(self._reply, config.member_id),
                publish=partial(self._publish, config.member_id),
            )
            for config in configs
        }
        self.safety.nodes = self.network.connections.nodes = self.nodes
        spares = [config.member_id for config in configs if config.joined]
        self.admin = (
            Growth(self.world, self.hub, self.nodes, spares, self.safety.check)
            if self.plan.grows
            else Admin(self.world, self.hub, self.nodes, spares)
        )
        self.safety.on_raft_turn = self.admin.raft_turned
        for node in self.nodes.values():
            node.new_ids = self.admin.ids
        for node, pause in zip(self.nodes.values(), cycle(self.plan.sweep_pauses)):
            node.others = self.nodes
            node.pace.pause_max = pause
            node.disk.entries_max = self.plan.log_entries
        for node in self.nodes.values():
            node.rate = 1 + self.plan.drift * chance.choice((-1.0, 1.0, chance.uniform(-1, 1)))
        rates = [node.rate for node in self.nodes.values()]
        self.safety.lease_model.slowest, self.safety.lease_model.fastest = min(rates), max(rates)
        self.world.seen["clocks that disagree"] += len(set(rates)) > 1
        self.world.wake_max = self.plan.wake_max
        self.network.usual_conditions = self.network.conditions = self.plan.usual_conditions
        self.faults = Faults(
            self.world,
            self.network,
            self.nodes,
            self.hub,
            self.plan.fault_plan,
            self._revive,
            self.admin.can_lose_a_disk,
        )
        if self.plan.polls:
            self.safety.on_open = lambda node: self.world.after(0, lambda: self._poll(node))
        self.safety.on_election = self.faults.elected
        self.clients = [
            Client(self.world, self.hub, self.plan.habits, id, list(self.nodes), self.history)
            for id in range(1, self.plan.habits.clients + 1)
        ]
        self.operator = Operator(self.world, self.hub, self.safety.lease_model, list(self.nodes))
        if self.plan.alarms is not None:
            self.operator.wanted = self.plan.alarms
        self.lease_history: list[Operation] = []
        self.lease_clients = [
            LeaseClient(self.world, self.hub, self.plan.lease_habits, id, list(self.nodes), self.lease_history)
            for id in range(1, self.plan.lease_clients + 1)
        ]
        self.session_clients = self._session_clients()
        self.stream_watchers = [
            StreamWatcher(
                self.world,
                self.safety,
                id,
                list(self.nodes),
                (b"g", b"h") if id == 1 else (b"g%d/" % (id % 3), b"g%d0" % (id % 3)),
                self._to_watch,
            )
            for id in range(1, self.plan.stream_watchers + 1)
        ]
        self.broadcast_watchers = [
            BroadcastWatcher(
                self.world,
                self.safety,
                id,
                (shells or Shells()).watch_channel,
                {config.member_id: (config.advertise_watch, config.advertise_broadcast) for config in configs},
                {node.id: node.publisher for node in self.nodes.values()},
                self._to_watch,
                self.hub.cut,
            )
            for id in range(1, self.plan.broadcast_watchers + 1)
        ]
        for node in self.nodes.values():
            node.publisher.loss, node.publisher.breaks = self.plan.broadcast_loss, self.plan.broadcast_breaks

    def _session_clients(self) -> list[SessionClient]:
        """Their numbers follow those of the other clients, because a number makes a client's values unique."""
        plan, members, ids = self.plan, list(self.nodes), count(len(self.clients) + len(self.lease_clients) + 1)
        wanted = [(SessionClient, plan.session_habits, self.history)] * plan.session_clients
        wanted += [(SessionLeaseClient, plan.lease_habits, self.lease_history)] * plan.session_lease_clients
        return [kind(self.world, self.hub, habits, next(ids), members, history) for kind, habits, history in wanted]

    def go(self) -> Report:
        """Run everything. Raises Violation, or the exception that a process must not raise."""
        with self.begun():
            if self.plan.damage_rounds:
                DamageRounds(self, self._expect_writes).go(self.plan.damage_rounds)
            else:
                self.faults.start()
                self.let(self.plan.chaos)
        return self.report

    @contextmanager
    def begun(self) -> Iterator[None]:
        """Start everything, and let the caller inject faults. Then heal and check the cluster, and set `report`."""
        with self.plan.knobs.applied(self._hit):
            for node in self.nodes.values():
                for actor in node.actors:
                    node.start(actor)
            for client in [*self.clients, *self.lease_clients, *self.stream_watchers, *self.broadcast_watchers]:
                client.start()
            for writer in self.session_clients:
                writer.start()
            self.operator.start()
            self.admin.start()
            yield
            self.world.tell(lambda: "-- healed")
            self.healing = True
            self.faults.heal()
            self._expect_writes(list(self.nodes))
            for client in [*self.clients, *self.lease_clients, *self.session_clients]:
                client.stopped = True
            self._finish_writes()
            self._expire_leases()
            self._converge()
        self.report = self._check_history()

    def let(self, duration: int) -> None:
        """Let time pass, and compare the stores once a second."""
        end = self.world.now + duration
        while self.world.now < end:
            self.world.run(min(end, self.world.now + SECOND))
            self.safety.compare_stores()

    @property
    def leader(self) -> Node | None:
        """The leader of the newest term, if there is one."""
        leading = [node for node in self.nodes.values() if node.raftd and node.raftd.core.role is Role.LEADER]
        return max(leading, key=lambda node: node.term, default=None)

    # ---- what connects the parts

    def _hit(self, name: str) -> None:
        node = self.world.turning
        assert isinstance(node, Node)
        node.hit(name)

    def _deliver(self, to: int, sender: int, frame: bytes) -> None:
        self.nodes[to].from_peer(frame)

    def _from_client(self, member: int, name: bytes, frame: bytes) -> bool:
        apply = self.nodes[member].apply
        self.safety.headers.request(member, name, frame)
        apply.receive("clients", name, frame)
        return apply.alive

    def _to_watch(self, member: int, name: bytes, frame: bytes) -> bool:
        watch = self.nodes[member].watch
        self.safety.headers.request(member, name, frame)
        watch.receive("clients", name, frame)
        return watch.alive

    def _reply(self, member: int, name: bytes, frame: bytes) -> None:
        if name:  # else the member has called for itself
            self.safety.headers.response(self.nodes[member], name, frame)
        self.safety.results.response(self.nodes[member], name, frame)
        self.hub.to_client(member, name, frame)

    def _publish(self, member: int, name: bytes, frame: bytes) -> bool | None:
        if frame:
            self.safety.headers.response(self.nodes[member], name, frame)
        for one in (*self.stream_watchers, *self.broadcast_watchers):
            if one.name == name:
                return one.offer(frame)
        return None

    def _poll(self, node: Node) -> None:
        """Send all maintenance requests. Only the headers of the responses are checked."""
        calls = [
            wire.encode(method, Kind.CALL, 0, (1 << 60) + number, request.SerializeToString())
            for number, (method, request) in enumerate(MAINTENANCE)
        ]
        self._from_client(node.id, b"poller %d" % node.apply.runs, b"".join(calls))

    def _died(self, node: Node, actor: Actor) -> None:
        """The supervisor: restart the process after a while."""
        if actor is node.apply:
            self.hub.broken(node.id)
        elif actor is node.watch:
            for watcher in self.stream_watchers:
                if watcher.member == node.id:
                    watcher.lost()
            for watcher in self.broadcast_watchers:
                watcher.lost(node.id)
        if self.supervised or self.healing:
            run = actor.runs
            wait = self.world.between(5 * MILLISECOND, 50 * MILLISECOND if self.healing else 2 * SECOND)
            self.world.after(wait, lambda: node.start(actor) if actor.runs == run else None)

    def _revive(self) -> None:
        self.operator.healed = self.admin.healed = True
        for writer in self.session_clients:
            writer.healed = True
        for watcher in self.stream_watchers:
            watcher.healed = True
        for watcher in self.broadcast_watchers:
            watcher.heal()
        for node in self.nodes.values():
            node.publisher.loss = node.publisher.breaks = 0.0
            node.pace.pause_max = 0
        for node in self.nodes.values():
            for actor in node.actors:
                node.start(actor)

    # ---- after healing

    def _expect_writes(self, members: list[int]) -> None:
        """Each of these members must answer a write of its own within RECOVERY."""
        waiting = {id: Probe(self, id) for id in members}
        deadline = self.world.now + RECOVERY
        while waiting and self.world.now < deadline:
            for probe in waiting.values():
                probe.ask()
            self.let(ELECTION // 2)
            waiting = {id: one for id, one in waiting.items() if not one.answered and self._belongs(self.nodes[id])}
        self.safety.check(not waiting, f"members {list(waiting)} answer no write {RECOVERY / SECOND:g} s after healing")

    def _finish_writes(self) -> None:
        """Every write of a session must get an outcome."""
        deadline = self.world.now + HOLD_MAX + NAP_MAX + 2 * RECOVERY
        while not all(client.finished for client in self.session_clients):
            self.safety.check(self.world.now < deadline, "writes of a session are resent for ever")
            self.let(ELECTION // 2)

    def _expire_leases(self) -> None:
        """There are no renewals any more. The short leases must end in time (L2 in docs/reference/guarantees.md)."""
        lease_model, quiet = self.safety.lease_model, self.world.now + self.plan.sizes.timeout_ticks * TICK
        deadline = quiet + (3 * SHORT) * SECOND
        while lease_model.short:
            self.let(ELECTION // 2)
            overdue = lease_model.overdue(quiet)
            self.safety.check(not overdue, f"leases live too long: {overdue}")
            self.safety.check(self.world.now < deadline, f"leases never end: {lease_model.short}")

    def _converge(self) -> None:
        """There are no requests any more. All stores must reach the same state, and all watchers must receive all
        events. Scaled-down steps leave a slow member thousands of them, so the time counts from the last step of
        background work, for up to ten times as long."""
        allowed = CONVERGENCE + (SILENCE if self.broadcast_watchers else 0)
        deadline, last_deadline = self.world.now + allowed, self.world.now + 10 * allowed
        while self.world.now < min(deadline, last_deadline):
            steps = sum(node.pace.steps for node in self.nodes.values())
            self.let(ELECTION // 2)
            if steps < sum(node.pace.steps for node in self.nodes.values()):
                deadline = self.world.now + allowed
            converged = self._converged()
            missing = [one.missing for one in (*self.stream_watchers, *self.broadcast_watchers)]
            if converged and not any(missing):
                return
            if converged:
                self._turn_off_removed()
        places = {id: node.applyd and node.applyd.keyspace.applied for id, node in self.nodes.items()}
        self.safety.check(converged, f"stores do not converge: {places} of {len(self.safety.committed) - 1}")
        self.safety.check(not any(missing), f"watchers do not receive revisions {missing}")

    def _turn_off_removed(self) -> None:
        """As an operator does. A member that never learns of its removal keeps its watchers, and has no events."""
        for node in self.nodes.values():
            if not self._belongs(node):
                node.stop_for_good()

    def _belongs(self, node: Node) -> bool:
        """A removed member may wait for ever, if all members that it knew have left."""
        return not node.refused and node.id not in self.admin.membership.removed

    def _converged(self) -> bool:
        committed = len(self.safety.committed) - 1
        stores = []
        for node in self.nodes.values():
            if not self._belongs(node):
                continue
            if node.applyd is None or node.raftd is None:
                return False
            keyspace = node.applyd.keyspace
            if keyspace.applied[0] != committed or unfinished(keyspace):
                return False
            stores.append(list(node.engine.scan(b"", b"\xff")))
        self.safety.check(all(one == stores[0] for one in stores), "the stores end with different bytes")
        return True

    def _check_history(self) -> Report:
        events = self.safety.events()
        report = Report(
            seed=self.world.seed,
            digest=self.world.digest,
            events=self.world.events,
            virtual=self.world.now / SECOND,
            operations=len(self.history) + len(self.lease_history),
            answered=sum(op.answer is not None for op in self.history),
            lease_answers=sum(op.answer is not None for op in self.lease_history),
            maybe=sum(op.maybe for op in self.history),
            revisions=len(events),
            entries=len(self.safety.committed) - 1,
            elections=self.safety.elections,
            faults=self.faults.counts,
            seen=self.world.seen,
            received=sum(one.received for one in (*self.stream_watchers, *self.broadcast_watchers)),
        )
        seen = report.seen
        for op in [*self.history, *self.lease_history]:
            if op.error is not None:
                seen[type(op.error).__name__] += 1
        verdict = check_replay(self.history, events, others=set(revisions_of(events)))
        report.wrong = self.safety.lease_model.check_answers(self.lease_history, events) + verdict.wrong
        if self.session_clients:
            exact = self.plan.session_ends is SessionEnds.NOTHING
            seen["exact count"] += exact
            report.wrong += check_counter(self.history, events, exact=exact)
        try:
            report.wrong += check_linearizable(self.history, happened=verdict.happened, budget=200_000)
        except Undecided:
            report.undecided = True
        return report


class Probe:
    """A client that asks one member again and again until it gets an answer."""

    def __init__(self, run: Run, member: int, request: pb.RangeRequest | None = None) -> None:
        """Without a `request` it writes, each time a new value."""
        self.run, self.member, self.request = run, member, request
        self.answered = False

    def ask(self) -> None:
        run, id = self.run, len(self.run.history) + 1
        name = b"probe %d" % id
        request = self.request or pb.PutRequest(key=b"probe", value=name)
        method = Method.PUT if self.request is None else Method.RANGE
        run.hub.clients[name] = self  # type: ignore[assignment]
        run.history.append(Operation(id, -self.member, self.member, run.world.now, request))
        frame = wire.encode(method, Kind.CALL, 0, id, request.SerializeToString())
        run.hub.to_member(self.member, name, frame)

    def receive(self, frame: bytes) -> None:
        for record in wire.decode(frame):
            op = self.run.history[record.id - 1]
            op.returned = self.run.world.now
            if record.status:
                op.error = errors.from_wire(record.status, record.payload.decode())
            else:
                op.answer = wire.METHODS[Method(record.method)].response.FromString(record.payload)  # type: ignore[assignment]
                self.answered = True

    def lost(self) -> None:
        """Nothing to do: it asks again anyway."""


def _configs(founders: int, spares: int) -> list[NodeConfig]:
    """Members 1 to `founders`, and spare nodes after them."""
    base = resolve({})
    member = base.members[0]
    members = tuple(
        member._replace(id=id, name=f"m{id}", address=f"tcp://m{id}:1") for id in range(1, founders + spares + 1)
    )
    return [
        base._replace(
            name=each.name,
            member_id=each.id,
            members=members[:founders] if each.id <= founders else (*members[:founders], each),
            joined=each.id > founders,
            cluster_id=77,
            advertise_client_urls=(f"http://{each.name}:2",),
            advertise_native=f"tcp://{each.name}:3",
            advertise_watch=f"tcp://{each.name}:4",
            advertise_broadcast=f"tcp://{each.name}:5",
        )
        for each in members
    ]
