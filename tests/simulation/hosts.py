"""Hosts, usually with --auto-join: each has one peer URL, and a sequence of disks.

    a member ──its disk is lost or not mounted──▶ an empty founder ──accepted──▶ a learner with a new id ──▶ a voter

Every identity on every disk is a Node of its own, and only a host's current one runs. So an old disk can return, and
the checks of safety.py see all disks that ever acknowledged anything. An empty founder has the id of the host's first
member. It is outside those checks, because it must never participate at all, unless it has a new token.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count

from cluster.config.node import NodeConfig
from cluster.datadir.contacts import Contact
from cluster.datadir.own_log import TargetCluster
from cluster.ipc.join import parse_response
from cluster.ipc.peer_protocol import HEAD
from cluster.ipc.sighting import Sighting
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.auto_join.messages import Application, Response, unpack_response
from cluster.replica.identity.evidence import Evidence
from cluster.replica.identity.known_clusters import KnownClusters
from cluster.replica.identity.lookout import Lookout
from storage import row_keys, store_state
from storage.engine.base import Batch
from storage.log.entry import RESTORED, HardState
from tests.simulation.disk import Platter
from tests.simulation.links import APPLICATION, INQUIRY, RESPONSE, ROSTER
from tests.simulation.node import PATIENCE_TICKS, Node, Observer, Shells
from tests.simulation.pipes import parted
from tests.simulation.run import Run
from tests.simulation.world import MILLISECOND, SECOND


class Directory:
    """A node's records and its own connections: all that an Applicant and a Lookout use."""

    def __init__(self, hosts: Hosts, host: Host, node: Node) -> None:
        self._hosts, self._host, self.node = hosts, host, node
        self.is_provisional, self.is_refused = True, False
        self._target: TargetCluster | None = None
        self.inbox: list[Response] = []
        self.lines: list[str] = []
        self._contacts: Sequence[Contact] = ()
        self.rosters: list[Sighting] = []
        node.new_applicant = self._new_applicant
        node.new_lookout = self._new_lookout

    def _new_lookout(self, evidence: Evidence) -> Lookout | None:
        self.rosters.clear()
        if not self.is_provisional or self.node.config.joined:
            return None
        config = self.node.config
        known = KnownClusters(config, self._contacts, self._record_contacts)
        return self._hosts.lookout(
            config, evidence, self, self, known, self, silence_ticks=PATIENCE_TICKS, is_provisional=True
        )

    def _record_contacts(self, contacts: Sequence[Contact]) -> None:
        self._contacts = contacts

    def _new_applicant(self, evidence: Evidence) -> Applicant | None:
        self.inbox.clear()
        if not self.is_provisional or not self.node.config.auto_join:
            return None
        evidence.is_barred = self.is_refused
        new_id = self.node.disk.log_id
        return Applicant(self.node.config, evidence, self, self, self, new_id=new_id, target=self._target)

    def __contains__(self, member: int) -> bool:
        return member in self.node.disk.peer_logs

    def record(self, peer: int, log_id: int) -> int | None:
        return self.node.disk.record(peer, log_id)

    def record_refusal(self, reason: str) -> None:
        self.is_refused = True

    def record_target(self, target: TargetCluster) -> None:
        self._target = target

    def record_successor(self, successor: NodeConfig) -> None:
        world = self.node.world
        world.after(world.between(10 * MILLISECOND, SECOND), partial(self._succeed, successor))

    def _succeed(self, successor: NodeConfig) -> None:
        """The supervisor's part."""
        if self._host.current is self and successor.member_id not in self._hosts.run.nodes:
            self._hosts.run.safety.check(self.is_provisional, "a member that has participated is discarded")
            self._hosts.mount(self._host, self._hosts.new_directory(self._host, successor))

    def ask(self, addresses: Sequence[str], application: Application) -> None:
        self._send(addresses, APPLICATION + application.pack())

    def inquire(self, addresses: Sequence[str]) -> None:
        self._send(addresses, INQUIRY)

    def close(self) -> None:
        """The simulated network has no connections."""

    def _send(self, addresses: Sequence[str], frame: bytes) -> None:
        for host in self._hosts.all:
            if host.address in addresses:
                self.node.network.send(self.node.id, host.node.id, frame)

    def sightings(self) -> Iterable[Sighting]:
        taken = self.rosters
        self.rosters = []
        return taken

    def responses(self) -> Iterable[Response]:
        taken, self.inbox = self.inbox, []
        return taken

    def warn(self, text: str) -> None:
        self.lines.append(text)

    info = error = warn


class Host:
    def __init__(self, settings: NodeConfig) -> None:
        self.settings = settings
        self.address = next(member.address for member in settings.members if member.id == settings.member_id)
        self.current: Directory
        self.ids = {settings.member_id}
        """All that a node on this host has had."""

    @property
    def node(self) -> Node:
        return self.current.node


class Hosts(Observer):
    """Turns the founders of a run that has not begun into hosts. It is the observer of the empty founders.

    `lookout` is the shipped class or a mutant. `settings` replace those of all founders.
    """

    def __init__(
        self, run: Run, shells: Shells | None = None, lookout: type[Lookout] = Lookout, **settings: object
    ) -> None:
        self.lookout = lookout
        self.may_found = False
        """The cluster is gone, and the empty founders are meant to replace it."""
        self.run, self._shells, self._log_ids = run, shells or Shells(), count(1000, 100)
        self.all: list[Host] = []
        for node in run.nodes.values():
            node.config = node.config._replace(**{"auto_join": True, **settings})
            node.disk.log_id = next(self._log_ids)
            host = Host(node.config)
            host.current = Directory(self, host, node)
            self.all.append(host)
        run.network.deliver = self._deliver
        run.network.connections.node_at = self._node_at
        run.safety.on_raft_turn = self._record_admission

    def new_directory(self, host: Host, config: NodeConfig) -> Directory:
        run, id = self.run, config.member_id
        node = Node(
            run.world,
            config,
            run.network,
            run.safety if config.joined else self,
            self._shells,
            run.plan.sizes,
            died=run._died,
            reply=partial(run._reply, id) if config.joined else lambda name, frame: None,
            publish=partial(run._publish, id),
        )
        node.others, node.disk.log_id, node.disk.entries_max = run.nodes, next(self._log_ids), run.plan.log_entries
        host.ids.add(id)
        if not config.joined:
            node.disk.lost = Platter()  # so it may be refused
        else:
            run.world.seen["applicant accepted"] += 1
            run.nodes[id] = node
            for client in (*run.clients, *run.stream_watchers, run.operator):
                client.members.append(id)
        return Directory(self, host, node)

    def mount(self, host: Host, directory: Directory) -> None:
        """Cut the host's power, and start it with this directory."""
        host.node.refused = True
        host.node.lose_power()
        host.current = directory
        host.node.refused = False
        self.run.world.tell(lambda: f"-- {host.address} starts as {host.node.id}")
        for actor in host.node.actors:
            host.node.start(actor)

    def empty(self, host: Host, settings: NodeConfig | None = None, *, restores: bool = False) -> Directory:
        """Start the host with an empty directory. Returns its previous one. `restores`: it has --initial-backup, and
        no listed member has responded."""
        before = host.current
        directory = self.new_directory(host, settings or host.settings)
        if restores:
            _restore(directory.node)
        self.mount(host, directory)
        return before

    def is_voter(self, host: Host) -> bool:
        is_admitted = not host.current.is_provisional and not host.node.refused
        return is_admitted and host.node.id in self.run.admin.membership.configuration.voters

    @property
    def is_whole(self) -> bool:
        """Whether each host runs a voter, and there is no other member."""
        return all(map(self.is_voter, self.all)) and len(self.run.admin.membership.members) == len(self.all)

    def raft_turned(self, node: Node) -> None:
        assert node.raftd is not None
        is_allowed = self.may_found or not node.raftd.identity.participates
        self.run.safety.check(is_allowed, f"the empty founder {node.id} begins a second history")

    def _record_admission(self, node: Node) -> None:
        for host in self.all:
            if host.node is node and node.raftd is not None and node.raftd.identity.has_begun:
                host.current.is_provisional = False

    def _node_at(self, member: int) -> Node:
        return next(host.node for host in self.all if member in host.ids)

    def _deliver(self, to: int, sender: int, frame: bytes) -> None:
        """A frame goes to whichever node runs at the URL of member `to`."""
        for host in self.all:
            if to not in host.ids:
                continue
            if frame.startswith(APPLICATION):
                host.node.raft.receive("applications", b"%d" % sender, frame[len(APPLICATION) :])
            elif frame.startswith(RESPONSE):
                response = unpack_response(frame[len(RESPONSE) :])
                assert response is not None
                host.current.inbox.append(response)
            elif frame == INQUIRY:
                host.node.raft.receive("inquiries", b"%d" % sender, b"")
            elif frame.startswith(ROSTER):
                roster = parse_response(parted(frame[len(ROSTER) :]))
                assert roster is not None
                host.current.rosters.append(roster.sighting)
            elif to == host.node.id and HEAD.unpack_from(parted(frame)[0])[2] == host.node.config.history_id:
                host.node.from_peer(frame)
            else:
                host.node.raft.receive("other clusters", b"", frame)


def await_true(run: Run, condition: Callable[[], object], seconds: int = 30) -> None:
    deadline = run.world.now + seconds * SECOND
    while not condition():
        run.safety.check(run.world.now < deadline, f"it has not happened within {seconds} s: {run.admin.membership}")
        run.let(20 * MILLISECOND)


def _restore(node: Node) -> None:
    """Give a new node the log and the store that the restore of an empty backup leaves."""
    node.config = node.config._replace(snapshot_id=0xBAC)
    node.disk.synced.prev = RESTORED
    node.disk.synced.hard_state = HardState(RESTORED[1], 0, RESTORED[0])
    batch = Batch()
    batch.put(row_keys.STATE, store_state.pack_state(store_state.State(*RESTORED)))
    node.engine.write(batch)
    node.engine = node.engine.copy()
