"""The clients among which the apply process shares its time (cluster/scheduler.py) and memory (cluster/serving/).

A client is a connection and a user. The connection is a native one, or one that a gateway serves
(cluster/ipc/origins.py). Time is shared by account: the client's user, or its address if it has none. Memory is charged
to the connection. A gateway reports what its clients have not read, so one budget decides for all transports.

An `identity` names a connection to this process, from a native client or a gateway. A `connection` number tells the
clients of one gateway apart. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from cluster.apply.proposer.callers import Caller
from cluster.ipc.origins import WITHHELD, Origins
from cluster.scheduler import Scheduler
from cluster.serving.budget import Budget, Holder
from cluster.serving.connection import Connections
from cluster.serving.outbox import Outbox
from kvorum import wire
from kvorum.wire import Kind

IDLE_TICKS: Final = 20
"""The interval of the search for idle clients. A client without work is forgotten after one to two intervals."""


class Client:
    """One user on one connection, with its share of time and its connection's account of memory.

    `connection` is 0 for a native client, and `address` is "" for a process of this node.
    """

    def __init__(
        self, identity: bytes, connection: int, user: str, address: str, holder: Holder, scheduler: Scheduler
    ) -> None:
        self.identity = identity
        self.connection = connection
        self.user = user
        self.address = address
        self.holder = holder
        self.account = f"user {user}" if user else address
        self.share = scheduler.connect(self.account)
        self.is_used = True


class _Peer:
    """The clients of one connection. `unread` is the size of its unread responses, as reported by its gateway."""

    def __init__(self, address: str, holder: Holder) -> None:
        self.address = address
        self.holder = holder
        self.users: dict[str, Client] = {}
        self.unread = 0

    def set_unread(self, report: int) -> None:
        """Charge the connection for the unread bytes that its gateway reports.

        `report` is their number. Its bit WITHHELD is set if the client gives their streams no flow-control window.
        """
        size = report % WITHHELD
        self.holder.withholds = report >= WITHHELD
        self.holder.add_unread(size - self.unread)
        self.unread = size


class Clients:
    """The table of all clients.

    Components that keep state for each client add callbacks: to `on_gone` for a client that has disconnected, and to
    `on_forget` for one that is removed from the table because it is idle.
    """

    def __init__(
        self, scheduler: Scheduler, budget: Budget, connections: Connections, outbox: Outbox, origins: Origins
    ) -> None:
        self._scheduler = scheduler
        self._budget = budget
        self._origins = origins
        self._connections = connections
        self._outbox = outbox
        self._peers: dict[bytes, dict[int, _Peer]] = {}  # by identity and connection
        self._last: Client | None = None
        self._ticks = 0
        self.on_gone: list[Callable[[Client], object]] = []
        """Callbacks for a client that has disconnected. They drop the responses that are being built for it."""
        self.on_forget: list[Callable[[Client], object]] = []

    def of(self, caller: Caller) -> Client:
        identity = caller.identity
        principal = caller.principal
        connection = caller.id >> 32  # in a gateway's call, this is the connection of the gateway's client
        if connection and connection not in self._peers.get(identity, ()):  # Origins forgets a gateway that has gone
            connection = self._origins.connection(identity, caller.id)
        return self.get(identity, connection, principal.user if principal else "")

    def get(self, identity: bytes, connection: int, user: str) -> Client:
        client = self._last
        if client is None or client.connection != connection or client.identity != identity or client.user != user:
            peer = self._peer(identity, connection)
            client = peer.users.get(user)
            if client is None:
                client = Client(identity, connection, user, peer.address, peer.holder, self._scheduler)
                peer.users[user] = client
            self._last = client
            client.is_used = True
        return client

    def _peer(self, identity: bytes, connection: int) -> _Peer:
        peers = self._peers.get(identity)
        if peers is None:
            peers = self._peers[identity] = {}
        peer = peers.get(connection)
        if peer is None:
            origin = self._origins.of(identity, connection << 32)
            address = "" if origin is None else origin.address
            holder = self._connections.get(identity).holder
            if connection:
                # A gateway's client gets its own account of memory, apart from that of the gateway's connection.
                holder = self._budget.open(address, lambda: self._disconnect(identity, connection))
            peer = peers[connection] = _Peer(address, holder)
        return peer

    def at(self, identity: bytes, id: int) -> list[Client]:
        """The clients on the connection of this call, one for each user."""
        peer = self._peers.get(identity, {}).get(self._origins.connection(identity, id))
        return [] if peer is None else list(peer.users.values())

    def all(self) -> Iterator[Client]:
        for peers in list(self._peers.values()):
            yield from [client for peer in peers.values() for client in peer.users.values()]

    # ---- memory

    def report_unread(self, identity: bytes, id: int, payload: bytes) -> bool:
        """Record how many bytes a gateway's client has not read (Kind.UNREAD). False if no gateway sent this."""
        connection = self._origins.connection(identity, id)
        if connection:
            self._peer(identity, connection).set_unread(int.from_bytes(payload, "little"))
        return connection > 0

    def _disconnect(self, identity: bytes, connection: int) -> None:
        """Tell a gateway to disconnect one of its clients, and drop that client's work."""
        self._outbox.put_to(identity, wire.encode(0, Kind.CLIENT, 0, connection << 32, b""))
        self._drop(self._peers[identity][connection])

    def disconnected(self, identity: bytes) -> None:
        """Drop the work of all clients on the connection `identity`, whose native client or gateway has gone."""
        for peer in self._peers.get(identity, {}).values():
            self._drop(peer)

    def _drop(self, peer: _Peer) -> None:
        peer.set_unread(0)
        for client in peer.users.values():
            for callback in self.on_gone:
                callback(client)

    # ---- time

    def tick(self) -> None:
        """Drop the work of clients that have disconnected, and forget the idle ones."""
        self._ticks += 1
        if self._budget.total.held:  # notice at once the end of a connection that holds memory
            for identity, peers in list(self._peers.items()):
                if any(peer.holder.held for peer in peers.values()):
                    self._connections.check(self._connections.get(identity))
        if self._ticks % IDLE_TICKS == 0:
            self._last = None  # `get` marks a client as used only if it is not the cached one
            for identity, peers in list(self._peers.items()):
                for connection, peer in list(peers.items()):
                    if not peer.holder.held and not self._forget_idle(peer):
                        del peers[connection]
                        if connection:
                            self._budget.close(peer.holder)
                if not peers:
                    del self._peers[identity]

    def _forget_idle(self, peer: _Peer) -> int:
        """Forget the connection's clients that were idle since the last call. Returns the number that are left."""
        for client in list(peer.users.values()):
            if not (client.is_used or client.share.active):
                del peer.users[client.user]
                self._scheduler.disconnect(client.account)
                for callback in self.on_forget:
                    callback(client)
            client.is_used = False
        return len(peer.users)
